//! `muster doctor`: finds what would keep machines from booting, before the first of them is switched on.
//!
//! It asks and listens. It never answers or offers anything, so it may run on an office LAN. The functions
//! named `judge` decide what the facts mean; the others collect them.

/// Finds addresses that are already in use.
mod arp;
/// Looks for a firewall that drops the packets of machines.
mod firewall;
/// Checks the interface to the machines.
mod interface;
/// Finds other DHCP and boot servers.
mod offers;
/// Sends and receives Ethernet frames.
pub mod packet;
/// Checks this host's routes.
mod routes;

use crate::boot::dhcp_setting::DhcpSetting;
use crate::config::checked::{Clock, Config, Dhcp};
use crate::host_network::lan::Lan;
use crate::host_network::read::read_lan;
use crate::host_network::snapshot::Link;
use crate::serve::ports::{self, PortError};
use crate::serve::privileges::OWN_USER;
use crate::store::founding::is_free;
use crate::store::keys::read_offline_key;
use crate::store::state_dir::StateDir;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{Cidr, Mac};
use muster_protocol::words;
use nix::sys::statvfs::statvfs;
use nix::unistd::{User, geteuid};
use offers::DhcpSurvey;
use serde::Serialize;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

words!(
    /// How bad it is.
    Level { Ok = "ok", Warning = "warning", Problem = "problem" }
);

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub check: &'static str,
    pub result: Level,
    pub what: String,
    /// What to do, unless all is well.
    pub next: Option<String>,
}

impl Finding {
    pub fn ok(check: &'static str, what: impl Into<String>) -> Self {
        Self { check, result: Level::Ok, what: what.into(), next: None }
    }

    pub fn warning(check: &'static str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check, result: Level::Warning, what: what.into(), next: Some(next.into()) }
    }

    pub fn problem(check: &'static str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check, result: Level::Problem, what: what.into(), next: Some(next.into()) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct FixedAddress {
    /// Whose it is, for messages.
    name: String,
    address: Cidr,
    macs: Vec<Mac>,
    /// A virtual address that the servers do not move. The owner's load balancer may have it.
    is_external: bool,
}

/// Those of the machines, and the virtual one, for which any server may answer.
fn fixed_addresses(config: &Config) -> Vec<FixedAddress> {
    let machines = config.machines.iter().filter_map(|machine| {
        let (name, macs) = (format!("`{}`", machine.name), machine.macs.clone());
        Some(FixedAddress { name, address: machine.address?, macs, is_external: false })
    });
    let lan = config.servers().find_map(|server| server.address);
    let vip = config.k3s.registration.vip().zip(lan).map(|(address, lan)| FixedAddress {
        name: "the Kubernetes API".into(),
        address: Cidr { address, ..lan },
        macs: config.servers().flat_map(|server| server.macs.clone()).collect(),
        is_external: !config.k3s.move_vip,
    });
    machines.chain(vip).collect()
}

/// Makes all checks of this host and its LAN. Takes some seconds, because DHCP servers are slow. `is_served` tells whether this
/// state's provisioner runs.
pub fn examine(config: &Config, state: &StateDir, is_served: impl FnOnce() -> bool) -> Vec<Finding> {
    let mut findings = match read_lan(&config.provisioner.interface, &config.lan_addresses()) {
        Ok(lan) => examine_network(config, &lan, is_served),
        Err(error) => vec![not_checked("interface", &error)],
    };
    findings.push(judge_clock(config.provisioner.clock, muster_identity::clock::is_synchronised()));
    findings.extend(free_bytes(state).map(|free| judge_space(state, free)));
    findings.push(judge_keys(state));
    findings.extend(state.offline_keys().iter().filter_map(|path| check_offline_key(path)));
    findings.extend(check_user(config));
    findings
}

fn examine_network(config: &Config, lan: &Lan, is_served: impl FnOnce() -> bool) -> Vec<Finding> {
    let fixed = fixed_addresses(config);
    let mut findings = vec![
        interface::judge(lan, &fixed),
        judge_ports(&ports::test(&config.provisioner, lan), is_served),
        firewall::check(lan),
    ];
    // Without an address, the other checks would only say the same.
    if lan.link().is_some_and(Link::works) {
        findings.extend(look_around(lan, &fixed, config.provisioner.dhcp != Dhcp::Off));
    }
    findings.extend(routes::judge_k3s_networks(config, &lan.host));
    findings
}

/// This host's addresses on the provisioning interface, beginning with the one in the machines' network.
pub fn own_addresses(config: &Config) -> Vec<Cidr> {
    let all = read_lan(&config.provisioner.interface, &config.lan_addresses())
        .into_iter()
        .flat_map(|lan| lan.addresses);
    all.filter(|own| !own.address.is_link_local()).collect()
}

/// If a program on this host is the LAN's only DHCP server, returns what it must say for machines to boot.
pub fn find_own_dhcp_server(config: &Config) -> Option<DhcpSetting> {
    let lan = read_lan(&config.provisioner.interface, &config.lan_addresses()).ok()?;
    let setting = ports::find_local_dhcp_server(&lan).filter(|_| lan.link().is_some_and(Link::works))?;
    let offers = offers::ask(&lan, &[]).ok()?.offers;
    let is_alone = offers.iter().all(|offer| lan.own_addresses().contains(&offer.server));
    (is_alone && offers.iter().any(|offer| offer.address.is_some())).then_some(setting)
}

/// Those of these addresses for which a device answers.
pub fn in_use(interface: &str, addresses: &[Ipv4Addr]) -> io::Result<Vec<Ipv4Addr>> {
    Ok(arp::ask(interface, addresses)?.into_keys().collect())
}

/// Why the machine with these MAC addresses cannot have this fixed address. The text follows the address.
pub fn why_unavailable(interface: &str, address: Ipv4Addr, macs: &[Mac]) -> io::Result<Option<String>> {
    let (offers, users) = ask_lan(&read_lan(interface, &[address])?, &[address], &[address]);
    if let Some(mac) = users?.into_values().flatten().find(|mac| !macs.contains(mac)) {
        return Ok(Some(format!("is in use by {mac}")));
    }
    let offer = offers?.offers.into_iter().find(|offer| offer.address == Some(address));
    Ok(offer.map(|offer| format!("is in the range of the DHCP server {}", offer.server)))
}

/// The free space where the state directory is or will be.
fn free_bytes(state: &StateDir) -> Option<u64> {
    let facts = state.path().ancestors().find_map(|path| statvfs(path).ok())?;
    Some(facts.blocks_available().saturating_mul(facts.fragment_size()))
}

/// Node images and the files of k3s and Kata have hundreds of MiB each.
const ENOUGH: u64 = 2 << 30;

fn judge_space(state: &StateDir, free: u64) -> Finding {
    let what = format!("{} MiB are free for `{}`", free >> 20, state.path().display());
    if free >= ENOUGH {
        return Finding::ok("disk", what);
    }
    Finding::warning("disk", what, format!("free {} GiB there, for downloads and images", ENOUGH >> 30))
}

/// Looks for other servers and for used addresses at the same time, because both take seconds.
fn ask_lan(
    lan: &Lan,
    wanted: &[Ipv4Addr],
    probed: &[Ipv4Addr],
) -> (io::Result<DhcpSurvey>, io::Result<arp::Users>) {
    std::thread::scope(|scope| {
        let users = scope.spawn(|| arp::ask(&lan.interface, probed));
        let offers = offers::ask(lan, wanted);
        (offers, users.join().unwrap_or_else(|_| Err(io::Error::other("the check itself failed"))))
    })
}

fn look_around(lan: &Lan, fixed: &[FixedAddress], proxy: bool) -> Vec<Finding> {
    let wanted: Vec<Ipv4Addr> = fixed
        .iter()
        .map(|machine| machine.address.address)
        .filter(|address| lan.contains(*address))
        .collect();
    // A second port that is really in this LAN answers probes for this host's own addresses.
    let own = lan.own_addresses().into_iter().filter(|_| lan.preferred_port().is_some());
    let probed: Vec<Ipv4Addr> = wanted.iter().copied().chain(own).collect();
    let (offers, users) = ask_lan(lan, &wanted, &probed);
    let mut findings = match offers {
        Ok(survey) => offers::judge(lan, &survey, fixed, proxy),
        Err(error) => vec![not_checked("dhcp", &error)],
    };
    findings.extend(routes::judge_replies(lan, users.as_ref().ok()));
    findings.push(match users {
        Ok(users) => arp::judge(fixed, &users, &lan.addresses),
        Err(error) => not_checked("addresses", &error),
    });
    findings
}

fn not_checked(check: &'static str, error: &io::Error) -> Finding {
    let next = match error.kind() {
        io::ErrorKind::PermissionDenied => "run `muster doctor` as root",
        _ => "run `muster doctor` again; if the problem persists, check the interface with `ip link`",
    };
    Finding::warning(check, format!("not checked: {error}"), next)
}

fn judge_ports(failed: &[PortError], is_served: impl FnOnce() -> bool) -> Finding {
    // A provisioner runs only if it has got all of its ports. Other holders then have them on other interfaces.
    let is_running = !failed.is_empty() && is_served();
    let ours = |error: &&PortError| match error {
        PortError::Taken { holder, .. } => {
            is_running || holder.as_ref().is_some_and(|(name, _)| name == "muster")
        }
        PortError::NotAllowed { .. } => is_running,
        PortError::NoInterface | PortError::Failed { .. } => false,
    };
    let (serving, others): (Vec<_>, Vec<_>) = failed.iter().partition(ours);
    if others.is_empty() {
        let who = if serving.is_empty() { "free" } else { "held by `muster serve`" };
        return Finding::ok("ports", format!("all ports are {who}"));
    }
    let (mut texts, mut hints) = (Vec::new(), Vec::new());
    for error in others {
        let Hinted { message, hint } = Hinted::of_error(error);
        let hint = hint.unwrap_or_else(|| "see `ss -lntup`".into());
        if !texts.contains(&message) {
            texts.push(message);
        }
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    Finding::problem("ports", texts.join("; "), hints.join("; "))
}

pub fn judge_clock(clock: Clock, synchronised: bool) -> Finding {
    match (clock, synchronised) {
        (Clock::Local, _) => Finding::ok("clock", "trusted, because cluster.toml says clock = \"local\""),
        (Clock::Ntp, true) => Finding::ok("clock", "synchronised by NTP"),
        (Clock::Ntp, false) => Finding::problem(
            "clock",
            "not synchronised by NTP, so no server can join",
            "turn on NTP on this host, with `timedatectl set-ntp true` or by installing chrony, then wait a minute",
        ),
    }
}

fn judge_keys(state: &StateDir) -> Finding {
    match state.trust().try_exists() {
        Ok(true) => {}
        Ok(false) => return judge_missing_trust(state),
        Err(error) => return not_checked("keys", &error),
    }
    let here = state.offline_keys();
    if here.is_empty() {
        return Finding::ok("keys", "the root and recovery keys are not on this host");
    }
    let names: Vec<String> = here.iter().map(|key| key.display().to_string()).collect();
    Finding::warning(
        "keys",
        "keys that should be stored offline are still on this host",
        format!("mv {} /media/USB-STICK/", names.join(" ")),
    )
}

/// Nothing else reads the root and recovery keys before they are needed.
fn check_offline_key(path: &Path) -> Option<Finding> {
    let error = read_offline_key(path).err()?;
    let what = format!("`{}` is damaged", error.lost_file()?.display());
    let next = "replace it with your offline copy. Without one, start a new cluster if you still can, or move the file away and see docs/disaster-recovery.md";
    Some(Finding::problem("state", what, next))
}

fn judge_missing_trust(state: &StateDir) -> Finding {
    let Err(error) = is_free(state) else {
        let next =
            "muster init; or, if this host replaces a lost provisioner, muster restore --recovery-key FILE";
        return Finding::problem("keys", "this cluster has no keys yet", next);
    };
    let Hinted { message, hint } = Hinted::of_error(&error);
    Finding::problem("keys", message, hint.unwrap_or_default())
}

/// Only root starts services, so there is nothing to check for others.
pub fn check_user(config: &Config) -> Option<Finding> {
    let exists = |name: &str| User::from_name(name).is_ok_and(|user| user.is_some());
    geteuid().is_root().then(|| judge_user(config.provisioner.user.as_deref(), exists))
}

/// Whether `muster serve`, started as root, can become another user.
fn judge_user(named: Option<&str>, exists: impl Fn(&str) -> bool) -> Finding {
    let name = named.unwrap_or(OWN_USER);
    if exists(name) {
        return Finding::ok("user", format!("`muster serve` runs as `{name}`"));
    }
    let next = format!("useradd --system {name}");
    match named {
        Some(_) => {
            Finding::problem("user", format!("there is no `{name}`, so `muster serve` does not start"), next)
        }
        None => Finding::warning(
            "user",
            "`muster serve` runs as root: an attacker who compromises it controls this host",
            next,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::ports::PortKind;

    pub(super) const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);

    /// One machine with this address.
    pub(super) fn declared(address: &str) -> [FixedAddress; 1] {
        let address = address.parse().unwrap();
        [FixedAddress { name: "one".into(), address, macs: vec![MAC], is_external: false }]
    }

    #[test]
    fn the_service_is_not_to_run_as_root() {
        let judge = |named, there: &str| judge_user(named, |name| name == there);
        assert_eq!(judge(None, "muster").result, Level::Ok);
        assert_eq!(judge(Some("boot"), "boot").result, Level::Ok);
        let warning = judge(None, "boot");
        assert_eq!(
            (warning.result, warning.next.as_deref()),
            (Level::Warning, Some("useradd --system muster"))
        );
        let problem = judge(Some("boot"), "muster");
        assert_eq!(
            (problem.result, problem.next.as_deref()),
            (Level::Problem, Some("useradd --system boot"))
        );
    }

    fn taken(port: u16, name: &str, pid: u32) -> PortError {
        PortError::Taken {
            kind: PortKind::Udp,
            port,
            holder: Some((name.into(), pid)),
            hint: "stop that program".into(),
        }
    }

    #[test]
    fn our_own_service_may_hold_the_ports_and_nobody_else() {
        assert_eq!(judge_ports(&[], || false).what, "all ports are free");
        let ours = taken(67, "muster", 7);
        assert_eq!(judge_ports(&[ours], || false).result, Level::Ok);
        let hidden = [PortError::Taken { kind: PortKind::Tcp, port: 80, holder: None, hint: String::new() }];
        assert_eq!(judge_ports(&hidden, || true).result, Level::Ok);
        assert_eq!(judge_ports(&hidden, || false).result, Level::Problem);
        assert_eq!(
            judge_ports(&[taken(67, "dnsmasq", 6)], || true).result,
            Level::Ok,
            "it serves another link"
        );
        let finding = judge_ports(&[taken(67, "muster", 7), taken(69, "in.tftpd", 8)], || false);
        assert_eq!(finding.result, Level::Problem);
        assert_eq!(finding.what, "port 69/udp is in use by `in.tftpd` (process 8)");
        assert!(finding.next.is_some_and(|next| next.starts_with("stop that program")));
        let finding = judge_ports(&[PortError::NoInterface, PortError::NoInterface], || false);
        assert_eq!(finding.what, "this host has no network interface with the name in cluster.toml");
    }

    #[test]
    fn a_clock_counts_as_right_by_ntp_or_by_an_operator() {
        assert_eq!(judge_clock(Clock::Ntp, true).result, Level::Ok);
        assert_eq!(judge_clock(Clock::Ntp, false).result, Level::Problem);
        assert_eq!(judge_clock(Clock::Local, false).result, Level::Ok);
    }

    #[test]
    fn little_space_for_the_state_directory_is_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path().join("not/made/yet"));
        assert!(free_bytes(&state).is_some());
        assert_eq!(judge_space(&state, ENOUGH).result, Level::Ok);
        let finding = judge_space(&state, 300 << 20);
        assert!(finding.result == Level::Warning && finding.what.starts_with("300 MiB are free"));
    }

    #[test]
    fn keys_that_belong_offline_are_named_with_the_command() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path());
        let next =
            "muster init; or, if this host replaces a lost provisioner, muster restore --recovery-key FILE";
        assert_eq!(judge_keys(&state).next.as_deref(), Some(next));
        std::fs::write(state.trust(), "").unwrap();
        assert_eq!(judge_keys(&state).result, Level::Ok);
        // Below a file there are no paths. That does not mean that there are no keys.
        let finding = judge_keys(&StateDir::new(state.trust()));
        assert!(finding.what.starts_with("not checked: "), "{finding:?}");
        std::fs::create_dir(state.keys()).unwrap();
        std::fs::write(state.key("recovery"), "").unwrap();
        let next = judge_keys(&state).next.unwrap();
        assert!(next.starts_with("mv ") && next.contains("recovery.key"), "{next}");
        assert!(
            check_offline_key(&state.key("recovery")).unwrap().what.ends_with("recovery.key` is damaged")
        );
    }
}
