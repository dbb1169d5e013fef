//! The file of `muster operator add`: one operator's whole credential, as JSON.

use crate::cli::clients::credential::Credential;
use crate::cli::clients::sudo::inherit_owner;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::store::keys::write_private;
use anyhow::Context;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::Trust;
use muster_protocol::{text, wire};
use serde::{Deserialize, Serialize};
use std::path::Path;

#[derive(Serialize, Deserialize)]
pub(super) struct OperatorFile {
    #[serde(with = "text")]
    pub(super) seed: [u8; 32],
    #[serde(with = "text")]
    pub(super) trust: Vec<u8>,
    /// With it, the nodes can be queried even if the provisioner never answers this operator.
    #[serde(with = "text")]
    pub(super) roster: Vec<u8>,
    pub(super) server: Option<String>,
}

impl OperatorFile {
    pub(super) fn create(&self, path: &Path) -> anyhow::Result<()> {
        write_private(path, format!("{}\n", serde_json::to_string_pretty(self)?).as_bytes())
            .context("no operator was added\nhint: --file FILE names a new file for the key")?;
        Ok(inherit_owner(path)?)
    }
}

/// The parser's error is dropped, because it could quote the key.
fn parse_file(text: &str) -> Option<(OperatorFile, Trust)> {
    let file: OperatorFile = serde_json::from_str(text).ok()?;
    let trust: Trust = wire::decode(&file.trust).ok()?;
    // It becomes the name of a directory.
    trust.cluster_name.parse::<NodeName>().is_ok().then_some((file, trust))
}

pub(super) fn import_file(common: &Common, path: &Path) -> Result<(), Failure> {
    let shown = path.display();
    let text = config::text::read(path).with_context(|| format!("cannot read `{shown}`"))?;
    let (file, trust) = parse_file(&text).ok_or_else(|| {
        Code::Usage.because(format!(
            "`{shown}` is not a complete file of `muster operator add`\nhint: copy it again"
        ))
    })?;
    let server = common.server.clone().or(file.server).ok_or_else(|| {
        Code::Usage.because(format!("`{shown}` lacks the provisioner's address\nhint: add --server ADDRESS"))
    })?;
    let credential = Credential::install(SecretKey::from_seed(file.seed), trust, &server)?;
    credential.remember_roster(&file.roster);
    print::note(&format!(
        "Your key for the cluster {} at {server} is installed. Delete {shown}, and try `muster status`.",
        credential.trust.cluster_name
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_that_5f63e8dc_wrote_are_read() {
        let samples = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/samples/5f63e8dc/operators");
        for name in ["alice", "bob", "carol"] {
            let text = std::fs::read_to_string(format!("{samples}/home-{name}.operator")).unwrap();
            let (file, trust) = parse_file(&text).unwrap();
            assert_eq!((&*trust.cluster_name, file.server.as_deref()), ("home", Some("10.77.0.18:7480")));
        }
    }
}
