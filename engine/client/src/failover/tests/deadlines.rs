//! The error of a call whose deadline passes during an attempt.

use super::*;

const WORKING: Script = Works(Duration::MAX);

/// The kind of the error that a call returns if each attempt has less than its full time.
fn failure_after(script: Script, request: ClientRequest) -> Option<FailureKind> {
    failure_within(limits::MEMBER_DEAD, script, request)
}

/// The kind of the error that a call returns. None if it reached no member.
fn failure_within(timeout: Duration, script: Script, request: ClientRequest) -> Option<FailureKind> {
    let client = GroupClient::new(ScriptedIo::new(&[script]), ClientOptions::new(1, timeout));
    failure_of(run(client.call(request, CallClass::Signing)))
}

#[test]
fn attempt_cut_short_keeps_the_error_of_the_one_before() {
    for last in [&Silent, &WORKING] {
        let failure = failure_after(NoQuorumThen(last), signature_request(1));
        assert_eq!(failure, Some(FailureKind::NoQuorum), "{last:?}");
    }
}

#[test]
fn attempt_with_its_full_time_replaces_the_error() {
    let failure = failure_within(limits::ATTEMPT * 2, NoQuorumThen(&WORKING), signature_request(1));
    assert_eq!(failure, Some(FailureKind::Deadline));
}

/// The member may still execute the last attempt, so the earlier refusal must not be the result.
#[test]
fn change_cut_short_stays_in_doubt() {
    let failure = failure_after(NoQuorumThen(&Silent), destroy_request());
    assert_eq!(failure, Some(FailureKind::Deadline));
}

#[test]
fn member_that_works_until_the_deadline_was_reached() {
    assert_eq!(failure_after(WORKING, signature_request(1)), Some(FailureKind::Deadline));
}

#[test]
fn member_that_never_responds_was_not_reached() {
    assert_eq!(failure_after(Silent, signature_request(1)), None);
}

#[test]
fn error_of_a_member_that_has_gone_since_is_not_returned() {
    assert_eq!(failure_after(NoQuorumThen(&Gone), signature_request(1)), None);
}

/// With the options that the module takes from a `client.toml` without `timeout_ms`.
#[test]
fn call_without_any_member_ends_at_the_default_timeout() {
    let config =
        crate::config::parse("[[group]]\nsockets = ['/a', '/b', '/c']", "/".as_ref()).expect("is valid");
    for script in [Gone, Silent] {
        for class in [CallClass::Signing, CallClass::Search, CallClass::Slow] {
            let client = GroupClient::new(ScriptedIo::new(&[script; 3]), config.groups[0].client_options());
            let start = Clock.now();
            assert_eq!(failure_of(run(client.call(signature_request(1), class))), None);
            assert_eq!(Clock.now() - start, Duration::from_secs(20), "{script:?} {class:?}");
        }
    }
}
