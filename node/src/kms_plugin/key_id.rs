//! The id by which the API server notices that it needs a new data key. Pure.
//!
//! The id of an earlier version returns only if the same backup is restored twice, or if a plugin starts while the
//! members that it reaches lack the newest version.

use keyraft::KeyVersion;
use keyraft_core::domain::ClusterEpoch;

/// KMS v2 forbids the return to an earlier id. A restore can make an earlier version the newest again, so the id also
/// has the epoch, which a restore increases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{version}-e{}", epoch.0)]
pub(super) struct KeyId {
    pub version: KeyVersion,
    pub epoch: ClusterEpoch,
}

impl KeyId {
    /// False if the key of `earlier` was lost, or if this id comes from a member that is behind.
    pub fn may_follow(self, earlier: Self) -> bool {
        self == earlier || (self.epoch, self.version.number()) > (earlier.epoch, earlier.version.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8, random: u8, epoch: u8) -> KeyId {
        let ciphertext = [&b"KRC\x01\0\0\0"[..], &[number], &[random; 36]].concat();
        KeyId {
            version: KeyVersion::of(&ciphertext).expect("has a header"),
            epoch: ClusterEpoch(epoch.into()),
        }
    }

    #[test]
    fn id_changes_only_by_a_rotation_or_a_restore() {
        let present = id(2, 7, 2);
        assert_eq!(present.to_string(), "v2-0707070707070707-e2");
        assert!([present, id(3, 1, 2), id(1, 7, 3)].iter().all(|next| next.may_follow(present)));
        assert!(![id(1, 7, 2), id(2, 8, 2), id(3, 7, 1)].iter().any(|next| next.may_follow(present)));
    }
}
