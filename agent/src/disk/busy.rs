//! What a disk is currently used for: mounts, swap, and holders such as md, dm and LUKS.

use std::fs;
use std::path::Path;

/// What uses the disk, such as "sda1 is mounted as /". Empty if nothing does.
/// An unknown disk counts as in use.
pub fn in_use(root: &Path, name: &str) -> Vec<String> {
    let block = root.join("sys/block").join(name);
    let Some(parts) = parts(&block, name) else {
        return vec!["not listed by the kernel".into()];
    };
    let mut uses = Vec::new();
    if fs::read_to_string(block.join("ro")).is_ok_and(|ro| ro.trim() == "1") {
        uses.push("read-only".into());
    }
    for part in &parts {
        for holder in entries(&part.sysfs.join("holders")) {
            uses.push(format!("{} is held by {holder}", part.name));
        }
    }
    let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).unwrap_or_default();
    uses.extend(mounted(&mounts, &parts));
    let swaps = fs::read_to_string(root.join("proc/swaps")).unwrap_or_default();
    uses.extend(swapped(&swaps, &parts));
    uses
}

/// The kernel's names of the disk's partitions.
pub(crate) fn partitions(root: &Path, name: &str) -> Vec<String> {
    let parts = parts(&root.join("sys/block").join(name), name).unwrap_or_default();
    parts.into_iter().skip(1).map(|part| part.name).collect()
}

/// The disk itself or one of its partitions.
struct Part {
    name: String,
    /// `major:minor`, which identifies the device whatever path was mounted.
    number: String,
    sysfs: std::path::PathBuf,
}

fn parts(block: &Path, name: &str) -> Option<Vec<Part>> {
    let number = |path: &Path| fs::read_to_string(path.join("dev")).ok().map(|text| text.trim().to_owned());
    let mut parts = vec![Part { name: name.into(), number: number(block)?, sysfs: block.into() }];
    for entry in entries(block) {
        let path = block.join(&entry);
        if entry.starts_with(name)
            && path.join("partition").exists()
            && let Some(number) = number(&path)
        {
            parts.push(Part { name: entry, number, sysfs: path });
        }
    }
    Some(parts)
}

fn entries(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    names
}

/// In mountinfo, fields 3 and 5 are device number and mount point; file system and source follow after ` - `
/// (proc(5)). The source is compared, too, because Btrfs has its own device numbers.
fn mounted(mountinfo: &str, parts: &[Part]) -> Vec<String> {
    let mut uses = Vec::new();
    for line in mountinfo.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let (Some(number), Some(place)) = (fields.get(2), fields.get(4)) else { continue };
        let source = line.split_once(" - ").and_then(|(_, rest)| rest.split(' ').nth(1)).unwrap_or("");
        if let Some(part) = parts.iter().find(|part| part.number == *number || is_device(source, &part.name))
        {
            uses.push(format!("{} is mounted as {place}", part.name));
        }
    }
    uses
}

fn swapped(swaps: &str, parts: &[Part]) -> Vec<String> {
    let used = |part: &&Part| {
        swaps
            .lines()
            .any(|line| line.split_whitespace().next().is_some_and(|path| is_device(path, &part.name)))
    };
    parts.iter().filter(used).map(|part| format!("{} is used as swap", part.name)).collect()
}

fn is_device(path: &str, name: &str) -> bool {
    path.strip_prefix("/dev/") == Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts() -> Vec<Part> {
        [("sda", "8:0"), ("sda1", "8:1"), ("sda2", "8:2")]
            .map(|(name, number)| Part { name: name.into(), number: number.into(), sysfs: "/none".into() })
            .into()
    }

    #[test]
    fn a_mount_is_found_by_number_and_by_source() {
        let info = "22 1 8:2 / / rw,relatime shared:1 - ext4 /dev/root rw\n\
                    23 1 0:44 / /data rw - btrfs /dev/sda1 rw\n\
                    24 1 8:16 / /other rw - ext4 /dev/sdb rw\n";
        assert_eq!(mounted(info, &parts()), ["sda2 is mounted as /", "sda1 is mounted as /data"]);
    }

    #[test]
    fn swap_is_found_and_a_longer_name_is_not() {
        let swaps =
            "Filename Type Size Used Priority\n/dev/sda2 partition 1 0 -2\n/dev/sda11 partition 1 0 -3\n";
        assert_eq!(swapped(swaps, &parts()), ["sda2 is used as swap"]);
    }

    #[test]
    fn garbage_lines_are_nothing() {
        assert!(mounted("\n  \nx - \n", &parts()).is_empty());
        assert!(swapped("\n", &parts()).is_empty());
    }

    #[test]
    fn uses_are_read_from_the_kernels_files() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("sys/block/sda/dev", "8:0\n");
        write("sys/block/sda/ro", "0\n");
        write("sys/block/sda/sda1/partition", "1\n");
        write("sys/block/sda/sda1/dev", "8:1\n");
        write("proc/self/mountinfo", "22 1 0:5 / /proc rw - proc proc rw\n");
        write("proc/swaps", "Filename Type Size Used Priority\n");
        assert_eq!(in_use(root.path(), "sda"), Vec::<String>::new());
        write("proc/self/mountinfo", "22 1 8:1 / /srv/old\\040data rw - ext4 /dev/sda1 rw\n");
        write("proc/swaps", "Filename\n/dev/sda1 partition 1 0 -2\n");
        write("sys/block/sda/sda1/holders/dm-0/dev", "253:0\n");
        write("sys/block/sda/ro", "1\n");
        let uses = ["is held by dm-0", "is mounted as /srv/old\\040data", "is used as swap"];
        let uses = uses.map(|used| format!("sda1 {used}"));
        assert_eq!(in_use(root.path(), "sda"), [&["read-only".to_owned()], &uses[..]].concat());
        assert_eq!(in_use(root.path(), "sdb"), ["not listed by the kernel"]);
    }
}
