//! Tests the search with secrets in right and wrong places: in files, behind holes, and on real ext4 partitions.

use super::*;
use std::fs::File;
use std::os::unix::fs::FileExt;
use tempfile::TempDir;

fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(folder.path().join("provisioner/state/keys")).unwrap();
    std::fs::write(
        folder.path().join("provisioner/state/keys/root.key"),
        format!("{}\n", "a1b2c3d4".repeat(8)),
    )
    .unwrap();
    folder
}

#[test]
fn a_key_is_allowed_in_its_own_file_and_a_copy_of_it_is_found() {
    let folder = folder();
    let folder = folder.path();
    let clean = search(folder, &[], &|_| false, &[]).unwrap();
    assert_eq!((clean.secrets, clean.allowed, clean.found.len()), (1, 1, 0));
    let raw = unhex("a1b2c3d4".repeat(8).as_bytes()).unwrap();
    std::fs::write(folder.join("provisioner/state/store.redb"), [vec![0; 77], raw].concat()).unwrap();
    std::fs::write(folder.join("provisioner/serve.log"), format!("key={}", "A1B2C3D4".repeat(8))).unwrap();
    let found = search(folder, &[], &|_| false, &[]).unwrap().found;
    assert_eq!(
        found,
        [
            "root key found (upper hex) in provisioner/serve.log at byte 4",
            "root key found (raw) in provisioner/state/store.redb at byte 77"
        ]
    );
}

#[test]
fn a_hit_behind_a_hole_has_its_place_in_the_whole_file() {
    let folder = folder();
    let folder = folder.path();
    let file = File::create(folder.join("a.disk9")).unwrap();
    let raw = unhex("a1b2c3d4".repeat(8).as_bytes()).unwrap();
    file.write_all_at(&raw, (3 << 30) + 5).unwrap();
    file.set_len(8 << 30).unwrap();
    let canary = search(folder, &[], &|_| false, &[]).unwrap();
    assert_eq!(canary.found, ["root key found (raw) in a.disk9 at byte 3221225477"]);
    assert!(canary.bytes < 1 << 20);
}

#[test]
fn hexadecimal_text_is_also_searched_for_as_bytes() {
    assert_eq!(both(b"00ff".to_vec()), [b"00ff".to_vec(), vec![0, 255]]);
    assert_eq!(both(b"xyz".to_vec()), [b"xyz".to_vec()]);
}

/// A disk with one ext4 partition `muster-data` that holds these files.
fn disk(folder: &Path, name: &str, files: &[(&str, &[u8])]) {
    const START: u64 = 1 << 20;
    const BLOCKS: u64 = 8192;
    let tree = folder.join(format!("{name}.tree"));
    for (path, bytes) in files {
        let path = tree.join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
    let mut table = vec![0; 34 * 512];
    table[512..520].copy_from_slice(b"EFI PART");
    let entry = &mut table[1024..1152];
    entry[32..40].copy_from_slice(&(START / 512).to_le_bytes());
    entry[40..48].copy_from_slice(&((START + BLOCKS * 4096) / 512 - 1).to_le_bytes());
    for (at, unit) in "muster-data".encode_utf16().enumerate() {
        entry[56 + 2 * at..58 + 2 * at].copy_from_slice(&unit.to_le_bytes());
    }
    let file = folder.join(format!("{name}.disk0"));
    let open = File::create(&file).unwrap();
    open.write_all_at(&table, 0).unwrap();
    open.set_len(START + BLOCKS * 4096 + (1 << 20)).unwrap();
    let mut make = std::process::Command::new("mke2fs");
    make.args(["-q", "-t", "ext4", "-b", "4096", "-d"]).arg(&tree);
    make.args(["-E", &format!("offset={START}")]).arg(&file).arg(BLOCKS.to_string());
    assert!(make.status().unwrap().success());
    std::fs::remove_dir_all(tree).unwrap();
}

const PASSWORD: &str = "3f825f97ce8290beeb49776f9c248455d580e63bb430976ec80a9c2b24d67c2a";

/// No byte repeats, in one key or across keys. The byte before a file's data belongs to a random checksum, and could
/// otherwise complete a second match.
fn node_key(machine: u8) -> [u8; 32] {
    std::array::from_fn(|n| 32 * machine + u8::try_from(n).unwrap())
}

#[test]
#[ignore = "needs mke2fs"]
fn a_token_is_allowed_on_a_server_and_found_on_a_worker_by_path_or_block() {
    let folder = folder();
    let folder = folder.path();
    let full = format!("K10{}::server:{PASSWORD}\n", "ab".repeat(32));
    let agent = format!("K10{}::node:{}\n", "ab".repeat(32), "77889900aabbccdd".repeat(4));
    let tokens: [(&str, &[u8]); 3] =
        [(SERVER_TOKEN, full.as_bytes()), (AGENT_TOKEN, agent.as_bytes()), (NODE_KEY, &node_key(4))];
    disk(folder, "s", &tokens);
    disk(folder, "w", &[(NODE_KEY, &node_key(5)), ("/lib/leak", full.as_bytes())]);
    let machines = [Declared::new("s", "mini-pc", "server"), Declared::new("w", "mini-pc", "worker")];
    let canary = search(folder, &machines, &|_| true, &[]).unwrap();
    // root key, two node keys, two tokens; each in one place, but for the leak
    assert_eq!((canary.secrets, canary.allowed, canary.found.len()), (5, 5, 1), "{:?}", canary.found);
    let found = &canary.found[0];
    assert!(found.starts_with("server token found (raw) in w.disk0"), "{found}");
    assert!(found.ends_with("(/lib/leak)"), "{found}");

    // A block of a deleted file, which no file uses now.
    let disk = File::options().write(true).open(folder.join("w.disk0")).unwrap();
    disk.write_all_at(&unhex(PASSWORD.as_bytes()).unwrap(), (1 << 20) + 8000 * 4096 + 9).unwrap();
    let found = search(folder, &machines, &|_| true, &[]).unwrap().found;
    assert!(found[1].ends_with("(block 8000 of the data partition, which is free)"), "{found:?}");
}

#[test]
#[ignore = "needs mke2fs"]
fn the_old_block_of_a_rewritten_token_file_is_allowed_on_its_server_only() {
    let folder = folder();
    let folder = folder.path();
    let full = format!("K10{}::server:{PASSWORD}\n", "ab".repeat(32));
    disk(folder, "s", &[(SERVER_TOKEN, full.as_bytes())]);
    disk(folder, "w", &[(NODE_KEY, &node_key(5))]);
    let machines = [Declared::new("s", "mini-pc", "server"), Declared::new("w", "mini-pc", "worker")];
    let put = |name: &str, block: u64, text: &str| {
        let disk = File::options().write(true).open(folder.join(format!("{name}.disk0"))).unwrap();
        disk.write_all_at(text.as_bytes(), (1 << 20) + block * 4096).unwrap();
    };
    put("s", 8000, &full);
    let canary = search(folder, &machines, &|_| false, &[]).unwrap();
    assert_eq!((canary.allowed, canary.found.len()), (4, 0), "{:?}", canary.found);

    // In a deleted log, and in a free block of a worker, it is not allowed.
    put("s", 8001, &format!("level=info token={full}"));
    put("s", 8002, &format!("{full}level=info"));
    put("w", 8000, &full);
    let found = search(folder, &machines, &|_| false, &[]).unwrap().found;
    let places: Vec<_> = found.iter().map(|found| found.split("(block ").last().unwrap()).collect();
    let wanted = ["8001", "8002", "8000"].map(|n| format!("{n} of the data partition, which is free)"));
    assert_eq!(places, wanted, "{found:?}");
}

#[test]
#[ignore = "needs mke2fs"]
fn a_disk_that_was_installed_twice_still_has_its_machine_s_old_key() {
    let folder = folder();
    let folder = folder.path();
    let key: [u8; 32] = std::array::from_fn(|n| n as u8 + 100);
    disk(folder, "w", &[(NODE_KEY, &key)]);
    disk(folder, "v", &[(NODE_KEY, &[9; 32])]);
    let machines = [Declared::new("w", "mini-pc", "worker"), Declared::new("v", "mini-pc", "worker")];
    for name in ["w", "v"] {
        let disk = File::options().write(true).open(folder.join(format!("{name}.disk0"))).unwrap();
        disk.write_all_at(&key, (1 << 20) + 8000 * 4096).unwrap();
    }
    let found = |reinstalled: &[String]| search(folder, &machines, &|_| true, reinstalled).unwrap().found;
    assert_eq!(found(&[]).len(), 2);
    let found = found(&["w".into(), "v".into()]);
    assert!(found.len() == 1 && found[0].contains("node key of w found (raw) in v.disk0"), "{found:?}");
}

#[test]
#[ignore = "needs mke2fs"]
fn a_ready_machine_whose_secrets_cannot_be_read_proves_nothing() {
    let folder = folder();
    let folder = folder.path();
    disk(folder, "s", &[("/lib/x", b"nothing here")]);
    let found = search(folder, &[Declared::new("s", "mini-pc", "server")], &|_| true, &[]).unwrap().found;
    assert_eq!(found.len(), 3, "{found:?}");
    assert!(found.iter().all(|found| found.ends_with("so its search proves nothing")), "{found:?}");
}
