//! `muster apply` on a terminal, while its connection closes, the provisioner is away, or a colleague applies a file.
//!
//! A relay closes the connection, so that no test waits for the service's timeout. tests/system has the other commands.

use crate::support::api::{ONE, Served, cluster_toml};
use crate::support::home::Home;
use muster::serve::shared::Shared;
use rig::terminal::Terminal;
use rig::wait::{LIMIT, wait};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

const QUESTION: &str = "Continue? [y/N]";
/// Once a file with this label is applied, the relay loses every reply.
const LOSES_REPLIES: &str = "void";

struct Prompt {
    terminal: Terminal,
    home: Home,
    served: Served,
    /// Whether the relay passes connections on. Each of them holds a receiver.
    is_reachable: watch::Sender<bool>,
    _runtime: Runtime,
}

impl Prompt {
    /// Runs `muster apply` for a new label, up to its question.
    fn open(room: &str) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let served = runtime.block_on(Served::with(ONE));
        let home = Home::of_operator(&served);
        write_file(&home, "cluster.toml", room);
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let server = listener.local_addr().unwrap().to_string();
        let is_reachable = watch::Sender::new(true);
        runtime.spawn(relay(listener, served.at, served.shared.clone(), is_reachable.clone()));
        let terminal = Terminal::start(home.local.muster(&["apply", "--server", &server])).unwrap();
        let prompt = Self { terminal, home, served, is_reachable, _runtime: runtime };
        prompt.expect(QUESTION, 1);
        prompt
    }

    fn expect(&self, text: &str, times: usize) {
        let count = || self.terminal.raw().matches(text).count();
        wait(text, || count() >= times || self.terminal.is_closed());
        assert_eq!(count(), times, "{text}: {}", self.terminal.raw());
    }

    fn disconnect(&self) {
        self.is_reachable.send_replace(false);
        wait("the connection is closed", || self.is_reachable.receiver_count() == 0);
    }

    fn apply_directly(&self, file: &str, option: &str) -> String {
        self.home.must(&["apply", option, "--config", file, "--server", &self.served.at.to_string()])
    }

    fn assert_ends_with(&self, code: i32, applied_file: &str) {
        let ended = self.terminal.program.wait(LIMIT).unwrap();
        assert_eq!(ended.and_then(|status| status.code()), Some(code), "{}", self.terminal.raw());
        assert!(self.apply_directly(applied_file, "--plan").contains("nothing changes"));
    }
}

fn write_file(home: &Home, name: &str, room: &str) {
    let text = format!("{}{ONE}labels = {{ room = \"{room}\" }}\n", cluster_toml("lab", "lo"));
    std::fs::write(home.path(name), text).unwrap();
}

async fn relay(listener: TcpListener, to: SocketAddr, service: Shared, is_reachable: watch::Sender<bool>) {
    while let Ok((client, _)) = listener.accept().await {
        let mut is_reachable = is_reachable.subscribe();
        let service = service.clone();
        tokio::spawn(async move {
            let (mut requests, mut to_client) = client.into_split();
            let (mut replies, mut to_server) = TcpStream::connect(to).await.unwrap().into_split();
            let pass_replies = async move {
                let mut bytes = [0; 4096];
                while let Ok(length @ 1..) = replies.read(&mut bytes).await
                    && !service
                        .ask(|core, _| core.context().config.text.contains(LOSES_REPLIES))
                        .await
                        .unwrap()
                    && to_client.write_all(&bytes[..length]).await.is_ok()
                {}
            };
            tokio::select! {
                biased;
                _ = is_reachable.wait_for(|it| !it) => {}
                _ = tokio::io::copy(&mut requests, &mut to_server) => {}
                () = pass_replies => {}
            }
        });
    }
}

#[test]
fn a_change_whose_reply_is_lost_is_not_sent_again() {
    let prompt = Prompt::open(LOSES_REPLIES);
    prompt.terminal.enter("y");
    prompt.expect("the request may have arrived", 1);
    prompt.assert_ends_with(1, "cluster.toml");
}

#[test]
fn a_connection_that_closes_at_a_prompt_is_replaced() {
    let prompt = Prompt::open("attic");
    prompt.disconnect();
    prompt.is_reachable.send_replace(true);
    prompt.terminal.enter("y");
    prompt.assert_ends_with(0, "cluster.toml");
}

#[test]
fn an_answer_waits_for_a_provisioner_that_is_away() {
    let prompt = Prompt::open("attic");
    prompt.disconnect();
    prompt.terminal.enter("y");
    prompt.expect("Your answers are kept", 1);
    prompt.is_reachable.send_replace(true);
    prompt.assert_ends_with(0, "cluster.toml");
}

#[test]
fn the_question_is_repeated_after_a_colleague_has_applied_a_file() {
    let prompt = Prompt::open("attic");
    write_file(&prompt.home, "other.toml", "cellar");
    prompt.apply_directly("other.toml", "--yes");
    prompt.terminal.enter("y");
    prompt.expect(QUESTION, 2);
    prompt.expect("cellar", 1);
    prompt.expect("Another cluster.toml was applied", 1);
    prompt.terminal.enter("n");
    prompt.assert_ends_with(2, "other.toml");
}

#[test]
fn a_file_that_is_edited_at_the_prompt_is_shown_before_it_is_applied() {
    let prompt = Prompt::open("attic");
    write_file(&prompt.home, "cluster.toml", "cellar");
    prompt.terminal.enter("y");
    prompt.expect(QUESTION, 2);
    prompt.terminal.enter("y");
    prompt.assert_ends_with(0, "cluster.toml");
}

#[test]
fn a_file_from_a_pipe_is_read_only_once() {
    let prompt = Prompt::open("attic");
    let script =
        format!("cat cluster.toml | muster apply --yes --config /dev/stdin --server {}", prompt.served.at);
    netns::must(prompt.home.local.command("sh").args(["-ec", &script]));
    assert!(prompt.apply_directly("cluster.toml", "--plan").contains("nothing changes"));
}
