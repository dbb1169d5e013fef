//! Runs one machine: QEMU with real firmware, disks that lose unflushed writes in a power cut, and a cable that can be
//! unplugged.

mod accel;
mod arguments;
mod console;
mod devices;
pub mod disk;
mod firmware;
pub mod hardware;
mod late_link;
mod qmp;
mod screen;
mod spec;
mod text;
mod variant;

pub use accel::emulated;
pub use console::{Console, Echo, Line, Mark};
pub use firmware::FirmwareKind;
pub use hardware::Hardware;
pub use spec::{Arch, Bus, Direct, DiskSpec, First, NicModel, NicSpec, Spec};
pub use variant::{ORDINARY_PC, Variant};

use crate::child::{Child, last_lines};
use crate::lan::{Lan, Port};
use crate::programs;
use crate::wait::{clock_ms, poll};
use anyhow::{Context, Result, bail, ensure};
use arguments::{Wiring, arguments, program};
use disk::{Cut, Disk};
use firmware::Firmware;
use serde_json::{Value, json};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Dropping it switches the machine off. It must be dropped before its LAN, because QEMU runs in the LAN's namespace.
#[derive(Debug)]
pub struct Guest {
    spec: Spec,
    folder: PathBuf,
    ports: Vec<Port>,
    disks: Vec<Disk>,
    wiring: Wiring,
    console: Console,
    qemu: Option<Child>,
    /// QEMU runs here.
    hub: netns::Netns,
    plugged: bool,
    echo: Option<Echo>,
}

impl Guest {
    /// Puts a machine on the LAN, switched off. It uses disks and firmware variables of its name if `folder` has them.
    pub fn new(lan: &Lan, folder: impl Into<PathBuf>, spec: Spec) -> Result<Self> {
        let folder = folder.into();
        let word = |c: char| c.is_ascii_alphanumeric() || c == '-';
        ensure!(
            !spec.name.is_empty() && spec.name.len() <= 32 && spec.name.chars().all(word),
            "machine name `{}`: letters, digits and dashes, at most 32",
            spec.name
        );
        std::fs::create_dir_all(&folder).with_context(|| format!("directory {}", folder.display()))?;
        let mut disks = Vec::new();
        for (n, disk) in spec.disks.iter().enumerate() {
            let socket = lan.sockets().join(format!("{}.{n}", spec.name));
            let backing = folder.join(format!("{}.disk{n}", spec.name));
            disks.push(Disk::start(&socket, &backing, disk.size)?);
        }
        let ports: Vec<Port> = spec.nics.iter().map(|_| lan.add_tap()).collect::<Result<_>>()?;
        ports.iter().zip(&spec.nics).try_for_each(|(port, nic)| port.link(nic.has_cable))?;
        let needs_rom = spec.nics.iter().any(|nic| matches!(nic.model, NicModel::Intel | NicModel::Realtek));
        let wiring = Wiring {
            roms: if needs_rom { programs::nic_roms()? } else { PathBuf::new() },
            firmware: Firmware::prepare(spec.arch, &folder, &spec.name)?,
            taps: ports.iter().map(|port| port.name().to_owned()).collect(),
            disks: disks.iter().map(|disk| disk.socket().to_owned()).collect(),
            qmp: lan.sockets().join(format!("{}.qmp", spec.name)),
        };
        let console = Console::open(&folder.join(format!("{}.console", spec.name)))?;
        let hub = lan.hub().clone();
        Ok(Self { hub, spec, folder, ports, disks, wiring, console, qemu: None, plugged: true, echo: None })
    }

    pub fn find<'a>(all: &'a mut [Self], name: &str) -> Result<&'a mut Self> {
        all.iter_mut().find(|machine| machine.name() == name).with_context(|| format!("no machine `{name}`"))
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    pub fn console(&self) -> &Console {
        &self.console
    }

    pub fn disk(&self, n: usize) -> Result<&Disk> {
        self.disks.get(n).with_context(|| format!("{} has no disk {n}", self.spec.name))
    }

    /// Replaces a disk by an empty one of the same size. The machine must be off.
    pub fn replace_disk(&mut self, n: usize) -> Result<()> {
        ensure!(!self.is_on(), "{} is on", self.spec.name);
        let (Some(spec), true) = (self.spec.disks.get_mut(n), n < self.disks.len()) else {
            bail!("{} has no disk {n}", self.spec.name)
        };
        let old = self.disks.remove(n);
        let socket = old.socket().to_owned();
        drop(old);
        let backing = self.folder.join(format!("{}.disk{n}", self.spec.name));
        std::fs::remove_file(&backing).with_context(|| backing.display().to_string())?;
        self.disks.insert(n, Disk::start(&socket, &backing, spec.size)?);
        spec.serial.push_str("-2");
        Ok(())
    }

    /// Adds an empty disk as disk 0, at that disk's bus address. The others move up by one. The machine must be off.
    pub fn insert_first_disk(&mut self, disk: DiskSpec) -> Result<()> {
        ensure!(!self.is_on(), "{} is on", self.spec.name);
        let backing = |n: usize| self.folder.join(format!("{}.disk{n}", self.spec.name));
        self.disks.clear();
        let count = self.spec.disks.len();
        (0..count).rev().try_for_each(|n| std::fs::rename(backing(n), backing(n + 1)))?;
        self.spec.disks.insert(0, disk);
        self.wiring.disks.push(self.wiring.qmp.with_extension(count.to_string()));
        for (n, (disk, socket)) in self.spec.disks.iter().zip(&self.wiring.disks).enumerate() {
            self.disks.push(Disk::start(socket, &backing(n), disk.size)?);
        }
        Ok(())
    }

    /// Gives an x86-64 machine another firmware, with fresh variables. The machine must be off.
    pub fn replace_firmware(&mut self, kind: FirmwareKind) -> Result<()> {
        ensure!(!self.is_on(), "{} is on", self.spec.name);
        ensure!(self.spec.arch == Arch::X86_64, "{} is not an x86-64 machine", self.spec.name);
        self.wiring.firmware.replace(kind)
    }

    /// From the next power-on, `echo` gets each line of the console, too.
    pub fn echo(&mut self, echo: Echo) {
        self.echo = Some(echo);
    }

    /// Sets what its firmware tries first from the next power-on on.
    pub fn try_first(&mut self, first: First) {
        self.spec.first = first;
    }

    /// From the next power-on on, it boots over the network by UEFI HTTP, or else by PXE.
    pub fn boot_by_http(&mut self, http: bool) {
        self.spec.http = http;
    }

    /// Adds or removes its serial port. The machine must be off.
    pub fn set_serial_port(&mut self, is_there: bool) -> Result<()> {
        ensure!(!self.is_on(), "{} is on", self.spec.name);
        self.spec.serial_port = is_there;
        Ok(())
    }

    pub fn is_on(&self) -> bool {
        self.qemu.as_ref().is_some_and(|qemu| qemu.ended().is_none())
    }

    /// Whether it is off although nobody has switched it off.
    pub fn went_off(&self) -> bool {
        self.qemu.is_some() && !self.is_on()
    }

    /// Presses the power button of a machine that is off.
    pub fn power_on(&mut self) -> Result<()> {
        ensure!(!self.is_on(), "{} is already on", self.spec.name);
        let mut command = self.hub.command(program(self.spec.arch));
        command.args(arguments(&self.spec, &self.wiring, &accel::accel(self.spec.arch)));
        command.args(real_time_clock(self.spec.clock_error_s)?);
        let (qemu, output) = Child::start_piped(&self.spec.name, command, &self.log())?;
        let mut echo = self.echo.clone();
        if self.spec.late_link {
            let cabled = (0..).zip(&self.spec.nics).filter(|(_, nic)| nic.has_cable).map(|(n, _)| n);
            echo = Some(late_link::follow(self.wiring.qmp.clone(), cabled.collect(), echo));
        }
        self.console.follow(output, echo)?;
        self.qemu = Some(qemu);
        if !self.plugged || self.spec.nics.iter().any(|nic| !nic.has_cable) {
            // QEMU starts with the link up, also if the cable is unplugged.
            self.set_link(self.plugged)?;
        }
        Ok(())
    }

    /// Makes the watchdog end this QEMU instead of resetting it. An emulated machine that has run a whole system boots
    /// several times slower after a reset than in a new QEMU.
    pub fn let_watchdog_switch_off(&self) -> Result<()> {
        self.control("watchdog-set-action", json!({ "action": "poweroff" }))
    }

    /// Makes a restart of the guest end this QEMU, for the same reason.
    pub fn let_restart_switch_off(&self) -> Result<()> {
        self.control("set-action", json!({ "reboot": "shutdown" }))
    }

    /// Waits until the machine has switched itself off.
    pub fn wait_off(&self, limit: Duration) -> Result<()> {
        let Some(qemu) = &self.qemu else { return Ok(()) };
        match qemu.wait(limit)? {
            Some(_) => Ok(()),
            None => bail!("{} is still on after {limit:?}", self.spec.name),
        }
    }

    /// Presses the power button of a machine that is on. Fails unless it switches itself off in time.
    pub fn shut_down(&mut self, limit: Duration) -> Result<()> {
        ensure!(self.is_on(), "{} is already off", self.spec.name);
        self.control("system_powerdown", json!({}))?;
        self.wait_off(limit).context("it ignores its power button")?;
        self.qemu = None;
        Ok(())
    }

    /// Ends QEMU without a shutdown of the system. Its disks lose nothing that was written.
    pub fn power_off(&mut self) {
        self.qemu = None;
    }

    /// Cuts the power: kills QEMU, and its disks lose a random part of the unflushed writes.
    pub fn power_cut(&mut self, seed: u64) -> Result<Vec<Cut>> {
        if let Some(qemu) = self.qemu.take() {
            qemu.kill();
        }
        let cut = |(n, disk): (usize, &Disk)| disk.cut(seed.wrapping_add(n as u64));
        self.disks.iter().enumerate().map(cut).collect()
    }

    /// Unplugs the network cable. The machine sees that its link is down. It stays unplugged over power cycles.
    pub fn cut_link(&mut self) -> Result<()> {
        self.cable(false)
    }

    pub fn plug_link(&mut self) -> Result<()> {
        self.cable(true)
    }

    /// Puts cables into these NICs, and takes them out of the others.
    pub fn move_cables(&mut self, nics: &[usize]) -> Result<()> {
        self.spec.nics.iter_mut().enumerate().for_each(|(n, nic)| nic.has_cable = nics.contains(&n));
        self.cable(self.plugged)
    }

    /// How many bytes have reached its NICs.
    pub fn received(&self) -> Result<u64> {
        self.ports.iter().map(Port::received).sum()
    }

    /// Drops this share of its packets, in each direction.
    pub fn lose_packets(&self, percent: u8) -> Result<()> {
        self.ports.iter().try_for_each(|port| port.lose_packets(percent))
    }

    /// Waits until the console shows this text, or has shown it already.
    pub fn wait_console(&self, words: &str, limit: Duration) -> Result<Line> {
        self.wait_console_after(Mark::default(), words, limit)
    }

    pub fn wait_console_after(&self, mark: Mark, words: &str, limit: Duration) -> Result<Line> {
        self.console.wait_after(mark, words, limit).with_context(|| self.spec.name.clone())
    }

    /// The text that Linux shows on the screen. `NAME.screen.ppm` keeps the picture, and `NAME.screen` the text.
    pub fn screen(&self) -> Result<String> {
        let file = std::path::absolute(self.folder.join(format!("{}.screen.ppm", self.spec.name)))?;
        self.control("screendump", json!({ "filename": file }))?;
        let text = screen::text(&std::fs::read(&file)?)?;
        std::fs::write(file.with_extension(""), &text)?;
        Ok(text)
    }

    /// Waits until the screen shows this text.
    pub fn wait_screen(&self, words: &str, limit: Duration) -> Result<()> {
        let text = poll(limit, || self.screen(), |text| text.contains(words))?;
        ensure!(
            text.contains(words),
            "the screen of {} never showed `{words}`:\n{}",
            self.name(),
            text.trim()
        );
        Ok(())
    }

    fn cable(&mut self, up: bool) -> Result<()> {
        self.plugged = up;
        self.ports.iter().zip(&self.spec.nics).try_for_each(|(port, nic)| port.link(up && nic.has_cable))?;
        if self.is_on() { self.set_link(up) } else { Ok(()) }
    }

    fn log(&self) -> PathBuf {
        self.folder.join(format!("{}.qemu.log", self.spec.name))
    }

    /// Connects to QEMU's control socket. Its file exists before QEMU listens, so only a connection shows that it is ready.
    fn connect(&self) -> Result<UnixStream> {
        let connect = || {
            ensure!(self.is_on(), "{} is off. QEMU's log:\n{}", self.spec.name, last_lines(&self.log(), 5));
            Ok(UnixStream::connect(&self.wiring.qmp))
        };
        let stream = poll(Duration::from_secs(60), connect, Result::is_ok)?;
        stream.with_context(|| format!("control socket {}", self.wiring.qmp.display()))
    }

    fn control(&self, command: &str, arguments: Value) -> Result<()> {
        qmp::execute(&self.connect()?, command, arguments)
    }

    fn set_link(&self, up: bool) -> Result<()> {
        let set = |(n, nic): (usize, &NicSpec)| qmp::set_link(&self.connect()?, n, up && nic.has_cable);
        let set = self.spec.nics.iter().enumerate().try_for_each(set);
        set.with_context(|| format!("cable of {}", self.spec.name))
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        // QEMU must end before its disks do.
        self.power_off();
    }
}

/// QEMU's option for a clock that is wrong by so many seconds.
fn real_time_clock(error_s: i64) -> Result<Vec<String>> {
    if error_s == 0 {
        return Ok(Vec::new());
    }
    let shown = (clock_ms() / 1000).saturating_add_signed(error_s);
    let date = Command::new("date").args(["-u", "-d", &format!("@{shown}"), "+base=%FT%T"]).output();
    let date = String::from_utf8(date.context("asking date(1)")?.stdout)?;
    Ok(vec!["-rtc".into(), date.trim().into()])
}
