# Makes packages and signs a repository, for the stand-ins in this directory. Sourced, never run.
# shellcheck shell=bash

architecture=amd64 compression=none

# Packages go into its directory `pool`.
enter_work_directory() {
    work=$(mktemp -d)
    export GNUPGHOME=$work
    trap 'gpgconf --kill all; rm -rf "$work"' EXIT
    cd "$work" && mkdir pool
}

# Packs the directory of this name, and deletes it.
pack() { # NAME VERSION [CONTROL-LINE...]
    mkdir -p "$1/DEBIAN"
    printf '%s\n' "Package: $1" "Version: $2-1" "Architecture: $architecture" 'Maintainer: Muster <muster@localhost>' \
        'Description: stand-in' "${@:3}" >"$1/DEBIAN/control"
    dpkg-deb --root-owner-group "-Z$compression" --build "$1" pool >/dev/null
    rm -r "$1"
}

# Prints the fingerprint.
generate_key() { # NAME
    gpg --batch --quiet --passphrase '' --quick-generate-key "$1" ed25519 sign never 9>&-
    gpg --quiet --with-colons --list-keys "$1" | awk -F: '$1 == "fpr" { print $10 }'
}

# Adds the index, the keys and the files `repositories*`. Without a suite, the repository is flat.
sign_pool() ( # FINAL-DIRECTORY ORIGIN [SUITE COMPONENT]
    signer=$(generate_key signer)
    stranger=$(generate_key stranger)
    suite=.${3:+/dists/$3}
    index=$suite${4:+/$4/binary-$architecture}
    cd pool && mkdir -p "$index"
    apt-ftparchive packages . >"$index/Packages"
    apt-ftparchive -o "APT::FTPArchive::Release::Origin=$2" -o "APT::FTPArchive::Release::Suite=${3:-}" release "$suite" >../Release
    gpg --batch --local-user "$signer" --clearsign --output "$suite/InRelease" ../Release
    gpg --armor --export "$signer" >signer.pub
    gpg --armor --export >both.pub
    echo "copy://$1 file://$1/signer.pub $signer" "${@:3}" >repositories
    echo "copy://$1 file://$1/signer.pub $stranger" "${@:3}" >repositories.wrong-key
    echo "copy://$1 file://$1/both.pub $stranger" "${@:3}" >repositories.wrong-signer
)
