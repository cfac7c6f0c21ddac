//! Locate by every attribute, and the guards of the Names that it finds.

use super::script::KmipGroup;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::free_port;

#[tokio::test]
async fn locate_needs_one_call_for_every_attribute() {
    let port = free_port().to_string();
    let kmip = KmipGroup::form(&[Embedded], &format!("metrics = '127.0.0.1:{port}'"), &["db"]).await;
    kmip.run("kmip_locate.py", &[&port]);
}

#[tokio::test]
async fn guards_cover_the_names_that_clients_locate_by() {
    KmipGroup::form(&[Embedded], "", &["db"]).await.run("kmip_names.py", &[]);
}
