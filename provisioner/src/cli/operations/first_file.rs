//! Writes a first `cluster.toml` from the options, what this host has, and the operator's answers.

/// Finds this host's settings.
mod host;
/// The settings and their text.
mod settings;

use crate::cli::clock::now_unix_ms;
use crate::cli::options::Common;
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::Clock;
use crate::config::{self, ConfigError};
use crate::store::founding::{FoundingError, is_free};
use crate::store::state_dir::StateDir;
use anyhow::Context;
use clap::Args;
use host::Interface;
use settings::{KATA, Settings, networks_beside};
use std::io::Write;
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
    /// Install this version of Kata Containers
    #[arg(long, value_name = "VERSION", num_args = 0..=1, default_missing_value = KATA)]
    kata: Option<String>,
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
        if *args != FirstFileArgs::default() {
            print::note(&format!("{} exists, so the options for a first file are ignored", path.display()));
        }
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
    let partial = path.with_extension("new");
    let unwritable =
        || format!("cannot write `{}`\nhint: run this as root, or use --config FILE", path.display());
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    std::fs::create_dir_all(directory).with_context(unwritable)?;
    nix::unistd::access(directory, nix::unistd::AccessFlags::W_OK).with_context(unwritable)?;

    let text = choose(args, accept)?.checked()?;
    let write = || {
        let mut file = std::fs::File::create(&partial)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&partial, &path)
    };
    write().with_context(unwritable)?;
    print::note(&format!("Wrote {}.", path.display()));
    Ok(path)
}

fn choose(args: &FirstFileArgs, accept: bool) -> Result<Settings, Failure> {
    let (interfaces, default) = (host::interfaces(), Settings::default());
    let mut settings = Settings {
        name: args.name.clone().unwrap_or(default.name),
        clock: if args.local_clock { Clock::Local } else { Clock::Ntp },
        ssh_keys: match &args.ssh_key {
            Some(file) => named_keys(file)?,
            None => found_keys(),
        },
        k3s: args.k3s.clone().unwrap_or(default.k3s),
        kata: args.kata.clone(),
        encrypts: args.encrypt,
        has_service_lb: !args.no_servicelb,
        shares_images: args.share_images,
        ..default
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
    use_interface(&mut settings, interface);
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
    }
    ask_final_choices(args, &mut settings)?;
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
    settings.dns = host::name_servers();
    if settings.dns.is_empty() {
        settings.dns.extend(interface.gateway);
    }
    [settings.pods, settings.services] = networks_beside(interface.address);
}

/// The lines that are public keys without options. A key with options is meant for less than a root shell.
fn valid_keys(lines: Vec<String>) -> Vec<String> {
    let is_valid =
        |key: &String| Settings { ssh_keys: vec![key.clone()], ..Settings::default() }.checked().is_ok();
    let mut keys: Vec<String> = Vec::new();
    for key in lines.into_iter().filter(is_valid) {
        if keys.iter().all(|known| known.split_whitespace().nth(1) != key.split_whitespace().nth(1)) {
            keys.push(key);
        }
    }
    keys
}

fn found_keys() -> Vec<String> {
    valid_keys(host::ssh_key_files().iter().flat_map(|file| host::lines(file).unwrap_or_default()).collect())
}

fn named_keys(file: &Path) -> anyhow::Result<Vec<String>> {
    let keys = valid_keys(host::lines(file).with_context(|| format!("cannot read `{}`", file.display()))?);
    anyhow::ensure!(!keys.is_empty(), "`{}` has no public SSH key\nhint: name a .pub file", file.display());
    Ok(keys)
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
            format!("{} ({}{wireless})", found.name, found.address)
        },
    );
    let owner = |key: &String| key.splitn(3, ' ').nth(2).unwrap_or("a key without a comment").to_owned();
    let rows = [
        ("interface", interface),
        ("gateway", or_none(settings.gateway)),
        ("name servers", or_none(&settings.dns)),
        ("SSH keys for root", or_none(settings.ssh_keys.iter().map(owner))),
        ("k3s", settings.k3s.clone()),
        ("Kata Containers", or_none(&settings.kata)),
        ("pods, Services", format!("{}, {} (final)", settings.pods, settings.services)),
    ];
    let rows = rows.map(|(name, value)| format!("  {name:<19}{}", print::clean(&value)));
    format!("Settings for a new cluster:\n{}", rows.join("\n"))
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
        Ok(())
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
            file => settings.ssh_keys = named_keys(file.as_ref())?,
        }
        Ok(())
    })?;
    ask_setting(settings, "k3s", now.k3s, |settings, typed| {
        settings.k3s = typed.into();
        Ok(())
    })?;
    ask_setting(
        settings,
        &format!("Kata Containers, such as {KATA}"),
        or_none(now.kata),
        |settings, typed| {
            settings.kata = words(typed).next().map(Into::into);
            Ok(())
        },
    )?;
    ask_setting(settings, "Pods, Services", or_none([now.pods, now.services]), |settings, typed| {
        let [pods, services] = words(typed).collect::<Vec<_>>()[..] else {
            anyhow::bail!("write two networks")
        };
        (settings.pods, settings.services) = (pods.into(), services.into());
        Ok(())
    })
}

fn ask_final_choices(args: &FirstFileArgs, settings: &mut Settings) -> Result<(), Failure> {
    print::note("\nThese choices are final. docs/configuration.md lists a few rarer ones.");
    if args.name.is_none() {
        ask_setting(settings, "Name of the cluster", settings.name.clone(), |settings, typed| {
            settings.name = typed.into();
            Ok(())
        })?;
    }
    let ask = |text, default| question(text, ACCEPT).yes_or_no(default);
    settings.encrypts = args.encrypt || ask("Encrypt pod traffic between nodes (WireGuard, slower)?", false)?;
    settings.has_service_lb =
        !args.no_servicelb && ask("Use k3s's load balancer? Say no if you plan to use MetalLB.", true)?;
    settings.shares_images =
        args.share_images || ask("Let nodes share container images with each other?", false)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_public_keys_without_options_are_taken_and_each_once() {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB";
        let lines = [
            format!("command=\"backup\" {key} robot"),
            format!("{key} alice"),
            format!("{key} alice again"),
            key[..40].into(),
            "-----BEGIN OPENSSH PRIVATE KEY-----".into(),
            "# a comment".into(),
            String::new(),
        ];
        assert_eq!(valid_keys(lines.into()), [format!("{key} alice")]);
    }
}
