//! Makes a cluster's boot image from the released base parts, the agent as PID 1, and the trust file.
//!
//! Nothing essential is on the command line, because a boot loader may replace it if Secure Boot is off.

use super::base::BaseParts;
use super::cpio::Archive;
use super::uki::{self, UkiParts};
use anyhow::Context;
use muster_protocol::build_id::{self, BuildId};
use muster_protocol::ids::{Arch, Digest};

/// What a cluster adds to the released base parts.
#[derive(Debug, Clone, Copy)]
pub struct ClusterParts<'a> {
    /// The static agent, which becomes `/init`.
    pub agent: &'a [u8],
    /// The trust file, for `/etc/muster/trust`. Empty for an image of no cluster.
    pub trust: &'a [u8],
    /// The release of Muster, for users who see the boot menu.
    pub version: &'a str,
    /// Replaces the result of [`command_line`].
    pub command_line: Option<&'a str>,
}

/// Returns the bytes of the UKI. The same parts give the same bytes.
pub fn boot_image(base: &BaseParts, own: &ClusterParts<'_>) -> anyhow::Result<Vec<u8>> {
    let agent = agent_archive(own.agent)?;
    let (default, os_release) = (command_line(base), os_release(own.version, base.arch));
    let command_line = own.command_line.unwrap_or(&default);
    let texts = [&os_release, command_line, &base.kernel_release].map(str::as_bytes);
    let files = [&base.stub, &base.microcode, &base.initrd, &agent, own.trust, &base.linux];
    let digests: Vec<u8> = texts.into_iter().chain(files).flat_map(|part| Digest::of(part).0).collect();
    let build = BuildId { id: Digest::of(&digests), kernel_release: base.kernel_release.clone() }.line();
    let trust = trust_archive(own.trust, &build)?;
    uki::compose(&UkiParts {
        stub: &base.stub,
        os_release: &(os_release + &build),
        command_line,
        uname: &base.kernel_release,
        // The kernel looks for microcode only in the first archive, which must not be compressed.
        initrd: &uki::initrd(&[&base.microcode, &base.initrd, &agent, &trust]),
        linux: &base.linux,
    })
    .context("cannot assemble the boot image")
}

/// The kernel and the agent write to both consoles. The last one becomes `/dev/console`, which systemd uses. That is
/// `tty0`, because it accepts text also without a screen. A serial port without a chip fails every write.
pub fn command_line(base: &BaseParts) -> String {
    let serial = match base.arch {
        Arch::X86_64 => "ttyS0,115200",
        // The first port is QEMU's, and the second a DGX Spark's.
        Arch::Aarch64 if base.spark.is_some() => "ttyAMA0,115200 console=ttyS0,921600",
        Arch::Aarch64 => "ttyAMA0,115200",
    };
    let workarounds = match base.arch {
        Arch::X86_64 => "",
        Arch::Aarch64 if base.spark.is_some() => SPARK_ARGUMENTS,
        // This built-in driver of newer kernels is reported to hang a DGX Spark before any console output.
        Arch::Aarch64 => " initcall_blacklist=tegra234_cbb_init",
    };
    // `panic=30`: the last messages stay readable, then the machine tries again. `loglevel=4`: only warnings,
    // because all messages of the drivers would take seconds on a serial line.
    format!("console={serial} console=tty0{workarounds} panic=30 loglevel=4")
}

/// DGX OS sets all of these. docs/hardware.md has their sources.
const SPARK_ARGUMENTS: &str = concat!(
    // The first driver is reported to hang the boot, and the second to corrupt kernel memory.
    " initcall_blacklist=tegra234_cbb_init,power_wrap_init",
    // Gives the ConnectX-7 the largest PCIe payload size that its whole bus supports.
    " pci=pcie_bus_safe",
    // This kernel bypasses the IOMMU by default.
    " iommu.passthrough=0",
    // With kexec handover, RDMA cannot register memory on Linux 7.0.
    " kho=off",
    // Without it, one thread gets a third of the memory bandwidth.
    " cppc_cpufreq.auto_sel_mode=1",
    // The watchdog causes a panic, which names the cause, before it resets the machine.
    " sbsa_gwdt.action=1",
);

/// systemd-boot shows and sorts its entries by this.
fn os_release(version: &str, arch: Arch) -> String {
    let version: String = version.chars().filter(|c| c.is_ascii_graphic() && *c != '"').collect();
    format!(
        "ID=muster\nNAME=\"Muster\"\nPRETTY_NAME=\"Muster {version} ({arch})\"\nVERSION_ID={version}\nIMAGE_ID=muster\nIMAGE_VERSION={version}\n"
    )
}

fn agent_archive(agent: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut archive = Archive::default();
    archive.file("init", 0o755, agent)?;
    zstd::bulk::compress(&archive.finish(), AGENT_LEVEL).context("cannot compress the agent")
}

fn trust_archive(trust: &[u8], build: &str) -> anyhow::Result<Vec<u8>> {
    let mut archive = Archive::default();
    archive.file(build_id::FILE, 0o644, build.as_bytes())?;
    // A released image belongs to no cluster. Its agent says so, and waits.
    if !trust.is_empty() {
        archive.file("etc/muster/trust", 0o644, trust)?;
    }
    Ok(archive.finish())
}

/// Strong compression, because the agent is compressed once and downloaded by every machine.
const AGENT_LEVEL: i32 = 19;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::recipe::Kernel;
    use crate::image::pe::fake_stub;

    fn base() -> BaseParts {
        BaseParts {
            arch: Arch::X86_64,
            kernel_release: "6.12.1-amd64".into(),
            kernel: Kernel::Stable,
            spark: None,
            linux: b"kernel".to_vec(),
            microcode: vec![],
            initrd: b"base!".to_vec(),
            stub: fake_stub(3, 16),
            loader: b"loader".to_vec(),
        }
    }

    const OWN: ClusterParts<'_> =
        ClusterParts { agent: b"agent", trust: b"trust", version: "0.1.0", command_line: None };

    #[test]
    fn agent_and_trust_follow_the_base_at_multiples_of_four() {
        let uki = boot_image(&base(), &OWN).unwrap();
        let initrd = uki::section(&uki, ".initrd").unwrap().unwrap();
        assert_eq!(&initrd[..8], b"base!\0\0\0");
        let build = BuildId::find(&uki).unwrap().line();
        let (agent, trust) = (agent_archive(b"agent").unwrap(), trust_archive(b"trust", &build).unwrap());
        assert_eq!(initrd[8..8 + agent.len()], agent);
        assert_eq!(initrd[initrd.len() - trust.len()..], trust);
        assert_eq!((initrd.len() - trust.len()) % 4, 0);
        let unpacked = zstd::bulk::decompress(&agent, 1 << 20).unwrap();
        assert!(unpacked.windows(5).any(|window| window == b"agent"));
    }

    #[test]
    fn microcode_comes_first() {
        let base = BaseParts { microcode: b"microcode".to_vec(), ..base() };
        let uki = boot_image(&base, &OWN).unwrap();
        let initrd = uki::section(&uki, ".initrd").unwrap().unwrap();
        assert!(initrd.starts_with(b"microcode\0\0\0base!\0\0\0"));
    }

    #[test]
    fn the_same_parts_give_the_same_bytes_and_another_trust_gives_others() {
        let uki = boot_image(&base(), &OWN).unwrap();
        assert_eq!(uki, boot_image(&base(), &OWN).unwrap());
        let other = boot_image(&base(), &ClusterParts { trust: b"tRust", ..OWN }).unwrap();
        assert_ne!(BuildId::find(&uki), BuildId::find(&other));
    }

    #[test]
    fn a_version_cannot_break_out_of_its_quotes() {
        let text = os_release("1\"\nID=evil", Arch::Aarch64);
        assert_eq!(text.lines().filter(|line| line.starts_with("ID=")).count(), 1);
        assert!(text.contains("PRETTY_NAME=\"Muster 1ID=evil (aarch64)\""), "{text}");
    }

    #[test]
    fn only_the_spark_kernel_gets_its_arguments_and_the_manual_explains_each() {
        assert_eq!(command_line(&base()), "console=ttyS0,115200 console=tty0 panic=30 loglevel=4");
        let debian = command_line(&BaseParts { arch: Arch::Aarch64, ..base() });
        let spark = command_line(&BaseParts { arch: Arch::Aarch64, spark: Some("580".into()), ..base() });
        assert_eq!(spark.split(' ').rfind(|word| word.starts_with("console=")), Some("console=tty0"));
        let added = Vec::from_iter(spark.split(' ').filter(|word| !debian.contains(word)));
        assert!(added.contains(&"kho=off"));
        let manual =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/hardware.md")).unwrap();
        for argument in added {
            assert!(manual.contains(&format!("| `{argument}` |")), "{argument}");
        }
    }

    #[test]
    fn arm64_boots_without_the_driver_that_hangs_a_dgx_spark() {
        let skips_it = |arch| {
            command_line(&BaseParts { arch, ..base() }).contains(" initcall_blacklist=tegra234_cbb_init ")
        };
        assert!(skips_it(Arch::Aarch64) && !skips_it(Arch::X86_64));
    }
}
