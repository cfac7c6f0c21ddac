use super::*;
use crate::{admit, may_send};
use cryptoki_sys::{CKM_AES_CBC, CKR_MECHANISM_INVALID, CKR_TOKEN_NOT_PRESENT};
use keyraft_protocol::{
    Change, ClientRequest, DomainChange, FailureKind, KeyManagement, KeyRef, MemberRequest, OperatorCall,
    Request, SecretBytes,
};

fn local(uid: u32) -> Caller {
    Caller::Local { uid, pid: None, is_operator: uid == 0 }
}

fn ann() -> Caller {
    Caller::Operator(name("ann"), Fingerprint([8; 32]))
}

fn slot(request: SlotRequest) -> ClientRequest {
    ClientRequest::Slot(Box::new(SlotCall::new(request)))
}

fn as_operator(request: SlotRequest) -> ClientRequest {
    ClientRequest::Operator(Box::new(OperatorCall {
        at: None.into(),
        seen: LogIndex(0),
        request,
        time_left_ms: 0,
    }))
}

fn sign(mechanism: u64) -> SlotRequest {
    let (key, data) = (KeyRef::Object(ObjectId(1)), SecretBytes(vec![0; 32].into()));
    SlotRequest::Use { key, kind: UseKind::Sign, mechanism: Mechanism::plain(mechanism), data }
}

fn destroy() -> SlotRequest {
    let change =
        Change { request: RequestId { client: ticket(Role::User).client, sequence: 1 }, watermark: 0 };
    SlotRequest::Destroy { change, object: ObjectId(1) }
}

#[test]
fn each_kind_of_caller_sends_only_its_requests() {
    let state = group();
    let requests = [
        ClientRequest::Status,
        slot(sign(CKM_ECDSA)),
        ClientRequest::FixedMember,
        ClientRequest::Clients,
        ClientRequest::Activity,
        ClientRequest::CoverageGaps,
        as_operator(SlotRequest::Info),
        as_operator(sign(CKM_ECDSA)),
        ClientRequest::RemoveMember(MemberId(2)),
        ClientRequest::ChangeDomain(DomainChange::Remove("test".into())),
    ];
    for (caller, expected) in [
        (Caller::Program(5), "yyyyyyyyyy"),
        (local(0), "yyyyyyyyyy"),
        (ann(), "yyyyyyyyy-"),
        (Caller::Operator(name("bob"), Fingerprint([9; 32])), "y-yyyyy---"),
        (Caller::Application(name("web")), "yyy-------"),
        (Caller::Kmip(name("web")), "yyy-------"),
        (local(5), "yy--------"),
        (Caller::Operator(name("ann"), TLS), "----------"),
        (Caller::Member(MemberId(1)), "----------"),
        (Caller::Recovering(MemberId(1)), "----------"),
        (Caller::Unproven, "----------"),
    ] {
        let mark = |request: &ClientRequest| match admit(&state, &caller, &mut request.clone()) {
            Ok(_) => 'y',
            Err(refusal) if refusal.kind == FailureKind::Forbidden => '-',
            Err(_) => '?',
        };
        assert_eq!(String::from_iter(requests.iter().map(mark)), expected, "{caller:?}");
        let is_member = matches!(caller, Caller::Member(_));
        assert_eq!(may_send(&caller, &Request::Member(MemberRequest::ReadIndex)), is_member, "{caller:?}");
    }
}

#[test]
fn no_client_can_claim_to_be_an_operator_or_a_kmip_client() {
    let (web, kmip) = (Caller::Application(name("web")), Caller::Kmip(name("web")));
    for (caller, who, passed_on) in [
        (web.clone(), "client:web", web),
        (kmip.clone(), "client:web", kmip.clone()),
        (local(0), "uid:0", Caller::SlotUser),
        (ann(), "operator:ann", Caller::SlotUser),
    ] {
        for process in [7, u64::MAX] {
            let forged = SlotCall { who: Principal::operator(), process, ..SlotCall::new(SlotRequest::Info) };
            let mut request = ClientRequest::Slot(Box::new(forged));
            admit(&group(), &caller, &mut request).expect("may use the slot");
            let ClientRequest::Slot(call) = request else { panic!("{request:?}") };
            assert_eq!((call.who.0.as_str(), &Caller::of_call(&call)), (who, &passed_on));
            assert_eq!(call.process == u64::MAX, caller == kmip, "older members believe this number");
        }
    }
}

#[test]
fn partition_comes_before_the_login_and_the_login_before_the_mechanism() {
    let refusal = |partition, request, ticket, is_valid| {
        let (who, slot) = (Principal::of_user(5), PartitionId(partition).into());
        let call = SlotCall { who, slot, ticket, ..SlotCall::new(request) };
        decide(&Caller::SlotUser, &call, is_valid).err().map(|refusal| match refusal {
            Refusal::Partition(failure) => ("partition", failure.ckr()),
            Refusal::ChangeWithoutLogin(failure) => ("change", failure.ckr()),
            Refusal::Call(failure) => ("call", failure.ckr()),
        })
    };
    let user = || Some(ticket(Role::User));
    assert_eq!(refusal(1, sign(CKM_AES_CBC), user(), false), Some(("partition", CKR_TOKEN_NOT_PRESENT)));
    assert_eq!(refusal(0, sign(CKM_AES_CBC), user(), false), Some(("call", CKR_USER_NOT_LOGGED_IN)));
    assert_eq!(refusal(0, sign(CKM_AES_CBC), user(), true), Some(("call", CKR_MECHANISM_INVALID)));
    assert_eq!(refusal(0, sign(CKM_ECDSA), user(), true), None);
    assert_eq!(refusal(0, destroy(), None, true), Some(("change", CKR_USER_NOT_LOGGED_IN)));
    assert_eq!(refusal(0, destroy(), user(), true), None);
    assert_eq!(refusal(0, SlotRequest::Info, user(), false), None, "an ended login does not hide the token");
}

#[test]
fn only_an_operator_that_asks_as_one_needs_no_login_and_manages_keys() {
    let facts = Facts { member: MemberId(1), now: 0, is_delegated: false, verify_ticket: &|_, _| Ok(()) };
    for caller in [Caller::AnyOperator, ann(), local(0), local(5), Caller::Application(name("web"))] {
        let call = |request| SlotCall { who: caller.principal(), ..SlotCall::new(request) };
        let is_operator = caller == Caller::AnyOperator;
        let signature = call(sign(CKM_ECDSA));
        let permit = decide(&caller, &signature, false).expect("may use public keys");
        assert_eq!(permit.sees_private(), is_operator, "{caller:?}");
        assert_eq!(permit.certificate(), caller.application().map(|_| TLS));
        let list = call(SlotRequest::Manage(KeyManagement::ListDeleted(None)));
        assert_eq!(decide(&caller, &list, true).is_ok(), is_operator, "{caller:?}");
    }
    for caller in [local(5), Caller::SlotUser, Caller::Kmip(name("web")), Caller::Unproven] {
        assert!(authorize(&group(), &caller, Action::Manage(PartitionId::DEFAULT), &facts).is_err());
    }
}
