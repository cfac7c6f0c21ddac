//! A call affects and returns only the key that was meant.

use super::one_member;
use keyraft::{Error, KeySpec};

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

#[tokio::test]
async fn existing_key_is_returned_only_if_it_is_the_requested_one() {
    let (_dir, member) = one_member().await;
    let group = member.group();
    let (aes, ec, rsa) = (|| KeySpec::aes(128), KeySpec::ec_p256, || KeySpec::rsa(2048));
    let cases = [
        (aes(), ec().protected(), "its type is aes:128 and not ec:p256; it is not protected"),
        (aes(), KeySpec::aes(256), "its type is aes:128 and not aes:256"),
        (ec(), KeySpec::ec_p384(), "its type is ec:p256"),
        (KeySpec::hmac(32), KeySpec::hmac(64), "its type is"),
        (ec(), ec().protected(), "it is not protected"),
        (ec().id([1]), ec().id([2]), "it has another CKA_ID"),
        (aes().extractable(), aes(), "its CKA_EXTRACTABLE is true"),
        (aes().encrypt_only(), aes().extractable(), "its CKA_EXTRACTABLE is false"),
        (aes(), aes().encrypt_only(), "its CKA_WRAP is true"),
        (ec().sign_only(), ec().derives(), "its CKA_DERIVE is false"),
        (rsa().sign_only(), rsa(), "its CKA_DECRYPT is false"),
    ];
    let count = cases.len();
    for (number, (existing, requested, why)) in cases.into_iter().enumerate() {
        let label = format!("key {number}");
        group.find_or_generate(&label, existing.clone()).await.expect("generates");
        let refused = group.find_or_generate(&label, requested).await;
        assert!(matches!(&refused, Err(Error::Refused(text)) if text.contains(why)), "{why}: {refused:?}");
        group.blocking().find_or_generate(&label, existing).expect("is the same");
    }
    assert_eq!(group.keys().await.expect("lists").len(), count);

    let mut names = vec!["ec:p521", "ed25519", "hmac-sha384", "aes:256"];
    names.extend(["ml-dsa:44", "ml-kem:512"].into_iter().filter(|_| cfg!(feature = "post-quantum")));
    for name in names {
        let spec: KeySpec = name.parse().expect("is a type");
        let key = group.find_or_generate(name, spec.clone().protected()).await.expect("generates");
        for spec in [spec.clone().protected(), spec, key.algorithm().parse().expect("is a type")] {
            assert_eq!(group.find_or_generate(name, spec).await.expect(name).id(), key.id());
        }
    }
}
