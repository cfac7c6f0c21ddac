//! Programs ask for the token's information several times before they log in. The module asks a member once.

use super::*;
use crate::config::Config;
use crate::module::Module;
use crate::module::info;
use crate::module::search::find_init;
use crate::operation::{KeyedOperation, OperationKind};
use crate::output::OutputBuffer;
use crate::slot::Slot;
use crate::slot::object::Object;
use cryptoki_sys::{CKF_SERIAL_SESSION, CKF_SIGN, CKM_ECDSA, CKU_USER};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{
    AttributeRecord, AttributeType, AttributeValue, ClientRole, GroupId, LoginMethod, Mechanism,
    MechanismInfo, ObjectClass, PartitionId,
};
use keyraft_client::limits;
use keyraft_client::protocol::{FailureKind, GrantedPartition, PinState, SlotInfo, Ticket};

/// The list of these partitions, labelled p1, p2 and so on.
pub(super) fn granted(ids: impl Iterator<Item = u32>) -> SlotAnswer {
    let SlotAnswer::Info(mut info) = answer(SlotRequest::Info) else { panic!("no information") };
    let partition = |id| {
        let (label, mechanisms) = (format!("p{id}"), std::mem::take(&mut info.mechanisms));
        let name = label.parse().expect("is a name");
        let token = Some(SlotInfo { label, mechanisms, member: None, ..*info });
        GrantedPartition { id: PartitionId(id), name, role: ClientRole::User, token }
    };
    SlotAnswer::Partitions(ids.map(partition).collect())
}

pub(super) fn answer(request: SlotRequest) -> SlotAnswer {
    let pin = PinState { set: true, tries: 0, tries_max: 3 };
    match request {
        SlotRequest::Info => SlotAnswer::Info(Box::new(SlotInfo {
            group: GroupId(Default::default()),
            label: "test".into(),
            applied: LogIndex(1),
            mechanisms: vec![MechanismInfo {
                number: CKM_ECDSA,
                min_key: 256,
                max_key: 521,
                flags: CKF_SIGN,
            }],
            fences: false,
            login: LoginMethod::Pin,
            user_pin: pin,
            so_pin: pin,
            member: None,
        })),
        SlotRequest::Partitions => granted(0..1),
        SlotRequest::Login { role, attempt, .. } => {
            SlotAnswer::Ticket(Ticket { client: attempt.client, who: Principal::default(), role, pin: None })
        }
        SlotRequest::Read(_) => SlotAnswer::Record(Box::new(AttributeRecord {
            class: ObjectClass::PrivateKey,
            algorithm: None,
            attributes: [(AttributeType::SIGN, AttributeValue::Bool(true))].into(),
        })),
        request => panic!("{request:?}"),
    }
}

/// A module that has read the token's information, which does not expire during the test.
fn started_module(members: &[SimulatedMember]) -> Module {
    let module = Module::new(&Config { groups: vec![group(members)], ..Config::default() });
    assert_eq!(module.slots(true, true), [0]);
    module.slot(0).expect("exists").set_info_expiry(Clock.now() + Duration::from_secs(3600));
    module
}

#[test]
fn new_process_needs_one_call_for_information_and_one_to_log_in() {
    let members = [SimulatedMember::new(Behaviour::Answers(answer))];
    let module = started_module(&members);
    info::slot(&module.slot(0).expect("exists"));
    info::token(&module, 0).expect("is known");
    info::mechanism(&module, 0, CKM_ECDSA).expect("is known");
    let session = module.open_session(0, CKF_SERIAL_SESSION).expect("opens");
    assert_eq!(members[0].calls(), 1);
    module.login(session, CKU_USER, Some(b"1234")).expect("logs in");
    assert_eq!(members[0].calls(), 2);
    info::token(&module, 0).expect("is answered");
    assert_eq!(members[0].calls(), 3, "a login changes the state of the PIN");
}

#[test]
fn expired_information_is_requested_again() {
    let members = [SimulatedMember::new(Behaviour::Answers(answer))];
    let module = started_module(&members);
    module.slot(0).expect("exists").set_info_expiry(Clock.now());
    info::token(&module, 0).expect("is answered");
    assert_eq!(members[0].calls(), 2);
}

/// While the member fails, all attempts of `call` count down a single timeout, apart from a last quick request.
fn check_one_timeout(member: &SimulatedMember, timeout: Duration, call: impl FnOnce()) {
    member.set_behaviour(Behaviour::Fails(&FailureKind::NoQuorum));
    member.calls.lock().clear();
    call();
    let mut left = member.calls.lock().clone();
    left.retain(|left| *left > crate::slot::QUICK_INFO_TIMEOUT);
    assert!(left[0] <= timeout && left.iter().rev().is_sorted(), "{left:?}");
}

#[test]
fn known_information_is_awaited_briefly_and_once_even_after_a_fork() {
    let members = [SimulatedMember::new(Behaviour::Answers(answer))];
    let module = started_module(&members);
    let (parent, child) = (module.slot(0).expect("exists"), Slot::new(&group(&members)));
    parent.set_info_expiry(Clock.now());
    check_one_timeout(&members[0], limits::TOKEN_INFO, || {
        info::token(&module, 0).expect("is known");
        info::token(&module, 0).expect("is known");
        child.inherit(&parent);
        assert!(child.refresh_group_info().is_ok());
    });
}

#[test]
fn signatures_and_searches_fail_after_one_timeout() {
    let (members, timeout) = ([SimulatedMember::new(Behaviour::Answers(answer))], Duration::from_secs(2));
    let groups = vec![GroupConfig { timeout, ..group(&members) }];
    let module = Module::new(&Config { groups, ..Config::default() });
    let session =
        module.open_session(0, CKF_SERIAL_SESSION).and_then(|handle| module.session(handle)).expect("opens");
    let (key, ecdsa) = (Object::Replicated(ObjectId(1)), Mechanism::plain(CKM_ECDSA));
    let mut sign = KeyedOperation::begin(&session.slot, OperationKind::Sign, key, ecdsa).expect("begins");
    check_one_timeout(&members[0], timeout, || {
        assert!(sign.single(&session.slot, &[7; 32], OutputBuffer::Bytes(64)).is_err());
    });
    let unknown = [(AttributeType::LABEL, AttributeValue::Bytes(b"unknown".to_vec()))];
    check_one_timeout(&members[0], timeout, || assert!(find_init(&session, unknown.into()).is_err()));
}
