//! `muster alerts`: sends alerts to Slack or Discord, from the provisioner and from the cluster.

use crate::api::alerts::{AlertSettings, Webhook};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::alerts::{
    ClusterAlerts, fetch_alert_settings, read_webhook_file, set_webhook, test_from_provisioner,
};
use crate::cli::options::{Common, duration};
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum AlertsCommand {
    /// Ask for a webhook, install the alerts and send test messages; run it again to update them
    Enable {
        /// Read the webhook's URL from this file, or from stdin for -
        #[arg(long, value_name = "FILE")]
        webhook_file: Option<PathBuf>,
        /// Use this VictoriaMetrics, as pods reach it, instead of installing one; later runs keep it
        #[arg(long, value_name = "URL", value_parser = parse_metrics_url, conflicts_with = "provisioner_only")]
        victoria_metrics: Option<String>,
        #[command(flatten)]
        test: TestArgs,
    },
    /// Send a test message from the provisioner, and one from the cluster
    Test(TestArgs),
    /// Forget the webhook, and delete what `enable` has installed
    Disable {
        /// Leave the cluster alone
        #[arg(long)]
        provisioner_only: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TestArgs {
    /// Leave the cluster alone; the provisioner reports dead nodes, lost quorum and rollbacks
    #[arg(long)]
    provisioner_only: bool,
    /// How long to wait for the pods
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse_timeout)]
    timeout: u64,
}

pub(crate) fn run(common: &Common, command: &AlertsCommand) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let saved = fetch_alert_settings(&mut client)?.unwrap_or_default().webhook;
    match command {
        AlertsCommand::Enable { webhook_file, victoria_metrics, test } => {
            let webhook =
                webhook_file.as_deref().map_or_else(|| ask_for_webhook(saved), read_webhook_file)?;
            set_webhook(&mut client, &webhook, false)?;
            print::note("the provisioner now posts about dead nodes, lost quorum and rollbacks");
            if test.provisioner_only {
                return Ok(());
            }
            let mut cluster = ClusterAlerts::connect(common)?;
            cluster.install(&webhook, victoria_metrics.as_deref())?;
            cluster.test(&webhook, test.timeout)
        }
        AlertsCommand::Test(args) => {
            let webhook = saved
                .ok_or_else(|| Code::NotFound.because("no webhook is set\nhint: muster alerts enable"))?;
            send_test_messages(common, &mut client, &webhook, args)
        }
        AlertsCommand::Disable { provisioner_only, yes } => {
            disable_alerts(common, &mut client, *provisioner_only, *yes)
        }
    }
}

fn ask_for_webhook(saved: Option<Webhook>) -> Result<Webhook, Failure> {
    let text = match &saved {
        Some(saved) if !has_terminal() => return Ok(saved.clone()),
        Some(_) => "Slack or Discord webhook URL (hidden) [keep the current one]",
        None => "Slack or Discord webhook URL (hidden)",
    };
    question(text, "--webhook-file FILE, or - for stdin").secret(|typed| match &saved {
        Some(saved) if typed.is_empty() => Ok(saved.clone()),
        Some(_) | None => Ok(Webhook::parse(typed)?),
    })
}

fn send_test_messages(
    common: &Common,
    client: &mut Client,
    webhook: &Webhook,
    args: &TestArgs,
) -> Result<(), Failure> {
    test_from_provisioner(client, webhook)?;
    if args.provisioner_only {
        return Ok(());
    }
    let mut cluster = ClusterAlerts::connect(common)?;
    if cluster.is_installed()? {
        return cluster.test(webhook, args.timeout);
    }
    print::note("Muster has installed no alerts in the cluster; muster alerts enable does that");
    Ok(())
}

fn disable_alerts(
    common: &Common,
    client: &mut Client,
    provisioner_only: bool,
    yes: bool,
) -> Result<(), Failure> {
    print::note(match provisioner_only {
        true => "The provisioner will forget its webhook.",
        false => "This deletes the webhook, and what `muster alerts enable` has installed, with its metrics.",
    });
    confirm(yes)?;
    client.call(routes::SET_ALERTS, &AlertSettings::default())?;
    print::note("the provisioner no longer posts alerts");
    if !provisioner_only {
        let deleted = ClusterAlerts::connect(common)?.uninstall()?;
        print::note(&format!("objects deleted in the cluster: {deleted}; the namespace alerting stays"));
    }
    Ok(())
}

fn parse_metrics_url(text: &str) -> Result<String, &'static str> {
    match text.parse::<hyper::Uri>() {
        Ok(_) if text.contains('@') => {
            Err("a ConfigMap would expose the password; use an address that needs none")
        }
        Ok(uri) if matches!(uri.scheme_str(), Some("http" | "https")) => {
            Ok(text.trim_end_matches('/').into())
        }
        Ok(_) | Err(_) => Err("write a URL such as http://NAME.NAMESPACE:8428"),
    }
}
