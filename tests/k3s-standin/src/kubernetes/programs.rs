//! Finds, starts and watches the programs of Kubernetes. If one ends, the stand-in ends, as k3s does.

use crate::base::http::Client;
use crate::base::paths::{Paths, write};
use crate::base::settings::Settings;
use crate::base::{child, log, unpack, version};
use crate::kubelet::containerd::NVIDIA_RUNTIME;
use crate::kubernetes::host::Host;
use crate::kubernetes::images::ImageImport;
use crate::kubernetes::options::{API_PORT, HTTP2_PORT, Options, Program, SOCKET};
use crate::kubernetes::{gpu, routes};
use crate::server::state::End;
use anyhow::{Context, ensure};
use std::cell::RefCell;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;

/// Where a container machine has the programs. Other machines download them with the stand-in.
const MOUNTED: &str = "/run/k3s-standin-kubernetes";
const SHIM: &str = "containerd-shim-runc-v2";

/// The directory of `scripts/kubernetes.sh`. `None` means the light mode.
pub fn bundle() -> Option<PathBuf> {
    let beside = version::exe_dir().map(|directory| directory.join("kubernetes"));
    [MOUNTED.into()].into_iter().chain(beside).find(|directory: &PathBuf| directory.is_dir())
}

/// Whether this worker relies on HTTP/2's pings to notice a dead server.
pub fn needs_http2() -> bool {
    std::env::var_os("HTTP2_PING_TIMEOUT_SECONDS").is_some()
}

/// `v1.34.3+k3s1` runs the programs in `v1.34.3`.
fn of_release(bundle: &Path, release: &str) -> PathBuf {
    bundle.join(release.split('+').next().unwrap_or_default())
}

/// Becomes the real kubectl. Returns only if that failed.
pub fn become_kubectl(bundle: &Path, paths: &Paths, args: &[String]) -> std::io::Error {
    let release = version::release(version::exe_dir().as_deref());
    let mut command = std::process::Command::new(of_release(bundle, &release).join("kubectl"));
    if std::env::var_os("KUBECONFIG").is_none() {
        command.env("KUBECONFIG", paths.kubeconfig());
    }
    command.args(args).exec()
}

/// The programs of one node.
pub struct Kubernetes {
    options: Options,
    /// Where k3s has its programs.
    unpacked: PathBuf,
    ends: UnboundedSender<End>,
    /// A task for each program. Its end kills the program.
    running: RefCell<JoinSet<()>>,
}

impl Kubernetes {
    /// Writes the configuration files. `None` in the light mode.
    pub fn prepare(
        paths: &Paths,
        settings: &Settings,
        (node, ip): (&str, &str),
        release: &str,
        ends: UnboundedSender<End>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(bundle) = bundle() else { return Ok(None) };
        let programs = of_release(&bundle, release);
        ensure!(programs.is_dir(), "{} is missing; scripts/kubernetes.sh downloads it", programs.display());
        let options = Options {
            paths: paths.clone(),
            settings: settings.clone(),
            node: node.to_owned(),
            ip: ip.to_owned(),
            // A link lets a newer k3s run an older Kubernetes, which refuses to report another version than its own.
            release: programs
                .read_link()
                .map_or_else(|_| release.to_owned(), |real| real.display().to_string()),
            host: Host::detect(),
            api_port: if needs_http2() { HTTP2_PORT } else { API_PORT },
            has_containerd_2: bundle.join("containerd-2").exists(),
            bundle,
        };
        for (name, text) in options.files() {
            write(&options.run().join(name), 0o600, text.as_bytes())
                .with_context(|| format!("writing {name}"))?;
        }
        std::fs::create_dir_all(options.kubelet_drop_ins()).context("creating the kubelet's directory")?;
        options.host.prepare(&options.run())?;
        // The agent recognises pods by a shim that runs from k3s's data directory.
        let unpacked = unpack::bin(paths, release)?;
        let shim = unpacked.join(SHIM);
        if !shim.exists() {
            let program = std::fs::read(options.bundle.join("bin").join(SHIM)).context("reading the shim")?;
            write(&shim, 0o755, &program).context("copying the shim")?;
        }
        Ok(Some(Self { options, unpacked, ends, running: RefCell::default() }))
    }

    pub fn start(&self, program: Program) -> anyhow::Result<()> {
        let (Options { bundle, release, .. }, name) = (&self.options, program.name());
        let tools = bundle.join("bin");
        let directory =
            if program == Program::Containerd { tools.clone() } else { of_release(bundle, release) };
        let path = format!("{}:{}:/usr/sbin:/usr/bin", self.unpacked.display(), tools.display());
        let mut command = child::command(&directory.join(name))?;
        command.args(self.options.arguments(program)).env("PATH", path);
        if program == Program::Containerd {
            // k3s passes these on without their prefix.
            command.envs(
                std::env::vars()
                    .filter_map(|(name, value)| Some((name.strip_prefix("CONTAINERD_")?.to_owned(), value))),
            );
        }
        log::info(&format!("Running {name}"));
        let mut child = command.spawn().with_context(|| format!("starting {name}"))?;
        let ends = self.ends.clone();
        self.running.borrow_mut().spawn_local(async move {
            let status = child.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string());
            let _ = ends.send(End::Shutdown(format!("{name} exited: {status}")));
        });
        Ok(())
    }

    /// Starts containerd, and gives it the first images.
    pub async fn start_runtime(&self) -> anyhow::Result<()> {
        self.start(Program::Containerd)?;
        // It cannot be asked otherwise. If it ends instead, so does this process.
        while tokio::net::UnixStream::connect(SOCKET).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        match ImageImport::pending(&self.options) {
            Some(import) => import.begin().await,
            None => Ok(()),
        }
    }

    /// Starts the kubelet, kube-proxy and the pod network, after [`Self::start_runtime`].
    pub fn start_node(&self) -> anyhow::Result<()> {
        self.start(Program::Kubelet)?;
        self.start(Program::Proxy)?;
        let routes = routes::follow(&self.options.paths, &self.options.node)?;
        let mut running = self.running.borrow_mut();
        running.spawn_local(routes);
        if let Some(import) = ImageImport::pending(&self.options) {
            let api = self.kubelet_client()?;
            let ends = self.ends.clone();
            running.spawn_local(async move {
                if let Err(e) = import.finish(&api).await {
                    let _ = ends.send(End::Shutdown(format!("importing the images: {e:#}")));
                }
            });
        }
        if self.options.paths.rooted(NVIDIA_RUNTIME).exists() {
            running.spawn_local(gpu::run_device_plugin(self.kubelet_client()?, self.options.node.clone()));
        }
        Ok(())
    }

    fn kubelet_client(&self) -> anyhow::Result<Client> {
        let agent = self.options.paths.agent();
        Client::of_files("127.0.0.1", API_PORT, &agent.join("server-ca.crt"), &agent.join("client-kubelet"))
    }

    /// Kills all programs. Pods keep running, as with k3s.
    pub async fn stop(&self) {
        self.running.take().shutdown().await;
    }
}
