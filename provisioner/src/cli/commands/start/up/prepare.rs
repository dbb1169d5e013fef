//! The steps of `muster up` before a machine boots: keys, downloads, images, checks, and edits of `cluster.toml`.

use super::service::retry;
use super::{Up, heading};
use crate::api::apply::Overwrite;
use crate::api::apply::{Apply, Edit, When};
use crate::api::routes;
use crate::boot::dhcp_setting::DhcpSetting;
use crate::cli::clients::credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::check_for_loss;
use crate::cli::operations::apply_file::apply_file;
use crate::cli::operations::archs::{Need, Reported};
use crate::cli::operations::downloads::{MIRROR_VARIABLE, fetch_releases, select_releases};
use crate::cli::operations::image_build::{self, BuildArgs, build_images};
use crate::cli::operations::workload_files::list_unapplied_files;
use crate::cli::operations::{artifacts, cluster_keys, host_checks};
use crate::cli::options::{Output, PlanOptions};
use crate::cli::terminal::ask::{discard_input, has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::{print, spinner};
use crate::config;
use crate::config::checked::{Dhcp, Os, Topology};
use crate::config::edit::{self, Draft, Place};
use crate::doctor::{Level, find_own_dhcp_server, judge_clock};
use crate::fetch::plan::{Release, releases};
use crate::machines::images;
use crate::store::artifacts::Register;
use muster_protocol::ids::Arch;

impl Up<'_> {
    /// Two programs cannot share port 67, so a DHCP server on this host must name the boot file itself.
    pub(super) fn yield_to_own_dhcp_server(&self) -> Result<(), Failure> {
        let config = self.config()?;
        if config.provisioner.dhcp == Dhcp::Off {
            return Ok(());
        }
        let Some(DhcpSetting { place, line }) = find_own_dhcp_server(&config) else { return Ok(()) };
        heading("This host is the LAN's DHCP server");
        print::note(&format!(
            "Add this line to {place}, and restart that server:

  {line}

Every PC that boots from the network then starts Muster, also outside a discovery
window. docs/boot.md shows how to limit that."
        ));
        Draft::new(&self.file, |text| {
            edit::set(text, Place::Table("provisioner"), "dhcp", Dhcp::Off.word().into())
        })?
        .save()?;
        print::note(&format!("Wrote dhcp = \"off\" into {}.", self.file.display()));
        Ok(())
    }

    pub(super) fn generate_keys(&self) -> Result<(), Failure> {
        let config = self.config()?;
        if self.state.trust().exists() {
            check_for_loss(&self.common)?;
            let own = credential::folder(config.name.as_str())?;
            if own.join("trust").exists() {
                return credential::Credential::load(&self.common).map(drop);
            }
            if !own.join("operator.key").exists() {
                // Another user has created this cluster. This fails, and says where the key is.
                return Client::new(&self.common).map(drop);
            }
        }
        // The keys carry this time, and no node starts k3s before it.
        if let Some(next) =
            judge_clock(config.provisioner.clock, muster_identity::clock::is_synchronised()).next
        {
            return Err(Code::Failed.because(format!(
                "NTP does not synchronise this host's clock\nhint: {next}; or write clock = \"local\" into [provisioner] in {}. Then run `muster up` again",
                self.file.display()
            )));
        }
        heading("Generating the cluster's keys (muster init)");
        cluster_keys::generate_keys(&config::load_new(&self.file)?, &self.state, &self.args.init).map(drop)
    }

    /// It never replaces an image that is there: that would be an OS update.
    pub(super) fn add_missing_artifacts(&self) -> Result<(), Failure> {
        let config = self.config()?;
        // A provisioner that is starting holds the store, but does not answer yet.
        let rows = retry(|| artifacts::list_available(&self.common))?;
        let is_here = |release: &Release| {
            rows.iter().any(|row| {
                (row.kind, row.arch, &row.version) == (release.kind, release.arch, &release.version)
            })
        };
        let reported = Reported::read(&self.common, &config);
        let is_needed = |release: &&Release| reported.need_of(&config, release) == Need::Yes;
        if !releases(&config, None).iter().filter(is_needed).all(is_here) {
            heading("Downloading (muster fetch)");
            let mirror = std::env::var(MIRROR_VARIABLE).ok().filter(|url| !url.is_empty());
            fetch_releases(&self.common, select_releases(&self.common, &config, None), None, mirror)?;
        }
        // Discovery answers only the architectures that have an image.
        let is_booted = |arch: &Arch| {
            image_build::parts::are_installed(*arch)
                || reported.need(&config, *arch, |machine| machine.os == Os::Muster) == Need::Yes
        };
        for arch in Arch::ALL.iter().copied().filter(is_booted) {
            if images::newest(&Register::of(&rows), arch)?.is_err() {
                heading(&format!("Building the images (muster image build --arch {arch})"));
                build_images(&self.common, &BuildArgs::for_arch(arch))?;
            }
        }
        Ok(())
    }

    pub(super) fn check_host(&self) -> Result<(), Failure> {
        if self.args.no_doctor {
            return Ok(());
        }
        heading("Checking this host and its LAN (muster doctor)");
        let mut report = spinner::during("listening", || {
            Ok::<_, Failure>(host_checks::check_host(&self.common, &self.config()?))
        })?;
        // Later steps add the servers, and name the keys that belong offline.
        report
            .checks
            .retain(|finding| finding.result != Level::Ok && !["servers", "keys"].contains(&finding.check));
        if report.checks.is_empty() {
            print::note("No problems found.");
            return Ok(());
        }
        print::notes(&host_checks::format_report(&report));
        let hint = "fix the problems and run `muster up` again; --no-doctor ignores them";
        let has_problem = report.checks.iter().any(|finding| finding.result == Level::Problem);
        if has_problem && !(has_terminal() && question("Continue anyway?", hint).yes_or_no(false)?) {
            return Err(Code::Failed.because(format!("`muster doctor` found problems\nhint: {hint}")));
        }
        Ok(())
    }

    /// For a file that somebody wrote by hand. Every first file names `flannel-backend`.
    pub(super) fn confirm_final_choices(&self, client: &mut Client) -> Result<(), Failure> {
        let config = self.config()?;
        let has_chosen = config.flannel_backend().is_some();
        let has_begun = client.get(routes::STATUS)?.machines.iter().any(|machine| machine.is_admitted);
        if has_chosen || has_begun || self.args.yes || !has_terminal() {
            return Ok(());
        }
        let service_lb = if config.disables("servicelb") { "off" } else { "on" };
        print::note(&format!(
            "
Once a machine is installed, some options of k3s are final. With this file,
pod traffic between nodes is not encrypted, and k3s's load balancer is {service_lb}.
docs/configuration.md lists all final choices."
        ));
        if question("Keep them as they are?", "--yes").yes_or_no(true)? {
            return Ok(());
        }
        Err(Code::Usage.because(format!(
            "no machine was installed\nhint: in [k3s.extra] of {}, write for example flannel-backend = \"wireguard-native\" or disable = [\"servicelb\"]. Then run `muster up` again",
            self.file.display()
        )))
    }

    pub(super) fn apply_edits(&self, client: &mut Client) -> Result<(), Failure> {
        let config = self.config()?;
        let cluster = client.get(routes::STATUS)?.cluster;
        // A single server's file that says "ha" can be applied only with the table that adds the other two.
        let is_single = cluster.topology == Topology::Single.word() && cluster.missing_servers == 0;
        if is_single && config.topology == Topology::Ha && config.servers().count() == 1 && has_terminal() {
            return Ok(());
        }
        let mut edits = list_unapplied_files(&self.file, &config, client)?;
        let dry_run = Apply { text: config.text, dry_run: true, ..Apply::default() };
        edits.extend(client.call(routes::APPLY, &dry_run)?.edits);
        if edits.iter().any(|edit| edit.when != When::Serve) {
            // The service has started with cluster.toml alone, so the manifests follow without a question.
            let is_first_upload = edits.iter().all(|edit| edit.key == Edit::MANIFESTS)
                && client.get(routes::MANIFESTS)?.is_new_cluster;
            let yes = self.args.yes || is_first_upload;
            if is_first_upload {
                heading("Reading the manifests (muster apply)");
            } else if yes {
                heading("cluster.toml has changes (muster apply --yes)");
            } else if has_terminal() {
                discard_input()?;
                heading("cluster.toml has changes (muster apply)");
            } else {
                return Err(
                    question("Apply the changes of cluster.toml?", "--yes, or muster apply").unanswered()
                );
            }
            let options = PlanOptions { plan: false, force: false, yes, output: Output::Table };
            apply_file(&self.common, &options, Overwrite::Never)?;
        }
        if edits.iter().any(|edit| edit.when == When::Serve) {
            self.restart_provisioner(client)
        } else {
            Ok(())
        }
    }
}
