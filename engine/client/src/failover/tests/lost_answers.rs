//! The result of a change if the answer to an attempt was lost.

use super::*;
use keyraft_protocol::Role;

/// A member that loses contact with the primary returns an error at its deadline, although the forwarded
/// request may still be executed.
#[test]
fn attempt_abandoned_by_a_member_is_reported() {
    let client = round_robin(&[Fails(&FailureKind::Deadline)]);
    let result = client.sign(1);
    assert!(matches!(result.answer, Err(GroupCallError::Failed(_))) && result.answer_lost);
    client.set_script(0, Fails(&FailureKind::Refused));
    assert!(!client.sign(1).answer_lost, "nothing was started");
}

/// One member refuses a change that another one may still execute. The caller must not receive an error that
/// means that it failed.
#[test]
fn refusal_after_a_lost_attempt_is_not_final() {
    let failure_after = |first, request| {
        let client = ordered(&[Fails(first), Fails(&FailureKind::Refused)], Clusters::single(2));
        let result = run(client.call(request, CallClass::Slow));
        assert_eq!(client.take_counts(), [1, 1]);
        (result.answer_lost, failure_of(result))
    };
    assert_eq!(failure_after(&FailureKind::Deadline, destroy_request()), (true, Some(FailureKind::Deadline)));
    assert_eq!(failure_after(&FailureKind::Busy, destroy_request()), (false, Some(FailureKind::Refused)));
    // A login changes nothing, so "wrong PIN" is final.
    let (role, pin, attempt) = (Role::User, SecretBytes(vec![1].into()), REQUEST_ID);
    let login = slot(SlotRequest::Login { role, pin, attempt });
    assert_eq!(failure_after(&FailureKind::Deadline, login), (true, Some(FailureKind::Refused)));
}
