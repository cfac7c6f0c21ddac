//! Describes objects for operators: their name, partition, kind and protection. Pure.

use crate::context::truncated;
use crate::virtual_slot::Entry;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, KeyLock, ObjectClass, ObjectId};
use keyraft_protocol::{CoverageCell, FoundObject, Protection};
use keyraft_state::State;

/// `entry` is None if the object's envelope cannot be read.
pub(super) fn describe(
    state: &State,
    (object, class): (ObjectId, ObjectClass),
    entry: Option<&Entry>,
    members: Vec<CoverageCell>,
) -> FoundObject {
    let at = state.partitions().placement(object);
    let key = entry.filter(|_| class.is_resident());
    let protection = Protection {
        is_protected: at.protected,
        needs_approval: state.is_guarded(at.partition),
        lock: key.and_then(|key| key.lock).filter(|_| state.is_locked()),
        is_extractable: key.map(|key| key.flags.is_set(A::EXTRACTABLE)),
        is_readable: key
            .is_some_and(|key| key.flags.is_set(A::EXTRACTABLE) && !key.flags.is_set(A::SENSITIVE)),
    };
    let kind = match entry.and_then(|entry| entry.algorithm) {
        Some(algorithm) if class == ObjectClass::SecretKey => format!("{} key", type_name(algorithm)),
        Some(algorithm) => format!("{} {}", type_name(algorithm), FoundObject::kind_of(class)),
        None if entry.is_some_and(|entry| entry.is_value) => "value".into(),
        None => FoundObject::kind_of(class).into(),
    };
    let name = entry.map(|entry| truncated(&entry.label)).unwrap_or_default();
    let partition = state.partitions().get(at.partition).map(|partition| partition.name.clone());
    FoundObject { object, class, name, partition, kind, protection, members }
}

/// The versions that the row of a key ring is made of. A search would otherwise slow down with each rotation.
pub(super) const RING_VERSIONS_READ_MAX: usize = 32;

/// One row for a key ring with `count` versions, from the newest ones, the newest first. A ring is as weak as its weakest
/// version, because the data that an old one has encrypted still needs it.
pub(super) fn describe_ring(
    name: String,
    count: usize,
    mut versions: impl Iterator<Item = FoundObject>,
) -> Option<FoundObject> {
    let kind = match count {
        1 => "key ring with 1 version".into(),
        ..=RING_VERSIONS_READ_MAX => format!("key ring with {count} versions"),
        _ => format!("key ring with {count} versions (newest {RING_VERSIONS_READ_MAX} checked)"),
    };
    let mut ring = FoundObject { name, kind, ..versions.next()? };
    for FoundObject { protection: older, members, .. } in versions {
        let all = &mut ring.protection;
        all.is_protected &= older.is_protected;
        all.is_extractable = all.is_extractable.max(older.is_extractable);
        all.is_readable |= older.is_readable;
        let locks = all.lock.into_iter().chain(older.lock);
        all.lock =
            locks.max_by_key(|lock| (matches!(lock, KeyLock::Unlocked(_)), *lock == KeyLock::WasUnlocked));
        for (cell, older) in
            ring.members.iter_mut().zip(members).filter(|(_, older)| older.state.is_missing())
        {
            *cell = older;
        }
    }
    Some(ring)
}

/// As standards write it.
fn type_name(algorithm: KeyAlgorithm) -> String {
    let text = algorithm.to_string();
    match algorithm {
        KeyAlgorithm::GenericSecret { bytes } => format!("{}-bit secret", u32::from(bytes) * 8),
        KeyAlgorithm::Hmac { .. } => text.split(':').next().unwrap_or_default().to_uppercase(),
        KeyAlgorithm::Ec(_) => text.replace("ec:p", "EC P-").replace("ec:", "EC "),
        KeyAlgorithm::Ed25519 => "Ed25519".into(),
        KeyAlgorithm::Ed448 => "Ed448".into(),
        _ => text.to_uppercase().replace(':', "-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::MemberId;
    use keyraft_protocol::{CoverageRow, CoverageState};

    #[test]
    fn key_types_have_their_usual_names() {
        let names =
            ["aes:256", "ec:p256", "ec:secp256k1", "rsa:2048", "hmac-sha256", "secret:32", "ml-dsa:65"];
        assert_eq!(
            names.map(|name| type_name(name.parse().expect("is a key type"))),
            ["AES-256", "EC P-256", "EC secp256k1", "RSA-2048", "HMAC-SHA256", "256-bit secret", "ML-DSA-65"]
        );
    }

    #[test]
    fn ring_is_as_weak_as_its_weakest_version() {
        let version = |id, state, is_strong: bool| {
            let (members, class) =
                (vec![CoverageCell { member: MemberId(1), state }], ObjectClass::SecretKey);
            let protection = Protection {
                is_protected: is_strong,
                lock: Some(if is_strong { KeyLock::Locked } else { KeyLock::WasUnlocked }),
                is_extractable: Some(!is_strong),
                ..Protection::default()
            };
            let row = CoverageRow { object: ObjectId(id), class, label: String::new(), members };
            FoundObject { protection, ..row.into() }
        };
        let versions = [version(1, CoverageState::Pending, false), version(2, CoverageState::Present, true)];
        let ring = describe_ring("orders".into(), 2, versions.into_iter().rev()).expect("has versions");
        assert_eq!((ring.object, ring.kind.as_str()), (ObjectId(2), "key ring with 2 versions"));
        assert_eq!(ring.protection.words(), ["locked, but was unlocked", "extractable"]);
        assert_eq!(ring.members[0].state, CoverageState::Pending);
    }
}
