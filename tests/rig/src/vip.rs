//! Finds and moves the virtual IP of three servers in containers.

use crate::cluster::Cluster;
use crate::lan::address;
use std::net::Ipv4Addr;
use std::time::Duration;

pub const VIP: Ipv4Addr = address(0);

impl Cluster {
    /// The numbers of the servers that have the address.
    pub fn vip_holders(&self) -> Vec<u8> {
        let has = |n: &u8| self.machine(*n).netns.ip(&["address"]).unwrap().contains(&format!("inet {VIP}/"));
        (1..=3).filter(has).collect()
    }

    pub fn move_vip_to(&self, n: u8) {
        let on_others = |command| {
            (1..=3).filter(|other| *other != n).for_each(|other| drop(self.machine(other).run(command)))
        };
        on_others("systemctl stop muster-vip");
        self.wait("the server has the address", || self.vip_holders() == [n]);
        on_others("systemctl start muster-vip");
        // keepalived logs no event that a test could wait for. Two checks make it ready to take over.
        netns::stop::pause(Duration::from_secs(4)).unwrap();
    }
}
