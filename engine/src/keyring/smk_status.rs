//! The generations of the SMK, as `status` shows them.

use keyraft_protocol::{GenerationStatus, SmkStatus};
use keyraft_state::State;

/// The generations for `status`.
pub(crate) fn smk_status(state: &State) -> SmkStatus {
    let rotation = state.rotation();
    let generations = state.smks().map(|smk| smk.generation).map(|generation| GenerationStatus {
        generation,
        objects: state.content_count_of(generation) as u64,
        members: rotation
            .confirmed
            .iter()
            .filter(|(_, newest)| **newest == generation)
            .map(|(member, _)| *member)
            .collect(),
    });
    SmkStatus {
        replication: state.replication(),
        current: state.generation().unwrap_or_default(),
        exposed: state.generation() != state.writable_generation(),
        generations: generations.collect(),
        last: rotation.last,
        next: state.next_rotation(),
    }
}
