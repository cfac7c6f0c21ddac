//! Destroyed objects, the names in certificates, and Log.

use super::script::KmipGroup;
use keyraft_tests::TokenKind::Embedded;

#[tokio::test]
async fn destroyed_objects_certificates_and_log_follow_the_baseline_profile() {
    KmipGroup::form(&[Embedded; 2], "", &["db", "other"]).await.run("kmip_baseline.py", &[]);
}
