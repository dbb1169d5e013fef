//! Runs other programs, each with a timeout. Clippy refuses any other way (`agent/clippy.toml`).
//!
//! A program cannot block the agent or fill its memory, even if it hangs in the kernel, prints without end, ignores its
//! input, or leaves a process behind that holds its pipes.

#![expect(clippy::disallowed_types, reason = "this module is their replacement")]

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

/// The longest expected output is that of `iptables-save` on a node with thousands of Services.
const DEFAULT_MAX_STDOUT: usize = 16 << 20;
/// How much is kept of a log. Its end has the reason of a failure.
const MAX_LOG_BYTES: usize = 64 << 10;
/// How long the pipes are read after the program has ended. They stay open only if another process has inherited them.
const PIPE_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(20);
const BUSY_RETRIES: u32 = 250;

/// A program with its arguments. It has no `Debug`, because its environment may hold a token.
pub(crate) struct Program {
    command: Command,
    /// `None` for a [`FileSystemTool`].
    timeout: Option<Duration>,
    input: Vec<u8>,
    max_stdout: usize,
}

/// The only programs without a timeout. Their time grows with the disk, and killing them can damage its file system.
pub(crate) enum FileSystemTool<'a> {
    E2fsck,
    /// With the path of the program.
    Mke2fs(&'a Path),
}

/// Why a program has no exit status. A status other than zero is for the caller to judge.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out after {} s", .0.as_secs())]
    TimedOut(Duration, Box<KilledProgram>),
    #[error("it printed more than {} KiB", .0.stdout.len() >> 10)]
    TooMuchOutput(Box<KilledProgram>),
}

/// A program that was sent SIGKILL, and what it had printed until then.
#[derive(Debug)]
pub(crate) struct KilledProgram {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    child: Child,
}

impl Program {
    pub(crate) fn new(path: impl AsRef<OsStr>, timeout: Duration) -> Self {
        Self::with_pipes(path.as_ref(), Some(timeout))
    }

    /// The tool is not killed for its output either: only the end of that is kept.
    pub(crate) fn without_timeout(tool: FileSystemTool<'_>) -> Self {
        match tool {
            FileSystemTool::E2fsck => Self::with_pipes("e2fsck".as_ref(), None),
            FileSystemTool::Mke2fs(path) => Self::with_pipes(path.as_ref(), None),
        }
    }

    fn with_pipes(path: &OsStr, timeout: Option<Duration>) -> Self {
        let mut command = Command::new(path);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        Self { command, timeout, input: Vec::new(), max_stdout: DEFAULT_MAX_STDOUT }
    }

    pub(crate) fn arg(&mut self, argument: impl AsRef<OsStr>) -> &mut Self {
        self.args([argument])
    }

    pub(crate) fn args(&mut self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> &mut Self {
        self.command.args(arguments);
        self
    }

    pub(crate) fn env(&mut self, name: &str, value: impl AsRef<OsStr>) -> &mut Self {
        self.command.env(name, value);
        self
    }

    pub(crate) fn input(&mut self, text: &str) -> &mut Self {
        self.command.stdin(Stdio::piped());
        self.input = text.into();
        self
    }

    /// A program that prints more is killed, so that nobody mistakes a part of its output for all of it.
    pub(crate) fn max_stdout(&mut self, bytes: usize) -> &mut Self {
        self.max_stdout = bytes;
        self
    }

    /// Lets the program print to the agent's own terminal.
    pub(crate) fn inherit_output(&mut self) -> &mut Self {
        self.command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
        self
    }

    /// Runs the program to its end. Dropping the future kills it.
    pub(crate) async fn run(&mut self) -> Result<Output, RunError> {
        let mut child = self.spawn().await?;
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let timeout = self.timeout.unwrap_or(Duration::MAX);
        let ended =
            tokio::time::timeout(timeout, self.communicate(&mut child, &mut stdout, &mut stderr)).await;
        match ended {
            Ok(Ok(status)) => Ok(Output { status, stdout, stderr }),
            Ok(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
                Err(RunError::TooMuchOutput(KilledProgram::kill(child, stdout, stderr)))
            }
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(RunError::TimedOut(timeout, KilledProgram::kill(child, stdout, stderr))),
        }
    }

    /// [`Self::run`] for code that is not async. It uses a thread, because the caller's own may drive a runtime.
    pub(crate) fn run_blocking(&mut self) -> Result<Output, RunError> {
        let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(self.run());
        std::thread::scope(|scope| {
            let ended = std::thread::Builder::new().spawn_scoped(scope, run)?.join();
            ended.map_err(|_| io::Error::other("bug: the thread that ran it panicked"))?
        })
    }

    async fn spawn(&mut self) -> io::Result<Child> {
        for _ in 0..BUSY_RETRIES {
            match self.command.spawn() {
                // Another thread forked while this program was being written, and its child still has the file open.
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    tokio::time::sleep(BUSY_RETRY_DELAY).await;
                }
                started => return started,
            }
        }
        self.command.spawn()
    }

    /// Serves all three pipes at once, because a program may fill any of them before it turns to the next.
    async fn communicate(
        &self,
        child: &mut Child,
        stdout: &mut Vec<u8>,
        stderr: &mut Vec<u8>,
    ) -> io::Result<ExitStatus> {
        let stdin_pipe = child.stdin.take();
        let stdout_pipe = child.stdout.take();
        let stderr_pipe = child.stderr.take();
        let write_input = async {
            if let Some(mut pipe) = stdin_pipe {
                // A program that ends without reading its input says why in its status and its log.
                let _closed = pipe.write_all(&self.input).await;
            }
            Ok(())
        };
        let read_stdout = async {
            match self.timeout {
                Some(_) => read_at_most(stdout_pipe, stdout, self.max_stdout).await,
                None => read_log_tail(stdout_pipe, stdout).await,
            }
        };
        let pipes = async { tokio::try_join!(write_input, read_stdout, read_log_tail(stderr_pipe, stderr)) };
        let abandoned = async {
            child.wait().await?;
            tokio::time::sleep(PIPE_CLOSE_TIMEOUT).await;
            io::Result::Ok(())
        };
        tokio::select! {
            biased;
            closed = pipes => closed.map(drop)?,
            waited = abandoned => waited?,
        }
        child.wait().await
    }
}

impl KilledProgram {
    fn kill(mut child: Child, stdout: Vec<u8>, stderr: Vec<u8>) -> Box<Self> {
        let _has_ended = child.start_kill();
        Box::new(Self { stdout, stderr, child })
    }

    /// Waits until the process is gone. That may be never if it hangs in a driver.
    pub(crate) async fn wait_until_gone(&mut self) {
        let _status = self.child.wait().await;
    }
}

impl From<RunError> for io::Error {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Io(error) => error,
            RunError::TimedOut(..) => Self::new(io::ErrorKind::TimedOut, error.to_string()),
            RunError::TooMuchOutput(_) => Self::other(error.to_string()),
        }
    }
}

/// Fails with `FileTooLarge` if the pipe has more than `limit` bytes.
async fn read_at_most(
    pipe: Option<impl AsyncRead + Unpin>,
    into: &mut Vec<u8>,
    limit: usize,
) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    (&mut pipe).take(limit as u64).read_to_end(into).await?;
    match pipe.read(&mut [0]).await? {
        0 => Ok(()),
        _ => Err(io::ErrorKind::FileTooLarge.into()),
    }
}

async fn read_log_tail(pipe: Option<impl AsyncRead + Unpin>, into: &mut Vec<u8>) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    while pipe.read_buf(into).await? > 0 {
        into.drain(..into.len().saturating_sub(MAX_LOG_BYTES));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    fn shell(script: &str, timeout: Duration) -> Program {
        let mut program = Program::new("sh", timeout);
        program.args(["-c", script]);
        program
    }

    #[tokio::test]
    async fn a_program_that_never_ends_is_killed() {
        for script in ["exec sleep 600", "exec sleep 600 >&- 2>&-", "exec yes >&2"] {
            let ended = shell(script, Duration::from_millis(200)).input(&"x".repeat(1 << 20)).run().await;
            let Err(RunError::TimedOut(_, mut killed)) = ended else { panic!("{script}") };
            assert!(killed.stderr.len() <= MAX_LOG_BYTES);
            tokio::time::timeout(LONG_TIMEOUT, killed.wait_until_gone()).await.unwrap();
        }
    }

    #[test]
    fn output_beyond_the_limit_is_an_error() {
        let run = |script| shell(script, LONG_TIMEOUT).max_stdout(4).run_blocking();
        assert_eq!(run("echo abc").unwrap().stdout, b"abc\n");
        for script in ["echo abcd", "exec yes abcd"] {
            assert!(matches!(run(script), Err(RunError::TooMuchOutput(killed)) if killed.stdout == b"abcd"));
        }
    }

    #[test]
    fn a_grandchild_that_holds_the_pipes_is_not_waited_for() {
        let output = shell("sleep 100 & printf $!; exit 3", LONG_TIMEOUT).run_blocking().unwrap();
        let grandchild = String::from_utf8(output.stdout).unwrap().parse().unwrap();
        kill(Pid::from_raw(grandchild), Signal::SIGKILL).unwrap();
        assert_eq!(output.status.code(), Some(3));
    }

    #[tokio::test]
    async fn large_input_may_be_echoed_or_ignored_also_when_blocking_inside_a_runtime() {
        let input = "x".repeat(1 << 20);
        let run = |script| shell(script, LONG_TIMEOUT).input(&input).run_blocking().unwrap();
        assert!(run("cat").stdout == input.as_bytes());
        assert_eq!(run("echo refused >&2; exit 1").stderr, b"refused\n");
    }

    #[test]
    fn a_file_system_tool_survives_a_flood_of_which_the_end_is_kept() {
        let mut tool = Program::without_timeout(FileSystemTool::Mke2fs(Path::new("sh")));
        let output = tool.args(["-c", "head -c 20000000 /dev/zero; echo done"]).run_blocking().unwrap();
        assert!(output.status.success() && output.stdout.ends_with(b"done\n"));
        assert_eq!(output.stdout.len(), MAX_LOG_BYTES);
    }
}
