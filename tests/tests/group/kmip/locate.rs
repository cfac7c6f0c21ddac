//! Locate by every attribute.

use super::script::KmipGroup;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::free_port;

#[tokio::test]
async fn locate_needs_one_call_for_every_attribute() {
    let port = free_port().to_string();
    let kmip = KmipGroup::form(&[Embedded], &format!("metrics = '127.0.0.1:{port}'"), &["db"]).await;
    kmip.run("kmip_locate.py", &[&port]);
}
