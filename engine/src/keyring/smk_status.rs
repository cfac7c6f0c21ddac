//! The generations of the SMK, as `status` shows them.

use keyraft_core::domain::Generation;
use keyraft_protocol::{GenerationStatus, SmkStatus};
use keyraft_state::State;

/// The generations for `status`.
pub(crate) fn smk_status(state: &State) -> SmkStatus {
    let rotation = state.rotation();
    let generations = count_contents(state).into_iter().map(|(generation, objects)| GenerationStatus {
        generation,
        objects: objects as u64,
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

/// The number of envelopes under each live generation. Only a rotation needs a pass over the objects.
fn count_contents(state: &State) -> Vec<(Generation, usize)> {
    let mut counts: Vec<_> = state.smks().map(|smk| (smk.generation, 0)).collect();
    if let [(only, _)] = counts[..] {
        return vec![(only, state.content_count())];
    }
    // The same as `State::contents`, without the cost of its order.
    let kept = state.deleted().kept_after(None).map(|row| row.content);
    let kept = kept.filter(|kept| state.object(kept.object).is_none_or(|row| row.content != *kept));
    state.objects().map(|(_, row)| row.content).chain(kept).for_each(|content| {
        for (generation, count) in &mut counts {
            *count += usize::from(*generation == content.generation);
        }
    });
    counts
}
