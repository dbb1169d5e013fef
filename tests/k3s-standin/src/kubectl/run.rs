//! Runs the kubectl commands. Data goes to stdout, messages to stderr.

use crate::api::kinds::Place;
use crate::base::log::say;
use crate::base::paths::Paths;
use crate::base::yaml;
use crate::kubectl::arguments::{Call, parse};
use crate::kubectl::client::{Api, Refused};
use crate::kubectl::nodes::{self, Change};
use crate::server::controllers::ready_status;
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::io::Read;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Runs `k3s kubectl ARGS`, and returns the exit status.
pub async fn run(args: &[String], paths: &Paths) -> i32 {
    match try_run(args, paths).await {
        Ok(()) => 0,
        Err(e) => {
            eprintln!("{}{e:#}", if e.is::<Refused>() { "" } else { "error: " });
            1
        }
    }
}

async fn try_run(args: &[String], paths: &Paths) -> Result<()> {
    let call = parse(args)?;
    let api = Api::open(paths, call.timeout_s.map_or(LIMIT, Duration::from_secs))?;
    match call.verb.as_str() {
        "get" => get(&api, &call).await,
        "cordon" => cordon(&api, &call, true).await.map(drop),
        "uncordon" => cordon(&api, &call, false).await.map(drop),
        "drain" => drain(&api, &call).await,
        "label" => change_node(&api, &call, |node, specs| nodes::label(node, specs, call.overwrite)).await,
        "taint" => change_node(&api, &call, |node, specs| nodes::taint(node, specs, call.overwrite)).await,
        "delete" => delete(&api, &call).await,
        "apply" | "create" => apply(&api, &call).await,
        other => bail!("unknown command {other:?} for \"kubectl\" (stand-in)"),
    }
}

async fn get(api: &Api, call: &Call) -> Result<()> {
    let mut place = place(call)?;
    place.namespace = call.namespace.clone().or(place.namespace);
    let is_list = place.name.is_empty();
    let mut object = match api.get(&if is_list { place.collection() } else { place.path() }).await {
        Err(e) if is_not_found(&e) && call.ignore_not_found => return Ok(()),
        answer => answer?.json(),
    };
    if is_list {
        (object["apiVersion"], object["kind"]) = ("v1".into(), "List".into());
    }
    match call.output.as_deref() {
        Some("json") => say!("{:#}", object),
        None if place.plural == "nodes" => table(&items(&object)),
        Some("name") | None => {
            items(&object).iter().for_each(|o| say!("{}/{}", singular(&place), meta_name(o)))
        }
        Some(other) => {
            bail!("the stand-in has no output format {other:?}");
        }
    }
    Ok(())
}

fn singular(place: &Place) -> String {
    place.shown().split('/').next().unwrap_or_default().to_owned()
}

fn items(object: &Value) -> Vec<Value> {
    object["items"].as_array().cloned().unwrap_or_else(|| vec![object.clone()])
}

fn meta_name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn table(nodes: &[Value]) {
    say!("{:<20} {:<26} {:<22} VERSION", "NAME", "STATUS", "ROLES");
    for node in nodes {
        let mut status = match ready_status(node) {
            Some("True") => "Ready".to_owned(),
            Some(_) | None => "NotReady".to_owned(),
        };
        if node["spec"]["unschedulable"] == true {
            status += ",SchedulingDisabled";
        }
        let labels = node["metadata"]["labels"].as_object();
        let roles: Vec<&str> = labels
            .map(|l| l.keys().filter_map(|k| k.strip_prefix("node-role.kubernetes.io/")).collect())
            .unwrap_or_default();
        let roles = if roles.is_empty() { "<none>".to_owned() } else { roles.join(",") };
        let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
        say!("{:<20} {status:<26} {roles:<22} {version}", meta_name(node));
    }
}

/// What `node X` or `nodes` means. Without a second word, the name is empty.
fn place(call: &Call) -> Result<Place> {
    let noun = call.words.first().context("a resource is required")?;
    Place::of_noun(noun, call.words.get(1).map_or("", String::as_str))
        .with_context(|| format!("the server doesn't have a resource type {noun:?} (stand-in)"))
}

async fn change(api: &Api, name: &str, how: impl Fn(&Value) -> Result<Change>) -> Result<()> {
    let path = format!("/api/v1/nodes/{name}");
    let node = api.get(&path).await?.json();
    let change = how(&node)?;
    if let Some(patch) = &change.patch {
        api.merge(&path, patch).await?;
    }
    say!("{}", change.said);
    Ok(())
}

/// Returns the node's name.
async fn cordon<'a>(api: &Api, call: &'a Call, on: bool) -> Result<&'a str> {
    let [name] = call.words.as_slice() else {
        bail!("one node name is required");
    };
    change(api, name, |node| Ok(nodes::cordon(node, on))).await?;
    Ok(name)
}

/// `label node X a=b`, `taint nodes X a=b:Effect`.
async fn change_node(
    api: &Api,
    call: &Call,
    how: impl Fn(&Value, &[String]) -> Result<Change>,
) -> Result<()> {
    let [_, name, specs @ ..] = call.words.as_slice() else {
        bail!("a node and at least one change are required");
    };
    place(call)?;
    change(api, name, |node| how(node, specs)).await
}

async fn drain(api: &Api, call: &Call) -> Result<()> {
    let name = cordon(api, call, true).await?;
    eprintln!("stand-in: no pods run here, none was evicted");
    say!("node/{name} drained");
    Ok(())
}

/// Deletes an object, and waits until it is gone. Here a removal that hangs shows.
async fn delete(api: &Api, call: &Call) -> Result<()> {
    ensure!(call.words.len() == 2, "a resource and one name are required");
    let place = place(call)?;
    let until = call.timeout_s.map(|s| Instant::now() + Duration::from_secs(s));
    match api.delete(&place.path()).await {
        Ok(_) => say!("{} {:?} deleted", singular(&place), place.name),
        Err(e) if is_not_found(&e) && call.ignore_not_found => return Ok(()),
        Err(e) => return Err(e),
    }
    wait_until_gone(api, &place, until).await
}

fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refused>().is_some_and(|refused| refused.code == 404)
}

async fn wait_until_gone(api: &Api, place: &Place, until: Option<Instant>) -> Result<()> {
    loop {
        match api.get(&place.path()).await {
            Err(e) if is_not_found(&e) => return Ok(()),
            Ok(_) | Err(_) if until.is_some_and(|at| Instant::now() > at) => {
                let what = format!("{}/{}", place.plural, place.name);
                bail!("timed out waiting for the condition on {what}");
            }
            Ok(_) => tokio::time::sleep(POLL).await,
            Err(e) => return Err(e),
        }
    }
}

async fn apply(api: &Api, call: &Call) -> Result<()> {
    let creates = call.verb == "create";
    ensure!(call.server_side || creates, "the stand-in applies with --server-side only");
    let file = call.file.as_deref().context("must specify -f")?;
    let text = if file == "-" {
        let mut text = String::new();
        std::io::stdin().read_to_string(&mut text).map(|_| text)
    } else {
        std::fs::read_to_string(file)
    };
    let text = text.with_context(|| file.to_owned())?;
    let documents = yaml::documents(&text).with_context(|| format!("error parsing {file}"))?;
    for object in documents {
        let place = Place::of(&object)
            .with_context(|| format!("{file}: an object lacks apiVersion, kind or metadata.name"))?;
        if creates && api.get(&place.path()).await.is_ok() {
            bail!("{} already exists", place.shown());
        }
        api.apply(&place.path(), &call.field_manager, &object).await?;
        say!("{} {}", place.shown(), if creates { "created" } else { "serverside-applied" });
    }
    Ok(())
}
