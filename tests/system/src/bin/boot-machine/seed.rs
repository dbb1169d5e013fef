//! Admits and installs a machine with the boot image's own code, but writes only the data partition's files, into a
//! directory. Its hardware is made up.

#[path = "../../../../../protocol/tests/support/blank_machine.rs"]
mod blank_machine;

use anyhow::{Context, Result, bail, ensure};
use muster_agent::install::claim::{check_key, claim, verify_answer};
use muster_agent::install::seed::{Content, seeds};
use muster_agent::state::{BOOT, BootRecord};
use muster_agent::talk;
use muster_protocol::class::Class;
use muster_protocol::hello::{Answer, Hello, MarkerSummary};
use muster_protocol::ids::{Cidr, Digest, InstanceId};
use muster_protocol::signed::{Recipient, SignedBy, Trust};
use muster_protocol::wire;
use rig::config::name;
use rig::container::seeded::{ORDER, key};
use rig::lan::{PROVISIONER, address, mac};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

const API: SocketAddr = SocketAddr::new(IpAddr::V4(PROVISIONER), 7480);
/// The file with the machine's number.
const NUMBER: &str = "number";
/// Tests add more addresses, which stay.
const NETWORK: &str =
    "[Match]\nName=eth0\n[Network]\nKeepConfiguration=yes\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n";

/// Asks for an order, claims it, and writes the machine's files again. Changes nothing if it is told to boot from its disk.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn install(root: &Path, trust: &Path, n: u8, serial: &str) -> Result<()> {
    let trust: Trust = wire::decode(&fs::read(trust)?)?;
    let replaced = fs::read_to_string(root.join(ORDER)).ok().map(|order| order.parse()).transpose()?;
    let mut hello = blank_machine::blank_machine(n, mac(n));
    hello.inventory.disks[0].id.serial = Some(serial.into());
    if let Some(order) = replaced {
        let (cluster, uki, image) = (trust.cluster, Digest([0; 32]), Digest([0; 32]));
        hello.marker = Some(MarkerSummary { cluster, order, installed: true, uki, image });
        hello.inventory.disks[0].contents = None;
    }
    let mut api = talk::Provisioner::new(API, &trust, 0, &key(n))?;
    let Answer::Install(order) = ask(&mut api, &hello).await? else { return Ok(()) };
    let order = order.verify(SignedBy::Online(&trust), &Recipient::default())?;
    check_key(order.get(), &key(n))?;
    ensure!(order.get().replaces == replaced, "the order replaces {:?}", order.get().replaces);
    let held = verify_answer(api.claim(&claim(order.get())).await?, &order, &trust, None)?;

    fs::remove_dir_all(root)?;
    for seed in seeds(&held, &trust, &key(n)) {
        let path = root.join("var").join(seed.path);
        match seed.what {
            Content::Folder => fs::create_dir_all(&path)?,
            Content::File(bytes) => fs::write(&path, bytes.as_slice())?,
        }
        fs::set_permissions(&path, PermissionsExt::from_mode(seed.mode))?;
    }
    ["proc", "newroot", "etc"].iter().try_for_each(|dir| fs::create_dir(root.join(dir)))?;
    symlink("../var/lib/muster/etc-rancher", root.join("etc/rancher"))?;
    fs::write(root.join(NUMBER), [n])?;
    Ok(fs::write(root.join(ORDER), order.get().number.to_string())?)
}

/// Asks until the answer is to install or to boot. A busy provisioner may be late.
async fn ask(api: &mut talk::Provisioner, hello: &Hello) -> Result<Answer> {
    for _ in 0..300 {
        if let Ok(answer @ (Answer::Install(_) | Answer::Boot)) = api.hello(hello).await {
            return Ok(answer);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    bail!("no order: {:?}", api.hello(hello).await)
}

/// Writes what PID 1 leaves in `/run` for the installed system.
pub(crate) fn hand_over(root: &Path) -> Result<()> {
    let n = *fs::read(root.join(NUMBER))?.first().context("the machine has no number")?;
    let boot = BootRecord {
        boot: InstanceId(rig::wait::clock_ms().to_le_bytes()),
        stages: Vec::new(),
        interface: Some("eth0".into()),
        mac: Some(mac(n)),
        address: Some(Cidr { address: address(n), prefix: 24 }),
        gateway: Some(PROVISIONER),
        address_ports: Vec::new(),
        dns: Vec::new(),
        provisioner: Some(API),
        http_port: 80,
        detected: Class::Generic,
        order: Some(fs::read_to_string(root.join(ORDER))?.parse()?),
        slot: None,
        kernel_release: "none".into(),
        firmware_key: None,
        clash: None,
        has_left_address: false,
        adopted: false,
    };
    ["run/muster", "run/systemd/network"].iter().try_for_each(|dir| fs::create_dir_all(root.join(dir)))?;
    let network = format!("{NETWORK}Address={}/24\nGateway={PROVISIONER}\n", address(n));
    for (path, text) in [
        (BOOT, serde_json::to_string(&boot)?),
        ("/run/muster/hosts", format!("127.0.0.1 localhost\n{} {}\n", address(n), name(n))),
        ("/run/muster/resolv.conf", String::new()),
        ("/run/systemd/network/10-muster.network", network),
    ] {
        fs::write(root.join(&path[1..]), text)?;
    }
    Ok(())
}
