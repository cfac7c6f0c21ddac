use super::*;
use cryptoki_sys::{CKR_PIN_INCORRECT, CKR_USER_NOT_LOGGED_IN};
use keyraft_core::domain::{AttributeValue, GroupId, KeyAlgorithm, LogIndex, RequestId};
use keyraft_protocol::{PinState, Principal, Role, SlotInfo, SlotReply, Ticket};
use std::pin::pin;
use std::sync::Mutex;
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

/// A group with logins. It records each call with the number of its ticket, and fails the calls in `failures`.
#[derive(Default)]
struct Logins {
    calls: parking_lot::Mutex<Vec<String>>,
    failures: Vec<(usize, FailureKind)>,
}

impl SendRequest for Logins {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let ClientRequest::Slot(call) = request else { panic!("{request:?}") };
        let name: String =
            format!("{:?}", call.request).chars().take_while(char::is_ascii_alphabetic).collect();
        let mut calls = self.calls.lock();
        calls.push(name + &call.ticket.map(|ticket| ticket.client.nonce.to_string()).unwrap_or_default());
        if let Some((_, kind)) = self.failures.iter().find(|(number, _)| *number == calls.len()) {
            return Err(ApiError::new(kind.clone(), "as scripted"));
        }
        // A ticket has the number of the call that received it.
        let client = ClientId { born: LogIndex(1), nonce: calls.len() as u64 };
        let answer = match &call.request {
            SlotRequest::Login { .. } | SlotRequest::Renew => {
                SlotAnswer::Ticket(Ticket { client, who: Principal::default(), role: Role::User, pin: None })
            }
            request => answer(request)?,
        };
        Ok(Answer::Slot(Box::new(SlotReply::new(LogIndex(1), answer))))
    }
}

/// A client as the library creates it.
fn user(failures: &[(usize, FailureKind)]) -> ObjectClient<Logins> {
    let group = Logins { failures: failures.to_vec(), ..Logins::default() };
    ObjectClient::new(group, 9).with_pin(SecretBytes(b"1234".to_vec().into()))
}

fn read(client: &ObjectClient<Logins>) -> Result<(), FailureKind> {
    poll_once(client.read(ObjectId(1))).map(drop).map_err(|failure| failure.kind)
}

#[test]
fn old_login_ticket_is_renewed_once() {
    let like_module = ObjectClient { session: Arc::default(), ..user(&[]) };
    poll_once(like_module.session.log_in(&like_module, Role::User, b"1234")).expect("logs in");
    for (client, last) in
        [(like_module, "Read5"), (user(&[]), "Read5"), (user(&[(5, FailureKind::Busy)]), "Read2")]
    {
        assert_eq!(read(&client), Ok(()));
        client.session.backdate_ticket();
        assert_eq!([read(&client), read(&client)], [Ok(()), Ok(())]);
        assert_eq!(*client.requests.calls.lock(), ["Info", "Login", "Read2", "Read2", "Renew2", last]);
    }
}

#[test]
fn kept_pin_replaces_a_rejected_ticket_until_it_is_wrong() {
    let [rejected, wrong] =
        [CKR_USER_NOT_LOGGED_IN, CKR_PIN_INCORRECT].map(|code| FailureKind::Pkcs11 { code });
    let client = user(&[(3, rejected.clone()), (6, rejected), (7, wrong.clone())]);
    assert_eq!([read(&client), read(&client), read(&client)], [Ok(()), Err(wrong.clone()), Err(wrong)]);
    assert_eq!(*client.requests.calls.lock(), ["Info", "Login", "Read2", "Login", "Read4", "Read4", "Login"]);
}

#[test]
fn client_that_the_group_has_dropped_gets_a_new_identity() {
    let client = user(&[(3, FailureKind::Expired)]);
    assert_eq!(poll_once(client.delete(ObjectId(2))), Ok(()));
    assert_eq!(*client.requests.calls.lock(), ["Info", "Login", "Destroy2", "Info", "Destroy2"]);
}

/// A member without a quorum, whose only object is a certificate with the id 1.
struct Isolated;

impl SendRequest for Isolated {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let ClientRequest::Slot(call) = &request else { panic!("{request:?}") };
        let SlotRequest::Find { template, .. } = &call.request else {
            return Logins::default().send(request).await;
        };
        let is_match = *template == [(AttributeType::ID, AttributeValue::Bytes(vec![1]))].into();
        let found =
            SlotAnswer::Found { objects: Vec::from_iter(is_match.then_some(ObjectId(1))), more: false };
        Ok(Answer::Slot(Box::new(SlotReply { may_be_stale: true, ..SlotReply::new(LogIndex(1), found) })))
    }
}

#[test]
fn unconfirmed_search_for_a_key_fails_only_if_no_object_has_its_name() {
    let client = ObjectClient::new(Isolated, 9).with_pin(SecretBytes(b"1234".to_vec().into()));
    let find = |class: ObjectClass, id| {
        let class = (AttributeType::CLASS, AttributeValue::Number(class.number()));
        let template = [class, (AttributeType::ID, AttributeValue::Bytes(vec![id]))].into();
        poll_once(client.find(&template, None)).map(|(found, _)| found.len()).map_err(|failure| failure.kind)
    };
    assert_eq!(find(ObjectClass::PrivateKey, 2), Err(FailureKind::NoQuorum));
    assert_eq!([find(ObjectClass::PrivateKey, 1), find(ObjectClass::Certificate, 2)], [Ok(0), Ok(0)]);
}

#[test]
fn id_of_a_deleted_object_works_again_once_a_quorum_has_found_it() {
    let client = user(&[(3, FailureKind::NotFound)]);
    assert_eq!([read(&client), read(&client), read(&client)], [Err(FailureKind::NotFound), Ok(()), Ok(())]);
    assert_eq!(*client.requests.calls.lock(), ["Info", "Login", "Read2", "Read2", "Find2", "Read2", "Read2"]);
}

#[test]
fn one_answer_to_info_serves_the_first_calls_on_every_way() {
    let client = poll_once(user(&[]).remembering_with_process()).expect("learns the group");
    for _ in 0..2 {
        poll_once(client.through(&client.requests).read(ObjectId(1))).expect("reads");
    }
    assert_eq!(*client.requests.calls.lock(), ["Info", "Login", "Read2", "Read2"]);
}
