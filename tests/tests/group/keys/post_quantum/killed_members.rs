//! A group creates a thousand keys while its members are killed. No call fails, every member has every key, and
//! every key works.

use super::application::{Application, Pair, form_group, run_as_application};
use super::{ML_DSA, ML_KEM};
use futures::StreamExt;
use keyraft_core::domain::KeyAlgorithm;
use keyraft_tests::Group;
use keyraft_tests::keys::wait_replicated;
use std::collections::BTreeSet;

const KEYS: usize = 1000;
/// One member is killed and started again in each round of this many keys.
const ROUND_KEYS: usize = 250;
/// Keys that are being created at the same time.
const THREADS: usize = 8;

#[test]
fn thousand_ml_dsa_keys_sign_after_members_were_killed() {
    run_as_application(create_and_use(ML_DSA));
}

#[test]
fn thousand_ml_kem_keys_decapsulate_after_members_were_killed() {
    run_as_application(create_and_use(ML_KEM));
}

async fn create_and_use(algorithm: KeyAlgorithm) {
    let mut group = form_group().await;
    let pairs = create_while_members_are_killed(&mut group, algorithm).await;
    assert_eq!(pairs.iter().map(|pair| &pair.public_value).collect::<BTreeSet<_>>().len(), KEYS);
    group.wait_in_sync().await;
    // A request that was repeated has not created a second pair.
    assert_eq!(wait_replicated(&group.members[0].socket, 3).await, 2 * KEYS);

    let mut application = Application::start(&group).await;
    std::thread::scope(|scope| {
        // Each member uses a third of the keys, from all rounds.
        for (first, member) in application.members.drain(..).enumerate() {
            let pairs = pairs.iter().skip(first).step_by(3);
            scope.spawn(move || {
                let member = [member];
                pairs.for_each(|pair| pair.check_usable(&member));
            });
        }
    });
}

/// The faults follow the number of keys and not a clock, so they hit calls in progress on any machine.
async fn create_while_members_are_killed(group: &mut Group, algorithm: KeyAlgorithm) -> Vec<Pair> {
    let application = Application::start(group).await;
    let slot = application.session.get_session_info().expect("is open").slot_id();
    let library = application.library.clone();
    let creations = (0..KEYS).map(move |_| {
        let session = library.open_rw_session(slot).expect("opens a session");
        tokio::task::spawn_blocking(move || Pair::generate(&session, algorithm))
    });
    let mut creations = futures::stream::iter(creations).buffer_unordered(THREADS);
    let (mut pairs, mut victim) = (Vec::new(), 0);
    while let Some(pair) = creations.next().await {
        pairs.push(pair.expect("no call fails"));
        let round = pairs.len() / ROUND_KEYS;
        match pairs.len() % ROUND_KEYS {
            25 => {
                group.wait_in_sync().await;
                // The primary in every second round, and otherwise a follower.
                victim = (group.primary(0).await + round % 2) % 3;
            }
            50 => group.kill(victim),
            150 => group.spawn(victim),
            _ => {}
        }
    }
    application.stop();
    pairs
}
