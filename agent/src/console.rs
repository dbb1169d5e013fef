//! Finds the machine's consoles and shows its status on them.
//!
//! The status is shown again whenever it changes, so that a photo of the screen has everything.
//! There is no shell.

/// Opens the consoles and writes to them.
mod device;

pub(crate) use device::{Console, open, open_all};

use muster_protocol::keys::Fingerprint;
use nix::time::{ClockId, clock_gettime};
use std::io::IsTerminal;
use std::net::Ipv4Addr;
use std::path::Path;

/// The status that operators see on the console.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsoleStatus {
    pub cluster: String,
    /// The name in the cluster, if the machine has one already.
    pub node: Option<String>,
    /// Vendor, product, class.
    pub machine: String,
    pub serial: Option<String>,
    pub fingerprint: Option<Fingerprint>,
    /// Whether the key survives a power cut before the install.
    pub key_kept: bool,
    /// Interface, MAC and address of each port with a link.
    pub ports: Vec<(String, String, Option<Ipv4Addr>)>,
    pub provisioner: Option<String>,
    /// `waiting`, `installing`, `booting`, …
    pub state: String,
    pub reason: Option<String>,
}

/// The columns for a value in the box.
pub(crate) const FIELD: usize = 58;

/// The status as a text box: plain ASCII, 76 columns.
pub fn block(status: &ConsoleStatus) -> String {
    let mut lines = Vec::new();
    let mut line = |name: &'static str, value: &str| {
        for (at, piece) in wrap(value, FIELD).into_iter().take(8).enumerate() {
            lines.push((if at == 0 { name } else { "" }, piece));
        }
    };
    line("MUSTER", &format!("cluster {}", status.cluster));
    if let Some(node) = &status.node {
        line("node", node);
    }
    line("machine", &status.machine);
    line("serial", status.serial.as_deref().unwrap_or("none"));
    if let Some(fingerprint) = status.fingerprint {
        line("fingerprint", &fingerprint.to_string());
        if !status.key_kept {
            line("", "(not saved yet; changes if you reboot before the install)");
        }
    }
    if status.ports.is_empty() {
        line("network", "no link on any port");
    }
    for (name, mac, address) in &status.ports {
        let address = address.map_or("no address yet".into(), |address| address.to_string());
        line("network", &format!("{name}  {mac}  {address}"));
    }
    line("provisioner", status.provisioner.as_deref().unwrap_or("not found yet"));
    line("state", &status.state.to_ascii_uppercase());
    if let Some(reason) = &status.reason {
        line("reason", reason);
    }
    format!("\n{}\n", frame(&lines))
}

/// Puts a box around names and values. The values are lines from [`wrap`].
pub(crate) fn frame(lines: &[(&str, String)]) -> String {
    let rule = format!("+{}+\n", "-".repeat(FIELD + 16));
    let lines: String =
        lines.iter().map(|(name, value)| format!("| {name:<14}{value:<FIELD$} |\n")).collect();
    format!("{rule}{lines}{rule}")
}

/// Wraps text into lines.
/// Control characters become `?`, and so do those outside ASCII, because the console font may lack them.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let plain: String =
        text.chars().map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' }).collect();
    let mut lines = vec![String::new()];
    for word in plain.split(' ').flat_map(|word| pieces(word, width)) {
        let full = lines.last().is_some_and(|line| !line.is_empty() && line.len() + 1 + word.len() > width);
        if full {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

/// Cuts a word that is longer than a line. An empty word stays, which keeps double blanks.
fn pieces(word: &str, width: usize) -> impl Iterator<Item = &str> {
    let mut rest = Some(word);
    std::iter::from_fn(move || {
        let now = rest.take()?;
        // The text is ASCII, so it can be cut anywhere.
        let (piece, more) = now.split_at_checked(width).unwrap_or((now, ""));
        rest = (!more.is_empty()).then_some(more);
        Some(piece)
    })
}

/// Whether this console is a virtual terminal, such as `tty0`. All others are like serial ports.
pub(crate) fn is_screen(name: &str) -> bool {
    name.strip_prefix("tty").is_some_and(|number| number.parse::<u8>().is_ok())
}

/// Writes a line to every serial port. The node service uses this for important steps, because its log goes to
/// the journal. The lab's tests read these lines. The screen has the node's status instead.
pub(crate) fn say(root: &Path, text: &str) {
    print(root, &format!("{} muster: {text}\n", time_stamp()));
}

/// Writes text to every serial port.
pub(crate) fn print(root: &Path, text: &str) {
    let text = text.replace('\n', "\r\n");
    open(root, |name| !is_screen(name)).iter().for_each(|port| port.write(text.as_bytes()));
}

/// The time since the kernel started, in the format of the kernel's log.
pub(crate) fn time_stamp() -> String {
    let now =
        clock_gettime(ClockId::CLOCK_BOOTTIME).map_or((0, 0), |now| (now.tv_sec(), now.tv_nsec() / 1000));
    format!("[{:5}.{:06}]", now.0, now.1)
}

/// Asks the operator at the terminal. Without a terminal, the answer is empty.
#[allow(clippy::print_stderr, reason = "only commands at a terminal ask")]
pub(crate) fn prompt(question: &str) -> std::io::Result<String> {
    let mut typed = String::new();
    if std::io::stdin().is_terminal() {
        eprint!("{question}");
        std::io::stdin().read_line(&mut typed)?;
    }
    Ok(typed)
}

/// Asks a question whose default is no.
pub(crate) fn ask_yes_or_no(question: &str) -> std::io::Result<bool> {
    Ok(matches!(prompt(&format!("{question} [y/N] "))?.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn console_status() -> ConsoleStatus {
        ConsoleStatus {
            cluster: "sharpi".into(),
            machine: "LENOVO 11JN (mini-pc)".into(),
            serial: Some("PF-0001".into()),
            fingerprint: Some(Fingerprint([7; 10])),
            key_kept: true,
            ports: vec![("eth0".into(), "52:54:00:00:00:11".into(), Some(Ipv4Addr::new(10, 77, 0, 101)))],
            provisioner: Some("10.77.0.1".into()),
            state: "waiting".into(),
            reason: Some(
                "this key is not admitted yet; hint: muster node approve mini-pc-1 ABCD-EFGH-IJKL-MNOP"
                    .into(),
            ),
            node: None,
        }
    }

    #[test]
    fn the_block_shows_what_an_operator_has_to_compare() {
        let text = block(&console_status());
        for part in ["sharpi", "PF-0001", &Fingerprint([7; 10]).to_string(), "WAITING", "10.77.0.101"] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    }

    #[test]
    fn every_line_is_76_columns_of_ascii() {
        let mut status = console_status();
        status.machine = format!("Ünïcödé\x1b[2J {}", "x".repeat(200));
        status.reason = Some("w ".repeat(400));
        for line in block(&status).lines().filter(|line| !line.is_empty()) {
            assert_eq!(line.len(), 76, "{line}");
            assert!(line.bytes().all(|c| c == b' ' || c.is_ascii_graphic()), "{line}");
        }
    }
}
