//! A token with space for 100 objects serves many more keys. `KEYRAFT_ON_DEMAND_KEYS` sets their number.

use cryptoki_sys::CKM_AES_ECB;
use futures::{StreamExt, stream};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType, Curve, KeyAlgorithm, Mechanism, ObjectId, UseKind};
use keyraft_core::limits::ON_DEMAND_KEYS_DEFAULT;
use keyraft_node::member_client::Objects;
use keyraft_protocol::{ApiError, SecretBytes};
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::keys::{check_usable, create, create_at, objects};
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::{Group, STEP_LIMIT};
use std::time::Duration;

/// The member with the small token.
const SMALL: usize = 1;
/// Requests in progress at the same time.
const CALLERS: usize = 8;
const CAPACITY: usize = ON_DEMAND_KEYS_DEFAULT as usize;

/// An AES key, and its CKA_CHECK_VALUE.
type Key = (ObjectId, Vec<u8>);

fn small_token(group: &Group, limit: Duration) -> Objects<'_> {
    objects(&group.members[SMALL].socket, limit).at(Some(group.members[SMALL].id))
}

/// Uses a key, and checks that it is the right one.
async fn encrypt(objects: &Objects<'_>, (object, check_value): &Key) -> Result<(), ApiError> {
    let zeros = SecretBytes(vec![0; 16].into());
    let (block, _) = objects.use_key(*object, UseKind::Encrypt, Mechanism::plain(CKM_AES_ECB), zeros).await?;
    assert_eq!(&block.0[..3], check_value, "object {object}");
    Ok(())
}

async fn use_all(group: &Group, keys: &[Key]) {
    let (objects, start) = (small_token(group, STEP_LIMIT), Clock.now());
    stream::iter(keys)
        .for_each_concurrent(CALLERS, async |key| encrypt(&objects, key).await.expect("is served"))
        .await;
    eprintln!("{} keys used in {:?}", keys.len(), Clock.now() - start);
}

async fn create_keys(group: &Group, count: usize) -> Vec<Key> {
    let objects = objects(&group.members[0].socket, STEP_LIMIT);
    let create_one = async |number: usize| {
        let key =
            create(&objects, &number.to_string(), KeyAlgorithm::Aes { bits: 256 }).await.expect("is created");
        (key.token_object(), key.rows[0].bytes(AttributeType::CHECK_VALUE).expect("has one").to_vec())
    };
    stream::iter(0..count).map(create_one).buffered(CALLERS).collect().await
}

#[tokio::test]
async fn token_for_100_objects_serves_all_keys() {
    let count = keyraft_tests::number_from_env("KEYRAFT_ON_DEMAND_KEYS", 300);
    let mut group = Group::prepare(&[Embedded, Shim]);
    group.members[SMALL].set_shim_variable("KEYRAFT_SHIM_OBJECTS", "100");
    group.members[SMALL].set_token_option("residency", "\"on-demand\"");
    group.create_group().await;
    let keys = create_keys(&group, count).await;
    let pair =
        create_at(&group.members[0].socket, "pair", KeyAlgorithm::Ec(Curve::P256)).await.expect("is created");
    use_all(&group, &keys).await;
    check_least_recently_used_is_evicted(&group, &keys).await;

    group.json(0, &["smk", "rotate"]).await;
    use_all(&group, &keys).await;
    wait_for_rotation(&group, SMALL).await;
    use_all(&group, &keys).await;

    group.kill(SMALL);
    group.start(SMALL).await;
    group.wait_in_sync().await;
    use_all(&group, &keys).await;
    check_usable(&group.members[SMALL].socket, &pair, group.members[SMALL].id, &[]).await;

    // The first key is not in the token, the last one is.
    for key in [&keys[0], &keys[count - 1]] {
        objects(&group.members[0].socket, STEP_LIMIT).delete(key.0).await.expect("is deleted");
        let failure = encrypt(&small_token(&group, STEP_LIMIT), key).await.expect_err("is gone");
        assert!(failure.is_not_found(), "{failure}");
    }
    assert!(!group.members[SMALL].log().contains("keyraft-shim: refused"), "the token was never full");

    // The limit of the token is real: with a setting that exceeds it, the other member has to help.
    group.stop(SMALL).await;
    group.members[SMALL].set_token_option("on_demand_keys", "200");
    group.start(SMALL).await;
    group.wait_in_sync().await;
    use_all(&group, &keys[1..=80]).await;
    let anywhere = objects(&group.members[SMALL].socket, STEP_LIMIT);
    for key in &keys[81..200] {
        encrypt(&anywhere, key).await.expect("is served");
    }
    assert!(group.members[SMALL].log().contains("the token is full"));
}

/// While the token can import nothing, exactly the keys that were used last work.
async fn check_least_recently_used_is_evicted(group: &Group, keys: &[Key]) {
    let small = small_token(group, STEP_LIMIT);
    for index in (0..CAPACITY).chain([0, CAPACITY]) {
        encrypt(&small, &keys[index]).await.expect("is served");
    }
    group.members[SMALL].set_token_faults("C_UnwrapKey fail 0x30");
    for index in (2..=CAPACITY).chain([0]) {
        encrypt(&small, &keys[index]).await.expect("needs no import");
    }
    encrypt(&small_token(group, Duration::from_millis(500)), &keys[1]).await.expect_err("was evicted");
    group.members[SMALL].set_token_faults("");
}
