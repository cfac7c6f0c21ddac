//! KMIP's cryptographic operations and key formats.

use super::script::KmipGroup;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};

#[tokio::test]
async fn results_and_key_formats_are_those_of_pyca_cryptography() {
    // Each of these tokens lacks some of the curves.
    let kmip = KmipGroup::form(&[Embedded, SoftHsm], "", &["db"]).await;
    kmip.group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    kmip.run("kmip_crypto.py", &[]);
}
