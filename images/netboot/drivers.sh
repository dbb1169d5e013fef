# Which NIC drivers and firmware both images get. Sourced, never run. MODULES is a kernel's directory, after depmod.
# shellcheck shell=bash disable=SC2154 # the variables come from lib.sh

column() { sed 's/#.*//; s/[[:space:]].*//; /^$/d' "$@"; }

# Prints the name of each driver, with underscores.
list_nic_drivers() { # MODULES
    awk 'NR == FNR {
            if ($1 ~ /drivers\/net\/(ethernet|usb|phy)\//) { gsub(/.*\/|\.ko.*/, "", $1); gsub(/-/, "_", $1); wired[$1] }
            next
        }
        $3 in wired && $2 ~ /^(pci|usb|mdio|auxiliary):/ { print $3 }' "$1/modules.dep" "$1/modules.alias" |
        sort -u | grep -vxf <(column "$repo/images/netboot/modules.excluded")
}

# Prints the files of these modules and of all that they need, relative to MODULES.
list_module_files() { # ROOT RELEASE NAME...
    modprobe -d "$1" -S "$2" --show-depends --all "${@:3}" | sed -n "s|^insmod .*/modules/$2/\([^ ]*\).*|\1|p" | sort -u
}

# Copies the firmware that the modules ask for, as far as the packages have it.
copy_firmware() { # MODULES FROM TO
    local name
    find "$1" -name '*.ko*' -exec modinfo -F firmware {} + | sort -u | while read -r name; do
        [ ! -e "$2/$name" ] || install -D -m 644 "$2/$name" "$3/$name"
    done
}

# Prints each file that these drivers need and have in the unpacked packages, but not in the image.
list_lacking_files() { # PACKAGES IMAGE RELEASE NAME...
    local file name
    list_module_files "$1" "${@:3}" | while read -r file; do
        file=$2/usr/lib/modules/$3/${file%.ko*}.ko.zst
        [ -e "$file" ] || { echo "${file##*/}" && continue; }
        for name in $(modinfo -F firmware "$file"); do
            [ ! -e "$1/usr/lib/firmware/$name" ] || [ -e "$2/usr/lib/firmware/$name" ] || echo "$name"
        done
    done
}
