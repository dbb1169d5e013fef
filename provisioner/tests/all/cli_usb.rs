//! Tests `muster image usb` with Debian's tools for partitions and FAT. The lab boots the stick.

use crate::support::home::{Home, config};
use netns::must;
use rig::images::noise;
use std::process::Command;

#[test]
#[ignore = "needs fsck.fat, mcopy, sfdisk"]
fn the_stick_has_the_boot_image_where_firmware_looks() {
    let home = Home::new(&config("lab"));
    let (code, _, said) = home.run(&["image", "usb", "stick.img"]);
    assert!(code == 3 && said.contains("hint: muster image build"), "{said}");
    let uki = noise(300_001, 1);
    home.register_images(&uki);
    assert!(home.must(&["image", "usb", "stick.img"]).contains("dd if=stick.img"));
    let path = std::env::var("PATH").unwrap() + ":/usr/sbin:/sbin";
    let run = |script: &str| {
        must(Command::new("sh").env("PATH", &path).args(["-c", script]).current_dir(home.path("")))
    };
    assert!(run("sfdisk --verify stick.img && sfdisk --dump stick.img").contains("type=ef, bootable"));
    run("dd if=stick.img of=fat bs=1M skip=1 && fsck.fat -n fat && mcopy -i fat ::EFI/BOOT/BOOTX64.EFI copy");
    assert!(std::fs::read(home.path("copy")).unwrap() == uki);

    run("mkfifo pipe && ln -s copy link");
    for other in ["pipe", "link", "state"] {
        let (code, _, said) = home.run(&["image", "usb", other]);
        assert!(code == 2 && said.contains("never writes to a device"), "{said}");
    }
    assert_eq!(home.run(&["image", "usb", "no/such/folder"]).0, 1);
}
