//! Writes nft rules that drop packets on the bridge. Some kernels have no netem, so `numgen` decides which are lost.

use anyhow::{Result, ensure};

/// An nft script that sets the loss of one port. Each port has its own table, so that it does not change the others.
pub(crate) fn rules(tap: &str, percent: u8) -> Result<String> {
    ensure!(percent <= 100, "a packet loss of {percent} % is impossible");
    let table = format!("loss_{tap}");
    // `add` before `delete`: deleting what is not there would be an error
    let mut script = format!("add table bridge {table}; delete table bridge {table};");
    // numgen's numbers end at 99, and nft refuses to compare them with more
    let chance = if percent == 100 { String::new() } else { format!("numgen random mod 100 < {percent} ") };
    if percent > 0 {
        script += &format!(
            " add table bridge {table}; add chain bridge {table} pass {{ type filter hook forward priority 0; }};\
             add rule bridge {table} pass iifname \"{tap}\" {chance}drop;\
             add rule bridge {table} pass oifname \"{tap}\" {chance}drop;"
        );
    }
    Ok(script)
}

/// An nft script that drops or lets through all packets to a UDP port.
pub(crate) fn port_rules(port: u16, dropped: bool) -> String {
    let table = format!("port_{port}");
    let mut script = format!("add table bridge {table}; delete table bridge {table};");
    if dropped {
        script += &format!(
            " add table bridge {table}; add chain bridge {table} pass {{ type filter hook forward priority 0; }};\
             add rule bridge {table} pass udp dport {port} drop;"
        );
    }
    script
}
