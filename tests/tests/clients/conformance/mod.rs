//! What `make conformance` runs: a foreign test suite, and programs with their settings for SoftHSM.

mod barbican; // OpenStack's key manager
mod opendnssec; // ods-hsmutil
mod pkcs11_check; // the test suite

use keyraft_tests::clients::{self, Target};
use keyraft_tests::{Group, TokenKind};

/// The Python of dev/conformance-tools.sh.
fn python() -> String {
    clients::tool("conformance/bin/python")
}

/// A group that permits all keys of its tokens, and its module.
async fn permissive_group(kind: TokenKind) -> (Group, Target) {
    let group = clients::group(kind).await;
    group.json(0, &["option", "set", "weak_keys", "allow"]).await;
    // The search for the primes of an RSA key takes a random time.
    let target = Target::group_as("a group", &group, "client.toml", 0..3, "timeout_ms = 120000");
    (group, target)
}
