//! The hardware that users own, as changes to a machine with virtio devices, a serial port and no display.

use super::spec::{Bus, DiskSpec, NicModel, NicSpec, Spec};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    Display,
    NoSerialPort,
    /// Its NICs are of this model.
    Nic(NicModel),
    /// The cable is in its second NIC. The first one is a Realtek that `cluster.toml` does not name.
    SecondPort,
    /// Needs the serial port, where the lab sees how far the boot is.
    LateLink,
    /// Its first disk is on this bus.
    Disk(Bus),
    /// It has one more disk, as large as the first.
    MoreDisk(Bus),
}

/// A usual mini PC, but with a serial port.
pub const ORDINARY_PC: &[Variant] =
    &[Variant::Display, Variant::Nic(NicModel::Intel), Variant::Disk(Bus::Sata)];

impl Spec {
    pub fn with(mut self, variants: &[Variant]) -> Self {
        for variant in variants {
            match *variant {
                Variant::Display => self.display = true,
                Variant::NoSerialPort => self.serial_port = false,
                Variant::Nic(model) => self.nics.iter_mut().for_each(|nic| nic.model = model),
                Variant::SecondPort => {
                    let last = self.nics.first().and_then(|nic| nic.mac.rsplit(':').next()).unwrap_or("00");
                    let mac = format!("52:54:00:00:ff:{last}");
                    self.nics.insert(0, NicSpec { mac, model: NicModel::Realtek, has_cable: false });
                }
                Variant::LateLink => self.late_link = true,
                Variant::Disk(bus) => self.disks.iter_mut().take(1).for_each(|disk| disk.bus = bus),
                Variant::MoreDisk(bus) => {
                    let serial = format!("DISK{}-{}", self.disks.len(), self.serial);
                    self.disks.extend(self.disks.first().map(|first| DiskSpec {
                        bus,
                        size: first.size,
                        serial,
                    }));
                }
            }
        }
        self
    }
}
