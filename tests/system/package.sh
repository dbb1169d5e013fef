#!/bin/bash
# Installs the package over an older `make install`, upgrades it and removes it, in a clean Debian.
# `clean-root.sh` runs it, with /dist and /packages.
set -eu
exec 2>&1
step=
trap '[ $? = 0 ] || echo "failed: $step"' EXIT
is() { # WHAT EXPECTED FOUND
    step=$1
    [ "$2" = "$3" ] || { echo "expected: $2"; echo "found:    $3"; exit 1; }
}
says() { # WHAT WORDS TEXT
    step=$1
    case $3 in *"$2"*) ;; *) echo "no \`$2\` in: $3"; exit 1 ;; esac
}
install() { dpkg --force-unsafe-io --install "$@"; }
usr_local() { find /usr/local -printf '%p %y %l %s\n' | sort; }
unit=/etc/systemd/system/muster.service
# dpkg leaves out manual pages here.
rm -f /etc/dpkg/dpkg.cfg.d/*

step="an older make install, with the unit that the docs had"
printf '#!/bin/sh\necho old\n' >/dist/muster-x86_64
(cd /dist && find . -type f -exec sha256sum {} + >/sums && mv /sums SHA256SUMS)
says "a 32-bit system gets a hint" "needs a 64-bit system" "$(setarch i686 /dist/install.sh 2>&1)"
is "and no files" "" "$(find /usr/local -name 'muster*')"
/dist/install.sh
systemctl enable muster.service
/usr/local/lib/muster/uninstall.sh
is "an uninstall leaves no file" "" "$(find /usr/local /etc -name 'muster*')"
is "and no user" "" "$(getent passwd muster)"
is "the old one runs" old "$(/dist/install.sh)"
says "it has added the user" "muster:x:" "$(getent passwd muster)"
is "and a unit that systemd accepts" "" "$(systemd-analyze verify --man=no $unit 2>&1)"
echo '# mine' >>$unit
says "a changed unit stays" "stays in use" "$(/dist/install.sh 2>&1)"
is "as it was" "# mine" "$(tail -n 1 $unit)"
# The package must add the user by itself.
userdel muster
mkdir /var/lib/muster-provisioner
echo key >/var/lib/muster-provisioner/key
echo mine >/etc/muster/cluster.toml
cat >$unit <<'UNIT'
[Unit]
Description=Muster provisioner
Wants=network-online.target
After=network-online.target
# Never give up: after a power cut, the network may need longer than this machine.
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart=/usr/local/bin/muster serve
Restart=on-failure
RestartSec=5
WatchdogSec=30

[Install]
WantedBy=multi-user.target
UNIT
systemctl --quiet enable muster

step="the package is installed"
before=$(usr_local)
said=$(install /packages/muster_*_amd64.deb)
is "/usr/local is unchanged" "$before" "$(usr_local)"
says "the package says what it renamed" "renamed $unit to $unit.old" "$said"
says "it warns of the older installation" "used instead of this package" "$said"
step="its hint removes that one"
bash -ec "systemctl() { :; }; $(sed -n 's/^hint: //p' <<<"$said")"
hash -r
says "muster is that of the package" "muster " "$(muster --version)"
is "Ansible does not find older agents" "" "$(find /usr/local/lib -name muster)"
is "the unit of the package is used, and still enabled" /usr/lib/systemd/system/muster.service \
    "$(readlink -e /etc/systemd/system/multi-user.target.wants/muster.service)"
is "systemd accepts it" "" "$(systemd-analyze verify --man=no muster.service 2>&1)"
is "no other unit hides it" "" "$(find $unit 2>/dev/null)"
says "the user is there" "muster:x:" "$(getent passwd muster)"
is "the configuration is the owner's" mine "$(cat /etc/muster/cluster.toml)"
# shellcheck source=/dev/null
says "the shell completes its commands" "_muster" "$(. /usr/share/bash-completion/completions/muster; complete -p muster)"
says "there is a manual page" "muster" "$(zcat /usr/share/man/man1/muster-node-reinstall.1.gz)"
(cd /usr/lib/muster/recipes && grep -rhoE 'scripts/[a-z0-9-]+\.(sh|py)' images scripts/fresh-images.sh) | sort -u >/scripts
is "the scripts for fresh images have all that they call" "" "$(cd /usr/lib/muster/recipes && xargs ls 2>&1 >/dev/null </scripts)"
says "and they were found" scripts/debian13.sh "$(xargs </scripts)"
install /packages/muster-images-arm64_*_all.deb
is "arm64's images lie beside the others" "netboot-aarch64 netboot-x86_64" "$(cd /usr/lib/muster && echo netboot-*)"

step="the manual and the alerts"
test -s /usr/share/doc/muster/docs/configuration.md
test -s /usr/share/doc/muster/ARCHITECTURE.md
test -s /usr/share/doc/muster/images/addons/alerting/kustomization.yaml

step="licences and changelogs"
install /packages/muster-agent_*_amd64.deb
notices() { zcat "/usr/share/doc/$1/notices/$2.txt.gz"; }
for package in muster muster-agent muster-images-arm64; do
    says "$package points to its notices" "notices/" "$(cat /usr/share/doc/$package/copyright)"
    says "$package has a changelog" "$package ($(dpkg-query -W -f '${Version}' $package))" "$(zcat /usr/share/doc/$package/changelog.gz)"
done
is "the images have their notices" "images-x86_64 images-aarch64" "$(notices muster images-x86_64) $(notices muster-images-arm64 images-aarch64)"
is "and the other architecture's agent" muster-agent-aarch64 "$(notices muster muster-agent-aarch64)"
for package in muster muster-agent; do
    # A crate's licence, one from a crate's subdirectory, the standard library's and musl's.
    for words in "Permission is hereby granted" "third_party/fiat/LICENSE" "The Rust Project Developers" "Rich Felker"; do
        step="the notices of $package have \`$words\`"
        notices $package $package-x86_64 | grep -qF "$words"
    done
done
is "only the provisioner links clap" "1 0" "$(for name in muster muster-agent; do notices muster $name-x86_64 | grep -c '^clap [^:]*$' || true; done | xargs)"

step="the package for arm64 has the same files, and runs another one"
dpkg --extract /packages/muster_*_arm64.deb /arm64
is "its command" /arm64/usr/lib/muster/muster-aarch64 "$(readlink -e /arm64/usr/bin/muster)"
files() { dpkg --fsys-tarfile /packages/muster_*_"$1".deb | tar -t | sort; }
is "its files" "$(files amd64)" "$(files arm64)"

step="an upgrade"
printf '[Service]\nExecStart=/usr/local/bin/muster --config /x serve\n' >$unit
says "a unit that the owner has changed stays" "$unit differs" "$(install /packages/*_{amd64,all}.deb)"
says "as it was" "--config /x" "$(cat $unit)"
cp /usr/lib/systemd/system/muster.service $unit
says "a copy of the package's unit is renamed; if this fails, add its hash to postinst" "renamed $unit" \
    "$(install /packages/muster_*_amd64.deb)"

step="an upgrade from a version that linked /usr/local to the package"
ln -s /usr/lib/muster /usr/local/lib/muster
ln -s /usr/local/lib/muster/muster-x86_64 /usr/local/bin/muster
before=$(usr_local)
is "the links are no reason for a warning" "" "$(install /packages/muster_*_amd64.deb | grep '^muster:')"
is "they stay" "$before" "$(usr_local)"
says "and work" "muster " "$(/usr/local/bin/muster --version)"

step="the service, on a system that runs systemd"
mkdir -p /run/systemd/system /recording
cat >/recording/systemctl <<'SCRIPT'
#!/bin/sh
echo "$*" >>/recording/calls
SCRIPT
chmod +x /recording/systemctl
service_actions() { # POLICY-EXIT-CODE: prints what an upgrade and a removal do with the service
    printf '#!/bin/sh\nexit %s\n' "$1" >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d
    : >/recording/calls
    PATH=/recording:$PATH install /packages/muster_*_amd64.deb >/dev/null
    PATH=/recording:$PATH dpkg --remove muster-images-arm64 muster >/dev/null
    grep -oE '(try-restart|stop) muster.service' /recording/calls | xargs
}
is "it is restarted and stopped" "try-restart muster.service stop muster.service" "$(service_actions 0)"
is "nothing leads to a program that is gone" "" "$(find /etc/systemd/system /usr/local /usr/bin -xtype l -name 'muster*')"
is "policy-rc.d can forbid both" "" "$(service_actions 101 2>/dev/null)"
rm -r /run/systemd/system

step="a make install after the package"
install /packages/muster_*_amd64.deb
is "it is used" "old old" "$(/dist/install.sh) $(hash -r && muster)"
before=$(usr_local)
dpkg --purge muster
is "and outlasts the package" "$before" "$(usr_local)"
says "an uninstall keeps the state's user" "user muster stays" "$(/dist/uninstall.sh 2>&1)"
is "but no program" "" "$(find /usr/local -name 'muster*')"
is "the cluster's files stay" "key mine" "$(cat /var/lib/muster-provisioner/key /etc/muster/cluster.toml | xargs)"
