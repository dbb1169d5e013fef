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
    pub(super) http_port: Option<u16>,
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
            http_port: None,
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

/// The networks of pods and Services: k3s's own, or the next pair that overlaps neither the LAN nor a `used` network.
///
/// If a VPN claims all private addresses, the pair avoids at least the narrower networks.
pub(super) fn networks_beside(lan: Cidr, used: &[Cidr]) -> [String; 2] {
    let more = (62..=252)
        .step_by(10)
        .map(|second| (10, second))
        .chain((16..=30).rev().step_by(2).map(|second| (172, second)));
    let pairs = [(10, 42), (10, 52), (172, 28)]
        .into_iter()
        .chain(more)
        .map(|(first, second)| [second, second + 1].map(|second| Ipv4Addr::new(first, second, 0, 0)));
    let best = pairs.min_by_key(|[pods, _]| {
        let overlaps = |other: &Cidr| Range::of(*pods, 15).overlaps(&Range::of(other.address, other.prefix));
        (overlaps(&lan), used.iter().filter(|other| overlaps(other)).map(|other| other.prefix).max())
    });
    best.expect("the list is not empty").map(|network| format!("{network}/16"))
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
        let http_port = self
            .http_port
            .map(|port| format!("http_port = {port} # another program has port 80\n"))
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
{http_port}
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
        let [pods, services] = networks_beside("10.42.7.9/24".parse().unwrap(), &[]);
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
    fn pods_and_services_avoid_the_lan_and_all_other_networks_of_this_host() {
        use crate::cli::operations::first_file::host::list_used_networks;
        use crate::host_network::testing::{host, look_up_path};
        for (lan, routes, name_server, pods) in [
            ("192.168.1.2/24", "0.0.0.0/1 wg0", "192.168.1.1", "10.42"),
            ("10.43.0.2/24", "", "192.168.1.1", "10.52"),
            ("10.0.0.2/8", "", "192.168.1.1", "172.28"),
            ("192.168.1.2/24", "10.42.0.0/24 wg0, 172.29.0.0/16 wg0", "10.53.20.53", "10.62"),
            ("192.168.1.2/24", "10.0.0.0/8 wg0, 172.16.0.0/12 wg0", "10.42.20.53", "10.52"),
        ] {
            let mut host = host(&format!("eth0 {lan}, wg0"), routes);
            look_up_path(&mut host, name_server.parse().unwrap());
            let [chosen, _] = networks_beside(lan.parse().unwrap(), &list_used_networks(&host));
            assert!(chosen.starts_with(pods), "{lan}; {routes}: {chosen}");
        }
    }

    #[test]
    fn the_default_k3s_has_the_security_fixes_of_v1_36_5() {
        assert!(crate::cluster::versions::may_follow("v1.36.5+k3s1", K3S).is_ok());
    }
}
