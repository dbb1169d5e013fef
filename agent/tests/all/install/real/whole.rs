//! Tests whole installs, on a file and on loop devices with blocks of 512 and 4096 bytes.

use super::judge::judge;
use crate::support::tools::Loop;
use crate::support::world::{self, World, disk_id, image, noise};
use muster_agent::disk::plan::Sizes;
use muster_agent::install::env::MachineEnv;
use muster_agent::install::run::Event;
use muster_agent::net::fetch::Http;
use muster_agent::state::Root;
use muster_protocol::ids::Digest;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::thread;
use tempfile::{TempDir, tempdir};

const DISK_BYTES: u64 = 24 << 30;

/// Serves files as the provisioner does on port 80. Connections stay open.
fn serve(artifacts: BTreeMap<Digest, Vec<u8>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            answer(&stream.unwrap(), &artifacts).unwrap_or_default();
        }
    });
    at
}

fn answer(mut stream: &TcpStream, artifacts: &BTreeMap<Digest, Vec<u8>>) -> io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    loop {
        let Some(first) = lines.next() else { return Ok(()) };
        let first = first?;
        let mut range = None;
        for line in lines.by_ref() {
            let line = line?;
            if let Some(text) = line.strip_prefix("range: bytes=") {
                let (from, to) = text.split_once('-').unwrap();
                range = Some((from.parse::<usize>().unwrap(), to.parse::<usize>().unwrap()));
            }
            if line.is_empty() {
                break;
            }
        }
        let digest = first.split(['/', ' ']).find_map(|part| part.parse::<Digest>().ok()).unwrap();
        let bytes = &artifacts[&digest];
        let (head, body) = match range {
            Some((from, to)) => (
                format!("206 Partial Content\r\nContent-Range: bytes {from}-{to}/{}", bytes.len()),
                &bytes[from..=to],
            ),
            None => ("200 OK".to_owned(), &bytes[..]),
        };
        write!(stream, "HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.len())?;
        stream.write_all(body)?;
    }
}

fn world() -> World {
    let mut world = World::with_image(&image((9 << 20) + 8192), Sizes::STANDARD.frame);
    world.sizes = Sizes::STANDARD;
    world.order.disk = disk_id(DISK_BYTES);
    // The UKI spans several sectors of the FAT, and needs several writes.
    let (uki, loader) = (noise(3_100_001, 5), noise(120_000, 6));
    (world.order.uki, world.order.uki_bytes) = (Digest::of(&uki), uki.len() as u64);
    (world.order.loader, world.order.loader_bytes) = (Digest::of(&loader), loader.len() as u64);
    world.artifacts.extend([(world.order.uki, uki), (world.order.loader, loader)]);
    world
}

/// Installs a machine whose only disk is `/dev/NAME` below `root`. Returns the steps that were done.
fn install(world: &World, root: &Path, name: &str, block_bytes: u32) -> Vec<String> {
    let mut disk = world::candidate(name, world.order.disk.clone()).disk;
    disk.logical_block_bytes = block_bytes;
    let mut env = MachineEnv {
        root: root.into(),
        claim: &|_| Ok(world.held()),
        disks: &|| vec![disk.clone()],
        artifacts: Http::new(serve(world.artifacts.clone())),
        // A test must not write a boot entry into this host's firmware.
        variables: None,
    };
    let mut steps = vec![];
    let mut report = |event| match event {
        Event::Done(stage) => steps.push(stage.step),
        Event::Progress(_) | Event::Note(_) => {}
    };
    world.install(&mut env, 2, &mut report).unwrap();
    assert!(!root.join("run/muster-seed").exists(), "the temporary copy of the key must be removed");
    steps
}

/// A root directory with an empty file `disk`, and links to these directories of this host.
fn machine(shared: &[&str]) -> (TempDir, PathBuf) {
    let root = tempdir().unwrap();
    for made in ["run", "sys"] {
        fs::create_dir(root.path().join(made)).unwrap();
    }
    for path in shared {
        symlink(Path::new("/").join(path), root.path().join(path)).unwrap();
    }
    let disk = root.path().join("disk");
    File::create(&disk).unwrap().set_len(DISK_BYTES).unwrap();
    (root, disk)
}

#[test]
#[ignore = "needs root, fsck.fat, mcopy, mke2fs, sfdisk, sgdisk"]
fn a_file_becomes_a_disk_that_other_tools_accept() {
    let (folder, path) = machine(&["sbin"]);
    symlink(".", folder.path().join("dev")).unwrap();
    Root::new(folder.path()).write("/sys/block/disk/dev", b"8:0", 0o644).unwrap();
    let world = world();
    let steps = install(&world, folder.path(), "disk", 512);
    judge(&world, &path, 512, folder.path());
    assert_eq!(steps.join(" "), "claim choose wipe partition write verify esp seed bootentry mark reboot");

    // The same order again, as after a lost report: nothing is written.
    let before = path.metadata().unwrap().modified().unwrap();
    install(&world, folder.path(), "disk", 512);
    assert_eq!(before, path.metadata().unwrap().modified().unwrap());
}

#[test]
#[ignore = "needs loop, fsck.fat, mcopy, mke2fs, sfdisk, sgdisk"]
fn a_block_device_is_installed_with_either_block_size() {
    let world = world();
    for block_bytes in [512, 4096] {
        let (folder, file) = machine(&["dev", "proc", "sys/block", "sbin"]);
        let device = Loop::new(&file, block_bytes);
        assert_eq!(install(&world, folder.path(), device.name(), block_bytes).last().unwrap(), "reboot");
        judge(&world, &device.0, block_bytes, folder.path());
    }
}
