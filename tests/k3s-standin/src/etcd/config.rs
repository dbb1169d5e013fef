//! Writes etcd's configuration: the settings of a real k3s, with the names that etcd 3.5 knows.

use crate::base::paths::Paths;

/// How etcd starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Initial {
    /// With the data on the disk.
    FromDisk,
    New,
    /// As a new member. The list has (name, peer URL) of all members, also of this one.
    Existing(Vec<(String, String)>),
    /// cluster-reset.
    ForceNew,
}

pub struct Member<'a> {
    pub name: &'a str,
    pub ip: &'a str,
}

impl Member<'_> {
    pub fn peer_url(&self) -> String {
        format!("https://{}:2380", self.ip)
    }

    pub fn client_url(&self) -> String {
        format!("https://{}:2379", self.ip)
    }

    /// The configuration as YAML.
    pub fn config(&self, paths: &Paths, initial: &Initial) -> String {
        let (db, tls) = (paths.etcd_db(), paths.etcd_tls());
        let tls = |file: &str| tls.join(file).display().to_string();
        let (peer, client) = (self.peer_url(), self.client_url());
        let text = format!(
            "advertise-client-urls: {client}\n\
             client-transport-security:\n  cert-file: {}\n  client-cert-auth: true\n  key-file: {}\n  trusted-ca-file: {}\n\
             data-dir: {}\n\
             election-timeout: 5000\n\
             experimental-initial-corrupt-check: true\n\
             experimental-watch-progress-notify-interval: 5000000000\n\
             heartbeat-interval: 500\n\
             initial-advertise-peer-urls: {peer}\n\
             listen-client-http-urls: https://127.0.0.1:2382\n\
             listen-client-urls: https://127.0.0.1:2379,{client}\n\
             listen-metrics-urls: http://127.0.0.1:2381\n\
             listen-peer-urls: https://127.0.0.1:2380,{peer}\n\
             log-level: warn\n\
             log-outputs:\n- stderr\n\
             logger: zap\n\
             name: {}\n\
             peer-transport-security:\n  cert-file: {}\n  client-cert-auth: true\n  key-file: {}\n  trusted-ca-file: {}\n\
             snapshot-count: 10000\n\
             socket-options:\n  reuse-address: true\n  reuse-port: true\n",
            tls("server-client.crt"),
            tls("server-client.key"),
            tls("server-ca.crt"),
            db.display(),
            self.name,
            tls("peer-server-client.crt"),
            tls("peer-server-client.key"),
            tls("peer-ca.crt"),
        );
        let cluster = |members: &[(String, String)]| {
            members.iter().map(|(name, url)| format!("{name}={url}")).collect::<Vec<_>>().join(",")
        };
        let own = [(self.name.to_owned(), peer)];
        let more = match initial {
            Initial::FromDisk => String::new(),
            Initial::New => format!("initial-cluster: {}\ninitial-cluster-state: new\n", cluster(&own)),
            Initial::Existing(members) => {
                format!("initial-cluster: {}\ninitial-cluster-state: existing\n", cluster(members))
            }
            Initial::ForceNew => "force-new-cluster: true\n".to_owned(),
        };
        text + &more
    }
}

/// The configuration with the operator's `etcd-arg`, each `KEY=VALUE`. They replace k3s's own values.
pub fn with_arguments(config: &str, arguments: &[String]) -> String {
    let mut config = config.to_owned();
    for (key, value) in arguments.iter().filter_map(|argument| argument.split_once('=')) {
        let own = format!("{key}:");
        config = config.split_inclusive('\n').filter(|line| !line.starts_with(&own)).collect();
        config += &format!("{key}: {value}\n");
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::yaml;
    use std::path::Path;

    #[test]
    fn an_argument_replaces_the_value_of_k3s() {
        let arguments = ["election-timeout=9".to_owned(), "new=1".to_owned()];
        let config = with_arguments("election-timeout: 5000\nname: a\n", &arguments);
        assert_eq!(config, "name: a\nelection-timeout: 9\nnew: 1\n");
    }

    #[test]
    fn the_file_differs_from_the_recorded_one_only_where_stated() {
        let member = Member { name: "mini-pc-2-5daadf9c", ip: "10.99.0.12" };
        let ours = member.config(&Paths::new(Path::new("/"), None), &Initial::FromDisk);
        let ours = yaml::documents(&ours).unwrap().remove(0);
        let recorded = yaml::documents(include_str!("../../fixtures/etcd-config.yaml")).unwrap().remove(0);
        let (ours, recorded) = (ours.as_object().unwrap(), recorded.as_object().unwrap());
        for (key, value) in recorded {
            match key.as_str() {
                // etcd 3.5 has an experimental name for it, and its default (off) makes no difference here
                "bootstrap-defrag-threshold-megabytes" => assert!(!ours.contains_key(key)),
                _ => assert_eq!(ours.get(key), Some(value), "{key}"),
            }
        }
        let more: Vec<_> = ours.keys().filter(|k| !recorded.contains_key(*k)).collect();
        assert_eq!(more, ["initial-advertise-peer-urls", "log-level"]);
    }
}
