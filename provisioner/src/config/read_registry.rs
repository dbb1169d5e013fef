//! Checks the `[registries]` sections.

use super::checked::RegistryConfig;
use super::read_machine::is_domain;
use super::reader::Reader;
use super::wire;
use std::collections::BTreeMap;
use toml::Spanned;

pub(super) fn registries(
    reader: &mut Reader<'_>,
    written: &BTreeMap<String, Spanned<wire::Registry>>,
) -> Vec<RegistryConfig> {
    written.iter().map(|(host, registry)| one(reader, host, registry)).collect()
}

fn one(reader: &mut Reader<'_>, host: &str, written: &Spanned<wire::Registry>) -> RegistryConfig {
    let wire::Registry { mirrors, username, password } = written.get_ref();
    if !is_host(host) {
        reader.fault(
            written,
            format!("`{host}` is not a valid registry host"),
            "write it as in image names: ghcr.io, docker.io, 10.77.0.5:5000",
        );
    }
    // Mistakes are shown and logged with their line. So these two point at the section, not at the password.
    if password.is_some() {
        reader.fault(
            written,
            "passwords do not belong in this file",
            format!("remove it, and run muster registry login {host} after muster apply"),
        );
    }
    for mirror in mirrors {
        let address = mirror.get_ref().split_once("://");
        let address = address.filter(|(scheme, _)| matches!(*scheme, "http" | "https")).map(|(_, rest)| rest);
        if address.is_some_and(|address| address.contains('@')) {
            reader.fault(
                written,
                "the mirror URL contains a user name or password",
                "give the mirror a [registries] section of its own, with `username`",
            );
        } else if !address.is_some_and(|address| is_host(address.split('/').next().unwrap_or_default())) {
            reader.fault(
                mirror,
                format!("`{}` is not a valid mirror URL", mirror.get_ref()),
                "write it as https://HOST, https://HOST:PORT or http://HOST:PORT",
            );
        } else if address.is_some_and(lacks_api) {
            reader.cannot_work(
                mirror,
                ("registries.mirrors", mirror.get_ref()),
                "k3s uses exactly this path, but registries serve only paths under /v2",
                "write the whole path, such as https://HOST/v2/PROJECT for Harbor",
            );
        }
    }
    if let Some(name) = username.as_ref().filter(|name| {
        name.get_ref().is_empty() || name.get_ref().contains(|c: char| c.is_control() || c == ':')
    }) {
        reader.fault(
            name,
            format!("`{}` is not a valid user name", name.get_ref()),
            "a user name cannot contain `:` or line breaks",
        );
    }
    if mirrors.is_empty() && username.is_none() && password.is_none() {
        reader.fault(
            written,
            format!("the registry `{host}` has no settings"),
            "give it `mirrors` or `username`, or remove it",
        );
    }
    RegistryConfig {
        host: host.into(),
        mirrors: mirrors.iter().map(|mirror| mirror.get_ref().clone()).collect(),
        username: username.as_ref().map(|name| name.get_ref().clone()),
    }
}

/// k3s adds `/v2` only where there is no path (k3s: pkg/agent/containerd/config.go).
fn lacks_api(address: &str) -> bool {
    let (_, path) = address.split_once('/').unwrap_or_default();
    !path.is_empty() && !path.split('/').any(|part| part == "v2")
}

/// A DNS name or an IPv4 address, with a port or without.
fn is_host(text: &str) -> bool {
    let (name, port) = text.split_once(':').map_or((text, None), |(name, port)| (name, Some(port)));
    // Without a dot or a port, it would be a part of an image's name on Docker Hub.
    let is_registry = name.contains('.') || port.is_some() || name == "localhost";
    is_registry && is_domain(name) && port.is_none_or(|port| port.parse::<u16>().is_ok_and(|n| n > 0))
}
