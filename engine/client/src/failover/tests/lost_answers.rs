//! The result of a change if the answer to an attempt was lost.

use super::*;
use keyraft_protocol::Role;

/// The caller must know this, so that it does not repeat the change with another id.
#[test]
fn attempt_lost_on_a_kept_connection_is_reported() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(IMMEDIATE)];
    let client =
        new_client(&members, ClientOptions { timeout: Duration::from_millis(300), ..options(&members) });
    timed_request(&client);
    std::fs::remove_file(&members[0].path).expect("exists");
    assert!(
        !client.request_detailed(signature_request(1), CallClass::Slow).answer_lost,
        "the connection is kept"
    );
    members[0].set_behaviour(Behaviour::HangsUp);
    let result = client.request_detailed(signature_request(1), CallClass::Slow);
    assert!(matches!(result.answer, Err(GroupCallError::Unreachable)) && result.answer_lost);
}

/// A member that loses contact with the primary returns an error at its deadline, although the forwarded
/// request may still be executed.
#[test]
fn attempt_abandoned_by_a_member_is_reported() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(Behaviour::Fails(&FailureKind::Deadline))];
    let client =
        new_client(&members, ClientOptions { timeout: Duration::from_millis(300), ..options(&members) });
    let result = client.request_detailed(signature_request(1), CallClass::Slow);
    assert!(matches!(result.answer, Err(GroupCallError::Failed(_))) && result.answer_lost);
    members[0].set_behaviour(Behaviour::Fails(&FailureKind::Refused));
    assert!(
        !client.request_detailed(signature_request(1), CallClass::Slow).answer_lost,
        "nothing was started"
    );
}

/// One member refuses a change that another one may still execute. The caller must not receive an error that
/// means that it failed.
#[test]
fn refusal_after_a_lost_attempt_is_not_final() {
    let _lock = TEST_LOCK.lock();
    let kinds = [&FailureKind::Deadline, &FailureKind::Refused];
    let members = kinds.map(|kind| SimulatedMember::new(Behaviour::Fails(kind)));
    let (timeout, ranking) = (Duration::from_millis(1500), Ranking::RoundRobin);
    let client = new_client(&members, ClientOptions { timeout, ranking, ..options(&members) });
    let mut lost = 0;
    for _ in 0..4 {
        let result = client.request_detailed(destroy_request(), CallClass::Slow);
        let Err(GroupCallError::Failed(failure)) = result.answer else { panic!("the refusal is returned") };
        let expected = if result.answer_lost { FailureKind::Deadline } else { FailureKind::Refused };
        assert_eq!(failure.kind, expected, "{failure}");
        lost += u32::from(result.answer_lost);
    }
    assert!(lost > 0, "every call started with the member that refuses");
    // A login changes nothing, so "wrong PIN" is final.
    let (role, pin, attempt) = (Role::User, SecretBytes(vec![1].into()), REQUEST_ID);
    let login = slot(SlotRequest::Login { role, pin, attempt });
    for _ in 0..4 {
        let result = client.request_detailed(login.clone(), CallClass::Slow);
        assert!(
            matches!(result.answer, Err(GroupCallError::Failed(failure)) if failure.kind == FailureKind::Refused)
        );
    }
}
