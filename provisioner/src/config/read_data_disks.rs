//! Checks `data_disks` of the machines.

use super::checked::{DiskRule, MachineConfig, Os};
use super::reader::Reader;
use super::wire;
use muster_protocol::data_disk::{DataDisk, DiskName, overlap, real_path};
use toml::Spanned;

/// Fills in the data disks. A disk is compared with the system disks of all machines, because disks get moved.
pub(super) fn add(reader: &mut Reader<'_>, written: &[wire::Machine], machines: &mut [MachineConfig]) {
    for machine in written {
        let owner = machine.name.get_ref();
        let Some(at) = machines.iter().position(|known| known.name.as_str() == owner) else { continue };
        for entry in &machine.data_disks {
            if machines[at].os == Os::Keep {
                reader.fault(
                    entry,
                    format!("`{owner}` keeps its own OS, so Muster does not manage its disks"),
                    "remove `data_disks` and mount the disk in /etc/fstab there",
                );
                break;
            }
            let disk = name(reader, entry, &machines[at], machines);
            let mount = mount(reader, entry, &machines[at]);
            machines[at].data_disks.extend(disk.zip(mount).map(|(disk, mount)| DataDisk { disk, mount }));
        }
    }
}

fn name(
    reader: &mut Reader<'_>,
    entry: &Spanned<wire::DataDisk>,
    owner: &MachineConfig,
    machines: &[MachineConfig],
) -> Option<DiskName> {
    const WHERE: &str = "muster plan shows the disks; so does lsblk -o NAME,SERIAL,WWN on the machine";
    let (text, name) = match (&entry.get_ref().serial, &entry.get_ref().wwn) {
        (Some(text), None) => (text, DiskName::Serial(text.get_ref().trim().into())),
        (None, Some(text)) => (text, DiskName::Wwn(text.get_ref().trim().into())),
        (Some(_), Some(_)) | (None, None) => {
            reader.fault(entry, "a data disk needs either `serial` or `wwn`", WHERE);
            return None;
        }
    };
    let number = name.number();
    // Disks without a number report zeros, which the agent ignores.
    if !number.chars().any(|c| c.is_ascii_alphanumeric() && c != '0') || number.contains(char::is_control) {
        reader.fault(text, format!("{number:?} is not a valid serial number or WWN"), WHERE);
        return None;
    }
    for MachineConfig { name: other, disk, data_disks, .. } in machines {
        // USB enclosures of one model often share a serial number, so different machines may name the same one.
        if *other == owner.name && data_disks.iter().any(|data| data.disk.resembles(number)) {
            let what = format!("`{number}` is already a data disk of `{other}`");
            reader.fault(text, what, "name each disk once; virtual disks need different serial numbers");
            return None;
        }
        if matches!(disk, DiskRule::Serial(system) | DiskRule::Wwn(system) if name.resembles(system)) {
            let what = format!("`{number}` is also the `disk` that `{other}` is installed on");
            reader.fault(text, what, "an install erases `disk`, so a data disk must be a different disk");
            return None;
        }
    }
    Some(name)
}

fn mount(
    reader: &mut Reader<'_>,
    entry: &Spanned<wire::DataDisk>,
    machine: &MachineConfig,
) -> Option<String> {
    let text = &entry.get_ref().mount;
    let mount = text.get_ref().strip_suffix('/').unwrap_or(text.get_ref());
    let why = match real_path(mount) {
        Err(why) => why.to_string(),
        Ok(real) => {
            let clashes =
                |other: &&DataDisk| real_path(&other.mount).is_ok_and(|other| overlap(&other, &real));
            let Some(other) = machine.data_disks.iter().find(clashes) else { return Some(mount.into()) };
            format!("it overlaps with the data disk {other}")
        }
    };
    reader.fault(
        text,
        format!("a data disk cannot be mounted at {:?}: {why}", text.get_ref()),
        "give each disk its own directory, such as /mnt/data, /var/lib/longhorn or /var/lib/rancher/k3s/storage",
    );
    None
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    #[test]
    fn disks_and_mount_points_are_checked() {
        let sound = include_str!("../../tests/fixtures/config/sound.toml");
        let first = "disk = 'serial:SYS-1'\ndata_disks = [{ serial = 'A-1', mount = '/mnt/a/' }, ENTRY]\nrole = 'server'";
        let with = |entry: &str| sound.replace("role = \"server\"", &first.replace("ENTRY", entry));
        let good = with("{ wwn = 'eui.0025', mount = '/var/lib/longhorn' }");
        let read: Vec<String> =
            parse("t", &good).unwrap().data_disks().iter().map(ToString::to_string).collect();
        assert_eq!(read, ["serial:A-1 at /mnt/a", "wwn:eui.0025 at /var/lib/longhorn"]);
        let second = |keys: &str| format!("{good}{keys}\n");
        parse("t", &second("os = 'muster'\ndata_disks = [{ serial = 'A-1', mount = '/mnt/a' }]")).unwrap();
        for (text, expected) in [
            (with("{ mount = '/mnt/b' }"), "either `serial` or `wwn`"),
            (with("{ serial = 'B', wwn = 'B', mount = '/mnt/b' }"), "either `serial` or `wwn`"),
            (with("{ serial = 'B' }"), "`mount` is missing"),
            (with("{ serial = 'B', mount = '/mnt/b', format = true }"), "unknown key `format`"),
            (with("{ serial = ' - ', mount = '/mnt/b' }"), "is not a valid serial number or WWN"),
            (with("{ serial = \"B\\n1\", mount = '/mnt/b' }"), "is not a valid serial number or WWN"),
            (with("{ serial = 'a1', mount = '/mnt/b' }"), "is already a data disk of `one`"),
            (with("{ serial = 'sys 1', mount = '/mnt/b' }"), "is also the `disk`"),
            (with("{ serial = 'B', mount = '/var/mnt/a' }"), "overlaps with the data disk serial:A-1"),
            (with("{ serial = 'B', mount = '/mnt/a/b' }"), "overlaps"),
            (with("{ serial = 'B', mount = '/mnt' }"), "overlaps"),
            (with("{ serial = 'B', mount = '/data' }"), "read-only"),
            (with("{ serial = 'B', mount = '/var/lib/rancher' }"), "its own state"),
            (second("data_disks = [{ serial = 'B', mount = '/mnt/a' }]"), "/etc/fstab"),
            (second("os = 'muster'\ndisk = 'wwn:0x0025'"), "`disk` that `two` is installed on"),
        ] {
            let said = parse("t", &text).unwrap_err().to_string();
            assert!(said.contains(expected), "{expected}: {said}");
        }
    }
}
