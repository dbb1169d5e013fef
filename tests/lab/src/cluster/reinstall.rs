//! `--reinstall` and `--swap-disk`: installs a node again, and another one on an empty disk. Both happen at the same
//! time, unless both are servers, because only one server may change at a time.

use super::{Run, checks, say, unless_stopped};
use anyhow::{Result, bail};
use rig::config::Declared;
use rig::provisioner::{BUSY, Output, Provisioner};
use rig::status::{Machine, Status};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(15 * 60);
/// For one `muster node reinstall`, which does not wait for the install.
const ORDER: Duration = Duration::from_mins(4);
/// How long all servers may take to agree again.
const SETTLE: Duration = Duration::from_secs(60);

/// A machine that is installed again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reinstall {
    name: String,
    /// Its disk is first replaced by an empty one. Muster is not told.
    new_disk: bool,
}

/// Machines in one group are installed at the same time.
pub(super) fn groups(
    declared: &[Declared],
    reinstall: Option<&str>,
    swap_disk: Option<&str>,
) -> Vec<Vec<Reinstall>> {
    let one = |name: &str, new_disk| Reinstall { name: name.into(), new_disk };
    let swap = swap_disk.map(|name| one(name, true));
    let reinstall = reinstall.map(|name| one(name, false));
    let is_server =
        |of: &Reinstall| declared.iter().any(|machine| machine.name == of.name && machine.role == "server");
    let all: Vec<Reinstall> = swap.into_iter().chain(reinstall).collect();
    match all.iter().all(is_server) {
        true => all.into_iter().map(|one| vec![one]).collect(),
        false => vec![all],
    }
}

/// The progress of one machine.
struct Changing {
    reinstall: Reinstall,
    /// The number of its last order.
    order: Option<String>,
    /// `muster node reinstall` was accepted.
    is_ordered: bool,
    /// Why it was refused, the last time.
    refused: String,
    began: Instant,
    is_done: bool,
}

impl Changing {
    /// With a new disk, the order must wait until Muster has noticed that the old system is gone.
    fn may_be_ordered(&self, answer: &Status) -> bool {
        let state = answer.machine(&self.reinstall.name).and_then(|machine| machine.state.as_deref());
        let runs = matches!(state, Some("installed" | "joining" | "ready" | "degraded"));
        let must_wait = self.reinstall.new_disk && runs;
        !self.is_ordered && !must_wait
    }

    /// Whether it is ready again, after a new order.
    fn is_back(&self, machine: &Machine) -> bool {
        let order = machine.order.as_ref().filter(|order| order.state == "done");
        let is_new = order.is_some_and(|order| Some(&order.number) != self.order.as_ref());
        self.is_ordered && is_new && machine.change.is_none() && machine.is_ready()
    }

    /// Orders the install as soon as that is possible, and notes when the machine is back.
    fn go_on(&mut self, answer: &Status, provisioner: &Provisioner) -> Result<()> {
        let name = &self.reinstall.name;
        if self.may_be_ordered(answer) {
            let Output { code, stdout, stderr } =
                provisioner.run(&["node", "reinstall", name, "--yes"], ORDER)?;
            let text = stdout + &stderr;
            self.is_ordered = code == Some(0);
            if self.is_ordered {
                say(&format!("muster node reinstall {name} --yes"));
                text.lines().for_each(|line| println!("  {line}"));
            } else if !text.contains(BUSY) {
                bail!("`muster node reinstall {name}` was refused: {}", text.trim());
            }
            self.refused = text;
        }
        if !self.is_done && answer.machine(name).is_some_and(|machine| self.is_back(machine)) {
            self.is_done = true;
            say(&format!("{name} is back after {:.0} s", self.began.elapsed().as_secs_f64()));
        }
        Ok(())
    }
}

impl Run<'_> {
    pub(super) fn reinstall_nodes(&mut self) -> Result<Vec<String>> {
        let asked = self.asked;
        let mut complaints = Vec::new();
        for group in groups(&self.site.declared, asked.reinstall.as_deref(), asked.swap_disk.as_deref()) {
            complaints.extend(self.reinstall_group(group)?);
        }
        Ok(complaints)
    }

    fn reinstall_group(&mut self, group: Vec<Reinstall>) -> Result<Vec<String>> {
        // A server that has just become ready may still hold the lock for its join.
        self.site.watch(self.patience(LIMIT), |answer| {
            Ok(answer.machines.iter().all(|machine| machine.change.is_none()))
        })?;
        println!("\n{}", heading(&group));
        let names: Vec<String> = group.iter().map(|one| one.name.clone()).collect();
        let is_changed = |name: &str| names.iter().any(|changed| changed == name);
        let servers = self.site.declared.iter().filter(|machine| machine.role == "server");
        // The client writes through the servers that stay. In the end, all servers are compared.
        let (changed, mut stay): (Vec<&str>, Vec<&str>) =
            servers.map(|machine| &*machine.name).partition(|name| is_changed(name));
        stay.extend(changed);
        let (writer, servers) = self.start_writer(&stay)?;
        say("starting a client that keeps writing to Kubernetes");

        let mut changing = Vec::new();
        for reinstall in group {
            if reinstall.new_disk {
                self.swap_disk(&reinstall.name)?;
            }
            let order = self.site.last.machine(&reinstall.name).and_then(|machine| machine.order.clone());
            changing.push(Changing {
                reinstall,
                order: order.map(|order| order.number),
                is_ordered: false,
                refused: String::new(),
                began: Instant::now(),
                is_done: false,
            });
        }
        let mut unready = BTreeSet::new();
        let watched = self.site.watch_with(self.patience(LIMIT), |answer, provisioner| {
            unready.extend(not_ready(answer, &is_changed));
            changing.iter_mut().try_for_each(|one| one.go_on(answer, provisioner))?;
            Ok(changing.iter().all(|one| one.is_done))
        });
        let writer = writer.stop();
        if let Err(error) = &watched
            && let Some(one) = changing.iter().find(|one| !one.is_ordered && !one.refused.is_empty())
        {
            let name = &one.reinstall.name;
            bail!("{error:#}; `muster node reinstall {name}` was last refused with: {}", one.refused.trim());
        }
        watched?;
        // A reinstalled disk still has blocks of its old files.
        let done = changing.into_iter().map(|one| one.reinstall);
        self.reinstalled.extend(done.filter(|one| !one.new_disk).map(|one| one.name));

        let complaint =
            |name| format!("{name} was not Ready during the reinstall of {}", names.join(" and "));
        let mut complaints: Vec<String> = unready.into_iter().map(complaint).collect();
        complaints.extend(self.settled()?);
        let verified = writer.verify(&servers).map(|written| {
            say(&format!("all {} acknowledged writes were preserved", written.names.len()));
            Vec::new()
        });
        complaints.extend(unless_stopped(verified)?);
        Ok(complaints)
    }

    /// Cuts the power, and starts the machine again with an empty disk.
    fn swap_disk(&mut self, name: &str) -> Result<()> {
        let machine = self.site.guest(name)?;
        machine.power_cut(0x6469_736b)?;
        machine.replace_disk(0)?;
        machine.power_on()?;
        say(&format!("cut the power to {name} and replaced its disk"));
        Ok(())
    }

    /// Gives all machines time to see the last change. Returns what is still wrong then.
    pub(super) fn settled(&mut self) -> Result<Vec<String>> {
        let declared = self.site.declared.clone();
        let end = Instant::now() + self.patience(SETTLE);
        let all_well =
            |answer: &Status| Ok(checks::findings(&declared, answer).is_empty() || Instant::now() >= end);
        self.site.watch(self.patience(2 * SETTLE), all_well)?;
        Ok(checks::findings(&self.site.declared, &self.site.last))
    }
}

fn heading(group: &[Reinstall]) -> String {
    let what = |one: &Reinstall| match one.new_disk {
        true => format!("replacing the disk of {}", one.name),
        false => format!("reinstalling {}", one.name),
    };
    format!("--- {} ---", group.iter().map(what).collect::<Vec<_>>().join(", and "))
}

/// Machines whose Node is not Ready, although they are not being installed again.
fn not_ready(answer: &Status, is_changed: &dyn Fn(&str) -> bool) -> Vec<String> {
    let others = answer.machines.iter().filter(|machine| !is_changed(&machine.name));
    let unready = others.filter(|machine| {
        let node = machine.evidence().and_then(|evidence| evidence.node);
        node.is_some_and(|node| !node.ready)
    });
    unready.map(|machine| machine.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_worker_and_a_server_change_together_and_two_servers_one_after_the_other() {
        let declared = [
            Declared::new("s1", "mini-pc", "server"),
            Declared::new("s2", "mini-pc", "server"),
            Declared::new("w", "mini-pc", "worker"),
        ];
        let headings = |reinstall, swap_disk| -> Vec<String> {
            groups(&declared, reinstall, swap_disk).iter().map(|group| heading(group)).collect()
        };
        let both = "--- replacing the disk of s1, and reinstalling w ---";
        assert_eq!(headings(Some("w"), Some("s1")), [both]);
        let two = ["--- replacing the disk of s1 ---", "--- reinstalling s2 ---"];
        assert_eq!(headings(Some("s2"), Some("s1")), two);
        assert_eq!(headings(None, None).len(), 0);
    }

    #[test]
    fn a_node_that_nobody_changes_must_stay_ready() {
        let node = |name: &str, ready: bool| json!({"name": name, "evidence": {"node": {"ready": ready}}});
        let answer =
            json!({"machines": [node("a", false), node("b", true), node("c", false), {"name": "d"}]});
        let answer: Status = serde_json::from_value(answer).unwrap();
        assert_eq!(not_ready(&answer, &|name| name == "a"), ["c"]);
    }
}
