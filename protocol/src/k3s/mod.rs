//! What k3s and the kubelet accept in `config.yaml`. `muster check`, `muster apply` and the k3s gate ask this code.
//!
//! Names, `key+` and one-letter names as k3s reads them (k3s: pkg/configfilearg/parser.go, pkg/cli/cmds).

/// Finds in its log why it has exited.
pub mod crash_log;
/// Labels that a kubelet may set on its own Node.
pub mod labels;
/// The networks of pods and Services.
pub mod networks;
/// All options that `cluster.toml` can pass through, with their types.
pub mod options;
/// Options that it cannot pass through, and why.
pub mod reserved;
/// Taints that Kubernetes sets by itself.
pub mod taints;

/// The key without a `+` at its end. `key+` appends to the values of `key`, so both are treated alike.
pub fn plain(key: &str) -> &str {
    key.strip_suffix('+').unwrap_or(key)
}
