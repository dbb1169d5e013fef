//! Writes a first `cluster.toml` from the options, what this host has, and the operator's answers.

/// Finds this host's settings.
mod host;
/// Compares the options with an existing file.
mod ignored_options;
/// The settings and their text.
mod settings;
/// Finds the operator's SSH keys.
mod ssh_keys;

use crate::cli::clock::now_unix_ms;
use crate::cli::options::Common;
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::Clock;
use crate::config::{self, ConfigError};
use crate::durable;
use crate::machines::proposal::parse_dhcp_range;
use crate::serve::ports::find_http_port;
use crate::store::founding::{FoundingError, is_free};
use crate::store::state_dir::StateDir;
use anyhow::Context;
use clap::Args;
use host::Interface;
use muster_protocol::beacon::{DEFAULT_HTTP_PORT, PORT};
use settings::{KATA, Settings, networks_beside};
use ssh_keys::{find_keys, read_keys};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

const ACCEPT: &str = "--yes accepts the proposed settings, and options such as --name change them";

#[derive(Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Options for a first cluster.toml")]
pub(crate) struct FirstFileArgs {
    /// The cluster's name, which is final [default: home]
    #[arg(long)]
    name: Option<String>,
    /// The interface towards the machines [default: the wired one with the default route]
    #[arg(long)]
    interface: Option<String>,
    /// A file with public SSH keys for root on the nodes [default: yours, and your authorized_keys]
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<PathBuf>,
    /// The version of k3s [default: the one that this release was written for]
    #[arg(long, value_name = "VERSION")]
    k3s: Option<String>,
    /// Install Kata Containers, optionally this version [default: only if the settings are asked for]
    #[arg(long, value_name = "VERSION", num_args = 0..=1, default_missing_value = KATA)]
    kata: Option<String>,
    /// Do not propose Kata Containers
    #[arg(long, conflicts_with = "kata")]
    no_kata: bool,
    /// A free address that the servers share as the API's virtual IP [default: proposed in the table of `muster up`]
    #[arg(long, value_name = "ADDRESS")]
    vip: Option<Ipv4Addr>,
    /// The addresses that your DHCP server hands out, such as 192.168.1.100-192.168.1.199 or 100-199
    #[arg(long, value_name = "FIRST-LAST")]
    dhcp_range: Option<String>,
    /// Encrypt traffic between pods on different nodes; final
    #[arg(long)]
    encrypt: bool,
    /// Disable k3s's load balancer ServiceLB, for example for MetalLB; final
    #[arg(long)]
    no_servicelb: bool,
    /// Let nodes share container images; final
    #[arg(long)]
    share_images: bool,
    /// Trust this host's clock even if NTP does not synchronise it
    #[arg(long)]
    local_clock: bool,
}

/// Returns the path of `cluster.toml`, and writes that file if there is none. With `accept`, it asks nothing.
pub(crate) fn find_or_write(common: &Common, args: &FirstFileArgs, accept: bool) -> Result<PathBuf, Failure> {
    let path = match config::find(common.config.as_deref()) {
        Err(ConfigError::NotFound) => config::SYSTEM_FILE.into(),
        found => found?,
    };
    // A dangling link or an unreadable directory is not a missing file.
    if !path.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound) {
        return Ok(path);
    }
    match is_free(&StateDir::new(&common.state)) {
        Err(FoundingError::Exists { path: state }) => {
            let (state, path) = (state.display(), path.display());
            return Err(Code::Failed.because(format!(
                "`{state}` already holds a cluster, but there is no `{path}`\nhint: name its cluster.toml with --config FILE"
            )));
        }
        other => other?,
    }
    // Before the questions, so that nobody answers them in vain.
    let unwritable =
        || format!("cannot write `{}`\nhint: run this as root, or use --config FILE", path.display());
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    std::fs::create_dir_all(directory).with_context(unwritable)?;
    nix::unistd::access(directory, nix::unistd::AccessFlags::W_OK).with_context(unwritable)?;

    let text = choose(args, accept)?.checked()?;
    if let Some(beside) = write_new_file(&path, &text).with_context(unwritable)? {
        return Err(Code::Failed.because(format!(
            "`{}` was created while the questions were open, so your answers are in `{}`\n\
             hint: run this command again to use the first file, or replace it with the second one before that",
            path.display(),
            beside.display()
        )));
    }
    print::note(&format!("Wrote {}.", path.display()));
    Ok(path)
}

/// If `path` exists, the text stays in the returned file beside it.
fn write_new_file(path: &Path, text: &str) -> std::io::Result<Option<PathBuf>> {
    let beside = path.with_extension("new");
    durable::replace(&beside, text.as_bytes(), durable::ORDINARY)?;
    if path.symlink_metadata().is_ok() {
        return Ok(Some(beside));
    }
    durable::rename(&beside, path).map(|()| None)
}

/// Reports the options that an existing `cluster.toml` contradicts. They are an error only if `is_interactive`.
pub(crate) fn check_existing(
    common: &Common,
    args: &FirstFileArgs,
    is_interactive: bool,
) -> Result<(), Failure> {
    config::find(common.config.as_deref())
        .map_or(Ok(()), |path| ignored_options::check_options(&path, args, is_interactive))
}

/// Kata is a default only if `is_interactive`, so that a script keeps creating the same cluster.
fn settings_of_options(args: &FirstFileArgs, is_interactive: bool) -> Settings {
    let default = Settings::default();
    let settings = Settings {
        name: args.name.clone().unwrap_or(default.name),
        clock: if args.local_clock { Clock::Local } else { Clock::Ntp },
        virtual_ip: args.vip,
        k3s: args.k3s.clone().unwrap_or(default.k3s),
        kata: args.kata.clone(),
        encrypts: args.encrypt,
        has_service_lb: !args.no_servicelb,
        shares_images: args.share_images,
        ..default
    };
    let with_kata = Settings { kata: Some(KATA.into()), ..settings.clone() };
    // The chosen k3s may be too old for Kata.
    let proposes_kata = is_interactive && !args.no_kata && args.kata.is_none() && with_kata.checked().is_ok();
    if proposes_kata { with_kata } else { settings }
}

fn choose(args: &FirstFileArgs, accept: bool) -> Result<Settings, Failure> {
    let interfaces = host::read_interfaces()?;
    let mut settings = settings_of_options(args, !accept);
    settings.ssh_keys = match &args.ssh_key {
        Some(file) => read_keys(file)?,
        None => find_keys(),
    };
    settings.checked()?;
    let interface = match (&args.interface, host::best(&interfaces)) {
        (Some(name), _) => named(&interfaces, name).map_err(|error| Failure::new(Code::Usage, error))?,
        (None, Some(best)) => best,
        (None, None) if interfaces.is_empty() => {
            let hint = "hint: connect this host to the machines' LAN; `ip address` shows its interfaces";
            return Err(Code::Failed.because(format!("no interface has a link and an IPv4 address\n{hint}")));
        }
        (None, None) => ask_interface(&interfaces, "")?,
    };
    check_on_lan(args.vip, interface).map_err(|error| Failure::new(Code::Usage, error))?;
    use_interface(&mut settings, interface);
    if let Some(typed) = args.dhcp_range.as_deref().filter(|typed| *typed != "none") {
        settings.dhcp_range = Some(expand_dhcp_range(typed, interface)?);
    }
    if accept {
        print::note(&summary(&settings, &interfaces));
        return Ok(settings);
    }
    if !has_terminal() {
        return Err(question("Use the proposed settings?", ACCEPT).unanswered());
    }
    loop {
        print::note(&summary(&settings, &interfaces));
        if question("Use these settings?", ACCEPT).yes_or_no(true)? {
            break;
        }
        edit(&mut settings, &interfaces)?;
        ask_final_choices(&mut settings)?;
    }
    if args.name.is_none() {
        let default = settings.name.clone();
        ask_setting(&mut settings, "Name of the cluster, which is final", default, |settings, typed| {
            settings.name = typed.into();
            Ok(())
        })?;
    }
    if settings.clock == Clock::Ntp && !muster_identity::clock::is_synchronised() {
        print::note(&format!(
            "\nNTP does not synchronise this host's clock. It says {} UTC.",
            print::date(now_unix_ms())
        ));
        if question("Trust this clock, now and after every restart?", ACCEPT).yes_or_no(false)? {
            settings.clock = Clock::Local;
        }
    }
    Ok(settings)
}

fn named<'a>(interfaces: &'a [Interface], name: &str) -> anyhow::Result<&'a Interface> {
    let found = interfaces.iter().find(|interface| interface.name == name);
    found.with_context(|| {
        format!("`{name}` is not an interface with a link and an address\nhint: use {}", list(interfaces))
    })
}

fn expand_dhcp_range(typed: &str, interface: &Interface) -> Result<String, Failure> {
    let Interface { name, address: lan, .. } = interface;
    let (first, last) = parse_dhcp_range(lan.address, typed)
        .map_err(|hint| Code::Failed.because(format!("`{typed}` is not an address range\nhint: {hint}")))?;
    if !lan.contains(first) || !lan.contains(last) {
        print::note(&format!(
            "warning: {first}-{last} is not within the network of {name}, {lan}\nhint: correct `dhcp_pool` in cluster.toml"
        ));
    }
    Ok(format!("{first}-{last}"))
}

fn check_on_lan(address: Option<Ipv4Addr>, interface: &Interface) -> anyhow::Result<()> {
    let Interface { name, address: lan, .. } = interface;
    match address.filter(|address| !lan.contains(*address)) {
        Some(address) => {
            anyhow::bail!("{address} is not in the network of {name}\nhint: use an address near {lan}")
        }
        None => Ok(()),
    }
}

fn list(interfaces: &[Interface]) -> String {
    let one = |interface: &Interface| format!("{} ({})", interface.name, interface.address);
    interfaces.iter().map(one).collect::<Vec<_>>().join(" or ")
}

fn ask_interface<'a>(interfaces: &'a [Interface], default: &str) -> Result<&'a Interface, Failure> {
    print::note(&format!("The machines are behind {}.", list(interfaces)));
    question("Interface", "name it with --interface").value(default, |name| named(interfaces, name))
}

fn use_interface(settings: &mut Settings, interface: &Interface) {
    settings.interface.clone_from(&interface.name);
    settings.gateway = interface.gateway;
    settings.dns.clone_from(&interface.dns);
    let http_port = find_http_port(&interface.lan, DEFAULT_HTTP_PORT, PORT);
    settings.http_port = Some(http_port).filter(|port| *port != DEFAULT_HTTP_PORT);
    [settings.pods, settings.services] =
        networks_beside(interface.address, &host::list_used_networks(&interface.lan.host));
}

fn or_none<T: ToString>(values: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    if texts.is_empty() { "none".into() } else { texts.join(", ") }
}

fn summary(settings: &Settings, interfaces: &[Interface]) -> String {
    let interface = named(interfaces, &settings.interface).map_or_else(
        |_| String::new(),
        |found| {
            let wireless = if found.is_wireless { "; Wi-Fi is unreliable for netbooting" } else { "" };
            let port = settings
                .http_port
                .map(|port| format!(", HTTP on port {port}: 80 is taken"))
                .unwrap_or_default();
            format!("{} ({}{wireless}){port}", found.name, found.address)
        },
    );
    let owner = |key: &String| key.splitn(3, ' ').nth(2).unwrap_or("a key without a comment").to_owned();
    let describe_final = |is_on| format!("{} (final)", if is_on { "on" } else { "off" });
    let rows = [
        ("interface", interface),
        ("gateway", or_none(settings.gateway)),
        ("name servers", or_none(&settings.dns)),
        ("SSH keys for root", or_none(settings.ssh_keys.iter().map(owner))),
        ("k3s", settings.k3s.clone()),
        ("Kata Containers", or_none(&settings.kata)),
        ("pods, Services", format!("{}, {} (final)", settings.pods, settings.services)),
        ("pod encryption", describe_final(settings.encrypts)),
        ("k3s's ServiceLB", describe_final(settings.has_service_lb)),
        ("image sharing", describe_final(settings.shares_images)),
    ];
    let rows = rows.map(|(name, value)| format!("  {name:<19}{}", print::clean(&value)));
    let warning = match settings.ssh_keys.is_empty() {
        true => {
            "\nwarning: without an SSH key, nobody can log in to repair a node\nhint: `ssh-keygen` creates one; name it with --ssh-key FILE, or later in [ssh]"
        }
        false => "",
    };
    format!("Settings for a new cluster:\n{}{warning}", rows.join("\n"))
}

/// Asks for one setting until the whole file is valid with it.
fn ask_setting(
    settings: &mut Settings,
    text: &str,
    default: String,
    set: impl Fn(&mut Settings, &str) -> anyhow::Result<()>,
) -> Result<(), Failure> {
    *settings = question(text, ACCEPT).value(&default, |typed| {
        let mut changed = settings.clone();
        set(&mut changed, typed)?;
        match changed.checked() {
            Ok(_) => Ok(changed),
            Err(wrong) => {
                let faults = wrong.faults.iter().map(|fault| format!("{}\nhint: {}", fault.what, fault.hint));
                anyhow::bail!("{}", faults.collect::<Vec<_>>().join("\n"))
            }
        }
    })?;
    Ok(())
}

fn words(typed: &str) -> impl Iterator<Item = &str> {
    typed.split([',', ' ']).filter(|word| !["", "none"].contains(word))
}

fn addresses(typed: &str) -> anyhow::Result<Vec<Ipv4Addr>> {
    words(typed)
        .map(|word| word.parse().with_context(|| format!("`{word}` is not an IPv4 address")))
        .collect()
}

fn edit(settings: &mut Settings, interfaces: &[Interface]) -> Result<(), Failure> {
    if interfaces.len() > 1 {
        let interface = ask_interface(interfaces, &settings.interface)?;
        if interface.name != settings.interface {
            use_interface(settings, interface);
        }
    }
    let now = settings.clone();
    ask_setting(settings, "Gateway", or_none(now.gateway), |settings, typed| {
        settings.gateway = addresses(typed)?.pop();
        check_on_lan(settings.gateway, named(interfaces, &settings.interface)?)
    })?;
    ask_setting(settings, "Name servers", or_none(now.dns), |settings, typed| {
        settings.dns = addresses(typed)?;
        Ok(())
    })?;
    ask_setting(settings, "SSH key: a public key, its file, or none", "keep".into(), |settings, typed| {
        match typed {
            "keep" => {}
            "none" => settings.ssh_keys.clear(),
            key if key.contains(" AAAA") => settings.ssh_keys = vec![key.into()],
            file => settings.ssh_keys = read_keys(file.as_ref())?,
        }
        Ok(())
    })?;
    let has_kata = question("Install Kata Containers?", ACCEPT).yes_or_no(now.kata.is_some())?;
    settings.kata = has_kata.then(|| now.kata.unwrap_or_else(|| KATA.into()));
    ask_setting(settings, "k3s", now.k3s, |settings, typed| {
        settings.k3s = typed.into();
        Ok(())
    })?;
    ask_setting(settings, "Pods, Services", or_none([now.pods, now.services]), |settings, typed| {
        let [pods, services] = words(typed).collect::<Vec<_>>()[..] else {
            anyhow::bail!("write two networks")
        };
        (settings.pods, settings.services) = (pods.into(), services.into());
        Ok(())
    })
}

fn ask_final_choices(settings: &mut Settings) -> Result<(), Failure> {
    print::note("\nThese choices are final. docs/configuration.md lists a few rarer ones.");
    let ask = |text, default| question(text, ACCEPT).yes_or_no(default);
    settings.encrypts = ask("Encrypt pod traffic between nodes (WireGuard, slower)?", settings.encrypts)?;
    settings.has_service_lb =
        ask("Use k3s's load balancer? Say no if you plan to use MetalLB.", settings.has_service_lb)?;
    settings.shares_images =
        ask("Let nodes share container images with each other?", settings.shares_images)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_has_appeared_during_the_questions_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.toml");
        assert_eq!(write_new_file(&path, "first").unwrap(), None);
        let beside = write_new_file(&path, "second").unwrap().unwrap();
        assert_eq!([path, beside].map(|file| std::fs::read_to_string(file).unwrap()), ["first", "second"]);
    }
}
