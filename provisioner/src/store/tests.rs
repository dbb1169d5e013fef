use super::*;
use muster_protocol::keys::SecretKey;
use tempfile::tempdir;

#[test]
fn numbers_rise_across_reopening() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("store.redb");
    let first = Store::create(&path).unwrap();
    let one = first.write(|tx| tx.next_number(3)).unwrap();
    drop(first);
    let two = Store::open(&path).unwrap().write(|tx| tx.next_number(3)).unwrap();
    assert!(two > one, "{two} after {one}");
}

#[test]
fn a_missing_permission_is_not_reported_as_a_missing_store() {
    let folder = tempdir().unwrap();
    let file = folder.path().join("file");
    std::fs::write(&file, "").unwrap();
    assert!(matches!(Store::open(&folder.path().join("store.redb")), Err(StoreError::Missing { .. })));
    // Below a file there are no paths, not even for root.
    assert!(matches!(Store::open(&file.join("store.redb")), Err(StoreError::File { .. })));
    for (kind, hint) in [
        (std::io::ErrorKind::PermissionDenied, "hint: run this as root"),
        (std::io::ErrorKind::NotFound, "hint: `muster init` generates the keys"),
    ] {
        let error = keys::KeyError::Unreadable { path: file.clone(), source: kind.into() };
        assert!(error.to_string().contains(hint), "{error}");
    }
    let offline = keys::read_offline_key(&folder.path().join("recovery.key")).map(drop).unwrap_err();
    assert!(offline.to_string().ends_with("hint: specify the file that holds this key"), "{offline}");
}

#[test]
fn a_recovery_key_can_be_kept_in_a_file_of_windows() {
    let folder = tempdir().unwrap();
    let file = folder.path().join("recovery.key");
    let text = format!("\u{feff}{}\r\n", "0f".repeat(32));
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    let key = keys::read_offline_key(&file).unwrap();
    assert_eq!(key.public(), SecretKey::from_seed([15; 32]).public());
}

#[test]
fn a_failed_transaction_leaves_nothing_behind() {
    let folder = tempdir().unwrap();
    let store = Store::create(&folder.path().join("store.redb")).unwrap();
    let failed: Result<(), StoreError> = store.write(|tx| {
        tx.next_number(0)?;
        Err(StoreError::Missing { path: PathBuf::new() })
    });
    assert!(failed.is_err());
    assert_eq!(highest(&store.view().unwrap(), 0).unwrap().n, 0);
}

#[test]
fn a_second_writer_is_told_who_holds_the_store() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("store.redb");
    let _first = Store::create(&path).unwrap();
    let error = Store::open(&path).err().unwrap().to_string();
    assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
}

#[test]
fn a_copy_taken_while_it_is_written_opens_with_whole_transactions_only() {
    let folder = tempdir().unwrap();
    let folder = folder.path();
    let store = Store::create(&folder.join("store.redb")).unwrap();
    for round in 0..20_u64 {
        store
            .write(|tx| {
                tx.put(rows::COUNTERS, "a", &round)?;
                tx.put(rows::COUNTERS, "b", &round)
            })
            .unwrap();
        // What `kill -9` leaves: an unfinished transaction, and no clean close.
        let copy = folder.join(format!("copy-{round}.redb"));
        let half: Result<(), StoreError> = store.write(|tx| {
            tx.put(rows::COUNTERS, "a", &999)?;
            std::fs::copy(folder.join("store.redb"), &copy)
                .map_err(|source| StoreError::File { path: copy.clone(), source })?;
            Err(StoreError::Missing { path: PathBuf::new() })
        });
        assert!(half.is_err());
        let opened = Store::open(&copy).unwrap();
        let view = opened.view().unwrap();
        assert_eq!(view.get(rows::COUNTERS, "a").unwrap(), Some(round));
        assert_eq!(view.get(rows::COUNTERS, "b").unwrap(), Some(round));
    }
}

#[test]
fn an_empty_file_behind_a_link_stays_empty() {
    let folder = tempdir().unwrap();
    let (path, target) = (folder.path().join("store.redb"), folder.path().join("target"));
    std::fs::write(&target, "").unwrap();
    std::os::unix::fs::symlink(&target, &path).unwrap();
    assert!(Store::open(&path).is_err());
    assert_eq!(std::fs::metadata(&target).unwrap().len(), 0);
}

#[test]
fn a_damaged_file_is_refused_without_a_panic() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("store.redb");
    std::fs::write(&path, vec![0x5a; 20_000]).unwrap();
    let error = Store::open(&path).err().unwrap().to_string();
    assert!(error.contains("store.redb") && error.contains("muster restore"), "{error}");
}
