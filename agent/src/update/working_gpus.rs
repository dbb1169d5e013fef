//! Remembers how many GPUs work, so that an OS update that breaks one rolls back. A GPU that was broken before does not
//! hold up the update, which may be its repair.

use crate::state::{Root, StateError};
use muster_protocol::gpu::GpuSeen;

/// The number, in decimal. Without the file, it is 0.
const FILE: &str = "/var/lib/muster/working-gpus";

/// Call this outside of trial boots.
pub(crate) fn save(root: &Root, seen: Option<&GpuSeen>) -> Result<(), StateError> {
    let count = count_working(seen);
    if count == load(root) {
        return Ok(());
    }
    root.write(FILE, count.to_string().as_bytes(), 0o600)
}

/// Whether fewer GPUs work in a trial boot than before it.
pub(crate) fn has_lost_one(root: &Root, seen: Option<&GpuSeen>) -> bool {
    count_working(seen) < load(root)
}

fn load(root: &Root) -> usize {
    std::fs::read_to_string(root.path(FILE)).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// A GPU counts only once `nvidia-smi` has reported its memory. Until then, a driver that hangs looks like one that works.
fn count_working(seen: Option<&GpuSeen>) -> usize {
    let Some(seen) = seen.filter(|seen| seen.is_usable()) else { return 0 };
    seen.gpus.iter().filter(|gpu| gpu.memory_bytes.is_some() && gpu.fault.is_none()).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;
    use muster_protocol::gpu::Gpu;

    #[test]
    fn a_fault_counts_against_an_update_only_if_it_is_new() {
        let working = GpuSeen {
            gpus: vec![Gpu { memory_bytes: Some(24 << 30), ..Gpu::default() }; 2],
            driver: Some("595.91.07".into()),
            driver_fault: None,
            toolkit: true,
            handler: Some(true),
        };
        let change = |apply: fn(&mut GpuSeen)| {
            let mut seen = working.clone();
            apply(&mut seen);
            Some(seen)
        };
        for broken in [
            None,
            change(|seen| seen.driver = None),
            change(|seen| seen.toolkit = false),
            change(|seen| seen.gpus.truncate(1)),
            change(|seen| seen.gpus[1].fault = Some("GPU is lost".into())),
            change(|seen| seen.gpus[0].memory_bytes = None),
        ] {
            let root = scratch();
            assert!(!has_lost_one(&root, broken.as_ref()), "an older agent has saved nothing");
            save(&root, Some(&working)).unwrap();
            assert!(has_lost_one(&root, broken.as_ref()), "{broken:?}");
            assert!(!has_lost_one(&root, Some(&working)));
            save(&root, broken.as_ref()).unwrap();
            assert!(!has_lost_one(&root, broken.as_ref()), "{broken:?}");
        }
    }
}
