//! Ends the containers in Kata's guests, which are no processes of this machine.
//!
//! The CRI cannot do that: while k3s runs, the kubelet starts them again, and containerd ends with k3s. But each pod's shim
//! stays, so this calls it as containerd does (containerd: api/runtime/task/v2/shim.proto; ttrpc: PROTOCOL.md).

use crate::state::Root;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Has a directory for each running container and sandbox.
const BUNDLES: &str = "/run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io";
const SHIM: &str = "containerd-shim-kata-v2";
/// How long a guest may take to deliver a signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct KataContainer {
    id: String,
    pub(crate) pod_uid: String,
    shim_socket: PathBuf,
}

impl KataContainer {
    pub(crate) fn find_all(root: &Root) -> Vec<Self> {
        let bundles = fs::read_dir(root.path(BUNDLES)).into_iter().flatten().flatten();
        bundles.filter_map(|bundle| Self::read(&bundle.path())).collect()
    }

    fn read(bundle: &Path) -> Option<Self> {
        let read_json = |path: PathBuf| serde_json::from_slice::<Value>(&fs::read(path).ok()?).ok();
        let spec = read_json(bundle.join("config.json"))?;
        let annotation = |name: &str| spec["annotations"][format!("io.kubernetes.cri.{name}")].as_str();
        let sandbox = bundle.with_file_name(annotation("sandbox-id")?);
        // The end of the sandbox would switch the guest off at once.
        if sandbox == bundle || !fs::read_to_string(sandbox.join("shim-binary-path")).ok()?.ends_with(SHIM) {
            return None;
        }
        let address = match read_json(sandbox.join("bootstrap.json")) {
            Some(bootstrap) => bootstrap["address"].as_str()?.to_owned(),
            None => fs::read_to_string(sandbox.join("address")).ok()?,
        };
        Some(Self {
            id: bundle.file_name()?.to_str()?.into(),
            pod_uid: annotation("sandbox-uid").unwrap_or_default().into(),
            shim_socket: address.trim().trim_start_matches("unix://").into(),
        })
    }

    /// Sends SIGTERM, and SIGKILL if the container has not ended after `grace`.
    fn terminate(&self, grace: Duration) -> io::Result<()> {
        let end = Instant::now() + grace;
        self.call("Kill", Some(Signal::SIGTERM), SIGNAL_TIMEOUT)?;
        self.call("Wait", None, end.saturating_duration_since(Instant::now()))
            .or_else(|_| self.call("Kill", Some(Signal::SIGKILL), SIGNAL_TIMEOUT))
    }

    /// Waits for the reply, but ignores its status: the shim refuses these calls for a container that has ended.
    fn call(&self, method: &str, signal: Option<Signal>, timeout: Duration) -> io::Result<()> {
        let mut stream = UnixStream::connect(&self.shim_socket)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(&encode_request(method, &self.id, signal).ok_or(io::ErrorKind::InvalidInput)?)?;
        stream.read(&mut [0; 512]).map(drop)
    }
}

/// Terminates all of these containers at once, while `meanwhile` runs. Blocking.
pub(crate) fn terminate_during(containers: &[KataContainer], grace: Duration, meanwhile: impl FnOnce()) {
    std::thread::scope(|scope| {
        for container in containers {
            let warn = move |error: io::Error| tracing::warn!(%error, id = container.id, "cannot stop a Kata container");
            let work = move || container.terminate(grace).unwrap_or_else(warn);
            std::thread::Builder::new().spawn_scoped(scope, work).map_or_else(warn, drop);
        }
        meanwhile();
    });
}

/// One frame of ttrpc. `None` if a length needs more than one byte, which no ID of 64 digits does.
fn encode_request(method: &str, id: &str, signal: Option<Signal>) -> Option<Vec<u8>> {
    const SIGNAL_FIELD: u8 = 3 << 3;
    const REQUEST_ON_FIRST_STREAM: [u8; 6] = [0, 0, 0, 1, 1, 0];
    let field = |number: u8, bytes: &[u8]| {
        let length = u8::try_from(bytes.len()).ok().filter(|length| *length < 0x80)?;
        Some([&[(number << 3) | 2, length], bytes].concat())
    };
    let mut arguments = field(1, id.as_bytes())?;
    arguments.extend(signal.into_iter().flat_map(|signal| [SIGNAL_FIELD, signal as u8]));
    let body =
        [field(1, b"containerd.task.v2.Task")?, field(2, method.as_bytes())?, field(3, &arguments)?].concat();
    Some([&u32::try_from(body.len()).ok()?.to_be_bytes()[..], &REQUEST_ON_FIRST_STREAM, &body].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// containerd's own shim for runc accepts this frame, with the ID of one of its containers.
    #[test]
    fn a_request_has_the_bytes_that_a_real_shim_accepts() {
        let accepted = b"\0\0\0\x28\0\0\0\x01\x01\0\x0a\x17containerd.task.v2.Task\x12\x04Kill\x1a\x07\x0a\x03pod\x18\x0f";
        assert_eq!(encode_request("Kill", "pod", Some(Signal::SIGTERM)).unwrap(), accepted);
    }
}
