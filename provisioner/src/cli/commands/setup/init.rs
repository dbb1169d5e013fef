//! `muster init`: makes the keys, the store and the first operator of a new cluster.

use crate::cli::clients::credential;
use crate::cli::operations::cluster_keys::{InitArgs, generate_keys};
use crate::cli::operations::first_file::{check_existing, find_or_write};
use crate::cli::options::Common;
use crate::cli::terminal::ask::has_terminal;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use crate::doctor::{Finding, check_user, judge_clock};
use crate::store::state_dir::StateDir;

pub(crate) fn run(common: &Common, args: &InitArgs) -> Result<(), Failure> {
    check_existing(common, &args.first_file, false)?;
    let file = find_or_write(common, &args.first_file, !has_terminal())?;
    let (config, state) = (config::load_new(&file)?, StateDir::new(&common.state));
    let (key, trust) = generate_keys(&config, &state, args)?;
    let folder = credential::folder(config.name.as_str())?;
    print::note(&format!("generated the keys and the ID of cluster `{}`:", config.name));
    print::out(&format!("{}\n", trust.cluster))?;
    print::note(&format!(
        "  state      {state}
  your key   {folder} (fingerprint {print})

move these two keys to a safe place offline; Muster does not need them to run:
  {root}      lets you replace a lost or stolen online key (muster key rotate)
  {recovery}  decrypts the backups (muster restore)

next: `muster up` does the rest. Or run its steps yourself:
  muster fetch                      (k3s and Kata)
  muster image build                (boot images and node images)
  muster doctor
  systemctl enable --now muster     (or: muster serve)
  muster discovery open             (then: muster node add)",
        state = state.path().display(),
        folder = folder.display(),
        print = key.public().fingerprint(),
        root = state.key("root").display(),
        recovery = state.key("recovery").display(),
    ));
    if let Some(Finding { what, next: Some(next), .. }) = check_user(&config) {
        print::note(&format!("\nWARNING: {what}. Before you start it: {next}"));
    }
    let synchronised = muster_identity::clock::is_synchronised();
    if let Some(next) = judge_clock(config.provisioner.clock, synchronised).next {
        // This is no error, because the clock is often right without NTP, for example in a container.
        print::note(&format!(
            "
WARNING: the clock of this machine is not synchronised by NTP. It reads {now} UTC.
If the real time is earlier, k3s will not start in this cluster. Then, before the first machine boots:
  correct the clock ({next})
  remove {state} and {folder}
  run `muster init` again",
            now = print::date(trust.build_epoch * 1000),
            state = state.path().display(),
            folder = folder.display(),
        ));
    }
    Ok(())
}
