//! A change is executed once, whatever happens to the primary, and reaches every member before it is acknowledged.

use crate::harness::*;
use cryptoki_sys::CKR_OBJECT_HANDLE_INVALID;
use keyraft_client::objects::{create_request, created_rows};
use keyraft_core::domain::{AttributeType, AttributeValue, ObjectId};
use keyraft_core::limits::{ATTEMPT, MEMBER_DEAD};
use keyraft_core::mutant::Mutant;
use keyraft_jepsen_lite::sim::parts::PIN;
use keyraft_protocol::{
    Answer, Batch, BatchPart, ClientRequest, CompareAndSet, Condition, CoverageState, CreateMethod,
    FailureKind, ObjectRow, Persistence, Role, SlotAnswer, SlotCall, SlotName, SlotRequest,
};

pub fn creation(sequence: u64, label: &str) -> ClientRequest {
    operator_call(create_request(change_id(sequence), &AES, &labelled(label)).expect("is valid"))
}

pub fn created(answer: Answer) -> ObjectRow {
    let Answer::Operator { reply, .. } = answer else { panic!("{answer:?}") };
    created_rows(reply.answer, &AES, &labelled("")).expect("is created").remove(0)
}

/// Starts a member again. Then all have exactly these keys, and report that.
pub fn restart_and_compare(group: &mut Group, member: usize, keys: &[ObjectId]) {
    group.start(member);
    group.wait_in_sync();
    group.assert_usable(keys);
    group.assert_keys(keys);
    group.call(member, ClientRequest::Synchronize).expect("all members are equal");
    let coverage = group.call(member, ClientRequest::Coverage { after: None });
    let Ok(Answer::Coverage { rows, more: false }) = coverage else { panic!("{coverage:?}") };
    let states: Vec<_> = rows.into_iter().flat_map(|row| row.members).map(|cell| cell.state).collect();
    assert_eq!(states, vec![CoverageState::Present; 3 * keys.len()]);
}

/// Sends a request through a follower, and kills the primary at a failpoint. Returns that member, the answer, and
/// the answer to a repetition.
pub fn kill_primary_at(group: &mut Group, point: &str, request: ClientRequest) -> (usize, [Answer; 2]) {
    // After a member has returned, the leadership may just be passing to a better candidate.
    group.wait_until(|group| group.primary(0).is_some());
    let primary = group.primary(0).expect("is known");
    group.hold_at(point);
    let call = group.spawn(group.socket((primary + 1) % 3).call(request.clone()));
    group.wait_held_at(point);
    group.kill(primary);
    group.release(point);
    (primary, [group.finish(call), group.call((primary + 1) % 3, request)].map(|answer| answer.expect(point)))
}

#[test]
fn three_members_have_every_key_and_survive_the_loss_of_one() {
    scenario(3, |group| {
        // A creation that did not wait for this member would be answered before it has the key.
        group.machine(2).token.set_pause(4 * COMMIT);
        let key = group.create(1, "pay");
        assert!((0..3).all(|member| group.machine(member).token.copies().contains(&key)));
        group.assert_usable(&[key]);
        for (at, by) in (0..9).map(|pair| (pair / 3, pair % 3)) {
            let objects = group.socket(at).objects().at(Some(group.id(by)));
            let (_, member) = group.run(async move { encrypt(&objects, key).await }).expect("is forwarded");
            assert_eq!(member, Some(group.id(by)));
        }
        group.kill(0);
        let [meanwhile, deleted] = ["meanwhile", "deleted"].map(|label| group.create(1, label));
        group.delete(1, deleted);
        group.assert_usable(&[key, meanwhile]);
        restart_and_compare(group, 0, &[key, meanwhile]);
    });
}

#[test]
fn create_is_executed_once_wherever_the_primary_fails() {
    scenario(3, |group| {
        let mut keys = Vec::new();
        let points = "create.checked create.generated create.committed finalize.before finalize.after create.finalized";
        for (point, sequence) in points.split(' ').zip(1..) {
            let (killed, answers) = kill_primary_at(group, point, creation(sequence, point));
            let [first, repeated] = answers.map(created);
            assert_eq!(first, repeated, "{point}");
            group.assert_usable(&[first.object]);
            keys.push(first.object);
            restart_and_compare(group, killed, &keys);
        }
    });
}

#[test]
fn next_primary_finishes_a_creation_that_nobody_repeats() {
    regression(3, &[(Mutant::ResumeNothing, "the creation stays pending")], |group| {
        // Every member has applied the entry by then, so the next primary finds it pending when it is elected.
        group.hold_at("finalize.before");
        let _call = group.spawn(group.socket(0).call(creation(1, "left")));
        group.wait_held_at("finalize.before");
        group.kill(0);
        group.release("finalize.before");
        group.wait_until(|group| group.primary(1).is_some_and(|primary| primary != 0));
        group.advance(MEMBER_DEAD + ATTEMPT);
        assert_eq!(group.status(1).pending, 0, "the creation stays pending");
        let keys = group.find(1, labelled("left")).expect("has a quorum");
        assert_eq!(keys.len(), 1);
        restart_and_compare(group, 0, &keys);
    });
}

#[test]
fn delete_is_executed_once_wherever_the_primary_fails() {
    scenario(3, |group| {
        let points = "delete.checked delete.removed finalize.before finalize.after delete.finalized";
        for (point, sequence) in points.split(' ').zip(1..) {
            let deletion =
                SlotRequest::Destroy { change: change_id(sequence), object: group.create(0, point) };
            let (killed, _) = kill_primary_at(group, point, operator_call(deletion));
            group.assert_keys(&[]);
            restart_and_compare(group, killed, &[]);
        }
    });
}

/// Each caller wants three objects with the same label, unless that is in use.
#[test]
fn one_of_two_conditional_batches_is_created_wherever_the_primary_fails() {
    scenario(3, |group| {
        let points = ["create.generated", "create.committed", "finalize.before", "finalize.after"];
        for (point, round) in points.into_iter().zip(0..) {
            let mut template = labelled(point);
            template.insert(AttributeType::CLASS, AttributeValue::Number(cryptoki_sys::CKO_DATA));
            let condition =
                Condition { unused: [(AttributeType::LABEL, point.into())].into(), ..Condition::default() };
            let batch = Batch { parts: vec![BatchPart::Create(template); 3], condition };
            let primary = group.primary(0).expect("is known");
            group.hold_at(point);
            let calls = [1, 2].map(|caller| {
                let mut change = change_id(1);
                change.request.client.nonce = 2 * round + caller as u64;
                let by = Box::new(CreateMethod::Batch(batch.clone()));
                let request = SlotRequest::Create { change, keep: Persistence::Replicated, by };
                group.spawn(group.socket((primary + caller) % 3).call(operator_call(request)))
            });
            group.wait_held_at(point);
            group.kill(primary);
            group.release(point);
            let mut counts = calls.map(|call| {
                let Answer::Operator { reply, .. } = group.finish(call).expect(point) else {
                    panic!("{point}")
                };
                let SlotAnswer::Created(created) = reply.answer else { panic!("{point}") };
                created.len()
            });
            counts.sort_unstable();
            assert_eq!(counts, [0, 3], "{point}");
            group.start(primary);
            group.wait_in_sync();
            assert_eq!(group.find(primary, labelled(point)).map(|found| found.len()), Ok(3), "{point}");
        }
    });
}

/// One step of the creation takes as long as its caller waits.
#[test]
fn expired_create_is_dropped_only_before_it_is_proposed() {
    scenario(1, |group| {
        let points = [("create.checked", false), ("create.generated", false), ("create.committed", true)];
        for ((point, is_proposed), sequence) in points.into_iter().zip(1..) {
            let mut request = creation(sequence, point);
            request.set_time_left(ATTEMPT);
            group.hold_at(point);
            let call = group.spawn(group.socket(0).call(request));
            group.wait_held_at(point);
            group.advance(ATTEMPT);
            group.release(point);
            let key = group.finish(call).ok().map(|answer| created(answer).object);
            assert_eq!(key.is_some(), is_proposed, "{point}");
            group.assert_keys(key.as_slice());
        }
    });
}

#[test]
fn attribute_is_compared_and_set_atomically() {
    scenario(3, |group| {
        let object = group.create(0, "register");
        let request = |sequence, expected: &[u8], value: &[u8]| {
            ClientRequest::CompareAndSet(Box::new(CompareAndSet {
                request: change_id(sequence).request,
                watermark: 0,
                object,
                attribute: AttributeType::ID,
                expected: Some(AttributeValue::Bytes(expected.into())),
                value: AttributeValue::Bytes(value.into()),
                time_left_ms: 0,
            }))
        };
        let was_set = |answer| match answer {
            Ok(Answer::ComparedAndSet(was_set)) => was_set,
            other => panic!("{other:?}"),
        };
        // The result of a request never changes, whatever the current value is.
        let repeat_at = |group: &mut Group, at| {
            let requests = [request(1, b"", b"1"), request(2, b"0", b"2"), request(3, b"1", b"0")];
            assert_eq!(requests.map(|request| was_set(group.call(at, request))), [true, false, true]);
        };
        for at in 0..3 {
            repeat_at(group, at);
            let template = [(AttributeType::ID, AttributeValue::Bytes(b"0".into()))];
            assert_eq!(group.find(at, template.into()), Ok(vec![object]));
        }
        let rivals = (4..13u8).map(|n| group.socket(usize::from(n % 3)).call(request(n.into(), b"0", &[n])));
        let answers = group.run(futures::future::join_all(rivals));
        assert_eq!(answers.into_iter().map(was_set).filter(|was_set| *was_set).count(), 1);
        group.make_primary(1);
        repeat_at(group, 0);
        group.delete(0, object);
        repeat_at(group, 1);
        let error = group.call(0, request(13, b"0", b"1")).expect_err("was deleted");
        assert_eq!(error.kind, FailureKind::Pkcs11 { code: CKR_OBJECT_HANDLE_INVALID });
    });
}

#[test]
fn members_own_slot_has_a_key_once_its_creation_is_answered() {
    scenario(3, |group| {
        let ticket = group.run(group.socket(1).login(Role::User, PIN, 1)).expect("logs in");
        let own_call = move |request| {
            let call = SlotCall { slot: SlotName::Member, ..first_attempt(Some(&ticket), request) };
            ClientRequest::Slot(Box::new(call))
        };
        let requests = [SlotRequest::Read, |object| SlotRequest::Destroy { change: change_id(2), object }];
        for request in requests {
            let (primary, follower, own_call) = (group.socket(0), group.socket(1), own_call.clone());
            let answer = group.run(async move {
                let key = primary.create("new".into()).await.expect("is created");
                follower.call(own_call(request(key))).await
            });
            answer.expect("has the key");
        }
        let unknown = group.call(1, own_call(SlotRequest::Read(ObjectId(1000)))).expect_err("does not exist");
        assert_eq!(unknown.kind, FailureKind::Pkcs11 { code: CKR_OBJECT_HANDLE_INVALID });
    });
}
