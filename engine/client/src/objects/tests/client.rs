use super::*;
use keyraft_core::domain::{AttributeValue, GroupId, KeyAlgorithm};
use keyraft_protocol::{PinState, SlotInfo, SlotReply};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 128 };

/// The result of a future that does not wait.
fn poll_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the future is pending"),
    }
}

/// A group with the objects 1 to 200 except 7. It records all requests, and never answers deletions of object 1.
#[derive(Default)]
struct Group(Mutex<Vec<OperatorCall>>);

fn record(object: ObjectId) -> AttributeRecord {
    let id = AttributeValue::Bytes(object.0.to_be_bytes().to_vec());
    AttributeRecord {
        class: ObjectClass::SecretKey,
        algorithm: Some(AES),
        attributes: [(AttributeType::CLASS, AttributeValue::Number(4)), (AttributeType::ID, id)].into(),
    }
}

fn answer(request: &SlotRequest) -> Result<SlotAnswer, ApiError> {
    let exists = |object: &ObjectId| (1..=200).contains(&object.0) && object.0 != 7;
    let pin = PinState { set: true, tries: 0, tries_max: 3 };
    Ok(match request {
        SlotRequest::Info => SlotAnswer::Info(Box::new(SlotInfo {
            group: GroupId([1; 8]),
            label: String::new(),
            applied: LogIndex(40),
            mechanisms: Vec::new(),
            fences: false,
            login: keyraft_core::domain::LoginMethod::Pin,
            user_pin: pin,
            so_pin: pin,
            member: None,
        })),
        SlotRequest::Find { after, .. } => {
            let from = after.map_or(1, |after| after.0 + 1);
            SlotAnswer::Found { objects: (from..=200).take(150).map(ObjectId).collect(), more: from == 1 }
        }
        SlotRequest::ReadAhead { object, next } if exists(object) => {
            let objects = [*object].into_iter().chain(next.iter().copied()).filter(exists);
            SlotAnswer::Records(objects.map(|object| (object, record(object))).collect())
        }
        SlotRequest::Read(object) if exists(object) => SlotAnswer::Record(Box::new(record(*object))),
        SlotRequest::Destroy { .. } => SlotAnswer::Done,
        _ => return Err(ApiError::pkcs11(0x82, "there is no such object")),
    })
}

impl SendRequest for Group {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let ClientRequest::Operator(call) = request else { panic!("{request:?}") };
        let answer = answer(&call.request);
        if matches!(call.request, SlotRequest::Destroy { object: ObjectId(1), .. }) {
            self.0.lock().expect("no panic").push(*call);
            return std::future::pending().await;
        }
        let index = LogIndex(call.seen.0 + 50);
        self.0.lock().expect("no panic").push(*call);
        Ok(Answer::Operator { by: MemberId(2), reply: Box::new(SlotReply::new(index, answer?)) })
    }
}

#[test]
fn changes_are_numbered_and_the_watermark_waits_for_open_ones() {
    let client = ObjectClient::new(Group::default(), 9);
    let mut pending = Box::pin(client.delete(ObjectId(1)));
    assert!(pending.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(poll_once(client.delete(ObjectId(2))), Ok(()));
    drop(pending);
    assert_eq!(poll_once(client.delete(ObjectId(3))), Ok(()));
    let calls = client.requests.0.lock().expect("no panic");
    let changes = calls.iter().filter_map(|call| match &call.request {
        SlotRequest::Destroy { change, .. } => Some((change.request, change.watermark)),
        _ => None,
    });
    let request = |sequence| RequestId { client: ClientId { born: LogIndex(40), nonce: 9 }, sequence };
    assert_eq!(changes.collect::<Vec<_>>(), [(request(1), 1), (request(2), 1), (request(3), 3)]);
    let seen: Vec<u64> = calls.iter().map(|call| call.seen.0).collect();
    assert_eq!(seen, [0, 50, 50, 100], "each call knows the index of the last answer");
}

#[test]
fn list_reads_many_objects_with_few_calls() {
    let client = ObjectClient::new(Group::default(), 9).at(Some(MemberId(2)));
    let (rows, more) = poll_once(client.list(&Attributes::new(), usize::MAX)).expect("is answered");
    assert!(rows.len() == 199 && !more && rows.is_sorted_by_key(|row| row.object));
    assert!(rows.iter().all(|row| !row.attributes.contains_key(&AttributeType::CLASS)));
    let calls = client.requests.0.lock().expect("no panic").len();
    assert_eq!(calls, 2 + 150usize.div_ceil(limits::READ_AHEAD_MAX) + 1);
    for (max, expected) in [(0, (0, true)), (5, (5, true)), (150, (150, true)), (199, (199, false))] {
        let listed = poll_once(client.list(&Attributes::new(), max)).map(|(rows, more)| (rows.len(), more));
        assert_eq!(listed, Ok(expected), "{max}");
    }
}

#[test]
fn missing_object_is_reported_as_not_found() {
    let client = ObjectClient::new(Group::default(), 9);
    assert_eq!(poll_once(client.read(ObjectId(8))).map(|row| row.class), Ok(ObjectClass::SecretKey));
    assert_eq!(poll_once(client.read(ObjectId(7))).expect_err("does not exist").kind, FailureKind::NotFound);
}
