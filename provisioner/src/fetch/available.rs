//! Asks which releases of k3s and Kata exist.

use super::plan::{Location, kata_archive_name};
use super::source::{Source, SourceError};
use anyhow::{Context, anyhow};
use muster_protocol::ids::{Arch, Digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KataRelease {
    pub version: String,
    /// The archives that have the expected name, and a digest.
    pub archives: BTreeMap<Arch, Digest>,
}

/// The answer of rancher/channelserver, which k3s's own install script asks too.
#[derive(Deserialize)]
struct ChannelList {
    data: Vec<Channel>,
}

#[derive(Deserialize)]
struct Channel {
    /// A channel has none before its first release.
    latest: Option<String>,
}

#[derive(Deserialize)]
struct ListedRelease {
    tag_name: String,
    draft: bool,
    prerelease: bool,
    assets: Vec<super::sums::Asset>,
}

/// The newest release of each channel, including release candidates.
pub fn list_k3s_releases(source: &Source) -> anyhow::Result<Vec<String>> {
    let channels: ChannelList = read_json(source, &Location::of_k3s_channels())?;
    Ok(channels.data.into_iter().filter_map(|channel| channel.latest).collect())
}

/// The last 30, which are those of about two years.
pub fn list_kata_releases(source: &Source) -> anyhow::Result<Vec<KataRelease>> {
    let listed: Vec<ListedRelease> = read_json(source, &Location::of_kata_releases())?;
    let convert = |release: ListedRelease| {
        let find_archive = |arch: &Arch| {
            let name = kata_archive_name(&release.tag_name, *arch);
            let asset = release.assets.iter().find(|asset| asset.name == name)?;
            Some((*arch, asset.digest.as_ref()?.strip_prefix("sha256:")?.parse().ok()?))
        };
        KataRelease {
            archives: Arch::ALL.iter().filter_map(find_archive).collect(),
            version: release.tag_name,
        }
    };
    Ok(listed.into_iter().filter(|release| !release.draft && !release.prerelease).map(convert).collect())
}

fn read_json<T: DeserializeOwned>(source: &Source, location: &Location) -> anyhow::Result<T> {
    let bytes = source.read(location).map_err(|error| match error {
        SourceError::Status { url, status: status @ (403 | 429) } => {
            anyhow!("`{url}` answers with HTTP status {status}, probably because of a rate limit")
        }
        other => other.into(),
    })?;
    serde_json::from_slice(&bytes)
        .with_context(|| format!("`{}` is not a list of releases", source.name_of(location)))
}
