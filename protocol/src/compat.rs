//! Returns the capabilities of any agent, and infers them for releases up to 0.2.0, which report no list.
//!
//! No other file concludes what an agent can do from its version, its wording or an unrelated field. A new
//! [`Capability`] needs no change here, because no agent without a list has it.

use crate::agent_error::AgentError;
use crate::capability::{Capabilities, Capability};
use crate::status::{Evidence, Status};

/// The sentences by which the program file of 0.2.0 shows its capabilities. Newer agents carry them too, for the
/// `muster image build` of that release.
pub const PROGRAM_MARKS: [(Capability, &str); 2] = [
    (Capability::DataDisks, "muster-agent: mounts data disks, level 2"),
    (Capability::Discovery, "muster-agent: leaves undeclared machines unchanged"),
];

/// How every agent refuses an add-on whose content is from another release. Errors have no code, so these words are
/// part of the wire format.
pub const UNKNOWN_ADDON: &str = "is not built into this agent";

impl Status {
    /// Whether the agent that sent this is known to have a capability.
    pub fn supports(&self, capability: Capability) -> bool {
        capabilities_of_status(self).contains(capability)
    }
}

/// The capabilities of the agent that sent this status.
pub fn capabilities_of_status(status: &Status) -> Capabilities {
    status.capabilities.clone().unwrap_or_else(|| {
        let mut inferred = infer_capabilities(&status.agent_version, &status.evidence);
        inferred.extend(status.systems.is_some().then_some(Capability::OsUpdate));
        inferred
    })
}

/// The capabilities of the agent in this program file.
pub fn capabilities_of_program(program: &[u8]) -> Capabilities {
    Capabilities::find_embedded(program).unwrap_or_else(|| {
        let has_mark = |mark: &str| program.windows(mark.len()).any(|bytes| bytes == mark.as_bytes());
        PROGRAM_MARKS.iter().filter(|(_, mark)| has_mark(mark)).map(|(capability, _)| *capability).collect()
    })
}

/// What an agent's version and evidence prove. An older provisioner passes on these two, but not the list.
pub fn infer_capabilities(agent_version: &str, evidence: &Evidence) -> Capabilities {
    let mut inferred = Capabilities::default();
    if agent_version != "0.1.0" {
        use Capability::{DataDisks, Discovery, Journal, OsUpdate, PodData, TrialInBootOrder};
        inferred.extend([OsUpdate, TrialInBootOrder, DataDisks, Discovery, PodData, Journal]);
    }
    inferred.extend(evidence.settings.is_some().then_some(Capability::NodeSettings));
    // The check of /dev/vhost-vsock was released together with Kata's settings.
    let checks_vsock = evidence.kata.as_ref().is_some_and(|kata| kata.vsock.is_some());
    inferred.extend(checks_vsock.then_some(Capability::KataSettings));
    inferred
}

/// Whether the agent refused an add-on of another release.
pub fn is_unknown_addon(error: &AgentError) -> bool {
    error.0.contains(UNKNOWN_ADDON)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capability::EMBEDDED_LIST;

    #[test]
    fn a_program_file_shows_its_list_or_else_its_marks() {
        assert_eq!(capabilities_of_program(EMBEDDED_LIST.as_bytes()), Capabilities::current());
        assert_eq!(
            capabilities_of_program(b"\x7fELFmuster-agent: mounts data disks, level 2\0"),
            Capabilities::from_iter([Capability::DataDisks])
        );
        assert_eq!(capabilities_of_program(b"\x7fELF"), Capabilities::default());
    }
}
