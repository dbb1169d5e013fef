//! Reads the digests that are published beside the release files.

use anyhow::Context;
use muster_protocol::ids::Digest;
use serde::Deserialize;

/// Finds a digest in the output of `sha256sum`. `list` names the file in errors.
pub fn of_lines(list: &str, text: &[u8], name: &str) -> anyhow::Result<Digest> {
    let text = String::from_utf8_lossy(text);
    let digest = |line: &str| {
        let (digest, of) = line.split_once(char::is_whitespace)?;
        (of.trim().trim_start_matches('*') == name).then(|| digest.parse().ok())?
    };
    text.lines().find_map(digest).with_context(|| unlisted(list, name))
}

#[derive(Deserialize)]
struct ReleaseData {
    assets: Vec<Asset>,
}

#[derive(Deserialize)]
pub(super) struct Asset {
    pub(super) name: String,
    /// `sha256:…`. Releases from before June 2025 have none.
    #[serde(default)]
    pub(super) digest: Option<String>,
}

/// Finds a digest in GitHub's description of a release.
pub fn of_release(list: &str, json: &[u8], name: &str) -> anyhow::Result<Digest> {
    let data: ReleaseData = serde_json::from_slice(json)
        .with_context(|| format!("`{list}` is not the description of a GitHub release"))?;
    let asset = data.assets.into_iter().find(|asset| asset.name == name);
    let asset = asset.with_context(|| unlisted(list, name))?;
    let digest = asset.digest.as_deref().and_then(|digest| digest.strip_prefix("sha256:")?.parse().ok());
    let hint = "hint: set it in cluster.toml as [kata] sha256";
    digest.with_context(|| format!("`{list}` has no digest for `{name}`\n{hint}"))
}

fn unlisted(list: &str, name: &str) -> String {
    format!("`{list}` does not list `{name}`\nhint: check the version in cluster.toml")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_taken_for_the_whole_name_only() {
        let (a, b) = ("aa".repeat(32), "bb".repeat(32));
        let text = format!("{a}  k3s-airgap-images-amd64.tar.zst\nnonsense\n{b}  k3s\n{a} *binary\n");
        let of = |name| of_lines("sums", text.as_bytes(), name);
        assert_eq!(of("k3s").unwrap().to_string(), b);
        assert_eq!(of("binary").unwrap().to_string(), a);
        assert!(of("k3s-arm64").is_err());
        assert!(of_lines("sums", b"zz  k3s\n", "k3s").is_err());
    }

    #[test]
    fn a_release_without_digests_asks_for_one_in_the_configuration() {
        let digest = "cd".repeat(32);
        let json = format!(
            r#"{{"tag_name": "4.1.0", "assets": [{{"name": "a", "digest": "sha256:{digest}"}}, {{"name": "b", "digest": null}}, {{"name": "c"}}]}}"#
        );
        let of = |name| of_release("data", json.as_bytes(), name);
        assert_eq!(of("a").unwrap().to_string(), digest);
        for (name, why) in [("b", "[kata] sha256"), ("c", "[kata] sha256"), ("d", "does not list")] {
            assert!(of(name).unwrap_err().to_string().contains(why), "{name}");
        }
        assert!(of_release("data", b"<html>", "a").is_err());
    }
}
