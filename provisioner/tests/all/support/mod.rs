//! What the tests and the bench share.

pub(crate) mod api;
pub(crate) mod boot_servers;
pub(crate) mod browser;
pub(crate) mod home;
pub(crate) mod lan;
pub(crate) mod pxe;
pub(crate) mod releases;
pub(crate) mod tftp;

use nix::unistd::Pid;

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Reads the head of an HTTP message, and no byte more.
pub(crate) fn read_head(stream: &mut impl std::io::Read) -> std::io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    Ok(text(&head))
}

/// A field of `/proc/PID/status`.
pub(crate) fn proc_status(pid: Pid, key: &str) -> String {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':')).unwrap().trim().into()
}

pub(crate) fn memory_mib(pid: Pid, key: &str) -> f64 {
    proc_status(pid, key).trim_end_matches(" kB").parse::<f64>().unwrap() / 1024.0
}
