//! The configuration of the containerd that runs pods: Debian's 1.7, or on request the 2.x that k3s ships. Pure.

use crate::kubernetes::host::Host;
use crate::kubernetes::options::{Options, SOCKET};

/// Only containerd 2 reads the drop-ins of version 3 that Muster writes.
pub(super) fn render_config(options: &Options) -> String {
    let (run, root) = (options.run(), options.paths.agent().join("containerd"));
    let (run, root, bundle) = (run.display(), root.display(), options.bundle.display());
    let (is_container, is_machine) = (options.host == Host::Container, options.host == Host::Machine);
    // Without Flannel, a server is not ready until somebody writes a network into `conf_dir`.
    let has_flannel =
        options.settings.critical.get("flannel-backend").is_none_or(|backend| backend != "none");
    let template = if has_flannel { format!("{run}/cni.template") } else { String::new() };
    let snapshotter = options.snapshotter();
    let (head, runtime, images, own_keys) = if options.has_containerd_2 {
        let images = "plugins.'io.containerd.cri.v1.images'";
        (
            format!(
                "version = 3\nimports = ['{}/config-v3.toml.d/*.toml']",
                options.paths.containerd().display()
            ),
            "plugins.'io.containerd.cri.v1.runtime'",
            images,
            format!(
                "[{images}]\nsnapshotter = '{snapshotter}'\nuse_local_image_pull = true\n\
                 [{images}.pinned_images]\nsandbox = '{PAUSE_IMAGE}'"
            ),
        )
    } else {
        let cri = "plugins.'io.containerd.grpc.v1.cri'";
        let own_keys = format!(
            "sandbox_image = '{PAUSE_IMAGE}'\ndisable_cgroup = {is_container}\n\
             [{cri}.containerd]\nsnapshotter = '{snapshotter}'"
        );
        ("version = 2".into(), cri, cri, own_keys)
    };
    format!(
        r#"{head}
root = "{root}"
state = "/run/k3s/containerd"
[grpc]
address = "{SOCKET}"
[plugins."io.containerd.internal.v1.opt"]
path = "{root}"
[{runtime}]
enable_unprivileged_ports = true
disable_apparmor = {is_container}
restrict_oom_score_adj = {is_container}
{own_keys}
[{runtime}.cni]
bin_dir = "{bundle}/cni"
conf_dir = "{run}/cni"
conf_template = "{template}"
[{images}.registry]
config_path = "{run}/registries"
[{runtime}.containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[{runtime}.containerd.runtimes.runc.options]
SystemdCgroup = {is_machine}
NoNewKeyring = {is_container}
"#
    )
}

const PAUSE_IMAGE: &str = "muster.test/pause:1";
