//! Asks whether a disk with data may be erased.

use crate::cli::terminal::ask::question;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use muster_protocol::ids::NodeName;

/// The answer is the disk's name, so that no habitual "y" erases it. `in_scripts` is the hint without a terminal.
pub(crate) fn ask_to_erase(
    machine: &NodeName,
    disk_name: &str,
    description: &str,
    found: &[String],
    in_scripts: &str,
) -> Result<bool, Failure> {
    print::note(&print::clean(&format!("The disk {description} of {machine} has data:")));
    found.iter().for_each(|what| print::note(&print::clean(&format!("  {what}"))));
    let erase = print::clean(&format!("erase {disk_name}"));
    question(&format!("Type \"{erase}\" to erase it, or \"keep\""), in_scripts).value("", |typed| {
        anyhow::ensure!(typed == erase || typed == "keep", "Type \"{erase}\" or \"keep\".");
        Ok(typed == erase)
    })
}
