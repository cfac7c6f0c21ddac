//! Signatures while members fail.

use crate::harness::*;
use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use cryptoki_sys::CKM_EDDSA;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeType, AttributeValue, KeyAlgorithm, Mechanism, ObjectClass, ObjectId, UseKind,
};
use keyraft_core::key_encoding::PublicKey;

/// Signs with a member's own token.
fn sign_at(group: &mut Group, member: usize, key: ObjectId) -> Vec<u8> {
    let objects = group.socket(member).objects().at(Some(group.id(member)));
    let sign =
        async move { objects.use_key(key, UseKind::Sign, Mechanism::plain(CKM_EDDSA), secret(BLOCK)).await };
    group.run(sign).expect("signs").0.0.to_vec()
}

#[test]
fn key_pair_signs_at_every_member_after_the_primary_is_lost_and_returns() {
    scenario(3, |group| {
        let objects = group.socket(1).objects();
        let create = async move {
            objects.create(&NewObject::Generated(KeyAlgorithm::Ed25519), &labelled("pair")).await
        };
        let rows = group.run(create).expect("is created");
        let row = rows.iter().find(|row| row.class == ObjectClass::PrivateKey).expect("is there");
        let (objects, private) = (group.socket(2).objects(), row.object);
        let row = group.run(async move { objects.read(private).await }).expect("is read");
        let AttributeValue::Bytes(info) = &row.attributes[&AttributeType::PUBLIC_KEY_INFO] else {
            panic!("{row:?}")
        };
        let public = PublicKey::parse(info);
        let public = UnparsedPublicKey::new(&ED25519, public.expect("is a key").key().to_vec());
        let assert_signs = |group: &mut Group| {
            for member in group.running() {
                public.verify(BLOCK.as_bytes(), &sign_at(group, member, private)).expect("verifies");
            }
        };
        assert_signs(group);
        group.kill(0);
        assert_signs(group);
        group.restart(0);
        group.wait_in_sync();
        assert_signs(group);
    });
}
