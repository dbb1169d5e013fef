//! Reads what the operator types to change the table, such as `2 name nas`.

use super::table::{Failover, MachineTable, Purpose, Source, VirtualIp};
use super::{parse_address, parse_dhcp_range, why_taken};
use anyhow::{Context, Result, bail, ensure};
use muster_protocol::class::Class;
use muster_protocol::ids::{Cidr, NodeName};

pub const CHANGE_HELP: &str = "\
To change a row, type its number and one of: server, worker, adopt, skip,
name NAME, address ADDRESS|auto, disk DISK, kata yes|no. For example: 1 name nas
Other changes: vip ADDRESS|none, dhcp FIRST-LAST|none, more (find more machines)";

impl MachineTable {
    /// A refused change leaves the table as it was.
    pub fn change(&mut self, typed: &str) -> Result<()> {
        match typed.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["dhcp", range @ ..] => self.set_dhcp_range(&range.concat()),
            ["vip", address] => self.set_virtual_ip(address),
            ["failover", "fast"] => self.set_failover(Failover::Fast),
            ["failover", "default"] => self.set_failover(Failover::Default),
            [number, words @ ..] if !words.is_empty() => {
                let number: usize = number.parse().ok().context(CHANGE_HELP)?;
                ensure!((1..=self.rows.len()).contains(&number), "The table has no row {number}.");
                self.change_row(number - 1, words)
            }
            _ => bail!(CHANGE_HELP),
        }
    }

    /// With `none`, the router is trusted to keep the machines' addresses free.
    pub fn set_dhcp_range(&mut self, typed: &str) -> Result<()> {
        if typed.eq_ignore_ascii_case("none") {
            self.config.network.dhcp_pool = None;
            return Ok(());
        }
        let lan = self.own_addresses.first().context("This host has no address on the machines' LAN.")?;
        let (first, last) = parse_dhcp_range(lan.address, typed)?;
        ensure!(
            self.own_addresses.iter().any(|own| own.contains(first) && own.contains(last)),
            "{first}-{last} is not in this host's network, {lan}."
        );
        self.config.network.dhcp_pool = Some((first, last));
        Ok(())
    }

    fn set_virtual_ip(&mut self, typed: &str) -> Result<()> {
        ensure!(
            self.virtual_ip != VirtualIp::AsInFile,
            "To change this cluster's virtual IP, edit `registration` in cluster.toml and run `muster apply`."
        );
        self.virtual_ip = match typed {
            "none" => VirtualIp::Declined,
            _ => VirtualIp::Chosen(self.parse_free_address(typed)?),
        };
        Ok(())
    }

    fn set_failover(&mut self, chosen: Failover) -> Result<()> {
        ensure!(
            self.failover != Failover::AsInFile,
            "To change this cluster's timers, edit `fast_failover` in cluster.toml and run `muster apply`."
        );
        self.failover = chosen;
        Ok(())
    }

    fn change_row(&mut self, index: usize, words: &[&str]) -> Result<()> {
        let mut row = self.rows[index].clone();
        let words = words.strip_prefix(&["role"]).unwrap_or(words);
        if let ["server" | "worker" | "replace" | "address" | "disk", ..] = words {
            if let Source::Ssh(login) = &row.hardware.source {
                bail!(
                    "This machine keeps its OS, disk and address. To make it a server, skip it and run\n\
                     `muster adopt NAME --role server --ssh {login}`."
                );
            }
            self.system_disk(&row)?;
        }
        if let ["name" | "address" | "disk" | "kata", ..] = words
            && let Some(Purpose::Replace(node)) = &row.purpose
        {
            bail!("This machine gets the settings of {node}. You choose its disk after this table.");
        }
        match *words {
            ["server"] => row.purpose = Some(Purpose::Server),
            ["worker"] => row.purpose = Some(Purpose::Worker),
            ["adopt"] => row.purpose = Some(Purpose::Adopt),
            ["skip"] => row.purpose = Some(Purpose::Skip),
            ["replace", name] => row.purpose = Some(self.parse_replacement(index, name)?),
            ["name", name] => {
                let name: NodeName = name.parse()?;
                ensure!(
                    !self.dead_nodes.contains(&name),
                    "To replace {name}, type: {} replace {name}",
                    index + 1
                );
                ensure!(name == row.name || !self.has_name(&name), "Another machine is called {name}.");
                row.name = name;
            }
            ["address", "auto"] => row.address = None,
            ["address", address] => row.address = Some(self.parse_free_address(address)?),
            ["disk", disk] => {
                let disk = disk.trim_start_matches("/dev/");
                let names: Vec<&str> = row.hardware.disks.iter().map(|disk| disk.name.as_str()).collect();
                ensure!(names.contains(&disk), "It has no disk {disk}, only {}.", names.join(", "));
                row.disk = Some(disk.into());
                self.system_disk(&row)?;
            }
            ["kata", "no"] => row.kata = Some(false),
            ["kata", "yes"] => {
                ensure!(
                    self.config.kata.is_some(),
                    "First add [kata] to cluster.toml, and run `muster up` again."
                );
                ensure!(row.hardware.class != Class::RtxHost, "An rtx-host runs only GPU workloads.");
                row.kata = Some(true);
            }
            _ => bail!(CHANGE_HELP),
        }
        self.rows[index] = row;
        Ok(())
    }

    fn parse_replacement(&self, index: usize, name: &str) -> Result<Purpose> {
        let name: NodeName = name.parse()?;
        ensure!(self.config.machine(&name).is_some(), "cluster.toml has no machine {name}.");
        ensure!(
            self.dead_nodes.contains(&name),
            "Only an installed node that no longer reports can be replaced here. See `muster node show {name}`."
        );
        let replacing = self.rows.iter().position(|row| matches!(row.purpose, Some(Purpose::Replace(_))));
        ensure!(
            replacing.is_none_or(|other| other == index),
            "Muster replaces one node at a time. Skip this machine, and run `muster up` again afterwards."
        );
        Ok(Purpose::Replace(name))
    }

    fn parse_free_address(&self, typed: &str) -> Result<Cidr> {
        let cidr = parse_address(&self.own_addresses, typed)?;
        if let Some(why) = why_taken(&self.config, &self.own_addresses, cidr) {
            let pool = self
                .config
                .network
                .dhcp_pool
                .filter(|(first, last)| (*first..=*last).contains(&cidr.address));
            let hint =
                pool.map_or("", |_| " If your router reserves it for this purpose, first type: dhcp none");
            bail!("{} {why}.{hint}", cidr.address);
        }
        ensure!(!self.has_address(cidr.address), "You have already assigned {}.", cidr.address);
        Ok(cidr)
    }
}
