//! Decides when a member frees disk space, and which commands it refuses for lack of space. Pure.

use keyraft_core::domain::ObjectClass;
use keyraft_core::limits::{CHECKPOINT_LOG_BYTES, CHECKPOINT_LOG_MIN_BYTES, DISK_FULL_BYTES};
use keyraft_state::store::DiskUse;
use keyraft_state::{
    Command, LeaseChange, NewObject, ObjectChange, RotationChange, State, ValueAction, ValueStep, ValueWrite,
};

/// What a revocation adds to an object, with a short reason.
const REVOCATION_BYTES: usize = 512;

/// What a command does to a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Growth {
    /// It has no envelope. Deletions and the administration of the group are like that.
    Slight,
    /// It replaces an envelope by one of about that size. Keys are restricted and revoked this way, which a full disk must not prevent.
    Replaces,
    /// It may add data.
    Adds,
}

pub(super) fn growth_of(command: &Command, state: &State) -> Growth {
    match command {
        Command::Once(_, inner) => growth_of(&inner.0, state),
        Command::Rotation(RotationChange::Rewrap(_)) => Growth::Adds,
        Command::ChangeObjects { change, .. } => match change {
            ObjectChange::Remove { .. }
            | ObjectChange::Destroy(..)
            | ObjectChange::Value(ValueWrite {
                action: ValueAction::Delete(..) | ValueAction::Nothing(_),
                ..
            })
            | ObjectChange::Lease(LeaseChange::End(..)) => Growth::Slight,
            ObjectChange::Transact(all) if all.writes().all(|step| step.stored().is_none()) => Growth::Slight,
            ObjectChange::Transact(all) if all.writes().all(withdraws_versions) => Growth::Replaces,
            ObjectChange::Restrict { .. } | ObjectChange::RestrictProtected { .. } => Growth::Replaces,
            ObjectChange::Replace(new) if is_small_change(new, state) => Growth::Replaces,
            _ => Growth::Adds,
        },
        _ => Growth::Slight,
    }
}

fn withdraws_versions(step: &ValueStep) -> bool {
    matches!(step, ValueStep::Edit(edited) if !edited.withdrawn.is_empty())
}

/// A client's version has an owner if it has grown, unless it revokes its object. An operator's never has one.
fn is_small_change(new: &NewObject, state: &State) -> bool {
    let before = state.partitions().placement(new.content.object).bytes as usize;
    new.class != ObjectClass::Data
        && new.owner.is_none()
        && new.envelope.sealed.len() <= before + REVOCATION_BYTES
}

/// The bytes of log entries and deleted objects at which a checkpoint is due. A checkpoint contains all objects, so a large
/// group waits longer. Each byte of the log is also in an envelope, and writes go on until twice this limit: so they take
/// at most half of the space that is left.
pub(super) fn checkpoint_limit(disk: DiskUse, live_bytes: u64) -> u64 {
    let left = disk.available.saturating_sub(DISK_FULL_BYTES + disk.checkpoint);
    CHECKPOINT_LOG_BYTES.max(live_bytes / 4).min(left / 8).max(CHECKPOINT_LOG_MIN_BYTES)
}

/// How a member frees space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reclaim {
    /// Writes a checkpoint, and keeps this many bytes of the log for members that lag slightly.
    Checkpoint { keep: u64 },
    /// Also drops the whole log, and rewrites every file with an unused envelope.
    Everything,
}

/// `saved_bytes` is the live data of the last checkpoint. `has_erased` is true if everything was freed since the disk became
/// full.
pub(super) fn due_reclaim(
    disk: DiskUse,
    live_bytes: u64,
    saved_bytes: u64,
    has_erased: bool,
) -> Option<Reclaim> {
    let (limit, deleted) = (checkpoint_limit(disk, live_bytes), saved_bytes.saturating_sub(live_bytes));
    match disk.is_full() {
        true => (!has_erased || deleted > 0 || disk.log >= limit).then_some(Reclaim::Everything),
        false => (disk.log + deleted >= limit).then_some(Reclaim::Checkpoint { keep: limit / 4 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disk(available: u64, log: u64) -> DiskUse {
        DiskUse { available: available * MIB, log: log * MIB, checkpoint: 0 }
    }

    #[test]
    fn limit_grows_with_the_data_and_shrinks_with_the_free_space() {
        let cases = [(10_000, 0), (10_000, 1000), (112, 1000), (0, 0)];
        let limits = cases.map(|(available, live)| checkpoint_limit(disk(available, 0), live * MIB) / MIB);
        assert_eq!(limits, [32, 250, 10, 1]);
    }

    #[test]
    fn deleted_objects_count_like_the_log() {
        let due = |log, deleted| due_reclaim(disk(10_000, log), 0, deleted * MIB, false);
        let checkpoint = Some(Reclaim::Checkpoint { keep: 8 * MIB });
        assert_eq!([due(31, 0), due(32, 0), due(1, 31)], [None, checkpoint, checkpoint]);
    }

    #[test]
    fn full_disk_is_reclaimed_at_once_and_after_each_deletion() {
        let due = |deleted, has_erased| due_reclaim(disk(32, 0), 0, deleted, has_erased);
        let everything = Some(Reclaim::Everything);
        assert_eq!([due(0, false), due(0, true), due(1, true)], [everything, None, everything]);
    }
}
