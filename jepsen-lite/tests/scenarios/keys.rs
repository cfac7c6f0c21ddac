//! Kept keys and key pairs, through rotations, snapshots, new primaries and wrong clocks.

use std::time::Duration;

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use cryptoki_sys::CKM_EDDSA;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeType, AttributeValue, KeyAlgorithm, Mechanism, ObjectClass, ObjectId, UseKind,
};
use keyraft_core::key_encoding::PublicKey;
use keyraft_core::limits::KEPT_CHECK_INTERVAL;
use keyraft_protocol::{Answer, FailureKind, KeyManagement, KeyRef, SlotAnswer, SlotRequest};

use crate::harness::*;

// Deleted keys that are kept: through rotations, snapshots, new primaries and wrong clocks.

fn kept(group: &mut Group, at: usize) -> Vec<ObjectId> {
    at!(group, at, |objects| objects.deleted()).expect("lists").iter().map(|row| row.object).collect()
}

fn restore(group: &mut Group, sequence: u64, key: ObjectId) -> Result<ObjectId, FailureKind> {
    let call = operator_call(SlotRequest::Manage(KeyManagement::Restore(change_id(sequence), vec![key])));
    if let Answer::Operator { reply, .. } = group.call(2, call).map_err(|failure| failure.kind)?
        && let SlotAnswer::Created(created) = &reply.answer
        && let KeyRef::Object(new) = created[0].key
    {
        return Ok(new);
    }
    panic!("nothing was created")
}

#[test]
fn deleted_key_is_restored_once_after_a_rotation_a_snapshot_and_a_new_primary() {
    scenario(3, |group| {
        group.keep_deleted(Duration::from_secs(3600));
        group.kill(2);
        let key = group.create(0, "ca");
        let ciphertext = group.use_at(0, key).expect("encrypts");
        group.delete(0, key);
        group.assert_keys(&[]);
        group.rotate(0);
        group.wait_until(|group| group.status(0).smk.generations[0].objects == 0);
        group.act_on(0..2, Action::Compact);
        group.advance(KEPT_CHECK_INTERVAL);
        group.restart(2);
        group.wait_in_sync();
        group.wait_until(|group| group.status(0).smk.generations.len() == 1);
        group.make_primary(2);
        assert_eq!(kept(group, 2), [key]);

        let new = restore(group, 1, key).expect("is restored");
        assert_eq!(
            [1, 2].map(|sequence| restore(group, sequence, key)),
            [Ok(new), Err(FailureKind::NotFound)]
        );
        group.assert_keys(&[new]);
        assert_eq!(group.find(0, labelled("ca")), Ok(vec![new]));
        assert_eq!(group.use_at(1, new), Ok(ciphertext));

        group.delete(2, new);
        group.isolate(0);
        assert_eq!(kept(group, 0), [new]);
    });
}

#[test]
fn deleted_key_expires_on_time_whatever_the_date_of_the_primary_is() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    scenario(3, |group| {
        let keep = Duration::from_secs(20);
        group.keep_deleted(keep);
        let key = group.create(0, "ca");
        group.machine(0).skew.set_wall(-3 * YEAR_MS);
        let end = group.now() + keep;
        group.delete(0, key);
        group.machine(1).skew.set_wall(3 * YEAR_MS);
        group.advance(keep / 2);
        group.make_primary(1);
        group.advance(end - group.now() - Duration::from_secs(1));
        assert_eq!(kept(group, 1), [key]);
        group.advance(4 * KEPT_CHECK_INTERVAL);
        assert_eq!(kept(group, 1), []);
    });
}

// Signatures while members fail.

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
