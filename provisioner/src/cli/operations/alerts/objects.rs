//! Builds the Kubernetes objects from the files of `images/addons/alerting`, as its kustomization does. Pure.

use crate::api::alerts::{ChatService, Webhook};
use base64::prelude::{BASE64_STANDARD, Engine};
use muster_protocol::ids::Cidr;
use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

macro_rules! addon_file {
    ($name:literal) => {
        include_str!(concat!("../../../../../images/addons/alerting/", $name))
    };
}

pub(super) const NAMESPACE: &str = "alerting";
pub(super) const OWN_METRICS_URL: &str = "http://victoria-metrics:8428";
/// Only objects with this label are ever changed or deleted.
pub(super) const OWNER_LABEL: &str = "app.kubernetes.io/managed-by";
pub(super) const OWNER: &str = "muster-alerts";

pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/alerting/configmaps";
pub(super) const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/alerting/deployments";
const NETWORK_POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/alerting/networkpolicies";
/// The API path of each kind, in the order of creation.
pub(super) const COLLECTIONS: [(&str, &str); 8] = [
    ("ConfigMap", CONFIG_MAPS),
    ("Secret", "/api/v1/namespaces/alerting/secrets"),
    ("ServiceAccount", "/api/v1/namespaces/alerting/serviceaccounts"),
    ("ClusterRole", "/apis/rbac.authorization.k8s.io/v1/clusterroles"),
    ("ClusterRoleBinding", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"),
    ("Service", "/api/v1/namespaces/alerting/services"),
    ("NetworkPolicy", NETWORK_POLICIES),
    ("Deployment", DEPLOYMENTS),
];

pub(super) struct AlertingObject {
    pub(super) path: String,
    pub(super) body: Value,
}

/// All objects but the namespace and the NetworkPolicy. [`OWN_METRICS_URL`] adds VictoriaMetrics and kube-state-metrics.
pub(super) fn build_objects(webhook: &Webhook, metrics_url: &str) -> Vec<AlertingObject> {
    let rules = json!({
        "adr-005.yaml": addon_file!("rules/adr-005.yaml"),
        "hardware.yaml": addon_file!("rules/hardware.yaml"),
        "muster.yaml": addon_file!("rules/muster.yaml"),
        "names.yaml": addon_file!("rules/names.yaml"),
        "watch.yaml": addon_file!("rules/watch.yaml"),
    });
    let secret = json!({webhook.service().key(): BASE64_STANDARD.encode(webhook.expose_url())});
    let mut bodies = vec![
        build_data_object("ConfigMap", "victoria-metrics", &json!({"url": metrics_url})),
        build_data_object("ConfigMap", "rules", &rules),
        build_data_object(
            "ConfigMap",
            "notify",
            &json!({"notify.yaml": build_notify_config(webhook.service())}),
        ),
        build_data_object("Secret", "alerting-webhooks", &secret),
    ];
    let mut files =
        vec![addon_file!("vmalert.yaml"), addon_file!("alertmanager.yaml"), addon_file!("dashboard.yaml")];
    if metrics_url == OWN_METRICS_URL {
        bodies.push(build_data_object("ConfigMap", "scrape", &json!({"scrape.yaml": build_scrape_config()})));
        files.extend([addon_file!("victoria-metrics.yaml"), addon_file!("kube-state-metrics.yaml")]);
    }
    bodies.extend(files.into_iter().flat_map(parse_documents));
    let mut objects = Vec::new();
    for (kind, collection) in COLLECTIONS {
        for mut body in bodies.extract_if(.., |body| body["kind"] == kind) {
            body["metadata"]["labels"][OWNER_LABEL] = OWNER.into();
            objects.push(AlertingObject { path: format!("{collection}/{}", name_of(&body)), body });
        }
    }
    debug_assert!(bodies.is_empty(), "COLLECTIONS lacks a kind");
    objects
}

/// Keeps other pods from Alertmanager, but admits the API servers, whose proxy carries the test message. They connect from
/// the node's address or from the first two of its pod range. `None` without flannel, where that source is unknown.
pub(super) fn build_network_policy(servers: &Value) -> Option<AlertingObject> {
    let mut sources = Vec::new();
    for node in servers["items"].as_array()? {
        let address = node["metadata"]["annotations"]["flannel.alpha.coreos.com/public-ip"].as_str();
        let pods = node["spec"]["podCIDR"].as_str().and_then(|range| range.parse::<Cidr>().ok());
        if let Some((address, pods)) = address.zip(pods) {
            let networks = [format!("{address}/32"), format!("{}/31", pods.address)];
            sources.extend(networks.map(|cidr| json!({"ipBlock": {"cidr": cidr}})));
        }
    }
    if sources.is_empty() {
        return None;
    }
    let mut body = parse_documents(addon_file!("network-policy.yaml")).remove(0);
    body["spec"]["ingress"][0]["from"].as_array_mut()?.extend(sources);
    body["metadata"]["labels"][OWNER_LABEL] = OWNER.into();
    Some(AlertingObject { path: format!("{NETWORK_POLICIES}/{}", name_of(&body)), body })
}

pub(super) fn build_namespace() -> Value {
    parse_documents(addon_file!("namespace.yaml")).remove(0)
}

/// Notes in the pod template the versions of the ConfigMaps and Secrets that it uses, so that a change restarts the pod.
pub(super) fn note_config_versions(deployment: &mut Value, applied: &[Value]) {
    let template = &mut deployment["spec"]["template"];
    let mut references = Vec::new();
    for volume in template["spec"]["volumes"].as_array().into_iter().flatten() {
        references.extend([
            ("ConfigMap", &volume["configMap"]["name"]),
            ("Secret", &volume["secret"]["secretName"]),
        ]);
    }
    for variable in template["spec"]["containers"][0]["env"].as_array().into_iter().flatten() {
        references.push(("ConfigMap", &variable["valueFrom"]["configMapKeyRef"]["name"]));
    }
    let is_used =
        |it: &&Value| references.iter().any(|(kind, name)| it["kind"] == *kind && *name == name_of(it));
    let versions: Vec<&str> =
        applied.iter().filter(is_used).filter_map(|it| it["metadata"]["resourceVersion"].as_str()).collect();
    template["metadata"]["annotations"]["muster/config-versions"] = versions.join(",").into();
}

pub(super) fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

pub(super) fn is_ours(object: &Value) -> bool {
    object["metadata"]["labels"][OWNER_LABEL] == OWNER
}

fn build_data_object(kind: &str, name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "data": data})
}

/// A service without a URL would fail each flush, after which Alertmanager repeats the resolved alerts.
fn build_notify_config(service: ChatService) -> String {
    let unused = match service {
        ChatService::Slack => "discord_configs",
        ChatService::Discord => "slack_configs",
    };
    let mut config = parse_documents(addon_file!("notify.yaml")).remove(0);
    for receiver in config["receivers"].as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut)
    {
        receiver.remove(unused);
    }
    format!("{config:#}")
}

fn build_scrape_config() -> String {
    let mut config = parse_documents(addon_file!("scrape.yaml")).remove(0);
    config["global"]["scrape_interval"] = "30s".into();
    for job in config["scrape_configs"].as_array_mut().into_iter().flatten() {
        // A second kube-state-metrics in the cluster would duplicate every alert.
        if job["job_name"] == "kube-state-metrics" {
            job["kubernetes_sd_configs"][0]["namespaces"] = json!({"names": [NAMESPACE]});
        }
    }
    format!("{config:#}")
}

fn parse_documents(text: &str) -> Vec<Value> {
    YamlLoader::load_from_str(text)
        .expect("the tests parse each embedded file")
        .iter()
        .map(convert_to_json)
        .collect()
}

fn convert_to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) => text.as_str().into(),
        Yaml::Integer(number) => (*number).into(),
        Yaml::Real(_) => yaml.as_f64().into(),
        Yaml::Boolean(value) => (*value).into(),
        Yaml::Array(items) => items.iter().map(convert_to_json).collect(),
        Yaml::Hash(fields) => {
            fields.iter().filter_map(|(key, value)| Some((key.as_str()?, convert_to_json(value)))).collect()
        }
        Yaml::Null | Yaml::Alias(_) | Yaml::BadValue => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_bodies(metrics_url: &str) -> Vec<Value> {
        let webhook = Webhook::parse("https://chat.test/services/t/b/hunter2").unwrap();
        build_objects(&webhook, metrics_url).into_iter().map(|object| object.body).collect()
    }

    #[test]
    fn the_config_maps_have_every_file_of_the_kustomization() {
        let bodies = build_bodies("http://vm.test:8428");
        let kustomization = parse_documents(addon_file!("kustomization.yaml")).remove(0);
        assert_eq!(kustomization["namespace"], name_of(&build_namespace()));
        for generator in kustomization["configMapGenerator"].as_array().unwrap() {
            let map = bodies.iter().find(|body| generator["name"] == name_of(body)).unwrap();
            for file in generator["files"].as_array().into_iter().flatten() {
                let name = file.as_str().unwrap().trim_start_matches("rules/");
                assert!(map["data"][name].is_string(), "build_objects lacks {file}");
            }
        }
        assert_eq!(bodies.iter().filter(|body| body["kind"] == "Deployment").count(), 2);
    }

    #[test]
    fn a_pod_restarts_only_for_its_own_configuration() {
        let mut applied = build_bodies(OWN_METRICS_URL);
        assert!(applied.iter().all(is_ours));
        applied.iter_mut().for_each(|body| body["metadata"]["resourceVersion"] = name_of(body).into());
        let deployments = applied.iter().filter(|body| body["kind"] == "Deployment").cloned();
        let noted = deployments.map(|mut deployment| {
            note_config_versions(&mut deployment, &applied);
            deployment["spec"]["template"]["metadata"]["annotations"]["muster/config-versions"].take()
        });
        assert_eq!(
            noted.collect::<Vec<_>>(),
            ["victoria-metrics,rules", "notify,alerting-webhooks", "scrape", ""]
        );
    }

    #[test]
    fn alertmanager_gets_only_the_chosen_service() {
        let bodies = build_bodies(OWN_METRICS_URL);
        let notify = &bodies.iter().find(|body| name_of(body) == "notify").unwrap()["data"]["notify.yaml"];
        let notify = notify.as_str().unwrap();
        assert_eq!(["slack_configs", "discord_configs"].map(|key| notify.matches(key).count()), [2, 0]);
    }

    #[test]
    fn discord_keeps_the_texts_that_it_shares_with_slack() {
        let config: Value = serde_json::from_str(&build_notify_config(ChatService::Discord)).unwrap();
        assert!(
            config["receivers"][3]["discord_configs"][0]["message"].as_str().unwrap().contains("What to do")
        );
    }

    #[test]
    fn only_its_namespace_and_the_api_servers_reach_alertmanager() {
        let mut servers = json!({"items": [{"spec": {"podCIDR": "10.42.3.0/24"}}]});
        assert!(build_network_policy(&servers).is_none());
        servers["items"][0]["metadata"]["annotations"]["flannel.alpha.coreos.com/public-ip"] =
            "10.0.0.11".into();
        let policy = build_network_policy(&servers).unwrap().body;
        let from = json!([{"podSelector": {}}, {"ipBlock": {"cidr": "10.0.0.11/32"}}, {"ipBlock": {"cidr": "10.42.3.0/31"}}]);
        assert_eq!(policy["spec"]["ingress"], json!([{"from": from}]));
        assert!(is_ours(&policy));
    }
}
