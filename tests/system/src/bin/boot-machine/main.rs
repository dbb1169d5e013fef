//! Boots a machine whose root file system is a directory. Runs the agent's own boot until it would reboot or switch to
//! the installed system.
//!
//! Start it in its own network namespace. The directory becomes `/` before the agent looks at anything. There is no sysfs
//! and no devtmpfs, so the only disk that the agent can find is the file in that directory.
//!
//!     boot-machine FOLDER                             one boot; prints how it ended
//!     boot-machine FOLDER AGENT NSPAWN SYSTEM         boots like a real machine, and starts the installed system in a container;
//!                                                     it boots again unless that switches it off
//!     boot-machine FOLDER AGENT NSPAWN SYSTEM IMAGE   only starts this node image in a container, after `--seed`
//!     boot-machine --seed FOLDER TRUST N SERIAL       asks for an install order, and writes only the data partition's files
//!     boot-machine --pxe-boot|--http-boot FOLDER      loads the boot image that the LAN offers, for the next boot

/// Loads boot images.
mod firmware;
/// Downloads a boot image.
mod netboot;
/// Installs a machine into a directory.
mod seed;

use anyhow::{Context, anyhow, bail, ensure};
use firmware::load_from_disk;
use muster_agent::clock::uptime_ms;
use muster_agent::disk::blockdev::BlockDevice;
use muster_agent::disk::device::Disk;
use muster_agent::disk::marker::read_marker;
use muster_agent::disk::plan::{Plan, Sizes, plan};
use muster_agent::init::{BootOutcome, rehearse};
use muster_agent::log::Log;
use muster_agent::state::Root;
use muster_agent::update::guard::Heartbeat;
use muster_protocol::marker::MarkerState;
use netboot::{BootMethod, fetch_boot_image};
use netns::{said as run, stop};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::unistd::chroot;
use rig::container::blank::{ARTIFACTS_VARIABLE, CLAIMS_ARM64, DATA_DISK, DISK, KVM_DEVICES};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const USAGE: &str = "usage: boot-machine FOLDER [AGENT NSPAWN SYSTEM [IMAGE]] | --seed FOLDER TRUST N SERIAL | --pxe-boot FOLDER | --http-boot FOLDER";
/// Only this program uses it: one boot, in the mount namespace of the caller.
const INSIDE: &str = "--inside";
/// Only this program uses it: from the firmware to the end of the installed system.
const ONCE: &str = "--once";
/// The block device of the data disk, for the installed system.
const DATA_DEVICE: &str = "dev/data-loop";
/// A container that may not call reboot(2) ends the same way after a restart and after a shutdown. This unit tells them apart.
const STAY_OFF: &str = "[Unit]\nDefaultDependencies=no\nBefore=shutdown.target\n[Service]\nType=oneshot\nExecStart=touch /run/machine/run/off\n";

fn main() -> anyhow::Result<()> {
    let args: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let number = |n: &Path| n.to_string_lossy().parse::<u8>().context(USAGE);
    match &args[..] {
        [option, root, trust, n, serial] if option == Path::new("--seed") => {
            seed::install(root, trust, number(n)?, &serial.to_string_lossy())
        }
        [option, root] if option == Path::new("--pxe-boot") => load_from_network(root, BootMethod::Pxe),
        [option, root] if option == Path::new("--http-boot") => load_from_network(root, BootMethod::Http),
        [inside, root] if inside == Path::new(INSIDE) => {
            enter(root)?;
            boot(true)
        }
        [root] => {
            own_mounts(root)?;
            enter(root)?;
            boot(false)
        }
        [root, _agent, nspawn, _system] => live(root, nspawn, &args),
        [once, root, agent, nspawn, system] if once == Path::new(ONCE) => {
            own_mounts(root)?;
            boot_installed(root, agent, nspawn, system)
        }
        [root, agent, nspawn, system, image] => {
            own_mounts(root)?;
            node(root, agent, nspawn, system, image)
        }
        _ => bail!(USAGE),
    }
}

fn load_from_network(root: &Path, method: BootMethod) -> anyhow::Result<()> {
    let artifacts = std::env::var_os(ARTIFACTS_VARIABLE).map(PathBuf::from);
    // The causes go on one line, because the demo shows them.
    let image = fetch_boot_image(root, method, artifacts.as_deref()).map_err(|error| anyhow!("{error:#}"))?;
    firmware::load(root, &image);
    Ok(())
}

fn boot(prepare: bool) -> anyhow::Result<()> {
    // The firmware has put it there.
    let kernel = fs::read_to_string("/kernel-release").ok();
    match rehearse(Log::of_pid_1().install(), kernel, prepare)? {
        BootOutcome::Restart => println!("restart"),
        BootOutcome::PowerOff => println!("off"),
        BootOutcome::Boot { slots } => println!("boot {slots:?}"),
    }
    println!("wrote {}", written()?);
    Ok(())
}

/// Makes all mounts private. They end with this process.
fn own_mounts(root: &Path) -> anyhow::Result<()> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS).context("taking a mount namespace")?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).context("keeping mounts private")?;
    mount(Some("proc"), &root.join("proc"), Some("proc"), MsFlags::empty(), none).context("mounting /proc")
}

/// Makes the directory this process's `/`.
fn enter(root: &Path) -> anyhow::Result<()> {
    chroot(root).context("entering the machine's directory")?;
    std::env::set_current_dir("/").context("entering /")
}

/// The bytes that this process has written. Nearly all of them went to the disk.
fn written() -> anyhow::Result<u64> {
    let said = fs::read_to_string("/proc/self/io").context("reading its own counters")?;
    let count = said.lines().find_map(|line| line.strip_prefix("wchar: "));
    count.context("no count of bytes written")?.trim().parse().context("reading the count of bytes written")
}

/// Boots again and again, until the machine is shut down. It also plays the guard of a trial, which would restart the machine.
fn live(root: &Path, nspawn: &Path, args: &[PathBuf]) -> anyhow::Result<()> {
    let own = std::env::current_exe().context("finding this program")?;
    let data_disk = root.join(DATA_DISK);
    let _in_use =
        data_disk.exists().then(|| make_loop(&data_disk, &[], &root.join(DATA_DEVICE))).transpose()?;
    loop {
        empty_memory(root)?;
        let mut machine = Command::new(&own).arg(ONCE).args(args).spawn().context("booting")?;
        while machine.try_wait()?.is_none() {
            if Heartbeat::load(&Root::new(root)).is_some_and(|heartbeat| heartbeat.is_overdue(uptime_ms())) {
                eprintln!("guard: the agent is not running after the OS update; rolling back");
                // `--clean` below kills the container.
                machine.kill()?;
            }
            stop::pause(Duration::from_millis(200))?;
        }
        let is_off = root.join("run/off").exists();
        eprintln!("the machine {}", if is_off { "is off" } else { "restarts" });
        run(Command::new("unshare").arg("--mount").arg(nspawn).arg("--clean"))?;
        run(Command::new("ip").args(["address", "flush", "dev", "eth0"]))?;
        if is_off {
            return Ok(());
        }
        stop::pause(Duration::from_millis(500))?;
    }
}

/// These directories are in memory on a real machine.
fn empty_memory(root: &Path) -> anyhow::Result<()> {
    for folder in ["run", "tmp"].map(|name| root.join(name)) {
        fs::remove_dir_all(&folder).and_then(|()| fs::create_dir(&folder)).context("emptying a directory")?;
    }
    Ok(())
}

/// Boots until a system is installed, then becomes the container with that system.
fn boot_installed(root: &Path, agent: &Path, nspawn: &Path, system: &Path) -> anyhow::Result<()> {
    let boot_id = root.join("boot_id");
    File::create(&boot_id).context("making a file for the boot ID")?;
    let kernels = root.join("proc/sys/kernel/random/boot_id");
    mount(Some(&boot_id), &kernels, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .context("hiding the host's boot ID")?;
    if root.join(CLAIMS_ARM64).exists() {
        let arch = root.join("proc/sys/kernel/arch");
        mount(Some(&root.join(CLAIMS_ARM64)), &arch, None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .context("hiding the host's architecture")?;
    }
    loop {
        empty_memory(root)?;
        // Each kernel makes its own. The provisioner tells boots apart by it.
        fs::copy("/proc/sys/kernel/random/uuid", &boot_id).context("making a boot ID")?;
        let mut disk = BlockDevice::read_only(&root.join(DISK), 512)?;
        let mut partitions = Vec::new();
        if let Some(plan) = installed_plan(&mut disk)? {
            load_from_disk(root, &mut disk, &plan).context("playing the firmware")?;
            partitions = make_partitions(root, &plan)?;
        }
        let own = std::env::current_exe().context("finding this program")?;
        let mut boot = Command::new(own);
        let boot = boot.arg(INSIDE).arg(root).stderr(Stdio::inherit()).output().context("booting")?;
        ensure!(boot.status.success(), "the boot ended with {}", boot.status);
        if boot.stdout.starts_with(b"off") {
            return fs::write(root.join("run/off"), "").context("powering off");
        }
        if !boot.stdout.starts_with(b"boot") {
            continue;
        }
        let mut container = installed(root, "held/var", agent, nspawn, system)?;
        if root.join(DATA_DISK).exists() {
            container.arg(format!("--bind={}:/{DATA_DISK}", root.join(DATA_DEVICE).display()));
        }
        let kvm = KVM_DEVICES.into_iter().filter(|device| root.join(device).is_file());
        // With `sys/block`, it does not see the host's disks.
        for path in [DISK, "sys/block", "sys/firmware"].into_iter().chain(kvm) {
            container.arg(format!("--bind={}:/{path}", root.join(path).display()));
        }
        let error = container.exec();
        drop(partitions);
        return Err(error).context("starting the container");
    }
}

/// Starts this node image. The machine's directory `var` is what the data partition has.
fn node(root: &Path, agent: &Path, nspawn: &Path, system: &Path, image: &Path) -> anyhow::Result<()> {
    seed::hand_over(root)?;
    run(Command::new("mount").args(["-o", "loop,ro"]).arg(image).arg(root.join("newroot")))?;
    Err(installed(root, "var", agent, nspawn, system)?.exec()).context("starting the container")
}

/// The command that boots the system in `newroot`. k3s and the agent write their messages into the machine's directory.
fn installed(root: &Path, var: &str, agent: &Path, nspawn: &Path, system: &Path) -> anyhow::Result<Command> {
    for (unit, log) in [("muster-agent", "agent"), ("k3s", "k3s"), ("k3s-agent", "k3s")] {
        let folder = root.join(format!("run/systemd/system/{unit}.service.d"));
        fs::create_dir_all(&folder)?;
        let text = format!(
            "[Service]\nStandardOutput=append:/run/machine/{log}.log\n\
             Environment=K3S_STANDIN_EXEC_LOG=/run/machine/starts\n"
        );
        fs::write(folder.join("log.conf"), text)?;
    }
    let units = root.join("run/systemd/system");
    fs::write(units.join("stay-off.service"), STAY_OFF)?;
    fs::create_dir_all(units.join("poweroff.target.d"))?;
    fs::write(units.join("poweroff.target.d/stay-off.conf"), "[Unit]\nWants=stay-off.service\n")?;
    let var = root.join(var);
    let home = var.join("lib/muster");
    let bind = |from: &Path, to: &str| format!("--bind={}:{to}", from.display());
    let hosts = fs::read_to_string(root.join("run/muster/hosts")).context("reading the machine's name")?;
    let name = hosts.split_whitespace().last().context("the machine has no name")?;
    let mut command = Command::new(nspawn);
    command
        .args([system, &root.join("newroot")])
        .args(["--read-only".into(), format!("--machine={name}")])
        .arg(bind(&var, "/var"))
        .arg(bind(&home.join("etc-rancher"), "/etc/rancher"))
        .arg(bind(&home.join("machine-id"), "/etc/machine-id"))
        .arg(bind(root, "/run/machine:norbind"));
    for folder in ["muster", "systemd/network", "systemd/system"] {
        command.arg(bind(&root.join("run").join(folder), &format!("/run/{folder}")));
    }
    // The boot has put a copy of this program there.
    command.arg(bind(&ensure_owned_by_root(agent, root)?, "/run/muster/bin/muster-agent"));
    Ok(command)
}

/// Under `sudo`, the user has built the agent. keepalived would ignore its health check, so the machine gets a copy.
fn ensure_owned_by_root(agent: &Path, machine: &Path) -> anyhow::Result<PathBuf> {
    if agent.metadata()?.uid() == 0 {
        return Ok(agent.into());
    }
    let copy = machine.join("run/muster-agent");
    run(Command::new("install").args(["-m", "755"]).arg(agent).arg(&copy))?;
    Ok(copy)
}

/// The layout of the disk, if it is installed.
fn installed_plan(disk: &mut BlockDevice) -> anyhow::Result<Option<Plan>> {
    let marker = read_marker(disk)?.filter(|marker| marker.state == MarkerState::Installed);
    let plan = marker.map(|marker| plan(disk.size(), 512, &Sizes::STANDARD, marker.cluster, marker.order));
    Ok(plan.transpose()?)
}

/// Makes the devices of an installed disk's partitions, as the kernel does. They exist as long as something uses them.
fn make_partitions(root: &Path, plan: &Plan) -> anyhow::Result<Vec<File>> {
    let path = root.join(DISK);
    let mut used = Vec::new();
    for part in plan.slots.iter().chain([&plan.data]) {
        let (offset, size) = (part.bytes.start, part.bytes.end - part.bytes.start);
        let range = ["--offset", &offset.to_string(), "--sizelimit", &size.to_string()];
        used.push(make_loop(&path, &range, &root.join(format!("{DISK}p{}", part.number)))?);
    }
    Ok(used)
}

/// Makes a block device for a file. It exists as long as the returned file is open, or something else uses it.
fn make_loop(path: &Path, options: &[&str], node: &Path) -> anyhow::Result<File> {
    let device = run(Command::new("losetup").args(["--find", "--show"]).args(options).arg(path))?;
    let file = File::open(device.trim()).context("opening a loop device")?;
    // Takes effect when nobody uses it any more.
    run(Command::new("losetup").args(["--detach", device.trim()]))?;
    let _old = fs::remove_file(node);
    mknod(node, SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, file.metadata()?.rdev())?;
    Ok(file)
}
