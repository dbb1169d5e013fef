//! Checks `[image]`. Each value must stay one word of the kernel's command line, or one name in apt's.

use super::reader::Reader;
use super::wire;
use crate::api::recipe::{GpuImage, Kernel, Recipe};

/// The kernel cuts its command line at 2,048 bytes, and Muster and the firmware add to it.
const MAX_BYTES: usize = 1024;
/// The kernel passes arguments that it does not know to PID 1, and panics if they are more than it has room for.
const MAX_ARGS: usize = 30;

/// Arguments that Muster depends on, with `_` for `-`, and the reason.
const RESERVED: &[(&[&str], &str)] = &[
    (&["init", "rdinit", "initrd", "initrdmem", "noinitrd"], "Muster's agent must start as PID 1"),
    (
        &["root", "rootflags", "rootfstype", "nfsroot", "ro", "rw"],
        "Muster chooses and mounts the root file system",
    ),
    (&["console"], "Muster writes to the screen and the first serial port"),
    (&["panic", "sysctl.kernel.panic"], "a node must restart after a panic, to roll back"),
    (&["noefi", "efi"], "the node key and the trial of an OS update need EFI variables"),
    (&["nomodule", "sysctl.kernel.modules_disabled"], "the drivers for disks and NICs are modules"),
    (&["ip"], "Muster configures the network"),
    (&["container", "single", "emergency", "rescue", "s", "1", "2", "3", "4", "5"], SYSTEMD),
];
const SYSTEMD: &str = "it changes how systemd starts the node";
/// No node boots without these modules.
const MODULES: &[&str] = &["efivarfs", "erofs", "ext4"];

pub(super) fn recipe(reader: &mut Reader<'_>, written: Option<&wire::Image>) -> Recipe {
    let Some(written) = written else { return Recipe::default() };
    let mut bytes = 0;
    for (count, arg) in written.kernel_args.iter().enumerate() {
        bytes += arg.get_ref().len() + 1;
        if count == MAX_ARGS || bytes > MAX_BYTES {
            let hint = format!("write at most {MAX_ARGS} arguments, with {MAX_BYTES} bytes in all");
            reader.fault(arg, "the kernel command line is too long", hint);
            break;
        }
        if let Err((what, hint)) = check_kernel_arg(arg.get_ref()) {
            reader.fault(arg, what, hint);
        }
    }
    for package in written.packages.iter().filter(|package| !is_package_name(package.get_ref())) {
        reader.fault(
            package,
            format!("`{}` is not a valid Debian package name", package.get_ref().escape_debug()),
            "write one name per entry, without a version, suite or pattern: [\"htop\", \"smartmontools\"]",
        );
    }
    let texts = |list: &[toml::Spanned<String>]| list.iter().map(|text| text.get_ref().clone()).collect();
    let mut packages: Vec<String> = texts(&written.packages);
    packages.sort();
    packages.dedup();
    let kernel = reader.word_or(&written.kernel, "kernel", Kernel::WORDS, Kernel::Stable).unwrap_or_default();
    let nvidia =
        written.nvidia.as_ref().map(|branch| read_nvidia_branch(reader, branch, GpuImage::RtxHost, kernel));
    let spark =
        written.spark.as_ref().map(|branch| read_nvidia_branch(reader, branch, GpuImage::Spark, kernel));
    Recipe { kernel_args: texts(&written.kernel_args), packages, kernel, nvidia, spark }
}

/// Whether the branch exists is checked by the build.
fn read_nvidia_branch(
    reader: &mut Reader<'_>,
    written: &toml::Spanned<String>,
    image: GpuImage,
    kernel: Kernel,
) -> String {
    let branch = written.get_ref();
    if !(3..=4).contains(&branch.len()) || !branch.bytes().all(|c| c.is_ascii_digit()) {
        reader.fault(
            written,
            format!("`{}` is not a branch of NVIDIA's driver", branch.escape_debug()),
            format!("write the first number of its version: {image} = \"{}\"", image.proposed_branch()),
        );
    } else if image == GpuImage::RtxHost && kernel != Kernel::Stable {
        let hint = "remove `kernel`; or remove `nvidia`, and adopt the GPU host";
        reader.fault(written, "NVIDIA's driver is built only for the stable kernel", hint);
    }
    branch.clone()
}

/// The error has the mistake and a hint.
fn check_kernel_arg(arg: &str) -> Result<(), (String, &'static str)> {
    let (name, value) = arg.split_once('=').unwrap_or((arg, ""));
    // The kernel reads double quotes; systemd also reads single quotes and backslashes.
    let is_one_word = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"_-.".contains(&c))
        && value.bytes().all(|c| c.is_ascii_graphic() && !b"\"'\\".contains(&c));
    if !is_one_word {
        return Err((
            format!("`{}` is not a single kernel argument", arg.escape_debug()),
            "write one NAME or NAME=VALUE per entry, in ASCII, without spaces, quotes or backslashes: [\"pcie_aspm=off\", \"nomodeset\"]",
        ));
    }
    match why_reserved(&name.replace('-', "_"), value) {
        Some(why) => Err((format!("`{arg}` cannot be set: {why}"), "remove it from `kernel_args`")),
        None => Ok(()),
    }
}

fn why_reserved(name: &str, value: &str) -> Option<&'static str> {
    let name = name.strip_prefix("rd.").unwrap_or(name);
    match name {
        "module_blacklist" | "modprobe.blacklist" if value.split(',').any(|one| MODULES.contains(&one)) => {
            Some("no node boots without efivarfs, erofs and ext4")
        }
        _ if name.starts_with("systemd.") && !name.starts_with("systemd.log_") => Some(SYSTEMD),
        _ if name.starts_with(|c: char| c.is_ascii_uppercase()) && !name.contains('.') => {
            Some("the kernel has no such argument, and would pass it to PID 1")
        }
        _ => RESERVED.iter().find(|(names, _)| names.contains(&name)).map(|(_, why)| *why),
    }
}

/// Debian Policy 5.6.1. apt reads a last `-` as "remove". Whether the package exists is checked by the build.
fn is_package_name(name: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    (2..=100).contains(&name.len())
        && name.starts_with(is_alphanumeric)
        && !name.ends_with(['-', '.'])
        && name.chars().all(|c| is_alphanumeric(c) || "+-.".contains(c))
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    fn is_accepted(key: &str, values: &[&str]) -> bool {
        let (sound, list) = (include_str!("../../tests/fixtures/config/sound.toml"), values.to_vec());
        parse("t", &format!("{sound}\n[image]\n{key} = {}\n", toml::Value::from(list))).is_ok()
    }

    #[test]
    fn values_stay_values() {
        let cases = [
            (
                "kernel_args",
                true,
                "pcie_aspm=off|nomodeset|i915.enable_guc=3|memmap=4G$12G|acpi_osi=!Linux|quiet",
            ),
            (
                "kernel_args",
                true,
                "vfio-pci.ids=10de:2204,10de:1aef|module_blacklist=i915|systemd.log_level=debug",
            ),
            (
                "kernel_args",
                false,
                "|--|-b|=x|a b|a=b init=/bin/sh|a=\"b|a='b|a=b\\|a\nb|a=\tb|a=\0|a=\u{a0}b|a/b=c",
            ),
            (
                "kernel_args",
                false,
                "init=/bin/sh|rdinit=x|root=/dev/sda|rw|console=ttyS1|panic=0|efi=noruntime|S|1",
            ),
            (
                "kernel_args",
                false,
                "systemd.unit=rescue.target|rd.systemd.mask=x|systemd.debug-shell|LD_PRELOAD=x",
            ),
            ("kernel_args", false, "sysctl.kernel.modules-disabled=1|module-blacklist=i915,erofs"),
            ("packages", true, "htop|g++|libstdc++6|python3.13-venv|7zip"),
            (
                "packages",
                false,
                "|a|systemd-|-y|--purge|htop vim|htop,vim|htop\nvim|?essential|~i|ht*|^ht|Htop|./a.deb",
            ),
            ("packages", false, "htop=3.4|htop/sid|htop:arm64|$(id)|'htop'|\"htop\"|htop;id|lib."),
        ];
        for (key, accepted, values) in cases {
            for value in values.split('|') {
                assert_eq!(is_accepted(key, &[value]), accepted, "{key}: {value:?}");
            }
        }
    }

    #[test]
    fn nvidia_is_the_number_of_a_branch_and_needs_the_stable_kernel() {
        let sound = include_str!("../../tests/fixtures/config/sound.toml");
        let read = |value| parse("t", &format!("{sound}\n[image]\nnvidia = {value}\n"));
        assert_eq!(read("'595'").unwrap().image.nvidia.as_deref(), Some("595"));
        for value in ["''", "'595.91'", "'59*'", "'--to'", "true", "'595'\nkernel = 'backports'"] {
            assert!(read(value).is_err(), "{value}");
        }
    }

    #[test]
    fn spark_is_the_number_of_a_branch_beside_any_kernel() {
        let sound = include_str!("../../tests/fixtures/config/sound.toml");
        let read = |value| parse("t", &format!("{sound}\n[image]\nkernel = 'backports'\nspark = {value}\n"));
        assert_eq!(read("'580'").unwrap().image.spark.as_deref(), Some("580"));
        assert!(read("'--to'").is_err());
    }

    #[test]
    fn the_command_line_has_a_limit() {
        assert!(is_accepted("kernel_args", &["a"; 30]));
        assert!(!is_accepted("kernel_args", &["a"; 31]));
        assert!(!is_accepted("kernel_args", &[&"a".repeat(1024)]));
    }
}
