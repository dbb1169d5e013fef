//! Tests a registry that requires a login: containerd pulls from it with the file that the agent wrote.
//!
//! Registry and containerd are Debian's. k3s makes containerd's configuration from `registries.yaml`; there is no real
//! k3s here, so [`containerd_config`] does it, in the form of k3s's pkg/agent/containerd/config.go.

use super::Watched;
use muster_protocol::ids::Digest;
use rig::container::Container;
use rig::lan::address;
use rig::programs;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use yaml_rust2::{Yaml, YamlLoader};

const PASSWORD: &str = "pull-only-7f3a9c";
/// The user and the password, made with `htpasswd -B`.
const HTPASSWD: &str = "robot:$2b$04$Ff42Y9lny9Fs..IDqzBZHO7CBkdGV4zue/ikJ9z6X5Ox6PMd/46sG\n";
const REGISTRIES: &str = "var/lib/muster/etc-rancher/k3s/registries.yaml";
pub(crate) const IMAGE: &str = "team/app";
const BOOTED: &str = "containerd successfully booted";

pub(super) fn containerd_pulls_with_the_login_that_an_operator_entered(cluster: &Watched) {
    netns::require(&["curl", "grep"]);
    let programs = programs::containerd().unwrap();
    let host = format!("{}:5000", address(1));

    let mirror = format!("http://{host}");
    let registry = toml::toml! {
        mirrors = [mirror]
        username = "robot"
    };
    cluster.provisioner.edit(|config| config.set("registries", &host, registry));
    cluster.provisioner.must(&["apply", "--yes"]);
    assert!(cluster.provisioner.status_text().contains(&format!("no password for {host}")));
    let typed = rig::child::input(&format!("{PASSWORD}\n"));
    netns::must(cluster.provisioner.muster(&["registry", "login", &host]).stdin(typed));
    cluster.wait("the login is there, and waits for k3s's next start", || {
        cluster.machine(1).says("when k3s next starts")
            && cluster.machine(1).path("var/lib/muster/logins").exists()
    });
    cluster.machine(1).power_off();
    cluster.machine(1).power_on();
    cluster.wait("it is ready again, and has nothing to say", || {
        cluster.machine(1).status().is_some_and(|status| status.reasons.is_empty())
            && cluster.machine(1).is_ready()
    });
    let machine = cluster.machine(1);
    assert_eq!(fs::metadata(machine.path(REGISTRIES)).unwrap().permissions().mode() & 0o777, 0o600);

    let registry = machine.path("registry");
    serve_image(machine, &programs, &registry, &host);
    let written = fs::read_to_string(machine.path(REGISTRIES)).unwrap();
    let config = machine.path("containerd");
    containerd_config(&written, &config);
    let mut containerd = machine.command("unshare");
    // Its mounts end with it.
    containerd.args(["--mount", "--propagation", "private"]).arg(programs.join("containerd"));
    machine.start(containerd.arg("--config").arg(config.join("config.toml")));
    cluster.wait("registry and containerd run", || {
        cluster.machine(1).count("agent.log", BOOTED) > 0
            && cluster.machine(1).count("agent.log", "listening on") > 0
    });

    let machine = cluster.machine(1);
    let mut anybody = machine.command("curl");
    let anybody =
        anybody.args(["-s", "-o", "/dev/null", "-w", "%{http_code}"]).arg(format!("http://{host}/v2/"));
    assert_eq!(anybody.output().unwrap().stdout, b"401", "it wants a login");
    let pulled = pull(machine, &config.join("containerd.sock"), &format!("{host}/{IMAGE}:1"));
    assert!(pulled.contains("grpc-status: 0"), "{pulled}");

    let mut found = machine.command("grep");
    let found = found.args(["-rlF", "--devices=skip", PASSWORD]).arg(&cluster.dir).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    let mut found: Vec<&str> = found.lines().collect();
    found.sort_unstable();
    let homes = [config.join("config.toml"), machine.path(REGISTRIES)];
    assert_eq!(found, homes.each_ref().map(|home| home.to_str().unwrap()), "the password is somewhere else");
}

/// Makes containerd's configuration from `registries.yaml` as k3s does: an address for each mirror, and the logins.
/// containerd 1.7 has other names for its parts than the containerd 2 of k3s.
fn containerd_config(registries: &str, folder: &Path) {
    const CRI: &str = "plugins.\"io.containerd.grpc.v1.cri\"";
    let yaml = YamlLoader::load_from_str(registries).unwrap().remove(0);
    let entries = |part: &str| yaml[part].as_hash().cloned().unwrap_or_default().into_iter();
    let text = |yaml: &Yaml| yaml.as_str().unwrap().to_owned();
    for (host, mirror) in entries("mirrors") {
        let mut hosts = format!("server = \"https://{}/v2\"\n", text(&host));
        for endpoint in mirror["endpoint"].as_vec().unwrap() {
            hosts += &format!("[host.\"{}/v2\"]\ncapabilities = [\"pull\", \"resolve\"]\n", text(endpoint));
        }
        let to = folder.join("certs.d").join(text(&host));
        fs::create_dir_all(&to).unwrap();
        fs::write(to.join("hosts.toml"), hosts).unwrap();
    }
    let at = folder.display();
    let mut config = format!(
        "version = 2\nroot = \"{at}/root\"\nstate = \"{at}/state\"\n\
         disabled_plugins = [\"io.containerd.internal.v1.opt\"]\n[grpc]\naddress = \"{at}/containerd.sock\"\n\
         [{CRI}.containerd]\nsnapshotter = \"native\"\n[{CRI}.cni]\nconf_dir = \"{at}/cni\"\nbin_dir = \"{at}/cni\"\n\
         [{CRI}.registry]\nconfig_path = \"{at}/certs.d\"\n"
    );
    for (host, login) in entries("configs") {
        let [username, password] = ["username", "password"].map(|key| json!(text(&login["auth"][key])));
        config += &format!(
            "[{CRI}.registry.configs.\"{}\".auth]\nusername = {username}\npassword = {password}\n",
            text(&host)
        );
    }
    fs::write(folder.join("config.toml"), config).unwrap();
}

/// Writes one small image into a registry's directory, as if someone had pushed it.
pub(crate) fn store_image(folder: &Path) {
    let put = |path: String, bytes: &[u8]| {
        let path = folder.join("docker/registry/v2").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    };
    let link = |kind: &str, digest: Digest| {
        put(format!("repositories/{IMAGE}/{kind}/link"), format!("sha256:{digest}").as_bytes())
    };
    let blob = |kind: &str, bytes: &[u8]| {
        let digest = Digest::of(bytes);
        put(format!("blobs/sha256/{}/{digest}/data", &digest.to_string()[..2]), bytes);
        link(&format!("_layers/sha256/{digest}"), digest);
        let kind = format!("application/vnd.oci.image.{kind}");
        json!({"mediaType": kind, "digest": format!("sha256:{digest}"), "size": bytes.len()})
    };
    // An archive without files.
    let layer = [0; 1024];
    let rootfs = json!({"type": "layers", "diff_ids": [format!("sha256:{}", Digest::of(&layer))]});
    let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({"os": "linux", "architecture": arch, "config": {}, "rootfs": rootfs}).to_string();
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": blob("config.v1+json", config.as_bytes()),
        "layers": [blob("layer.v1.tar", &layer)],
    });
    let manifest = manifest.to_string();
    let digest = Digest::of(manifest.as_bytes());
    blob("manifest.v1+json", manifest.as_bytes());
    link(&format!("_manifests/revisions/sha256/{digest}"), digest);
    link("_manifests/tags/1/current", digest);
}

/// Starts a registry with that image, which requires a login.
fn serve_image(machine: &Container, programs: &Path, folder: &Path, host: &str) {
    store_image(folder);
    let (users, config) = (folder.join("users"), folder.join("config.yaml"));
    fs::write(&users, HTPASSWD).unwrap();
    let text = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": folder}},
        "http": {"addr": host},
        "auth": {"htpasswd": {"realm": "lab", "path": users}},
    });
    // Every JSON is YAML, except that the version must be no number.
    fs::write(&config, text.to_string()).unwrap();
    let mut registry = machine.command(programs.join("docker-registry"));
    machine.start(registry.arg("serve").arg(config));
}

/// Asks containerd as the kubelet does. Returns headers, trailers and complaints.
fn pull(machine: &Container, socket: &Path, image: &str) -> String {
    // Protocol buffers: the first field of the request has the image, whose first field is its name.
    let field = |bytes: &[u8]| [&[0x0a, u8::try_from(bytes.len()).unwrap()], bytes].concat();
    let request = field(&field(image.as_bytes()));
    let length = u32::try_from(request.len()).unwrap().to_be_bytes();
    machine.put("request", &[&[0], length.as_slice(), &request].concat());
    let mut curl: Command = machine.command("curl");
    curl.args(["-sS", "--http2-prior-knowledge", "-D", "-", "-o", "/dev/null", "--unix-socket"]).arg(socket);
    curl.args(["-H", "content-type: application/grpc", "-H", "te: trailers", "--data-binary"]);
    curl.arg(format!("@{}", machine.path("request").display()))
        .arg("http://x/runtime.v1.ImageService/PullImage");
    let done = curl.output().unwrap();
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}
