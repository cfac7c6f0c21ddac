//! The slots of partitions, with many grants and without members.

use super::start::{answer, granted};
use super::*;
use crate::config::Config;
use crate::module::info;
use crate::module::{Module, random};
use crate::slot::FIRST_INFO_TIMEOUT;
use crate::slot::group_slots::{GroupSlots, LIST_REFRESH_TIMEOUT};
use cryptoki_sys::{CKF_SERIAL_SESSION, CKM_ECDSA, CKR_SLOT_ID_INVALID, CKR_TOKEN_NOT_PRESENT, CKU_USER};
use keyraft_client::clock::Clock;
use keyraft_client::domain::PartitionId;
use keyraft_client::protocol::FailureKind;

const THOUSAND: Behaviour = Behaviour::Answers(|request| match request {
    SlotRequest::Partitions => granted(1..=1000),
    request => answer(request),
});

fn module(members: &[SimulatedMember]) -> Module {
    let groups = vec![GroupConfig { timeout: Duration::from_secs(2), ..group(members) }];
    Module::new(&Config { groups, ..Config::default() })
}

#[test]
fn a_thousand_tokens_are_listed_with_one_call_and_inherited_by_a_child() {
    let members = [SimulatedMember::new(THOUSAND)];
    let parent = module(&members);
    let slots = parent.slots(true, true);
    assert_eq!(slots, Vec::from_iter((1..=1000).map(|id| PartitionId(id).slot_id())));
    assert_eq!(parent.slots(true, false), slots);
    let check_tokens = |module: &Module| {
        for (slot, id) in slots.iter().zip(1..) {
            module.slot(*slot).expect("exists").set_info_expiry(Clock.now() + Duration::from_secs(3600));
            let token = info::token(module, *slot).expect("is known");
            assert_eq!(token.label.trim_ascii_end(), format!("p{id}").as_bytes());
            assert_eq!(token.serialNumber, format!("{id:016x}").as_bytes());
            info::mechanism(module, *slot, CKM_ECDSA).expect("is shared");
        }
    };
    check_tokens(&parent);
    assert_eq!(members[0].calls(), 1);
    assert_eq!(parent.slot(PartitionId(1001).slot_id()).err(), Some(Rv(CKR_SLOT_ID_INVALID)));

    members[0].set_behaviour(Behaviour::Gone);
    let child = module(&members);
    child.inherit(&parent);
    assert_eq!(child.slots(true, true), slots);
    check_tokens(&child);
}

#[test]
fn a_login_to_a_partition_waits_for_a_member_and_for_its_grant() {
    let members = [SimulatedMember::new(THOUSAND)];
    let (earlier, module) = (module(&members), module(&members));
    let open =
        |module: &Module| module.open_session(PartitionId(7).slot_id(), CKF_SERIAL_SESSION).expect("opens");
    earlier.login(open(&earlier), CKU_USER, Some(b"1234")).expect("logs in");
    module.inherit_memories(&earlier.memories(false));
    members[0].set_behaviour(Behaviour::Fails(&FailureKind::NoQuorum));
    let handle = open(&module);
    module.login(handle, CKU_USER, Some(b"1234")).expect("is pending");
    assert_eq!(module.slots(true, true), [0]);
    let session = module.session(handle).expect("is open");
    members[0].set_behaviour(Behaviour::Fails(&FailureKind::Pkcs11 { code: CKR_TOKEN_NOT_PRESENT }));
    assert_eq!(random(&session, 1).err(), Some(Rv(CKR_TOKEN_NOT_PRESENT)));
    assert!(!session.slot.is_present());
    members[0].set_behaviour(THOUSAND);
    session.slot.read(ObjectId(1)).expect("is answered");
    assert!(session.slot.client.ticket().is_some());
    assert_eq!(module.slots(true, false), [0], "the count that the program has is still right");
    assert_eq!(module.slots(true, false).len(), 1000, "a list from an outage does not last");
}

#[test]
fn a_group_that_refuses_the_list_has_one_slot() {
    let members = [SimulatedMember::new(Behaviour::Fails(&FailureKind::Refused))];
    let module = module(&members);
    assert_eq!(module.slots(true, true), [0]);
    assert_eq!(module.slot(PartitionId(1).slot_id()).err(), Some(Rv(CKR_SLOT_ID_INVALID)));
}

#[test]
fn late_and_repeated_lists_wait_briefly_and_shorten_the_wait_for_the_token() {
    let members = [SimulatedMember::new(Behaviour::Fails(&FailureKind::NoQuorum))];
    let slots =
        GroupSlots::of_config(&Config { groups: vec![group(&members)], ..Config::default() }).remove(0);
    let longest_timeout = || members[0].calls.lock().drain(..).max().expect("was asked");
    for time_left in [Duration::ZERO, FIRST_INFO_TIMEOUT] {
        assert_eq!(slots.list(true, Clock.now() + time_left).len(), 1);
    }
    assert!(longest_timeout() <= LIST_REFRESH_TIMEOUT);
    members[0].set_behaviour(Behaviour::Answers(answer));
    assert!(slots.default.refresh_group_info().is_ok());
    assert!(longest_timeout() + LIST_REFRESH_TIMEOUT * 2 <= FIRST_INFO_TIMEOUT);
}
