//! Compares the options for a first `cluster.toml` with a file that exists already.

use super::FirstFileArgs;
use super::ssh_keys::read_keys;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::{Clock, Config};
use crate::machines::proposal::parse_dhcp_range;
use muster_protocol::k3s::options::is_on;
use std::path::Path;

/// An option that the file contradicts is an error if the command `is_interactive`. Otherwise it is a warning, because
/// a script repeats its command line also after the file was edited.
pub(super) fn check_options(path: &Path, args: &FirstFileArgs, is_interactive: bool) -> Result<(), Failure> {
    // A pipe can be read only once.
    if *args == FirstFileArgs::default() || !path.is_file() {
        return Ok(());
    }
    let keys = args.ssh_key.as_deref().and_then(|file| read_keys(file).ok());
    let (options, settings): (Vec<_>, Vec<_>) =
        find_ignored(args, keys.as_deref(), &config::load(path)?).into_iter().unzip();
    if options.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} cannot take effect, because {} exists and says otherwise\nhint: edit {} there, then run `muster up`",
        options.join(", "),
        path.display(),
        settings.join(" and ")
    );
    if is_interactive {
        return Err(Code::Usage.because(message));
    }
    print::note(&format!("warning: {message}"));
    Ok(())
}

/// Each contradicted option, with its setting. `keys` are those of `--ssh-key`.
fn find_ignored(
    args: &FirstFileArgs,
    keys: Option<&[String]>,
    config: &Config,
) -> Vec<(&'static str, &'static str)> {
    let differs = |option: &Option<String>, value: &str| option.as_ref().is_some_and(|given| given != value);
    let encrypts = config.flannel_backend() == Some("wireguard-native");
    let has_keys = keys.is_some_and(|keys| keys.iter().all(|key| config.authorized_keys.contains(key)));
    let kata = config.kata.as_ref().map_or("", |kata| &kata.version);
    let is_other_pool = |typed: &str| match config.network.dhcp_pool {
        Some(pool) => parse_dhcp_range(pool.0, typed).ok() != Some(pool),
        None => typed != "none",
    };
    let all = [
        ("--name", "[cluster] name", differs(&args.name, config.name.as_str())),
        ("--interface", "[provisioner] interface", differs(&args.interface, &config.provisioner.interface)),
        ("--ssh-key", "[ssh] authorized_keys", args.ssh_key.is_some() && !has_keys),
        ("--k3s", "[k3s] version", differs(&args.k3s, &config.k3s.version)),
        ("--kata", "[kata] version", differs(&args.kata, kata)),
        ("--no-kata", "[kata]", args.no_kata && config.kata.is_some()),
        ("--vip", "[k3s] registration, move_vip", args.vip.is_some() && args.vip != config.k3s.moved_vip()),
        ("--dhcp-range", "[network] dhcp_pool", args.dhcp_range.as_deref().is_some_and(is_other_pool)),
        ("--encrypt", "[k3s.extra] flannel-backend", args.encrypt && !encrypts),
        ("--no-servicelb", "[k3s.extra] disable", args.no_servicelb && !config.disables("servicelb")),
        (
            "--share-images",
            "[k3s.extra] embedded-registry",
            args.share_images && !is_on(&config.k3s.extra, "embedded-registry"),
        ),
        (
            "--local-clock",
            "[provisioner] clock",
            args.local_clock && config.provisioner.clock != Clock::Local,
        ),
    ];
    all.into_iter()
        .filter_map(|(option, setting, is_ignored)| is_ignored.then_some((option, setting)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::settings_of_options;
    use super::*;

    #[test]
    fn options_are_ignored_only_by_a_file_that_contradicts_them() {
        let args = FirstFileArgs {
            name: Some("lab".into()),
            k3s: Some("v1.36.3+k3s1".into()),
            kata: Some("4.1.0".into()),
            vip: Some([10, 0, 0, 10].into()),
            dhcp_range: Some("100-199".into()),
            encrypt: true,
            no_servicelb: true,
            share_images: true,
            local_clock: true,
            ..FirstFileArgs::default()
        };
        let file_of = |args: &FirstFileArgs| {
            let mut settings = settings_of_options(args, false);
            settings.dhcp_range = args.dhcp_range.as_ref().map(|_| "10.0.0.100-10.0.0.199".into());
            config::parse("t", &settings.checked().unwrap()).unwrap()
        };
        assert_eq!(find_ignored(&args, None, &file_of(&args)), []);
        assert_eq!(find_ignored(&args, None, &file_of(&FirstFileArgs::default())).len(), 9);
    }
}
