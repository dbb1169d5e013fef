//! Registers images for containers. All that an install reads in the boot image is real, but it could not boot.

use crate::programs::arch;
use crate::provisioner::Provisioner;
use muster_protocol::capability::EMBEDDED_LIST;
use muster_protocol::compat::PROGRAM_MARKS;
use muster_protocol::ids::{Arch, Digest};
use netns::must;
use std::fs;
use std::path::Path;
use std::process::Command;

/// A root image that cannot boot. Some of its frames have data, and some are empty.
pub fn small_root() -> Vec<u8> {
    let mut image = noise(9 << 20, 1);
    image.resize(16 << 20, 0);
    image
}

/// Writes the parts of a boot image and a small node image into a directory that is laid out as by `make dist`.
pub fn small_parts(dist: &Path) {
    let (release, arch) = (kernel(), arch());
    let node = dist.join(format!("node-{arch}"));
    let packed = zstd::bulk::compress(&small_root(), 1).unwrap();
    put(&node.join("root.erofs.zst"), &packed);
    let manifest = format!(r#"{{"arch": "{arch}", "kernel_release": "{release}", "version": "lab"}}"#);
    put(&node.join("manifest.json"), manifest.as_bytes());
    boot_image(dist);
}

/// The same with a node image that can be started.
pub fn real_parts(dist: &Path, image: &Path) {
    small_parts(dist);
    let packed = dist.join(format!("node-{}/root.erofs.zst", arch()));
    must(Command::new("zstd").args(["-qf", "--fast=20", "-o"]).args([&packed, image]));
}

/// Registers [`small_root`].
pub(crate) fn register_small(provisioner: &Provisioner, dir: &Path) {
    let dist = dir.join("dist");
    small_parts(&dist);
    provisioner.must(&["image", "build", "--arch", arch().word(), "--parts", dist.to_str().unwrap()]);
}

/// Registers a node image that can be started on the host's kernel, with more options of `muster image build`.
pub(crate) fn register(provisioner: &Provisioner, dir: &Path, image: &Path, more: &[&str]) {
    let (arch, dist) = (arch(), dir.join("dist"));
    boot_image(&dist);
    let options = [
        format!("--arch={arch}"),
        format!("--netboot={}/netboot-{arch}", dist.display()),
        format!("--agent={}/muster-agent-{arch}", dist.display()),
        format!("--node-image={}", image.display()),
        format!("--kernel-release={}", kernel()),
    ];
    provisioner.must(&[&["image", "build"], &options.each_ref().map(String::as_str)[..], more].concat());
}

fn kernel() -> String {
    must(Command::new("uname").arg("-r")).trim().to_owned()
}

fn put(path: &Path, bytes: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

/// The parts of a boot image, as `make dist` names them.
fn boot_image(dir: &Path) {
    let (release, arch) = (kernel(), arch());
    let put = |name: &str, bytes: &[u8]| put(&dir.join(name), bytes);
    let mut files = Vec::new();
    for (name, bytes) in [
        ("linux", noise(2_000_000, 2)),
        ("initrd.base.zst", noise(1_000_001, 3)),
        ("stub.efi", stub()),
        ("systemd-boot.efi", noise(120_000, 4)),
    ] {
        put(&format!("netboot-{arch}/{name}"), &bytes);
        let (digest, size) = (Digest::of(&bytes), bytes.len());
        files.push(format!(r#""{name}": {{"size": {size}, "sha256": "{digest}"}}"#));
    }
    let files = files.join(",");
    let manifest = format!(
        r#"{{"arch": "{arch}", "kernel_release": "{release}", "packages": {{}}, "files": {{{files}}}}}"#
    );
    put(&format!("netboot-{arch}/manifest.json"), manifest.as_bytes());
    // Any program of this architecture will do, because nobody starts it. Machines run the agent of this build.
    put(
        &format!("muster-agent-{arch}"),
        &[&elf(arch)[..], EMBEDDED_LIST.as_bytes(), PROGRAM_MARKS.map(|(_, mark)| mark).concat().as_bytes()]
            .concat(),
    );
}

fn elf(arch: Arch) -> Vec<u8> {
    let mut head = vec![0; 64];
    head[..4].copy_from_slice(b"\x7fELF");
    head[18] = match arch {
        Arch::X86_64 => 62,
        Arch::Aarch64 => 183,
    };
    head
}

/// The stub of a UKI: a PE32+ program with one section, and space for eight more headers.
fn stub() -> Vec<u8> {
    const OPTIONAL: usize = 0x58;
    const HEADERS: u32 = 0x400;
    let mut file = vec![0; HEADERS as usize + 0x200];
    let mut put = |at: usize, bytes: &[u8]| file[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, b"MZ");
    put(0x3c, &0x40_u32.to_le_bytes());
    put(0x40, b"PE\0\0");
    put(0x46, &1_u16.to_le_bytes());
    put(0x54, &240_u16.to_le_bytes());
    put(OPTIONAL, &0x20b_u16.to_le_bytes());
    put(OPTIONAL + 32, &0x1000_u32.to_le_bytes());
    put(OPTIONAL + 36, &0x200_u32.to_le_bytes());
    put(OPTIONAL + 56, &0x2000_u32.to_le_bytes());
    put(OPTIONAL + 60, &HEADERS.to_le_bytes());
    let section = OPTIONAL + 240;
    put(section, b".text");
    for (at, value) in [(8, 0x1f0), (12, 0x1000), (16, 0x200), (20, HEADERS)] {
        put(section + at, &value.to_le_bytes());
    }
    file
}

/// Random bytes without two equal blocks (xorshift).
pub fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64 ^ seed;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}
