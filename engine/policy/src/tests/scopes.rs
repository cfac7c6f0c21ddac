//! What a scope allows, as tables.

use super::{group, name, ticket};
use crate::key_uses::{KeyUsage, may_see, may_touch, may_use, may_wrap};
use crate::names::{Claim, Origin};
use crate::object_flags::FLAGS;
use crate::{Action, Caller, Facts, ObjectFlags, Permit, authorize};
use cryptoki_sys::*;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, *};
use keyraft_protocol::{
    ApiResult, Change, Consistency, FailureKind, NameRange, SecretBytes, SlotAnswer, SlotCall, SlotName,
    SlotRequest, Transaction, ValueCall, ValueCondition,
};
use keyraft_state::{Command, CommandResult, RequestContext, RequestState, State};

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const CHANGE: Change = Change {
    request: RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 },
    watermark: 0,
};

fn grant(state: &mut State, entries: &str) {
    let scope = GrantScope::parse(&Vec::from_iter(entries.split(' '))).expect("is valid");
    let change = PartitionChange::GrantScope(Principal::of_user(5), ClientRole::Officer, scope);
    let id = RequestId { sequence: state.applied().0, ..CHANGE.request };
    let request =
        RequestContext { id, watermark: 0, parameters: Default::default(), generation: Generation(0) };
    let command =
        Command::Manage { request, change: ManagementChange::Partition(name("default"), change).into() };
    let outcome = state.apply(LogIndex(state.applied().0 + 1), command).outcome;
    assert_eq!(outcome, CommandResult::Request(RequestState::Applied));
}

fn scoped(entries: &str) -> State {
    let mut state = group();
    grant(&mut state, entries);
    state
}

fn call(request: SlotRequest) -> SlotCall {
    SlotCall { who: Principal::of_user(5), ticket: Some(ticket(Role::User)), ..SlotCall::new(request) }
}

fn decide(state: &State, call: SlotCall) -> ApiResult<Permit<'static>> {
    let facts = Facts { member: MemberId(1), now: 0, is_delegated: false, verify_ticket: &|_, _| Ok(()) };
    Ok(authorize(state, &Caller::SlotUser, Action::Call(Box::leak(Box::new(call))), &facts)?)
}

fn permit_in(state: &State) -> Permit<'static> {
    decide(state, call(SlotRequest::Read(ObjectId(1)))).expect("is permitted")
}

fn permit(entries: &str) -> Permit<'static> {
    permit_in(&scoped(entries))
}

/// A readable token object whose attributes permit everything.
fn object(class: ObjectClass, algorithm: Option<KeyAlgorithm>, label: &str) -> AttributeRecord {
    let is_set = |flag| ![A::SENSITIVE, A::TRUSTED, A::WRAP_WITH_TRUSTED].contains(&flag);
    let mut attributes = Attributes::from_iter(FLAGS.map(|flag| (flag, V::Bool(is_set(flag)))));
    attributes.extend([(A::LABEL, V::Bytes(label.into())), (A::VALUE, V::Bytes(vec![7; 32]))]);
    AttributeRecord { class, algorithm, attributes }
}

fn key(label: &str) -> AttributeRecord {
    object(ObjectClass::SecretKey, Some(AES), label)
}

fn with(mut record: AttributeRecord, attribute: A, value: V) -> AttributeRecord {
    record.attributes.insert(attribute, value);
    record
}

fn verdict<T>(result: ApiResult<T>) -> &'static str {
    match result {
        Ok(_) => "allowed",
        Err(error) if error.is_outside_scope => "refused",
        Err(error) if error.is_not_found() => "hidden",
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn mechanism_needs_every_operation_that_it_can_compute() {
    use KeyUsage::*;
    let (plain, rsa, secret) =
        (Mechanism::plain, KeyAlgorithm::Rsa { bits: 2048 }, "secret:32".parse().expect("is a type"));
    let gcm = |number, tag_bits| Mechanism {
        number,
        parameters: Parameters::Gcm { iv: vec![0; 12], aad: vec![], tag_bits },
    };
    let with_iv = |number| Mechanism { number, parameters: Parameters::Bytes(vec![0; 16]) };
    let hkdf = |extract| Mechanism {
        number: CKM_HKDF_DERIVE,
        parameters: Parameters::Hkdf { extract, expand: true, hash: CKM_SHA256, salt: None, info: vec![] },
    };
    for (algorithm, usage, mechanism, needed) in [
        (AES, Encrypt, gcm(CKM_KEYRAFT_AES_GCM, 128), "encrypt"),
        (AES, Encrypt, gcm(CKM_AES_GCM, 128), "encrypt,decrypt"),
        (AES, Decrypt, gcm(CKM_AES_GCM, 96), "decrypt"),
        (AES, Decrypt, gcm(CKM_AES_GCM, 32), "encrypt,decrypt"),
        (AES, Encrypt, plain(CKM_AES_ECB), "encrypt,decrypt"),
        (AES, Decrypt, with_iv(CKM_AES_OFB), "encrypt,decrypt"),
        (AES, Decrypt, plain(CKM_AES_KEY_WRAP), "encrypt,decrypt"),
        (AES, Wrap, plain(CKM_AES_KEY_WRAP_KWP), "wrap"),
        (AES, Wrap, with_iv(CKM_AES_CBC_PAD), "encrypt,decrypt,wrap"),
        (AES, Unwrap, plain(CKM_AES_KEY_WRAP), "unwrap"),
        (AES, Sign, plain(CKM_AES_CMAC), "sign"),
        (AES, Verify, plain(CKM_AES_CMAC_GENERAL), "sign,verify"),
        (AES, Verify, plain(CKM_AES_MAC_GENERAL), "encrypt,decrypt,verify"),
        (AES, Derive, plain(CKM_AES_ECB_ENCRYPT_DATA), "encrypt,decrypt,derive"),
        (secret, Verify, plain(CKM_SHA256_HMAC), "verify"),
        (secret, Verify, plain(CKM_SHA256_HMAC_GENERAL), "sign,verify"),
        (secret, Derive, hkdf(true), "derive"),
        (secret, Derive, hkdf(false), "sign,derive"),
        (rsa, Sign, plain(CKM_RSA_PKCS), "sign"),
        (rsa, SignRecover, plain(CKM_RSA_X_509), "decrypt,sign"),
        (rsa, Decrypt, plain(CKM_RSA_PKCS_OAEP), "decrypt"),
        (rsa, Decrypt, plain(CKM_RSA_PKCS), "decrypt,sign"),
        (rsa, Unwrap, plain(CKM_RSA_PKCS), "decrypt,sign,unwrap"),
    ] {
        let key = ObjectFlags::of(&object(ObjectClass::SecretKey, Some(algorithm), "k"));
        let try_with = |entries: String| {
            let mut permit: Permit<'_> = permit(&entries);
            permit.mechanism = Some(&mechanism);
            verdict(may_use(&key, usage, mechanism.number, &permit))
        };
        assert_eq!(try_with(format!("key:k={needed}")), "allowed", "{usage:?} by {mechanism:?}");
        assert_eq!(try_with(format!("key:other={needed} ring:k={needed} values:=read")), "hidden");
        for missing in needed.split(',') {
            let others =
                ScopeKind::Key.operations().iter().map(ToString::to_string).filter(|it| it != missing);
            let entries = format!("key:k={}", Vec::from_iter(others).join(","));
            assert_eq!(try_with(entries), "refused", "{usage:?} by {mechanism:?} without {missing}");
        }
    }
}

#[test]
fn entry_shows_its_objects_and_no_others() {
    let data = |label| object(ObjectClass::Data, None, label);
    let objects = [
        key("a"),
        object(ObjectClass::Certificate, None, "a"),
        key("ab"),
        key("key-ring/a/v7-0000000000000000"),
        key("key-ring/ab/v7-0000000000000000"),
        with(key("x"), A::ID, V::Bytes(b"key-ring/a".into())),
        data("a"),
        with(data("a"), A::PRIVATE, V::Bool(false)),
    ];
    for (entries, expected) in [
        ("all", "xxxxxxxx"),
        ("key:a=verify", "xx......"),
        ("key:a=extract", "xx.....x"),
        ("ring:a=encrypt", "...x...."),
        ("values:=read", "......x."),
        ("values:=write values:ab=read", "........"),
    ] {
        let permit = permit(entries);
        let shown =
            objects.iter().map(|it| if may_see(&ObjectFlags::of(it), &permit).is_ok() { 'x' } else { '.' });
        assert_eq!(String::from_iter(shown), expected, "{entries}");
    }
}

#[test]
fn value_of_a_key_needs_extract_on_every_way_out() {
    for (entries, has_extract) in
        [("key:a=encrypt,manage key:kek=wrap", false), ("key:a=extract key:kek=wrap", true)]
    {
        let (state, wrap) = (scoped(entries), Mechanism::plain(CKM_AES_KEY_WRAP));
        let mut permit: Permit<'_> = permit_in(&state);
        permit.mechanism = Some(&wrap);
        assert_eq!(may_wrap(&key("kek"), &key("a"), wrap.number, &permit).is_ok(), has_extract);
        assert_eq!(
            permit.finds(&ObjectFlags::of(&key("a")), &[(A::VALUE, V::Bytes(vec![7]))].into()),
            has_extract
        );
        assert_eq!(permit.source_record(&state, None, &key("a")).flag(A::SENSITIVE), !has_extract);
        assert_eq!(verdict(may_touch(&ObjectFlags::of(&key("a")), A::COPYABLE, &permit)), "refused");
        let mut answer = SlotAnswer::Records(vec![(ObjectId(1), key("a")), (ObjectId(2), key("b"))]);
        permit.restrict(&state, &mut answer).expect("is answered");
        let SlotAnswer::Records(records) = answer else { panic!("keeps its kind") };
        assert_eq!(
            Vec::from_iter(records.iter().map(|(_, it)| it.attributes.contains_key(&A::VALUE))),
            [has_extract]
        );
    }
}

#[test]
fn name_is_taken_only_within_the_scope() {
    let permit = permit("key:a=manage key:b=manage,extract ring:r=manage values:v/=write");
    let (a, version) = (key("a"), key("key-ring/r/v2-0000000000000000"));
    let id = |record: &AttributeRecord, id: &str| with(record.clone(), A::ID, V::Bytes(id.into()));
    let value = object(ObjectClass::Data, None, "v/1");
    for (record, origin, expected) in [
        (key("a"), Origin::Generated, "allowed"),
        (key("c"), Origin::Generated, "refused"),
        (key(""), Origin::Generated, "refused"),
        (key("a"), Origin::Elsewhere, "refused"),
        (key("b"), Origin::Elsewhere, "allowed"),
        (object(ObjectClass::Certificate, None, "a"), Origin::Elsewhere, "allowed"),
        (key("b"), Origin::Changed(&a), "refused"),
        (key(""), Origin::Changed(&a), "refused"),
        (id(&a, "1"), Origin::Changed(&a), "allowed"),
        (id(&a, "key-ring/r"), Origin::Changed(&a), "refused"),
        (id(&version, "key-ring/r"), Origin::Generated, "allowed"),
        (id(&version, "key-ring/other"), Origin::Generated, "refused"),
        (id(&version, "key-ring/r"), Origin::Elsewhere, "refused"),
        (value.clone(), Origin::Elsewhere, "allowed"),
        (key("v/1"), Origin::Generated, "refused"),
        (object(ObjectClass::Data, None, "b"), Origin::Elsewhere, "refused"),
        (with(value.clone(), A::PRIVATE, V::Bool(false)), Origin::Changed(&value), "refused"),
    ] {
        assert_eq!(
            verdict(permit.check_claim(Claim { record: &record, origin })),
            expected,
            "{record:?} {origin:?}"
        );
    }
    let claim = Claim { record: &id(&a, "1"), origin: Origin::Generated };
    let shared =
        ["b", "c"].map(|holder| verdict(permit.check_shared_id(claim, &ObjectFlags::of(&key(holder)))));
    assert_eq!(shared, ["allowed", "refused"]);
}

#[test]
fn request_is_refused_by_the_names_in_it() {
    let state = scoped("values:app/=read values:app/state/=write values:drop/=write ring:r=encrypt");
    let (consistency, values) = (Consistency::Local, |call| SlotRequest::Values(Box::new(call)));
    let get = |name: &str| values(ValueCall::Get { name: name.into(), consistency });
    let put = |name: &str| {
        values(ValueCall::Write {
            change: CHANGE,
            name: name.into(),
            data: None,
            condition: ValueCondition::Always,
        })
    };
    let list = |prefix: &str| {
        let names = NameRange::Prefix(prefix.into());
        values(ValueCall::Range { names, after: None, limit: 1, with_data: true, consistency })
    };
    let transact = |checked: &str, written: &str| {
        let conditions = vec![(checked.into(), ValueCondition::IfAbsent)];
        values(ValueCall::Transact(CHANGE, Transaction { conditions, writes: vec![(written.into(), None)] }))
    };
    let find = |id: &str| SlotRequest::Find { template: [(A::ID, V::Bytes(id.into()))].into(), after: None };
    let pin = || SecretBytes(vec![1; 8].into());
    let allowed =
        [get("app/a"), put("app/state/a"), put("drop/a"), list(""), list("app/x"), find("key-ring/r")];
    let refused = [get("app"), get("drop/a"), put("app/a"), list("drop/"), list("b"), find("key-ring/s")];
    let of_token = [
        SlotRequest::SetPin { change: CHANGE, old: pin(), new: pin() },
        SlotRequest::InitPin { change: CHANGE, pin: pin() },
        SlotRequest::InitToken { change: CHANGE, pin: pin() },
    ];
    for request in allowed.into_iter().chain([transact("app/a", "drop/a")]) {
        assert_eq!(verdict(decide(&state, call(request.clone()))), "allowed", "{request:?}");
    }
    for request in
        refused.into_iter().chain(of_token).chain([transact("b", "drop/a"), transact("app/a", "app/a")])
    {
        assert_eq!(verdict(decide(&state, call(request.clone()))), "refused", "{request:?}");
    }
    assert_eq!(
        verdict(decide(&state, SlotCall { slot: SlotName::Member, ..call(find("key-ring/r")) })),
        "refused"
    );
}

#[test]
fn narrowing_ends_session_objects_and_calls_in_flight() {
    let mut state = group();
    let session_key = |state: &State| {
        let id = V::Bytes(permit_in(state).marked_id("ab".into()).into_bytes());
        ObjectFlags::of(&with(with(key("a"), A::TOKEN, V::Bool(false)), A::UNIQUE_ID, id))
    };
    for (entries, survives) in [
        ("key:a=sign", false),
        ("key:a=sign,verify", true),
        ("key:a=sign", false),
        ("all", true),
        ("key:a=sign", false),
    ] {
        let (before, in_flight) = (session_key(&state), permit_in(&state));
        grant(&mut state, entries);
        let permit = permit_in(&state);
        assert_eq!(
            [permit.shows(&before), permit.shows(&session_key(&state))],
            [survives, true],
            "{entries}"
        );
        let ended = in_flight.restrict(&state, &mut SlotAnswer::Done);
        assert!(ended.is_err_and(|error| error.kind == FailureKind::Busy));
    }
}

/// The primary permits a change while the narrowing is proposed and not yet applied.
#[test]
fn log_rejects_a_change_that_follows_a_narrowing_which_its_permit_has_missed() {
    use keyraft_state::{LeaseChange, ObjectChange, PartitionRejection};
    let narrowed = CommandResult::Rejected(PartitionRejection::ScopeNarrowed(Principal::of_user(5)).into());
    for (old, new, is_rejected) in [
        ("all", "values:a=write", true),
        ("values:a=write", "values:b=write", true),
        ("values:a=write", "values:=write", false),
        ("values:a=write", "all", false),
    ] {
        let mut state = scoped(old);
        let earlier = permit_in(&state);
        grant(&mut state, new);
        let id = RequestId { sequence: 999, ..CHANGE.request };
        let request = RequestContext { id, watermark: 0, parameters: [0; 16], generation: Generation(0) };
        let rejections = [earlier, permit_in(&state)].map(|permit| {
            let command = permit.command(
                request,
                ObjectChange::Lease(LeaseChange::End(ValueLeaseId(9), keyraft_core::clock::UnixMillis(1))),
            );
            state.apply(LogIndex(state.applied().0 + 1), command).outcome == narrowed
        });
        assert_eq!(rejections, [is_rejected, false], "{old} to {new}");
    }
}
