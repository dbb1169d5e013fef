//! Hardware classes: what a machine is, and whether that matches its declaration.

use crate::ids::{Arch, words};
use crate::inventory::Inventory;
use alloc::string::String;
use serde::{Deserialize, Serialize};

words!(
    /// A named kind of hardware.
    Class {
        MiniPc = "mini-pc",
        DgxSpark = "dgx-spark",
        RtxHost = "rtx-host",
        /// No class that we know. An older program also reads a newer class as this one.
        #[serde(other)]
        Generic = "generic",
    }
);

/// An operator's own rule for recognising a machine, from `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DmiRule {
    pub class: Class,
    pub vendor: String,
    /// A prefix of the product name; empty means any product of that vendor.
    pub product: String,
}

/// PCI device ID of the GB10's integrated GPU (from the Gentoo wiki's page on the DGX Spark).
const GB10_GPU: u16 = 0x2e12;

/// PCI device IDs rise with each generation. From this one on (Turing), every current NVIDIA driver supports a GPU.
pub const FIRST_SUPPORTED_GPU: u16 = 0x1e00;

/// Vendor and product prefix of small x86 machines. They only decide the class; they admit no machine.
const MINI_PCS: &[(&str, &str)] = &[
    ("LENOVO", "11"), // ThinkCentre M-series "Tiny" machine types start with 11
    ("LENOVO", "12"),
    ("LENOVO", "ThinkCentre"),
    ("Intel(R) Client Systems", "NUC"),
    ("ASUSTeK COMPUTER INC.", "NUC"),
    ("AZW", ""),
    ("Micro Computer (HK) Tech Limited", ""),
    ("GMKtec", ""),
    ("Shenzhen Meigao Electronic Equipment Co.,Ltd", ""),
    ("HP", "HP EliteDesk"),
    ("HP", "HP ProDesk"),
    ("HP", "HP Elite Mini"),
    ("HP", "HP Pro Mini"),
    ("Dell Inc.", "OptiPlex"),
    ("Dell Inc.", "Dell Pro Micro"),
];

/// Further ones, for proposals only. Nodes of these models may be declared as `generic`, which a `mini-pc` does not satisfy.
const PROPOSED_MINI_PCS: &[(&str, &str)] = &[
    ("LENOVO", "10"),
    ("Intel Corporation", "NUC"),
    ("BESSTAR TECH LIMITED", ""),
    ("GEEKOM", ""),
    ("HARDKERNEL", "ODROID-H"),
    ("Dell Inc.", "Wyse"),
];

/// The class for the entry of a new machine. `model` is its vendor and product.
pub fn propose_class(detected: Class, model: &str) -> Class {
    let is_named = |(vendor, product): &(&str, &str)| {
        model.strip_prefix(vendor).is_some_and(|rest| rest.trim_start().starts_with(product))
    };
    if detected == Class::Generic && PROPOSED_MINI_PCS.iter().any(is_named) {
        Class::MiniPc
    } else {
        detected
    }
}

/// Machines with a GB10, by vendor and product prefix, in case the GPU is not on the PCI bus.
const GB10_BOXES: &[(&str, &str)] = &[
    ("NVIDIA", "NVIDIA_DGX_Spark"),
    ("ASUSTeK COMPUTER INC.", "GX10"),
    ("Dell Inc.", "Dell Pro Max with GB10"),
    ("HP", "HP ZGX Nano"),
    ("LENOVO", "ThinkStation PGX"),
    ("Micro-Star International Co., Ltd.", "EdgeXpert"),
    ("Acer", "Veriton GN100"),
    ("Gigabyte Technology Co., Ltd.", "AI TOP ATOM"),
];

/// The class of a machine. The operator's own rules come first.
pub fn classify(inventory: &Inventory, own: &[DmiRule]) -> Class {
    let vendor = inventory.dmi.vendor.as_deref().unwrap_or_default();
    let product = inventory.dmi.product.as_deref().unwrap_or_default();
    let named = |(v, p): &(&str, &str)| *v == vendor && product.starts_with(p);

    if let Some(rule) = own.iter().find(|rule| rule.vendor == vendor && product.starts_with(&*rule.product)) {
        return rule.class;
    }
    match inventory.arch {
        Arch::Aarch64 => {
            let gpu = inventory.pci.iter().any(|d| d.is_nvidia_gpu() && d.device == GB10_GPU);
            let board = inventory.dmi.board.as_deref() == Some("P4242");
            if gpu || board || GB10_BOXES.iter().any(named) { Class::DgxSpark } else { Class::Generic }
        }
        Arch::X86_64 => {
            let gpu = inventory.pci.iter().filter(|it| it.is_nvidia_gpu()).map(|it| it.device).max();
            // A machine with an older card may be declared as an `rtx-host`, which only `generic` satisfies.
            if gpu >= Some(FIRST_SUPPORTED_GPU) {
                Class::RtxHost
            } else if gpu.is_none() && MINI_PCS.iter().any(named) {
                Class::MiniPc
            } else {
                Class::Generic
            }
        }
    }
}

words!(
    /// How the detected class matches the declared one.
    Fit {
        Detected = "detected",
        /// Nothing contradicts the declaration, and nothing confirms it.
        DeclaredOnly = "declared, not detected",
    }
);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("declared `{declared}`, but the hardware is `{detected}`")]
pub struct WrongClass {
    pub declared: Class,
    pub detected: Class,
}

/// A generic machine matches any declared class. A machine of another known class is refused.
pub fn fits(declared: Class, detected: Class) -> Result<Fit, WrongClass> {
    match detected {
        d if d == declared => Ok(Fit::Detected),
        Class::Generic => Ok(Fit::DeclaredOnly),
        Class::MiniPc | Class::DgxSpark | Class::RtxHost => Err(WrongClass { declared, detected }),
    }
}
