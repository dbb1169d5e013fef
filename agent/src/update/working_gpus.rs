//! Remembers how many GPUs work, so that an OS update that breaks one rolls back. A GPU that was broken before does not
//! hold up the update, which may be its repair.

use crate::state::{Root, StateError};
use muster_protocol::gpu::GpuSeen;

/// The number, in decimal. Without the file, it is 0.
const FILE: &str = "/var/lib/muster/working-gpus";

/// A GPU counts as broken after this time, in which `nvidia-smi` runs several times.
const LASTING_FAULT_MS: u64 = 300_000;

#[derive(Debug, Default)]
pub(crate) struct WorkingGpus {
    /// The uptime since which fewer GPUs work than the file says.
    fewer_since_ms: Option<u64>,
}

impl WorkingGpus {
    /// Call this outside of trial boots.
    pub(crate) fn save(
        &mut self,
        root: &Root,
        seen: Option<&GpuSeen>,
        now_ms: u64,
    ) -> Result<(), StateError> {
        let count = count_working(seen);
        let saved = load(root);
        self.fewer_since_ms = (count < saved).then(|| self.fewer_since_ms.unwrap_or(now_ms));
        let is_brief =
            self.fewer_since_ms.is_some_and(|since| now_ms.saturating_sub(since) < LASTING_FAULT_MS);
        if count == saved || is_brief {
            return Ok(());
        }
        root.write(FILE, count.to_string().as_bytes(), 0o600)
    }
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
            let mut gpus = WorkingGpus::default();
            gpus.save(&root, Some(&working), 0).unwrap();
            assert!(has_lost_one(&root, broken.as_ref()), "{broken:?}");
            assert!(!has_lost_one(&root, Some(&working)));
            for (seen, now_ms) in [(broken.as_ref(), 1), (Some(&working), 2), (broken.as_ref(), 400_000)] {
                gpus.save(&root, seen, now_ms).unwrap();
                assert!(has_lost_one(&root, broken.as_ref()), "a brief fault keeps the rollback: {broken:?}");
            }
            gpus.save(&root, broken.as_ref(), 400_000 + LASTING_FAULT_MS).unwrap();
            assert!(!has_lost_one(&root, broken.as_ref()), "{broken:?}");
        }
    }
}
