//! Tests `muster ui` in Chromium. The provisioner is real; the machines are only their messages.
//!
//! With `MUSTER_SCREENSHOTS=FOLDER`, it writes pictures of the page there.

use crate::support::api::{ONE, Served, ask, claim, hello, status};
use crate::support::browser::Browser;
use crate::support::home::Home;
use crate::support::read_head;
use muster_protocol::etcd::{
    ClusterIdentity, DataFacts, EtcdMember, GateRecord, NodeSeen, OwnMember, ServerReport,
};
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::health::{CpuLoad, DiskHealth};
use muster_protocol::hello::Answer;
use muster_protocol::ids::{Digest, InstanceId, Number};
use muster_protocol::keys::SecretKey;
use muster_protocol::order::Order;
use muster_protocol::signed::{Recipient, SignedBy};
use muster_protocol::status::{Progress, Stage, State, Status};
use muster_protocol::sync::{Report, ReportReply, SyncReply, SyncRequest};
use muster_protocol::wire::Wire;
use rig::{child::Child, wait::wait};
use serde_json::json;
use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use tokio::runtime::Runtime;

const WORKER: &str = "[[machine]]\nname = \"two\"\nclass = \"mini-pc\"\nrole = \"worker\"\n\
    mac = [\"02:00:00:00:00:02\"]\ninstall = \"auto\"\n";
/// Continues the section `[k3s]`.
const VIP: &str = "registration = \"vip:10.77.0.10\"\nmove_vip = true\n";
const MARKUP: &str = "<img src=x onerror=\"document.title='run'\"><b>bold</b>&amp;";
/// The worker's row. Each machine has a second one for its details.
const TWO: &str = "#machines tbody:nth-of-type(2)";

/// Its stdout goes into the file `address`.
fn start_ui(home: &Home, mut command: std::process::Command) -> Child {
    command.stdout(std::fs::File::create(home.path("address")).unwrap());
    Child::spawn("muster ui", command).unwrap()
}

/// A provisioner, and `muster ui` beside it.
struct Site {
    ui: Child,
    address: String,
    home: Home,
    served: Served,
    runtime: Runtime,
}

impl Site {
    fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.unwrap();
        let served = runtime.block_on(Served::with(&format!("{VIP}{ONE}{WORKER}")));
        let home = Home::of_operator(&served);
        let ui = start_ui(&home, home.local.muster(&["ui", "--server", &served.at.to_string()]));
        let printed = || std::fs::read_to_string(home.path("address")).unwrap();
        wait("muster ui prints its address", || printed().ends_with('\n'));
        Self { ui, address: printed().trim().into(), home, served, runtime }
    }

    fn operator(&self, path: &str, body: &str) {
        let answer = self.runtime.block_on(self.served.post_json(path, body));
        assert_eq!(answer.status, 200, "{}", String::from_utf8_lossy(&answer.body));
    }
}

/// What the agent of one machine sends.
struct Agent<'a> {
    site: &'a Site,
    n: u8,
    key: SecretKey,
    status: Status,
    installed: Option<Number>,
    results: Vec<CommandResult>,
    /// All commands that it has got.
    told: Vec<Action>,
}

impl<'a> Agent<'a> {
    fn new(site: &'a Site, n: u8) -> Self {
        let key = SecretKey::from_seed([n; 32]);
        let status = Status { reasons: Vec::new(), ..status(&key, State::Netbooted) };
        Self { site, n, key, status, installed: None, results: Vec::new(), told: Vec::new() }
    }

    fn ask<Q: Wire, A: Wire>(&self, path: &str, question: &Q) -> A {
        self.site.runtime.block_on(ask(&mut self.site.served.agent(&self.key), path, question)).unwrap()
    }

    /// Boots the boot image with an empty disk, and claims the order if it gets one.
    fn netboot(&mut self) -> Option<Order> {
        let Answer::Install(order) = self.ask("/agent/hello", &hello(self.n, self.n)) else { return None };
        let order = order.verify(SignedBy::Online(&self.site.served.trust), &Recipient::default());
        let order = order.unwrap().into_inner();
        self.site.runtime.block_on(claim(&self.site.served, &self.key, &order));
        self.boots(None, &[("kernel", 2100), ("admitted", 3_600_000), ("wipe", 400), ("write", 9000)]);
        Some(order)
    }

    fn boots(&mut self, image: Option<Digest>, stages: &[(&str, u64)]) {
        self.status.boot = InstanceId([self.status.boot.0[0] + 1; 8]);
        (self.status.image, self.status.step, self.status.uptime_ms) = (image, None, 0);
        self.status.reasons.clear();
        self.status.stages.clear();
        for &(step, ms) in stages {
            let started_ms = self.status.uptime_ms;
            self.status.stages.push(Stage { step: step.into(), started_ms, ms, bytes: None });
            self.status.uptime_ms += ms;
        }
    }

    fn status(&mut self, state: State) -> Status {
        (self.status.sequence, self.status.state) = (self.status.sequence + 1, state.into());
        self.status.clone()
    }

    fn reports(&mut self, state: State) {
        let report = Report { status: self.status(state), installed: self.installed, log: Vec::new() };
        let _: ReportReply = self.ask("/agent/v1/report", &report);
    }

    fn finishes(&mut self, order: &Order) {
        self.installed = Some(order.number);
        self.reports(State::Installing);
        self.told.clear();
        let stages = [("kernel", 2000), ("boot", 4200), ("k3s", 5100), ("joined", 14_000), ("ready", 900)];
        self.boots(Some(Digest([0; 32])), &stages);
    }

    /// Reports as a node, and takes every command as done.
    fn syncs(&mut self, state: State, server: Option<ServerReport>) {
        let request = SyncRequest {
            installed: self.installed,
            wants_grant: server.as_ref().is_some_and(|server| server.own.is_none()),
            server,
            held: self.told.contains(&Action::StopK3s),
            results: std::mem::take(&mut self.results),
            ..SyncRequest::new(self.status(state), Default::default())
        };
        for command in self.ask::<_, SyncReply>("/agent/v1/sync", &request).commands {
            let command = command.verify(SignedBy::Online(&self.site.served.trust), &Recipient::default());
            let command = command.unwrap().into_inner();
            self.results.push(CommandResult { fence: command.fence, outcome: Ok("done".into()) });
            self.told.push(command.action);
        }
    }

    /// Reports as the only member of etcd.
    fn leads(&mut self) {
        let identity = ClusterIdentity { ca: Digest([1; 32]), cluster_id: 7 };
        let (name, address) = ("one-1a2b3c4d".to_owned(), Ipv4Addr::new(10, 77, 0, 11));
        let member = EtcdMember { id: 1, name: Some(name.clone()), peer: Some(address), learner: false };
        let own = OwnMember {
            identity: Some(identity),
            member_id: 1,
            learner: false,
            leader: Some(1),
            healthy: true,
            ready: true,
            members: Ok(vec![member]),
            connected: Vec::new(),
            is_full: false,
        };
        let has_two = !self.told.iter().any(|action| matches!(action, Action::DeleteNode { .. }));
        let nodes = ["one"].into_iter().chain(has_two.then_some("two"));
        let report = ServerReport {
            data: DataFacts { wal: true, ..DataFacts::default() },
            record: GateRecord::Member { identity, name, address },
            unit: "active".into(),
            own: Some(own),
            nodes: nodes.map(|name| NodeSeen::blank(name.parse().unwrap())).collect(),
            ..ServerReport::blank()
        };
        self.syncs(State::Ready, Some(report));
    }
}

fn pictures(browser: &mut Browser, name: &str) {
    let Some(folder) = std::env::var_os("MUSTER_SCREENSHOTS") else { return };
    for (scheme, width) in [("light", 1200), ("dark", 1200), ("light", 390)] {
        browser.prefer(scheme);
        browser.screenshot(width, &Path::new(&folder).join(format!("{name}-{scheme}-{width}.png")));
    }
}

#[test]
#[ignore = "slow; needs chromium"]
fn the_page_follows_a_machine_that_boots_fails_and_is_replaced() {
    let site = Site::start();
    let mut browser = Browser::start(&site.home.path("chromium"));
    browser.call("Page.navigate", json!({ "url": site.address }));
    browser.shows(TWO, "unseen");
    let (mut one, mut two) = (Agent::new(&site, 1), Agent::new(&site, 2));

    assert!(two.netboot().is_none());
    browser.shows(TWO, &format!("muster node approve two {}", two.key.public().fingerprint()));
    site.operator("/v1/admission", r#"{"minutes":30}"#);
    let order = two.netboot().unwrap();
    two.status.step = Some(Progress { step: "write".into(), done: 1, total: 4 });
    two.reports(State::Installing);
    browser.shows(TWO, "installing");
    assert_eq!(browser.eval("document.querySelector('progress').position"), 0.25);
    let width = |step| format!("document.querySelector('.bar[title^={step}]').getBoundingClientRect().width");
    let ratio = browser.eval(&format!("{} / {}", width("write"), width("kernel"))).as_f64().unwrap();
    assert!((ratio - 9000.0 / 2100.0).abs() < 0.1, "bars are as long as their stages: {ratio}");
    browser.shows("#boots", "12 s + 60 min*");

    two.finishes(&order);
    let order = one.netboot().unwrap();
    one.finishes(&order);
    one.syncs(State::Installed, Some(ServerReport::blank()));
    one.leads();
    two.syncs(State::Ready, None);
    browser.shows("#etcd", "one-1a2b3c4d\tleader");
    browser.shows("#cluster", "virtual IP 10.77.0.10 on no server");
    one.status.evidence.holds_vip = true;
    one.leads();
    browser.shows("#cluster", "virtual IP 10.77.0.10 on one");

    // It fails, and every text of it has markup.
    two.status.reasons = vec![format!("{MARKUP} (hint: {MARKUP})")];
    (two.status.kernel, two.status.stand_ins) = (MARKUP.into(), vec![MARKUP.into()]);
    two.status.stages.push(Stage { step: MARKUP.into(), started_ms: 27_000, ms: 900, bytes: None });
    let disk = DiskHealth { name: MARKUP.into(), used_percent: 93, ..DiskHealth::default() };
    two.status.evidence.health.disks = vec![disk];
    two.status.cpu_load = Some(CpuLoad { hundredths: 1152, cpus: 16 });
    (two.status.memory_available, two.status.memory_total) = (101 << 30, 120 << 30);
    (two.status.data_free, two.status.data_total) = (Some(800 << 30), Some(930 << 30));
    two.syncs(State::Degraded, None);
    for text in ["11.52 of 16 CPUs", "101.0 GiB", "800.0 GiB of 930.0 GiB"] {
        browser.shows(TWO, text);
    }
    browser.shows(TWO, &format!("Next: {MARKUP}"));
    browser.shows(TWO, &format!("disk {MARKUP} is worn"));
    browser.shows("#versions", MARKUP);
    ["Tab", "Tab", "Enter"].into_iter().for_each(|key| browser.press(key));
    browser.shows(TWO, &format!("{MARKUP} 900 ms"));
    assert_eq!(browser.eval("document.querySelectorAll('img, b').length"), 0);

    site.operator("/v1/nodes/two/act", r#"{"action":"reinstall"}"#);
    browser.shows("#changes", "two: reinstalling");
    browser.shows("#summary", "1 reinstalling");
    browser.shows(TWO, " of 5: ");
    browser.shows("#changes", "deleting its Node");
    assert_eq!(browser.eval("document.activeElement.innerText"), "two", "the focus stays");
    pictures(&mut browser, "replace");
    wait("it restarts", || {
        one.leads();
        two.syncs(State::Degraded, None);
        two.told.contains(&Action::Reboot { reinstall: true })
    });
    let order = two.netboot().unwrap();
    two.finishes(&order);
    one.told.clear();
    wait("it is back", || {
        two.syncs(State::Ready, None);
        one.leads();
        browser.eval("document.querySelector('#changes').innerText")
            == "No changes are in progress or pending."
    });
    browser.shows("#summary", "2 of 2 ready");

    let backgrounds = ["light", "dark"].map(|scheme| {
        browser.prefer(scheme);
        browser.eval("getComputedStyle(document.body).backgroundColor")
    });
    assert_ne!(backgrounds[0], backgrounds[1]);
    let with_system = "(async () => {
        const [page, answer] = [await import('./page.js'), await (await fetch('status')).json()];
        answer.status.machines[0].system = { version: '1f2e3d', age_days: 41 };
        page.render(answer);
        return document.querySelector('#versions').innerText;
    })()";
    assert!(browser.eval(with_system).as_str().unwrap().contains("1f2e3d · 41 days old"));

    let phone = json!({ "width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": false });
    browser.call("Emulation.setDeviceMetricsOverride", phone);
    let is_below = "(() => {
        const [name, disk] = ['tbody th', 'tbody td:nth-of-type(6)'].map((it) => document.querySelector(`#machines ${it}`).getBoundingClientRect());
        return disk.top >= name.bottom - 1 && disk.right <= 390;
    })()";
    assert_eq!(browser.eval(is_below), true, "on a phone, the disk is below the name");

    site.ui.kill();
    browser.shows("#lost", "muster ui does not answer");
}

#[test]
fn the_page_is_served_on_loopback_with_its_secret_and_host_name_only() {
    let site = Site::start();
    let (at, secret) = site.address.strip_prefix("http://").unwrap().split_once('/').unwrap();
    assert!(at.starts_with("127.0.0.1:") && secret.len() == 33, "{}", site.address);
    let get = |host: &str, path: &str| {
        let mut stream = TcpStream::connect(at).unwrap();
        write!(stream, "GET /{path} HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
        read_head(&mut stream).unwrap()
    };
    let head = get(at, &format!("{secret}status"));
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("default-src 'none'"), "{head}");
    assert!(get(at, "status").starts_with("HTTP/1.1 403"));
    assert!(get("other.example", secret).starts_with("HTTP/1.1 403"));
    let (code, _, said) = site.home.run(&["ui", "--port", at.split_once(':').unwrap().1]);
    assert!(code == 1 && said.contains("hint: without --port"), "{said}");
}

#[test]
fn the_secret_is_not_among_the_arguments_of_the_browser() {
    use std::os::unix::fs::PermissionsExt;
    let home = Home::new(&crate::support::home::config("lab"));
    // A file that this process writes can be inherited by another test's child, and is then too busy to run.
    std::fs::write(home.path("script"), "#!/bin/sh\necho \"$@\" >opened\n").unwrap();
    netns::must(home.local.command("install").args(["script", "xdg-open"]));
    let mut command = home.local.muster(&["ui"]);
    command.env("DISPLAY", ":9").env("PATH", home.path(""));
    let _ui = start_ui(&home, command);
    let read = |file: &Path| std::fs::read_to_string(file).unwrap_or_default();
    wait("a browser is opened", || read(&home.path("opened")).ends_with('\n'));
    let file = home.path("xdg/muster/lab/ui.html");
    assert_eq!(Path::new(read(&home.path("opened")).trim()), file);
    assert!(read(&file).contains(read(&home.path("address")).trim()));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}
