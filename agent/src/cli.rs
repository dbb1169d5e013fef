//! The agent's command line, for systemd, technicians and tests.

use crate::node::k3s::gate::recover;
use crate::node::run::service::ServiceOptions;
use crate::state::{Root, STATUS, StateError};
use crate::{adopt, detect};
use muster_protocol::class::{Class, classify};
use muster_protocol::inventory::Inventory;
use muster_protocol::k3s::networks::{PODS, SERVICES};
use serde::Serialize;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// Printed for `--help`, and after a wrong command.
pub const HELP: &str = "\
usage: muster-agent COMMAND

  detect [--root DIR]   print this machine's hardware and class as JSON
  adopt                 add this machine to a cluster, keeping its OS
      --trust FILE        the cluster's trust file
      --provisioner ADDRESS:PORT
                          the provisioner, for networks that drop broadcasts
      --networks A,B      the pod and Service CIDRs, if not k3s's defaults
      --plan              only show what would change
      --yes               do not ask for confirmation
  leave [--yes]         undo adopt: remove k3s and the agent
  recover               reset etcd to this server after a permanent quorum loss
      --snapshot FILE     restore this etcd snapshot instead of the local data
      --own-data          return to the local data after a snapshot has failed
      --confirm CLUSTER   confirm with the cluster's name, for scripts
      --old-servers-off   confirm that no other server starts with its old disk
  status                print this node's latest status as JSON
  version               print the agent's version
  help                  print this help

Run by systemd or keepalived:
  node                  run the node service
  k3s-gate              configure k3s, or exit with 1 if it must not start
  k3s-handover          pass etcd's leadership and the virtual IP on
  vip-check ADDRESS     check whether this server may hold the API's virtual IP

For tests, `adopt`, `leave`, `recover`, `node`, `k3s-gate` and `status` accept
--root DIR (or MUSTER_ROOT=DIR) to use a directory instead of `/`. `node` also
accepts --boot FILE (the boot record from PID 1) and --provisioner ADDRESS:PORT
(the first address to try).

As PID 1 of the boot image, the agent takes no arguments.
";

/// A command with its options.
#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    Detect { root: PathBuf },
    Adopt(adopt::AdoptOptions),
    Leave { root: Root, yes: bool },
    Recover(recover::RecoverOptions),
    Node(ServiceOptions),
    K3sGate { root: Root },
    K3sHandover { root: Root },
    VipCheck { root: Root, vip: Ipv4Addr },
    Status { root: Root },
    Version,
    Help,
}

/// Parses the arguments after the program's name.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Command, lexopt::Error> {
    use lexopt::prelude::*;
    let mut parser = lexopt::Parser::from_args(arguments);
    let mut command = None;
    let mut root = None;
    let (mut boot, mut vip) = (None, None);
    let mut provisioner = None;
    let (mut trust, mut only_plan, mut yes) = (None, false, false);
    let mut networks = vec![PODS.1.to_owned(), SERVICES.1.to_owned()];
    let (mut snapshot, mut confirm) = (None, None);
    let mut old_servers_off = false;
    let mut own_data = false;
    while let Some(argument) = parser.next()? {
        match (command.as_deref(), argument) {
            (_, Short('h') | Long("help")) => return Ok(Command::Help),
            (
                Some("detect" | "adopt" | "leave" | "recover" | "node" | "k3s-gate" | "status"),
                Long("root"),
            ) => root = Some(PathBuf::from(parser.value()?)),
            (Some("node"), Long("boot")) => boot = Some(PathBuf::from(parser.value()?)),
            (Some("node" | "adopt"), Long("provisioner")) => provisioner = Some(parser.value()?.parse()?),
            (Some("adopt"), Long("trust")) => trust = Some(PathBuf::from(parser.value()?)),
            (Some("adopt"), Long("networks")) => {
                networks = parser.value()?.string()?.split(',').map(str::to_owned).collect();
            }
            (Some("adopt"), Long("plan")) => only_plan = true,
            (Some("adopt" | "leave"), Long("yes")) => yes = true,
            (Some("recover"), Long("own-data")) if snapshot.is_none() => own_data = true,
            (Some("recover"), Long("snapshot")) if !own_data => {
                snapshot = Some(PathBuf::from(parser.value()?))
            }
            (Some("recover"), Long("confirm")) => confirm = Some(parser.value()?.string()?),
            (Some("recover"), Long("old-servers-off")) => old_servers_off = true,
            (None, Value(word)) => command = Some(word.string()?),
            (Some("vip-check"), Value(address)) if vip.is_none() => vip = Some(address.parse()?),
            (_, other) => return Err(other.unexpected()),
        }
    }
    match command.as_deref() {
        Some("detect") => Ok(Command::Detect { root: root.unwrap_or_else(|| "/".into()) }),
        Some("adopt") => {
            let root = node_root(root);
            Ok(Command::Adopt(adopt::AdoptOptions { root, trust, provisioner, networks, only_plan, yes }))
        }
        Some("leave") => Ok(Command::Leave { root: node_root(root), yes }),
        Some("recover") => Ok(Command::Recover(recover::RecoverOptions {
            root: node_root(root),
            snapshot,
            own_data,
            confirm,
            old_servers_off,
        })),
        Some("node") => Ok(Command::Node(ServiceOptions { root: node_root(root), boot, provisioner })),
        Some("k3s-gate") => Ok(Command::K3sGate { root: node_root(root) }),
        Some("k3s-handover") => Ok(Command::K3sHandover { root: node_root(root) }),
        Some("vip-check") => {
            Ok(Command::VipCheck { root: node_root(root), vip: vip.ok_or("missing ADDRESS")? })
        }
        Some("status") => Ok(Command::Status { root: node_root(root) }),
        Some("version") => Ok(Command::Version),
        Some("help") => Ok(Command::Help),
        Some(other) => Err(format!("unknown command `{other}`").into()),
        None => Err("missing command".into()),
    }
}

/// The systemd units pass no arguments, so the lab uses an environment variable.
fn node_root(given: Option<PathBuf>) -> Root {
    let from_environment = || std::env::var_os("MUSTER_ROOT").map(PathBuf::from);
    Root::new(given.or_else(from_environment).unwrap_or_else(|| "/".into()))
}

/// The latest status from the node's service.
pub fn last_status(root: &Root) -> Result<String, StateError> {
    let found = root.read(STATUS)?;
    let hint = "the node service is not running; see `systemctl status muster-agent`";
    let found = found.ok_or_else(|| StateError::Missing { path: root.path(STATUS), hint })?;
    Ok(String::from_utf8_lossy(&found).into_owned() + "\n")
}

/// The output of `detect`.
#[derive(Serialize)]
struct Detected {
    class: Class,
    #[serde(flatten)]
    inventory: Inventory,
}

/// The output of `detect` as JSON.
pub fn detected(root: &std::path::Path) -> Result<String, serde_json::Error> {
    let inventory = detect::inventory(root);
    let detected = Detected { class: classify(&inventory, &[]), inventory };
    Ok(serde_json::to_string_pretty(&detected)? + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Option<Command> {
        parse(line.split_whitespace().map(Into::into)).ok()
    }

    #[test]
    fn commands_are_understood_and_nothing_else() {
        assert_eq!(parsed("detect --root /x"), Some(Command::Detect { root: "/x".into() }));
        assert_eq!(parsed("detect"), Some(Command::Detect { root: "/".into() }));
        assert_eq!(parsed("--help"), Some(Command::Help));
        assert_eq!(parsed("k3s-gate --root /x"), Some(Command::K3sGate { root: Root::new("/x") }));
        let options = ServiceOptions {
            root: Root::new("/x"),
            boot: Some("/b".into()),
            provisioner: Some(([10, 0, 0, 1], 7480).into()),
        };
        let line = "node --root /x --boot /b --provisioner 10.0.0.1:7480";
        assert_eq!(parsed(line), Some(Command::Node(options)));
        let adopt = adopt::AdoptOptions {
            root: Root::new("/x"),
            trust: Some("/t".into()),
            provisioner: None,
            networks: vec!["10.52.0.0/16".into(), "10.53.0.0/16".into()],
            only_plan: true,
            yes: false,
        };
        let line = "adopt --root /x --trust /t --networks 10.52.0.0/16,10.53.0.0/16 --plan";
        assert_eq!(parsed(line), Some(Command::Adopt(adopt)));
        assert_eq!(
            parsed("leave --root /x --yes"),
            Some(Command::Leave { root: Root::new("/x"), yes: true })
        );
        let recover = recover::RecoverOptions {
            root: Root::new("/x"),
            snapshot: Some("/s".into()),
            own_data: false,
            confirm: Some("home".into()),
            old_servers_off: true,
        };
        let line = "recover --root /x --snapshot /s --confirm home --old-servers-off";
        assert_eq!(parsed(line), Some(Command::Recover(recover)));
        let wrong =
            ["", "dance", "detect more", "--root /x detect", "version --root /x", "k3s-gate --boot /b"];
        for line in
            wrong.into_iter().chain(["node --yes", "leave --plan", "recover --own-data --snapshot /s"])
        {
            assert!(parsed(line).is_none(), "{line}");
        }
    }
}
