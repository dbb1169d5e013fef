//! Calls `cuInit` when an operator asks for it, because `nvidia-smi` also works where CUDA does not.

use crate::node::report::lan::response::{body, text};
use crate::program::{Program, RunError};
use crate::state::Root;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Response, StatusCode};
use muster_protocol::gpu::{CUDA_FAILED, CUDA_TIMEOUT_S};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::process::Output;
use std::time::Duration;
use tokio::sync::Mutex;

/// `cuda-check/main.c`, as `build.rs` has compiled it.
const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/cuda-check"));
/// NVIDIA's GPU operator mounts its driver's container here. The node itself then has no libcuda.
const DRIVER_CONTAINER: &str = "/run/nvidia/driver/usr";

/// Held while a check's process exists, so that processes do not pile up in a driver that hangs.
static RUNNING: Mutex<()> = Mutex::const_new(());

pub(super) async fn answer(root: &Root) -> Response<Full<Bytes>> {
    if root.path(DRIVER_CONTAINER).exists() {
        return text(StatusCode::NOT_IMPLEMENTED, "its driver runs in a container\n");
    }
    // In a task of its own, the check keeps its lock when the operator disconnects.
    let checked = tokio::spawn(check_cuda("libcuda.so.1", Duration::from_secs(CUDA_TIMEOUT_S))).await;
    let (status, line) = match checked.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(found) => (StatusCode::OK, found),
        Err(why) => (StatusCode::from_u16(CUDA_FAILED).expect("it has three digits"), why),
    };
    let mut response = body(line, "text/plain; charset=utf-8");
    *response.status_mut() = status;
    response
}

/// What CUDA has found, or why it does not work.
async fn check_cuda(library: &str, timeout: Duration) -> Result<String, String> {
    let running = tokio::time::timeout(timeout / 2, RUNNING.lock()).await;
    let running = running.map_err(|_| "an earlier call of cuInit has still not returned")?;
    let file = write_program().map_err(|error| format!("cannot prepare the check: {error}"))?;
    let mut program = Program::new(format!("/proc/self/fd/{}", file.as_raw_fd()), timeout);
    match program.arg(library).max_stdout(1 << 16).run().await {
        Ok(output) => evaluate_output(&output),
        Err(RunError::TimedOut(_, mut killed)) => {
            tokio::spawn(async move {
                killed.wait_until_gone().await;
                drop(running);
            });
            Err(format!("cuInit did not return within {} s", timeout.as_secs()))
        }
        Err(error) => Err(format!("cannot run the check, which needs glibc: {error}")),
    }
}

/// A file in memory leaves nothing on an adopted machine, and runs although its `/run` is mounted with `noexec`.
fn write_program() -> io::Result<File> {
    let mut file = File::from(memfd_create(c"cuda-check", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(PROGRAM)?;
    Ok(file)
}

fn evaluate_output(Output { status, stdout, stderr }: &Output) -> Result<String, String> {
    let last_line = |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().next_back().map(String::from);
    match (status.code(), last_line(stdout)) {
        (Some(0), Some(found)) => Ok(found),
        (Some(1), Some(why)) => Err(why),
        _ => {
            let said = last_line(stderr).map(|line| format!(": {line}")).unwrap_or_default();
            Err(format!("the call of cuInit crashed with {status}{said}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    const STAND_IN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/nvidia/libcuda.c");
    const MINUTE: Duration = Duration::from_secs(60);
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn a_stand_in_library_passes_fails_hangs_and_crashes() {
        let directory = tempfile::tempdir().unwrap();
        let library = format!("{}/libcuda.so.1", directory.path().display());
        assert!(check_cuda(&library, MINUTE).await.unwrap_err().starts_with("cannot load CUDA: "));
        for (init, gpus, timeout, expected) in [
            ("pause()", 1, SECOND, Err("cuInit did not return within 1 s")),
            ("0", 2, MINUTE, Ok("cuInit found 2 GPUs")),
            ("0", 0, MINUTE, Err("cuInit found 0 GPUs")),
            ("3", 1, MINUTE, Err("cuInit failed with error 3 (CUDA_ERROR_NOT_INITIALIZED)")),
            ("12345", 1, MINUTE, Err("cuInit failed with error 12345 (unknown)")),
            ("raise(SIGKILL)", 1, MINUTE, Err("the call of cuInit crashed with signal: 9 (SIGKILL)")),
            ("_exit(0), 0", 1, MINUTE, Err("the call of cuInit crashed with exit status: 0")),
        ] {
            let mut compiler = Program::new("cc", MINUTE);
            compiler.args([format!("-DINIT={init}"), format!("-DGPUS={gpus}")]);
            let compiled = compiler.args(["-shared", "-fPIC", STAND_IN, "-o", &library]).run().await.unwrap();
            assert!(compiled.status.success(), "{compiled:?}");
            assert_eq!(check_cuda(&library, timeout).await.as_deref().map_err(String::as_str), expected);
        }
        let _hanging = RUNNING.lock().await;
        assert!(check_cuda(&library, SECOND).await.unwrap_err().starts_with("an earlier call"));
    }

    #[tokio::test]
    async fn a_driver_in_a_container_is_not_checked() {
        let root = scratch();
        std::fs::create_dir_all(root.path(DRIVER_CONTAINER)).unwrap();
        assert_eq!(answer(&root).await.status(), StatusCode::NOT_IMPLEMENTED);
    }
}
