//! Kills a member at any time under load. Acknowledged changes are kept. The result of a request without an
//! answer is determined by repeating it.

use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{Curve, KeyAlgorithm, ObjectId, Replication, UseKind};
use keyraft_node::mechanism;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::{Embedded, Protected, Shim, SoftHsm};
use keyraft_tests::keys::{
    CreatedKey, DATA, any_member, check_usable, create, delete, label, list, objects, use_key,
    wait_replicated,
};
use keyraft_tests::replication::{expected_smks, replication};
use keyraft_tests::token::{embedded_objects, softhsm_objects};
use keyraft_tests::{Group, Rng, STEP_LIMIT, TokenKind, eventually, number_from_env};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// The embedded token stores keys as session objects, SoftHSM as files, which can be incomplete after a kill.
const KINDS: [TokenKind; 3] = [Embedded, SoftHsm, Embedded];
const MEMBERS: usize = KINDS.len();
const CLIENTS: u64 = 4;
/// The maximum time from the start of the clients to the kill.
const KILL_MAX_MS: u64 = 700;
/// The maximum time from the kill to the restart: before, during or after the election of a new primary.
const AWAY_MAX_MS: u64 = 900;

/// The changes that were acknowledged to clients.
#[derive(Default)]
struct Acknowledged {
    created: Vec<CreatedKey>,
    deleted: Vec<CreatedKey>,
}

#[tokio::test]
async fn no_acknowledged_change_is_lost_or_undone() {
    let mut group = Group::prepare_as_shipped(&KINDS);
    group.create_group().await;
    let mut live: BTreeMap<ObjectId, CreatedKey> = BTreeMap::new();
    let mut deleted: Vec<CreatedKey> = Vec::new();
    let mut created_count = 0;
    for run in 0..number_from_env("KEYRAFT_CRASH_RUNS", 20) {
        let seed = number_from_env("KEYRAFT_CRASH_SEED", 1_u64).wrapping_mul(1_000_003).wrapping_add(run);
        let (victim, acknowledged) = run_with_kill(&mut group, run, seed, &live).await;
        eprintln!(
            "run {run} (seed {seed}): member {} killed; {} created, {} deleted",
            group.members[victim].name,
            acknowledged.created.len(),
            acknowledged.deleted.len()
        );
        created_count += acknowledged.created.len();
        let new_keys: Vec<ObjectId> = acknowledged.created.iter().map(CreatedKey::token_object).collect();
        live.extend(acknowledged.created.into_iter().map(|key| (key.token_object(), key)));
        for key in &acknowledged.deleted {
            assert!(live.remove(&key.token_object()).is_some(), "'{}' was known", key.label);
        }
        deleted.extend(acknowledged.deleted);
        group.wait_in_sync().await;
        check_members_agree(&group, &live, &deleted).await;
        check_keys_usable(&group, &live, &new_keys, victim).await;
    }
    assert!(created_count > 0, "the clients did something");
    check_token_contents(&mut group, &live).await;
}

/// Clients work while a member is killed and restarted. Ends when every client has its last answer.
async fn run_with_kill(
    group: &mut Group,
    run: u64,
    seed: u64,
    live: &BTreeMap<ObjectId, CreatedKey>,
) -> (usize, Acknowledged) {
    let mut rng = Rng::new(seed);
    let victim = rng.below(MEMBERS as u64) as usize;
    let kill_after = Duration::from_millis(rng.below(KILL_MAX_MS));
    let downtime = Duration::from_millis(rng.below(AWAY_MAX_MS));
    let paths: Vec<_> = group.members.iter().map(|m| m.dir.join("sock")).collect();
    let stop = Cell::new(false);
    // Older keys are divided among the clients, so that no two delete the same one.
    let existing_keys: Vec<&CreatedKey> = live.values().collect();
    let clients = (0..CLIENTS).map(|client| {
        let keys: Vec<CreatedKey> = existing_keys
            .iter()
            .skip(client as usize)
            .step_by(CLIENTS as usize)
            .map(|k| (*k).clone())
            .collect();
        let client_member = any_member(paths.clone(), rng.below(MEMBERS as u64) as usize);
        let rng = Rng::new(seed ^ (client + 1) << 32);
        let stop = &stop;
        async move { run_client(client_member, rng, format!("{run}-{client}"), keys, stop).await }
    });
    let clients: Vec<_> = clients.collect();
    let (acknowledged, ()) = tokio::join!(futures::future::join_all(clients), async {
        tokio::time::sleep(kill_after).await;
        group.kill(victim);
        tokio::time::sleep(downtime).await;
        group.start(victim).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        stop.set(true);
    });
    let mut total = Acknowledged::default();
    for acknowledged in acknowledged {
        total.created.extend(acknowledged.created);
        total.deleted.extend(acknowledged.deleted);
    }
    (victim, total)
}

/// A client that creates and deletes keys until `stop` is set.
async fn run_client(
    member: keyraft_node::member_client::MemberClient,
    mut rng: Rng,
    name: String,
    mut keys: Vec<CreatedKey>,
    stop: &Cell<bool>,
) -> Acknowledged {
    let mut acknowledged = Acknowledged::default();
    let objects = objects(&member, STEP_LIMIT);
    let mut number = 0;
    while !stop.get() {
        if !keys.is_empty() && (rng.below(2) == 0 || keys.len() > 8) {
            let key = keys.swap_remove(rng.below(keys.len() as u64) as usize);
            let result = delete(&objects, &key).await;
            result.unwrap_or_else(|e| panic!("deleting '{}': {:?} {e}", key.label, e.kind));
            acknowledged.deleted.push(key);
        } else {
            number += 1;
            let algorithm = match rng.below(3) {
                0 => KeyAlgorithm::Aes { bits: 256 },
                1 => KeyAlgorithm::GenericSecret { bytes: 32 },
                _ => KeyAlgorithm::Ec(Curve::P256),
            };
            let key = create(&objects, &format!("{name}-{number}"), algorithm).await;
            let key = key.unwrap_or_else(|e| panic!("creating {name}-{number}: {:?} {e}", e.kind));
            acknowledged.created.push(key.clone());
            keys.push(key);
        }
        tokio::time::sleep(Duration::from_millis(rng.below(15))).await;
    }
    acknowledged
}

/// Every member has exactly the acknowledged keys, each of them once.
async fn check_members_agree(group: &Group, live: &BTreeMap<ObjectId, CreatedKey>, deleted: &[CreatedKey]) {
    let mut expected: Vec<(ObjectId, String)> =
        live.values().flat_map(|key| key.ids().into_iter().map(|id| (id, key.label.clone()))).collect();
    expected.sort();
    for (index, member) in group.members.iter().enumerate() {
        let mut found: Vec<(ObjectId, String)> =
            list(&member.socket).await.iter().map(|row| (row.object, label(row))).collect();
        found.sort();
        assert_eq!(found, expected, "member {} lists the acknowledged keys", member.name);
        let status = group.status(index).await;
        assert_eq!((status.objects, status.pending), (expected.len() as u64, 0), "member {}", member.name);
        assert_eq!(wait_replicated(&member.socket, MEMBERS).await, expected.len(), "member {}", member.name);
    }
    // The latest deleted keys, at every member.
    for key in deleted.iter().rev().take(5) {
        let named =
            mechanism::default_for(Some(key.algorithm), Purpose::Sign).unwrap_or(NamedMechanism::AesGcm);
        let kind = if named == NamedMechanism::AesGcm { UseKind::Encrypt } else { UseKind::Sign };
        let data = named.token_input(DATA.to_vec());
        for member in &group.members {
            let result =
                use_key(&member.socket, key.token_object(), kind.clone(), named, &data, Some(member.id))
                    .await;
            let failure = result.expect_err("a deleted key cannot be used");
            assert_eq!(failure.kind, FailureKind::NotFound, "'{}' at {}", key.label, member.name);
        }
    }
}

/// The keys of this run work on every member, the older ones on the member that was killed.
async fn check_keys_usable(
    group: &Group,
    live: &BTreeMap<ObjectId, CreatedKey>,
    new_keys: &[ObjectId],
    victim: usize,
) {
    let ids: Vec<_> = group.members.iter().map(|m| m.id).collect();
    for (object, key) in live {
        let members = if new_keys.contains(object) { ids.as_slice() } else { &ids[victim..=victim] };
        for at in members {
            check_usable(&group.members[victim].socket, key, *at, members).await;
        }
    }
}

/// The tokens of the stopped members, inspected independently, contain every key once, with the right
/// attributes, and nothing else.
async fn check_token_contents(group: &mut Group, live: &BTreeMap<ObjectId, CreatedKey>) {
    let status = group.status(0).await;
    let (id, generation) = (status.group, status.smk.current);
    for index in 0..MEMBERS {
        group.stop(index).await;
    }
    let member_keys = ["transport".into(), "unlock".into(), "canary".into()];
    let group_keys = match replication() {
        Replication::Smk => vec![format!("{id}:smk.1")],
        Replication::Cloning => vec![format!("{id}:cloning"); 2],
    };
    let keys = live.keys().map(|object| format!("{id}:{}.1.{}", object.0, generation.0));
    let mut expected: Vec<String> =
        member_keys.into_iter().chain(group_keys).chain(keys).map(|id| format!("kr1:{id}")).collect();
    expected.sort();
    for (member, kind) in group.members.iter().zip(KINDS) {
        match kind {
            SoftHsm | Shim | Protected => {
                let objects = softhsm_objects(member);
                let mut ids: Vec<String> = objects.iter().map(|object| object.id.clone()).collect();
                ids.sort();
                assert_eq!(ids, expected, "the objects in the token of {}", member.name);
                // Only the public half of a cloning key is readable.
                let readable = objects.iter().filter(|object| !object.access.starts_with("sensitive"));
                assert_eq!(
                    readable.count(),
                    usize::from(replication() == Replication::Cloning),
                    "{objects:?}"
                );
                for object in &objects {
                    assert_eq!(object.label, object.id, "{object:?}");
                    assert!(object.access.split(", ").all(|word| word != "extractable"), "{object:?}");
                }
            }
            Embedded => {
                let found = embedded_objects(member, id).await;
                let whole = (found.ours.len(), found.smks.len(), found.other_groups.len());
                assert_eq!(
                    whole,
                    (0, expected_smks(generation).len(), 0),
                    "keys are session objects: {found:?}"
                );
                assert_eq!((found.foreign, found.partial_objects), (0, 0), "{found:?}");
            }
        }
    }
    for index in 0..MEMBERS {
        let found = group.json(index, &["check"]).await;
        assert_eq!(found["errors"].as_array().map(Vec::len), Some(0), "{found}");
        assert!(!found.to_string().contains("the token also has"), "{found}");
    }
}

/// The scenarios do this with a secret key, because the simulated token has no pairs.
#[tokio::test]
async fn pair_is_created_once_wherever_the_primary_is_killed() {
    let mut group = Group::prepare(&[Embedded; MEMBERS]);
    let pauses = group.path("pauses");
    std::fs::create_dir(&pauses).expect("is created");
    group.environment.push(("KEYRAFT_PAUSE_DIR".into(), pauses.display().to_string()));
    group.create_group().await;
    let mut keys = Vec::new();
    for point in
        ["create.checked", "create.generated", "create.prepared", "create.committed", "create.finalized"]
    {
        let primary = group.primary(0).await;
        let socket = group.members[(primary + 1) % MEMBERS].socket.clone();
        let client = objects(&socket, STEP_LIMIT);
        std::fs::write(pauses.join(point), "").expect("requests the pause");
        let kill = async {
            let reached = pauses.join(format!("{point}.reached"));
            eventually(async || reached.exists().then_some(()).ok_or(format!("{point} is not reached")))
                .await;
            group.kill(primary);
            std::fs::remove_file(pauses.join(point)).expect("ends the pause");
        };
        let (key, ()) = tokio::join!(create(&client, point, KeyAlgorithm::Ec(Curve::P256)), kill);
        keys.push(key.expect(point));
        group.start(primary).await;
        group.wait_in_sync().await;
        let status = group.status(group.primary(0).await).await;
        assert_eq!((status.objects, status.pending), (2 * keys.len() as u64, 0), "{point}");
    }
    keyraft_tests::keys::check_keys(&group, &keys).await;
}
