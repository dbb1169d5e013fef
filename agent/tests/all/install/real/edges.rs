//! Tests block devices, firmware variables and the survey of a disk with real files and tools.

use crate::support::tools::{Loop, in_own_namespace, tool};
use crate::support::world::CLUSTER;
use muster_agent::disk::blockdev::BlockDevice;
use muster_agent::disk::busy::in_use;
use muster_agent::disk::device::Disk;
use muster_agent::disk::plan::Sizes;
use muster_agent::disk::survey::survey;
use muster_agent::efi::bootentry::Variables;
use muster_agent::efi::efivars::{Efivars, GLOBAL};
use muster_protocol::inventory::Contents;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use tempfile::tempdir;

#[test]
#[ignore = "needs loop, mke2fs"]
fn a_mounted_or_held_disk_cannot_even_be_opened() {
    // In the host's mount namespace, every container that starts meanwhile would keep a copy of the mount.
    if !in_own_namespace("--mount") {
        return;
    }
    let folder = tempdir().unwrap();
    let file = folder.path().join("disk");
    File::create(&file).unwrap().set_len(64 << 20).unwrap();
    let device = Loop::new(&file, 512);
    tool("mke2fs", &["-q", "-t", "ext4", device.0.to_str().unwrap()]);
    let place = folder.path().join("mounted");
    fs::create_dir(&place).unwrap();
    tool("mount", &[device.0.to_str().unwrap(), place.to_str().unwrap()]);
    let uses = in_use(Path::new("/"), device.name());
    let opened = BlockDevice::exclusive(&device.0, 512).map(|_| ()).map_err(|error| error.kind());
    tool("umount", &[place.to_str().unwrap()]);
    assert_eq!(uses, [format!("{} is mounted as {}", device.name(), place.display())]);
    assert_eq!(opened, Err(io::ErrorKind::ResourceBusy));
    assert_eq!(in_use(Path::new("/"), device.name()), Vec::<String>::new());
    BlockDevice::exclusive(&device.0, 512).unwrap();
}

#[test]
#[ignore = "needs loop"]
fn a_block_device_zeroes_exactly_the_range_that_is_offloaded() {
    let folder = tempdir().unwrap();
    let file = folder.path().join("disk");
    let mut expected = vec![0xff; 1 << 20];
    fs::write(&file, &expected).unwrap();
    let device = Loop::new(&file, 512);
    let mut disk = BlockDevice::exclusive(&device.0, 512).unwrap();
    disk.offload_zeroing(1024..66_048).and_then(|()| disk.flush()).unwrap();
    expected[1024..66_048].fill(0);
    assert!(fs::read(&file).unwrap() == expected);
}

#[test]
fn a_variable_is_changed_and_deleted() {
    change_and_delete_variable(|_| ());
}

/// efivarfs makes its files immutable.
#[test]
#[ignore = "needs namespaces, chattr"]
fn an_immutable_variable_is_changed_and_deleted() {
    change_and_delete_variable(|file| drop(tool("chattr", &["+i", file.to_str().unwrap()])));
}

fn change_and_delete_variable(prepare: impl Fn(&Path)) {
    let folder = tempdir().unwrap();
    let vars = folder.path().join("sys/firmware/efi/efivars");
    fs::create_dir_all(&vars).unwrap();
    assert!(Efivars::at(folder.path(), GLOBAL).is_none(), "an empty folder is no efivarfs");
    let file = vars.join(format!("BootOrder-{GLOBAL}"));
    fs::write(&file, [7, 0, 0, 0, 1, 0]).unwrap();
    fs::write(vars.join("Other-00000000-0000-0000-0000-000000000000"), [7, 0, 0, 0]).unwrap();
    prepare(&file);
    let mut variables = Efivars::at(folder.path(), GLOBAL).unwrap();
    assert_eq!(variables.names().unwrap(), ["BootOrder"]);
    assert_eq!(variables.read("BootOrder").unwrap().unwrap(), [1, 0]);
    variables.write("BootOrder", &[2, 0]).unwrap();
    variables.write("Boot0002", b"option").unwrap();
    assert_eq!(fs::read(&file).unwrap(), [7, 0, 0, 0, 2, 0]);
    assert_eq!(variables.read("Boot0002").unwrap().unwrap(), b"option");
    variables.delete("BootOrder").unwrap();
    variables.delete("BootOrder").unwrap();
    assert_eq!(variables.read("BootOrder").unwrap(), None);
}

#[test]
#[ignore = "needs mke2fs, mkfs.fat, mkswap, sgdisk"]
fn what_real_tools_make_is_named() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("disk");
    let text = path.to_str().unwrap().to_owned();
    let surveyed = |make: &dyn Fn(&str)| -> Contents {
        File::create(&path).unwrap().set_len(256 << 20).unwrap();
        make(&text);
        let mut disk = BlockDevice::read_only(&path, 512).unwrap();
        survey(&mut disk, &[], CLUSTER, &Sizes::STANDARD).unwrap()
    };
    let blank = surveyed(&|_| ());
    assert!(blank.empty && blank.found.is_empty());
    type Make<'a> = &'a dyn Fn(&str);
    let cases: [(&str, Make<'_>); 4] = [
        ("ext file system", &|disk| drop(tool("mke2fs", &["-q", "-F", "-t", "ext4", disk]))),
        ("swap", &|disk| drop(tool("mkswap", &[disk]))),
        ("FAT", &|disk| drop(tool("mkfs.fat", &["-F", "32", disk]))),
        ("GPT with 2 partitions", &|disk| {
            drop(tool("sgdisk", &["-n", "1:0:+10M", "-n", "2:0:+10M", disk]));
        }),
    ];
    for (name, make) in cases {
        let contents = surveyed(make);
        assert!(!contents.empty, "{name}");
        assert!(contents.found.iter().any(|found| found == name), "{name}: {:?}", contents.found);
        assert_ne!(contents.evidence, blank.evidence);
    }
}
