//! Locking a group that is in use, and answers that must change nothing. tests/tests/tokens has a locked group's life.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, Shim, SoftHsm};
use keyraft_tests::commands::run_json;
use keyraft_tests::keys::{check_keys, create_at};
use keyraft_tests::locked::{
    self, DELIVER, LOCK, PRIVATE_KEY, PUBLIC_KEY, ROTATE, apply, count_ceremony_keys, request,
};
use keyraft_tests::{Group, eventually};

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

#[tokio::test(flavor = "multi_thread")]
async fn group_is_locked_under_load() {
    let mut group = locked::form_ordinary(&[Shim, SoftHsm, Embedded]).await;
    let old = create_at(&group.members[0].socket, "old", P256).await.expect("is created");
    run_json(&group, "key create aes:256 --label open --extractable").await;
    for (begin, text) in [(DELIVER, "not locked"), (LOCK, "host's memory")] {
        locked::try_request(&group, 0, begin)
            .await
            .expect_err("is refused")
            .assert_error(Exit::Refused, text);
    }
    assert!(locked::status(&group, 0).await.is_null());

    locked::ceremony_under_load(&mut group, &["lock", "--accept-token", "c"]).await;
    // An EC key of an ordinary group may derive.
    assert_eq!(run_json(&group, "key show old").await["lock"], "unlocked");
    run_json(&group, "key lock old --yes").await;
    let new = create_at(&group.members[1].socket, "new", P256).await.expect("is created");
    for (label, lock) in [("old", "was_unlocked"), ("open", "unlocked"), ("new", "locked")] {
        assert_eq!(group.json(2, &["key", "show", label]).await["lock"], lock, "{label}");
    }
    let lock = locked::status(&group, 0).await;
    assert!(lock["holds"] == false && lock["reasons"].to_string().contains("host's memory"), "{lock:#}");
    let listed = run_json(&group, "key show load-0").await;
    assert!(["locked", "was_unlocked"].contains(&listed["lock"].as_str().expect("is text")), "{listed:#}");
    assert_eq!(count_ceremony_keys(&group.members[0]).await, 0);
    // The embedded token unwraps all keys again when it starts.
    group.kill(2);
    group.start(2).await;
    group.wait_in_sync().await;
    check_keys(&group, &[old, new]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_answer_to_the_running_ceremony_has_an_effect() {
    let mut group = locked::form(&[Shim]).await;
    let key = create_at(&group.members[0].socket, "key", P256).await.expect("is created");
    let generation = async |group: &Group| group.status(0).await.smk.current.0;
    let (first, member) = (generation(&group).await, &group.members[0]);

    let cancelled = request(&group, 0, ROTATE).await.answer(&group).await;
    assert_eq!(count_ceremony_keys(member).await, 1);
    assert_eq!(locked::status(&group, 0).await["holds"], false);
    run_json(&group, "ceremony cancel").await;
    assert_eq!(count_ceremony_keys(member).await, 0);
    apply(&group, 0, &cancelled).await.assert_error(Exit::Refused, "was cancelled");

    // A token that needs longer than the life for its transport key gives no request.
    let short = [ROTATE, &["--life", "5s"]].concat();
    let expired = eventually(async || {
        let request = locked::try_request(&group, 0, &short).await.map_err(|output| output.text())?;
        Ok(request.answer(&group).await)
    })
    .await;
    let foreign = answer_of_another_group(&group).await;
    locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    assert_eq!(count_ceremony_keys(member).await, 0);
    apply(&group, 0, &expired).await.assert_error(Exit::Refused, "has expired");

    let running = request(&group, 0, ROTATE).await;
    assert_eq!(request(&group, 0, ROTATE).await.fingerprints, running.fingerprints);
    for (answer, text) in [(&cancelled, "is not running"), (&foreign, "for another group")] {
        apply(&group, 0, answer).await.assert_error(Exit::Refused, text);
    }
    assert_eq!(generation(&group).await, first);
    // Each of these has another new SMK.
    let (answer, second) = (running.answer(&group).await, running.answer(&group).await);
    for _ in 0..2 {
        apply(&group, 0, &answer).await.assert_success();
        apply(&group, 0, &second).await.assert_error(Exit::Refused, "already applied");
    }
    assert_eq!((generation(&group).await, count_ceremony_keys(member).await), (first + 1, 0));
    locked::wait_settled(&mut group).await;
    locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    check_keys(&group, &[key]).await;
}

/// That group has the same recovery key.
async fn answer_of_another_group(group: &Group) -> String {
    let mut other = Group::prepare(&[SoftHsm]);
    for file in [PUBLIC_KEY, PRIVATE_KEY] {
        std::fs::copy(group.path(file), other.path(file)).expect("is copied");
    }
    locked::create_group(&mut other, 1).await;
    request(&other, 0, ROTATE).await.answer(group).await
}
