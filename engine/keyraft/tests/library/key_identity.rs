//! A call affects and returns only the key that was meant.

use super::one_member;
use keyraft::KeySpec;

#[tokio::test]
async fn deleting_a_key_spares_the_public_key_of_its_copy() {
    let (_dir, member) = one_member().await;
    let group = member.group();
    let pkcs8 = rcgen::KeyPair::generate().expect("generates").serialize_der();
    let import = async |label: &str| {
        group.import(KeySpec::ec_p256().label(label), pkcs8.clone()).await.expect("imports")
    };
    let old = import("old").await;
    let signature = old.sign("message").await.expect("signs");
    for label in ["new", "old"] {
        let id = import(label).await.id().to_vec();
        let listed = group.keys().await.expect("lists").into_iter().find(|key| key.id() == id);
        let copy = listed.expect("is listed");
        copy.clone().delete().await.expect("deletes");
        assert!(copy.verify("message", signature.clone()).await.is_err(), "its own public key is deleted");
        for key in [&old, &group.find("old").await.expect("is found")] {
            key.verify("message", signature.clone()).await.expect("has its public key");
        }
    }
}
