//! `muster ui`: shows the status as a page in the browser. The command serves it on loopback and only reads.

/// Decides which request gets which answer.
mod route;

use crate::cli::clients::credential::{self, Credential};
use crate::cli::clients::new_runtime;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::read_status::Watcher;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::status::cluster_conditions::find_vip_holders;
use crate::store::founding::random;
use crate::store::keys::replace_private;
use anyhow::Context;
use clap::Args;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use muster_protocol::hint;
use muster_protocol::text::AsText;
use route::{Route, route};
use serde_json::json;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

/// Longer than it takes to ask the provisioner and then the nodes.
const CONNECTION: Duration = Duration::from_secs(60);
/// The page runs only its own script, loads nothing from elsewhere, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

#[derive(Debug, Args)]
pub(crate) struct UiArgs {
    /// The port on 127.0.0.1 [default: a free one]
    #[arg(long)]
    port: Option<u16>,
    /// Only print the URL; do not open a browser
    #[arg(long)]
    no_open: bool,
}

struct Site {
    secret: String,
    /// Takes the place to which the next status is sent, as JSON.
    questions: mpsc::Sender<oneshot::Sender<Bytes>>,
}

pub(crate) fn run(common: &Common, args: &UiArgs) -> Result<(), Failure> {
    let credential = Credential::load(common)?;
    let runtime = new_runtime()?;
    let port = args.port.unwrap_or(0);
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, port))).with_context(|| {
        format!("cannot listen on 127.0.0.1:{port}\nhint: without --port, a free port is chosen")
    })?;
    let secret = random::<16>()?.to_text();
    let address = format!("http://{}/{secret}/", listener.local_addr()?);
    print::out(&format!("{address}\n"))?;
    print::note("anyone on this host who has this URL can see the cluster; press Ctrl-C to stop");
    if !args.no_open
        && let Err(error) = open(&credential, &address)
    {
        print::note(&format!("open it in a browser yourself: {error:#}"));
    }
    let (questions, asked) = mpsc::channel();
    let common = common.clone();
    std::thread::spawn(move || answer_questions(&common, &asked));
    runtime.block_on(serve(listener, Arc::new(Site { secret, questions })))
}

/// All users can read the arguments of a program. So the browser gets a private file that leads to the address.
fn open(credential: &Credential, address: &str) -> anyhow::Result<()> {
    let has_screen = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    anyhow::ensure!(has_screen, "no desktop session was found");
    let file = credential::folder(&credential.trust.cluster_name)?.join("ui.html");
    let page = format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0; url={address}\">\n");
    replace_private(&file, page.as_bytes())?;
    let mut command = Command::new("xdg-open");
    command.arg(file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut opener = command.spawn().context("cannot run xdg-open")?;
    std::thread::spawn(move || opener.wait());
    Ok(())
}

/// Asks for the status when a page wants it. Pages that ask meanwhile share the answer.
fn answer_questions(common: &Common, asked: &mpsc::Receiver<oneshot::Sender<Bytes>>) {
    let mut watcher = Watcher::default();
    while let Ok(first) = asked.recv() {
        let answer = match watcher.read_for_display(common) {
            Ok(mut status) => {
                status.cluster.conditions = status.cluster.shown_conditions().cloned().collect();
                let vip_holders = find_vip_holders(&status);
                json!({ "now_unix_ms": now_unix_ms(), "status": status, "vip_holders": vip_holders })
            }
            Err(failure) => {
                let (error, hints) = hint::with_causes(failure.into_error().as_ref());
                json!({ "error": error, "hints": hints })
            }
        };
        let answer = Bytes::from(answer.to_string());
        for page in [first].into_iter().chain(asked.try_iter()) {
            let _closed = page.send(answer.clone());
        }
    }
}

async fn serve(listener: TcpListener, site: Arc<Site>) -> ! {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Too many files are open. Old connections end soon.
            tokio::time::sleep(Duration::from_millis(200)).await;
            continue;
        };
        let site = Arc::clone(&site);
        tokio::spawn(async move {
            let service = service_fn(|request| respond(&site, request));
            let connection =
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
            let _ended = tokio::time::timeout(CONNECTION, connection).await;
        });
    }
}

async fn respond(site: &Site, request: Request<Incoming>) -> hyper::http::Result<Response<Full<Bytes>>> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let (status, content_type, body) = match route(&site.secret, request.method(), host, request.uri().path())
    {
        Route::File { content_type, text } => (200, content_type, text.into()),
        Route::Status => {
            let (to, answer) = oneshot::channel();
            // Then no answer comes, and the page says so.
            let _gone = site.questions.send(to);
            (200, "application/json", answer.await.unwrap_or_default())
        }
        Route::Refused { status, why } => (status, "text/plain", format!("{why}\n").into()),
    };
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, format!("{content_type}; charset=utf-8"))
        .header(header::CONTENT_SECURITY_POLICY, POLICY)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header(header::CACHE_CONTROL, "no-store")
        .body(Full::new(body))
}
