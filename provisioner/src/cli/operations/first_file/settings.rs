//! The settings of a first `cluster.toml`, and its text.

use crate::config;
use crate::config::checked::Clock;
use crate::config::faults::Faults;
use muster_protocol::ids::Cidr;
use muster_protocol::k3s::networks::{PODS, Range, SERVICES};
use std::net::Ipv4Addr;
use toml_edit::{Array, Value};

/// The k3s whose options this release knows.
pub(super) const K3S: &str = "v1.36.6+k3s1";
/// The Kata Containers whose layout this release knows.
pub(super) const KATA: &str = "4.1.0";

#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) interface: String,
    pub(super) clock: Clock,
    pub(super) gateway: Option<Ipv4Addr>,
    pub(super) dns: Vec<Ipv4Addr>,
    pub(super) dhcp_range: Option<String>,
    pub(super) virtual_ip: Option<Ipv4Addr>,
    pub(super) ssh_keys: Vec<String>,
    pub(super) k3s: String,
    pub(super) kata: Option<String>,
    pub(super) pods: String,
    pub(super) services: String,
    pub(super) encrypts: bool,
    pub(super) has_service_lb: bool,
    pub(super) shares_images: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: "home".into(),
            interface: "eth0".into(),
            clock: Clock::Ntp,
            gateway: None,
            dns: Vec::new(),
            dhcp_range: None,
            virtual_ip: None,
            ssh_keys: Vec::new(),
            k3s: K3S.into(),
            kata: None,
            pods: PODS.1.into(),
            services: SERVICES.1.into(),
            encrypts: false,
            has_service_lb: true,
            shares_images: false,
        }
    }
}

/// The networks of pods and Services: k3s's own, unless they overlap the LAN.
pub(super) fn networks_beside(lan: Cidr) -> [String; 2] {
    let pairs = [[[10, 42], [10, 43]], [[10, 52], [10, 53]], [[172, 28], [172, 29]]];
    let pairs = pairs.map(|pair| pair.map(|[a, b]| Ipv4Addr::new(a, b, 0, 0)));
    let is_free = |network: &Ipv4Addr| !Range::of(*network, 16).overlaps(&Range::of(lan.address, lan.prefix));
    let free = pairs.into_iter().find(|pair| pair.iter().all(is_free));
    free.unwrap_or(pairs[0]).map(|network| format!("{network}/16"))
}

impl Settings {
    /// The text, if `muster check` accepts it.
    pub(super) fn checked(&self) -> Result<String, Faults> {
        let config = config::parse("cluster.toml", &self.text())?.usable("cluster.toml", &[])?;
        Ok(config.text)
    }

    fn text(&self) -> String {
        let quoted = |text: &str| Value::from(text).to_string();
        let line = |is_set: bool, text: String| format!("{}{text}", if is_set { "" } else { "# " });
        let gateway = self.gateway.map_or_else(|| "192.168.1.1".into(), |gateway| gateway.to_string());
        let keys: String = self.ssh_keys.iter().map(|key| format!("  {},\n", quoted(key))).collect();
        let dhcp_pool = self
            .dhcp_range
            .as_ref()
            .map(|range| format!("dhcp_pool = {}\n", quoted(range)))
            .unwrap_or_default();
        let virtual_ip = self
            .virtual_ip
            .map(|address| format!("registration = \"vip:{address}\"\nmove_vip = true\n"))
            .unwrap_or_default();
        let has_kata = self.kata.is_some();
        format!(
            r#"# Muster's configuration. After a change, run `muster apply`.
# docs/configuration.md explains every key.

[cluster]
name = {name} # final
topology = "ha" # "ha": 3 or 5 servers; "single": one

[provisioner]
interface = {interface} # towards the machines
clock = "{clock}" # "ntp": trusted only while NTP synchronises it; "local": always

[network] # for machines with a fixed address
{gateway}
dns = {dns}
{dhcp_pool}
[k3s]
version = {k3s}
{virtual_ip}
[k3s.extra] # options of k3s; these are final once a machine is installed
flannel-backend = "{backend}" # "wireguard-native" encrypts traffic between nodes, "vxlan" does not
{pods}
{services}
{service_lb} # for MetalLB or another load balancer
{registry} # nodes share container images

{kata} # Kata Containers: pods in virtual machines
{kata_version}

[ssh]
authorized_keys = [ # who may log in to the nodes as root
{keys}]

# `muster up`, `muster node add` and `muster adopt` add the machines below.
"#,
            name = quoted(&self.name),
            interface = quoted(&self.interface),
            clock = self.clock,
            gateway = line(self.gateway.is_some(), format!("gateway = {}", quoted(&gateway))),
            dns = self.dns.iter().map(ToString::to_string).collect::<Array>(),
            k3s = quoted(&self.k3s),
            backend = if self.encrypts { "wireguard-native" } else { "vxlan" },
            pods = line(self.pods != PODS.1, format!("{} = {}", PODS.0, quoted(&self.pods))),
            services =
                line(self.services != SERVICES.1, format!("{} = {}", SERVICES.0, quoted(&self.services))),
            service_lb = line(!self.has_service_lb, r#"disable = ["servicelb"]"#.into()),
            registry = line(self.shares_images, "embedded-registry = true".into()),
            kata = line(has_kata, "[kata]".into()),
            kata_version =
                line(has_kata, format!("version = {}", quoted(self.kata.as_deref().unwrap_or(KATA)))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_choice_reaches_the_configuration_and_text_stays_text() {
        let key =
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB a\"] # '''b\\";
        let [pods, services] = networks_beside("10.42.7.9/24".parse().unwrap());
        let settings = Settings {
            gateway: Some(Ipv4Addr::new(10, 42, 7, 1)),
            dns: vec![Ipv4Addr::new(10, 42, 7, 1); 1],
            ssh_keys: vec![key.into()],
            kata: Some(KATA.into()),
            pods,
            services,
            encrypts: true,
            has_service_lb: false,
            shares_images: true,
            ..Settings::default()
        };
        let config = config::parse("t", &settings.checked().unwrap()).unwrap();
        assert_eq!(config.authorized_keys, [key]);
        assert!(config.disables("servicelb") && config.kata.is_some() && config.network.dns.len() == 1);
        let extra: Vec<String> =
            config.k3s.extra.iter().map(|(key, all)| format!("{key}={}", all[0])).collect();
        let expected = "cluster-cidr=10.52.0.0/16 disable=servicelb embedded-registry=true \
                        flannel-backend=wireguard-native service-cidr=10.53.0.0/16";
        assert_eq!(extra.join(" "), expected);
        assert!(Settings { name: "a\"\n[x]".into(), ..Settings::default() }.checked().is_err());
    }

    #[test]
    fn the_defaults_are_accepted_and_have_the_versions_of_the_example() {
        let config = config::parse("t", &Settings::default().checked().unwrap()).unwrap();
        assert!(config.kata.is_none() && config.network.gateway.is_none() && config.k3s.extra.len() == 1);
        let example = config::parse("t", include_str!("../../../../../examples/cluster.toml")).unwrap();
        assert_eq!((&*example.k3s.version, &*example.kata.unwrap().version), (K3S, KATA));
    }

    #[test]
    fn pods_and_services_avoid_the_lan() {
        for (lan, pods) in [("192.168.1.2/24", "10.42"), ("10.43.0.2/24", "10.52"), ("10.0.0.2/8", "172.28")]
        {
            assert!(networks_beside(lan.parse().unwrap())[0].starts_with(pods), "{lan}");
        }
    }

    #[test]
    fn the_default_k3s_has_the_security_fixes_of_v1_36_5() {
        assert!(crate::cluster::versions::may_follow("v1.36.5+k3s1", K3S).is_ok());
    }
}
