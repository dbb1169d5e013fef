//! Makes the entry of `cluster.toml` for a machine that is adopted without one.
//!
//! A script reads the hardware, because the agent can run there only with `sudo`, and the entry is shown before that.

use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::ssh::Remote;
use crate::cli::operations::declare::{declare, dry_run};
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::cluster::versions::wanted;
use crate::config::checked::{Config, Install, Os};
use crate::config::edit::NewMachine;
use crate::config::{self, ConfigError};
use crate::machines::images;
use crate::machines::proposal::table::{Hardware, Source};
use crate::store::artifacts::Register;
use anyhow::{Context, ensure};
use muster_protocol::class::classify;
use muster_protocol::ids::{Arch, Cidr, Mac, NodeName, Role};
use muster_protocol::inventory::{Cpu, Dmi, Firmware, Inventory, PciDevice};
use std::net::{IpAddr, Ipv4Addr};

/// A machine that is about to be declared.
pub(crate) struct Undeclared {
    machine: NewMachine,
    arch: Arch,
    /// With its entry.
    config: Config,
}

impl Undeclared {
    /// Shows the entry, or refuses it. Changes nothing.
    pub(super) fn propose(
        common: &Common,
        client: &mut Client,
        ssh: &Remote,
        (name, role, arch): (&NodeName, Role, Arch),
        sandbox: bool,
    ) -> Result<Self, Failure> {
        let path = config::find(common.config.as_deref()).map_err(|_: ConfigError| {
            Code::NotFound.because(format!(
                "`{name}` is not declared, and this host has no cluster.toml to add it to\n\
                 hint: run this on the provisioner, or name the file with --config FILE"
            ))
        })?;
        let said = ssh.output(&script("/sys"))?;
        let mut machine = entry(&said, (name, role, arch), &config::load(&path)?, client.at().ip())
            .with_context(|| format!("cannot declare {}", ssh.target()))?;
        machine.sandbox = sandbox.then_some(true);
        let (draft, _) = dry_run(common, client, &machine)?;
        let (path, entry) = (path.display(), machine.entry());
        print::note(&format!(
            "`{name}` is not declared yet. This entry will be added to {path}:\n\n{entry}\n"
        ));
        if let Some(Cidr { address, .. }) = machine.address {
            print::note(&format!(
                "warning: a server must keep its address; if {address} is from DHCP, reserve it there"
            ));
        }
        Ok(Self { machine, arch, config: draft.config })
    }

    /// Those that its class has by default.
    pub(super) fn taints(&self) -> &[String] {
        self.config.machine(&self.machine.name).map_or(&[], |machine| &machine.taints)
    }

    pub(super) fn declare(&self, common: &Common, client: &mut Client) -> Result<(), Failure> {
        declare(common, client, &self.machine)?;
        print::note(&format!("{} is added to cluster.toml, and applied", self.machine.name));
        Ok(())
    }

    /// An earlier `muster fetch` did not know this machine.
    pub(crate) fn check_files(&self, client: &mut Client) -> Result<(), Failure> {
        let Self { machine: NewMachine { name, .. }, arch, config } = self;
        let machine = config.machine(name).context("the entry is gone")?;
        let register = Register::of(&client.get(routes::IMAGES)?);
        let files = images::files(&register, config, machine, *arch, &wanted(config, machine))?;
        files.map(drop).map_err(|missing| {
            Code::Failed.because(format!(
                "{name} is adopted, but cannot join yet: {missing}\n\
                 hint: run muster fetch --arch {arch} on the provisioner; {name} then joins by itself"
            ))
        })
    }
}

pub(super) fn read_hardware(
    config: &Config,
    client: &Client,
    ssh: &Remote,
    arch: Arch,
) -> anyhow::Result<Hardware> {
    let any = (&config.name, Role::Worker, arch);
    let NewMachine { class, macs, comment, .. } =
        entry(&ssh.output(&script("/sys"))?, any, config, client.at().ip())?;
    // The flags count too, because the agent loads KVM's modules.
    let kvm = ssh.output("if test -e /dev/kvm || grep -qw -e vmx -e svm /proc/cpuinfo; then echo yes; fi")?;
    Ok(Hardware {
        source: Source::Ssh(ssh.target().into()),
        class,
        model: comment.unwrap_or_default(),
        macs,
        disks: Vec::new(),
        supports_kvm: Some(!kvm.trim().is_empty()),
    })
}

/// Prints one line for each fact, with its kind as the first word. A port is what the agent counts as one.
fn script(sys: &str) -> String {
    format!(
        "exec 2>/dev/null; PATH=$PATH:/usr/sbin:/sbin; cd {sys}; \
         for f in sys_vendor product_name board_name; do echo $f \"$(head -n 1 class/dmi/id/$f)\"; done; \
         for d in bus/pci/devices/*; do echo pci $(cat $d/vendor $d/device $d/class); done; \
         for d in class/net/*; do kind=port; \
         test -e $d/device || kind=other; test -e $d/device/physfn -o -e $d/phy80211 -o -e $d/wireless && kind=other; \
         echo $kind ${{d##*/}} $(cat $d/bonding_slave/perm_hwaddr || cat $d/address); done; \
         echo ssh $SSH_CONNECTION; ip -o -4 address | while read n line; do echo address $line; done"
    )
}

/// `said` is the output of [`script`].
fn entry(
    said: &str,
    (name, role, arch): (&NodeName, Role, Arch),
    config: &Config,
    provisioner: IpAddr,
) -> anyhow::Result<NewMachine> {
    let lines =
        |kind: &'static str| said.lines().filter_map(move |it| it.strip_prefix(kind)?.strip_prefix(' '));
    let words = |kind| lines(kind).map(|line| line.split_whitespace().collect::<Vec<&str>>());
    let text = |kind| lines(kind).map(str::trim).find(|text| !text.is_empty()).map(String::from);
    let (vendor, product, board) = (text("sys_vendor"), text("product_name"), text("board_name"));
    let model = vendor.iter().chain(&product).map(String::as_str).collect::<Vec<_>>().join(" ");
    let inventory = Inventory {
        arch,
        dmi: Dmi { vendor, product, board, ..Dmi::default() },
        pci: words("pci").filter_map(|words| pci_device(&words)).collect(),
        cpu: Cpu::default(),
        memory_bytes: 0,
        disks: Vec::new(),
        nics: Vec::new(),
        firmware: Firmware::default(),
        kvm: false,
    };

    // SSH may arrive over a VPN, so an address on the cluster's LAN goes first.
    let own: Vec<(&str, Cidr)> =
        words("address").filter_map(|it| Some((*it.first()?, it.get(2)?.parse().ok()?))).collect();
    let declared = config.machines.iter().filter_map(|machine| Some(machine.address?.address));
    let provisioner = match provisioner {
        IpAddr::V4(address) if !address.is_loopback() => Some(address),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    };
    let by_ssh = words("ssh").find_map(|words| words.get(2)?.parse::<Ipv4Addr>().ok());
    let lan = declared.chain(config.network.gateway).chain(provisioner).chain(by_ssh).find_map(|known| {
        let near = own.iter().filter(|(_, cidr)| cidr.contains(known));
        near.min_by_key(|(_, cidr)| Some(cidr.address) != by_ssh)
    });

    // The interface of that address may be a bridge, or Wi-Fi.
    let is_on_lan = |words: &Vec<&str>| lan.is_some_and(|(interface, _)| words.first() == Some(interface));
    let mut macs: Vec<Mac> = Vec::new();
    for words in words("port").chain(words("other").filter(is_on_lan)) {
        let mac = words.get(1).and_then(|mac| mac.parse::<Mac>().ok());
        macs.extend(mac.filter(|mac| mac.0 != [0; 6] && mac.0[0] & 1 == 0 && !macs.contains(mac)));
    }
    const BY_HAND: &str =
        "hint: write its [[machine]] into cluster.toml with os = \"keep\", and run muster apply";
    ensure!(!macs.is_empty(), "it has no Ethernet port\n{BY_HAND}");
    let address = lan.map(|(_, cidr)| *cidr).filter(|_| role == Role::Server);
    ensure!(role != Role::Server || address.is_some(), "its IPv4 address on the LAN is unknown\n{BY_HAND}");
    Ok(NewMachine {
        name: name.clone(),
        class: classify(&inventory, &config.hardware),
        role,
        macs,
        address,
        os: Os::Keep,
        install: Install::Manual,
        disk: None,
        sandbox: None,
        comment: Some(model),
    })
}

fn pci_device(words: &[&str]) -> Option<PciDevice> {
    let number = |at: usize| u32::from_str_radix(words.get(at)?.strip_prefix("0x")?, 16).ok();
    let (vendor, device) = (number(0)?.try_into().ok()?, number(1)?.try_into().ok()?);
    Some(PciDevice { slot: String::new(), vendor, device, class: number(2)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn entry_of(said: &str, role: Role, arch: Arch) -> anyhow::Result<NewMachine> {
        let config =
            config::parse("t", include_str!("../../../../tests/fixtures/config/sound.toml")).unwrap();
        entry(said, (&"new".parse().unwrap(), role, arch), &config, Ipv4Addr::LOCALHOST.into())
    }

    #[test]
    fn the_script_finds_the_class_and_the_ports_that_the_agent_finds() {
        let machines = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/tests/fixtures/machines");
        let all = machines.read_dir().unwrap().map(|entry| entry.unwrap().path());
        for machine in all.filter(|path| path.is_dir()) {
            let detected = std::fs::read(machine.with_extension("json")).unwrap();
            let inventory: Inventory = serde_json::from_slice(&detected).unwrap();
            // Without the addresses of this host.
            let script = format!("ip() {{ :; }}; {}", script("sys"));
            let said = std::process::Command::new("sh").args(["-c", &script]).current_dir(&machine).output();
            let found =
                entry_of(&String::from_utf8_lossy(&said.unwrap().stdout), Role::Worker, inventory.arch);
            let sorted = |mut macs: Vec<Mac>| {
                macs.sort();
                macs
            };
            let macs = sorted(inventory.nics.iter().map(|nic| nic.mac).collect());
            let expected = (!macs.is_empty()).then(|| (classify(&inventory, &[]), macs));
            assert_eq!(found.ok().map(|it| (it.class, sorted(it.macs))), expected, "{}", machine.display());
        }
    }

    #[test]
    fn a_server_gets_its_address_on_the_lan_and_no_mac_of_a_container() {
        let said = "port eno1 02:00:00:00:00:01\nother br0 02:00:00:00:00:02\nother docker0 02:00:00:00:00:03\n\
                    ssh 100.64.0.1 5000 100.64.0.2 22\naddress vpn inet 100.64.0.2/10 scope global\n\
                    address docker0 inet 172.17.0.1/16 brd\naddress br0 inet 10.77.0.21/24 brd\n";
        let server = entry_of(said, Role::Server, Arch::X86_64).unwrap();
        assert_eq!(server.address, "10.77.0.21/24".parse().ok());
        assert_eq!(server.macs, [1, 2].map(|n| Mac([2, 0, 0, 0, 0, n])));
        assert_eq!(entry_of(said, Role::Worker, Arch::X86_64).unwrap().address, None);
        assert!(entry_of(said.lines().next().unwrap(), Role::Server, Arch::X86_64).is_err());
        assert!(entry_of("pci 0x\nport\naddress\nssh\n", Role::Worker, Arch::X86_64).is_err());
    }
}
