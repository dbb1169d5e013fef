//! Fault test `real-pod`: a PC without a serial port goes from power-on to a pod that answers a request. Its kubelet and
//! containerd are real, with the machine's own control groups and sysctls. Its server is a container in the full mode.

use super::machine::{AGENT, LONG, passed};
use super::{MACHINES, Passed, new_system, say};
use crate::arguments::Inputs;
use crate::site::setup::{Setup, allow_slow_machines};
use crate::site::{self, Site, parts};
use anyhow::{Context, Result, ensure};
use rig::guest::Arch;
use rig::programs::{self, KUBERNETES};
use rig::status::Machine;
use rig::wait::clock_ms;
use serde_json::json;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// Enough for the kubelet, containerd and some pods.
pub(super) const MEMORY_MIB: u32 = 2048;
const LIMIT_BYTES: u64 = 32 << 20;

pub(super) fn kubernetes() -> Result<PathBuf> {
    programs::kubernetes().context("MUSTER_KUBERNETES is not set\nhint: scripts/faults.sh --only real-pod")
}

fn version() -> &'static str {
    KUBERNETES.split('+').next().unwrap_or_default()
}

pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = Setup::of(inputs, &[MACHINES[0], MACHINES[3]])?;
    setup.config.set("k3s", "version", KUBERNETES);
    allow_slow_machines(&mut setup.config)?;
    let k3s = k3s_with_kubernetes(&inputs.bin)?;
    setup.builds.push(parts::all(&inputs.bin, Arch::X86_64, &setup.config, Some(&k3s))?);
    Ok(setup)
}

/// The stand-in with a worker's programs beside it. The machine downloads them all, as it would download k3s.
fn k3s_with_kubernetes(bin: &Path) -> Result<PathBuf> {
    let (from, to) = (kubernetes()?, site::clear(&bin.join("k3s-with-kubernetes"))?);
    fs::create_dir_all(to.join("kubernetes").join(version()))?;
    let programs = ["kubelet", "kube-proxy"].map(|name| format!("{}/{name}", version()));
    for part in ["bin", "cni", "images", &programs[0], &programs[1]] {
        symlink(from.join(part), to.join("kubernetes").join(part))?;
    }
    symlink(std::path::absolute(bin.join("k3s-standin-x86_64"))?, to.join("k3s"))?;
    symlink(programs::etcd()?, to.join("etcd"))?;
    fs::write(to.join("standin-version"), KUBERNETES)?;
    fs::write(to.join("STAND-IN"), "k3s: stand-in with upstream Kubernetes")?;
    Ok(to)
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    let since = site.power_on()?;
    let seconds = || (clock_ms() - since.ms) as f64 / 1000.0;
    site.see("both machines are ready", LONG, |answer, _| answer.machines.iter().all(Machine::is_ready))?;
    let ready = seconds();
    let (name, address) = (site.vm().name().to_owned(), new_system::address(site)?);
    site.provisioner.kubeconfig(&[])?;
    let program = kubernetes()?.join(version()).join("kubectl");
    let kubectl = |args: &[&str]| netns::said(site.provisioner.command(&program).args(args));

    let limited = json!({"spec": {"nodeName": name, "containers": [{
        "name": "web", "image": "muster.test/busybox:1", "resources": {"limits": {"memory": LIMIT_BYTES}},
        "command": ["sh", "-c", "cat /sys/fs/cgroup/memory.max >/tmp/index.html; trap exit TERM; httpd -f -p 8080 -h /tmp & wait"],
    }]}});
    kubectl(&["run", "web", "--image=muster.test/busybox:1", &format!("--overrides={limited}")])?;
    kubectl(&["expose", "pod", "web", "--type=NodePort", "--port=8080"])?;
    kubectl(&["wait", "pod/web", "--for=condition=Ready", "--timeout=600s"])?;
    let port = kubectl(&["get", "service", "web", "-o", "jsonpath={.spec.ports[0].nodePort}"])?;
    let mut curl = site.provisioner.command("curl");
    curl.args(["-fsS", "--noproxy", "*", "--max-time", "20", "--retry", "8", "--retry-all-errors"]);
    let answer = netns::said(curl.arg(format!("http://{address}:{}/", port.trim())))?;
    let answered = seconds();
    ensure!(answer.trim() == LIMIT_BYTES.to_string(), "the pod's control group has the limit `{answer}`");
    say("a pod answers, from a control group with its memory limit");

    let sysctls = site.provisioner.ssh(
        &address,
        "sysctl -n vm.overcommit_memory kernel.panic; grep -c ' /proc/sys/[kv]' /proc/mounts || true",
    )?;
    ensure!(
        sysctls.split_whitespace().eq(["1", "10", "0"]),
        "the kubelet has not set the kernel's own sysctls: {sysctls}"
    );
    site.provisioner.check(&["verify", "--timeout", "10m"], LONG)?;
    site.vm_mut().shut_down(AGENT)?;
    passed(
        format!(
            "ready {ready:.0} s after power-on, and a pod answered after {answered:.0} s; `muster verify` passed"
        ),
        json!({ "ready_s": ready, "answered_s": answered }),
    )
}
