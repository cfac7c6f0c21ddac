//! Wrapped keys in Register and Get, and the Digest of sensitive keys.

use super::script::KmipGroup;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};

#[tokio::test]
async fn wrapped_keys_come_back_only_to_their_owner() {
    KmipGroup::form(&[Embedded; 2], "", &["db", "other"]).await.run("kmip_wrapping.py", &[]);
}

#[tokio::test]
async fn softhsm_unwraps_and_hashes_the_same_keys() {
    KmipGroup::form(&[SoftHsm; 2], "", &["db", "other"]).await.run("kmip_wrapping.py", &[]);
}
