//! The exact bytes and texts of what has no field in a release.

use super::*;
use crate::*;
use cryptoki_sys::{CKR_DATA_INVALID, CKR_KEY_FUNCTION_NOT_PERMITTED};
use keyraft_core::clock::UnixMillis;
use keyraft_core::codec::{self, numbered::Numbered};
use keyraft_core::domain::{
    AttributeRecord, ClusterEpoch, ContentKey, Envelope, Generation, GroupId, LogIndex, MemberId,
    ObjectClass, ObjectId, Options, PartitionId, ServingRole, Version,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

const OLD: Codec = Codec { level: FeatureLevel(7) };
const NEW: Codec = Codec { level: FeatureLevel(8) };
const LINE: &str =
    r#"{"rows":[{"kind":"keys","members":[1],"count":4,"names":["k"]}],"importing":[2],"keys":5}"#;

fn bytes(value: &impl Serialize) -> Vec<u8> {
    codec::encode(value).expect("encodes")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    codec::decode(bytes, bytes.len()).expect("decodes")
}

/// Checks what the peer gets, and that it means the same when the peer passes it on.
fn assert_sent_as(peer: Codec, response: impl Fn() -> Response, expected: &impl Serialize) {
    let sent = bytes(&peer.write_response(response()));
    assert_eq!(sent, bytes(expected));
    assert_eq!(format!("{:?}", peer.read_response(decode(&sent))), format!("{:?}", response()));
}

fn dependencies() -> Dependencies {
    let row = Dependency {
        kind: DependencyKind::Keys,
        members: vec![MemberId(1)],
        count: 4,
        names: vec!["k".into()],
    };
    Dependencies { rows: vec![row], importing: vec![MemberId(2)], keys: 5, silent: Vec::new() }
}

fn status() -> GroupStatus {
    let member = MemberStatus {
        member: MemberId(1),
        name: "a".into(),
        address: "a:1".into(),
        domains: Vec::new(),
        voter: true,
        in_sync: true,
        reason: None,
        reached: None,
        token: "SoftHSM v2, PIN sealed by a device (keys)".into(),
        cannot: Vec::new(),
        serving_role: ServingRole::Active,
        awaits_operator: false,
        priority: 1,
        weight: 1,
        release: Release::BUILT,
        has_sealed_pin: true,
        has_private_recovery_key: false,
    };
    GroupStatus {
        answered_by: MemberId(1),
        group: GroupId([1; 8]),
        epoch: ClusterEpoch(1),
        label: "keys".into(),
        primary: None,
        term: 1,
        applied: LogIndex(1),
        objects: 0,
        pending: 0,
        options: Options::default(),
        members: vec![member],
        user_pin: true,
        so_pin: false,
        recovery: Vec::new(),
        smk: SmkStatus::default(),
        leader_changes: 0,
        removed: Vec::new(),
        feature_level: FeatureLevel(7),
        has_newer_values: false,
        absent_machines: Vec::new(),
        suspended_clients: Vec::new(),
        suspended_operators: Vec::new(),
        other_epochs: Vec::new(),
        is_from_removed_member: false,
    }
}

#[test]
fn caveats_are_the_released_suffixes_for_an_older_peer() {
    let refusal = || ApiError::pkcs11(CKR_DATA_INVALID, "no");
    for (error, text) in [
        (refusal(), "no"),
        (refusal().doubtful(), "no (the token gives no reason)"),
        (refusal().token_limit(), "no (another kind of token may accept this)"),
        (
            refusal().unconfirmed(),
            "no (according to a member without a quorum, which may have missed a change)",
        ),
    ] {
        assert_eq!(error.message, text);
        let released = (4u32, CKR_DATA_INVALID, text);
        assert_sent_as(OLD, || Response::Failed(error.clone()), &(3u32, released));
        let heads = || Response::Client(Answer::AuditHeads(vec![(MemberId(2), Err(error.clone()))]));
        assert_sent_as(OLD, heads, &(1u32, 21u32, vec![(2u64, 1u32, released)]));
        // A copy edit changes nothing for the peer's decisions.
        let edited = OLD.write_response(Response::Failed(ApiError { message: "no".into(), ..error }));
        assert_eq!(bytes(&edited), bytes(&(3u32, released)));
    }
}

#[test]
fn missing_usage_names_an_attribute_for_an_older_peer() {
    let refusal = |text, lacks_usage| {
        move || {
            Response::Failed(ApiError {
                lacks_usage,
                ..ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text)
            })
        }
    };
    for (text, lacks_usage) in [("the key does not have CKA_SIGN", true), ("the key is deactivated", false)] {
        assert_sent_as(OLD, refusal(text, lacks_usage), &(3u32, 4u32, 0x68u64, text));
    }
    let edited = OLD.write_response(refusal("it may not sign", true)());
    assert!(matches!(edited, Response::Failed(error) if error.message.contains("CKA_")));
}

#[test]
fn current_peers_decide_by_fields_and_never_by_texts() {
    let text = "CKA_SIGN (another kind of token may accept this)";
    let plain = || Response::Failed(ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text));
    assert_sent_as(NEW, plain, &(3u32, 4u32, 0x68u64, text));
    let error = ApiError { caveat: Some(Caveat::TokenLimit), ..ApiError::new(FailureKind::Refused, "a") };
    let tag = [6u8, 1, 253, 255, 255, 255, 255, 255, 255, 255, 255];
    let fields = [3u8, 1, 2, 1, 3, 2, 3, 1, 1, b'a', 3, 3, 1, 1, 1];
    assert_sent_as(NEW, || Response::Failed(error.clone()), &(3u32, tag, fields));
}

#[test]
fn unknown_fields_of_errors_and_the_status_are_skipped() {
    fn with_unknown_field<T: codec::numbered::NumberedFields>(tag: impl Serialize, value: &T) -> Vec<u8> {
        let mut fields = bytes(&Numbered(value));
        fields[1] += 1;
        [&bytes(&tag), &fields[1..], &[99, 2, 1, 7]].concat()
    }
    let (nobody, status) = (MemberId(u64::MAX), status());
    let error = ApiError::new(FailureKind::Refused, "no").doubtful();
    let tag = FailureKind::NotPrimary { primary: Some(nobody) };
    assert_eq!(decode::<ApiError>(&with_unknown_field(tag, &error)), error);
    assert_eq!(decode::<GroupStatus>(&with_unknown_field(nobody, &status)), status);
    assert_eq!(decode::<MemberStatus>(&with_unknown_field(nobody, &status.members[0])), status.members[0]);
}

#[test]
fn sealed_pin_and_refused_keys_are_read_from_the_texts_of_an_older_peer() {
    let mut released = status();
    released.members[0].has_sealed_pin = false;
    let response = || Response::Client(Answer::Status(status().into()));
    assert_sent_as(OLD, response, &(1u32, 1u32, released));
    assert_sent_as(NEW, response, &response());

    let report = |cannot_hold_keys| MemberHealthReport {
        refuses: Some("the member cannot hold 2 of the group's keys".into()),
        serves: false,
        token: TokenHealth::Healthy,
        reached: LogIndex(1),
        reconcile_failures: 2,
        rate: 0.0,
        pending: 0,
        audit_problem: None,
        addresses: Vec::new(),
        started: UnixMillis(1),
        last_contacts: Vec::new(),
        clock: UnixMillis(2),
        cannot_hold_keys,
        full_disk: None,
        postponed_erasure: None,
        join_secret: None,
    };
    let response = || Response::Member(MemberAnswer::HealthReport(report(true).into()));
    assert_sent_as(OLD, response, &(0u32, 10u32, report(false)));
    assert_sent_as(NEW, response, &response());
}

#[test]
fn dependencies_are_an_explain_and_a_line_of_json_for_an_older_peer() {
    let typed = typed::dependencies();
    let sent = |peer: Codec| bytes(&(1u32, &*peer.write_client_request(&typed.request).expect("has a form")));
    assert_eq!(sent(OLD), b"\x01\x01\x14\x01\x0d\0dependencies\0");
    assert_eq!(sent(NEW), [1, 1, 54]);
    for peer in [OLD, NEW] {
        assert!(matches!(decode(&sent(peer)), Request::Client(ClientRequest::Dependencies)));
        let answer = bytes(&peer.write_response(Response::Client(Answer::Dependencies(dependencies()))));
        assert_eq!(answer == bytes(&(1u32, 4u32, vec![LINE])), peer.level == OLD.level);
        let Response::Client(answer) = peer.read_response(decode(&answer)) else { panic!("no answer") };
        assert_eq!((typed.read)(answer), Ok(dependencies()));
    }
    let unknown = Answer::Operations { rows: Vec::new(), silent: Vec::new() };
    assert_eq!((typed.read)(unknown), Ok(Dependencies::default()));

    let newer = texts::from_line(&LINE.replace(r#""kind":"keys""#, r#""kind":"new","field":1"#));
    assert_eq!(newer.expect("is read").rows[0].kind, DependencyKind::Unused);
    assert!((0..LINE.len()).all(|end| texts::from_line(&LINE[..end]).is_none()));
}

#[test]
fn dependencies_of_a_join_are_a_warning_for_an_older_peer() {
    let delivery = |warnings: &[&str], dependencies| Delivery {
        group: GroupId([1; 8]),
        epoch: ClusterEpoch(1),
        label: "keys".into(),
        member: MemberId(2),
        certificate: vec![1],
        roster: Roster::default(),
        warnings: warnings.iter().map(ToString::to_string).collect(),
        sealed: vec![2],
        dependencies,
    };
    let admitted = || {
        let delivery = delivery(&["a warning"], Some(dependencies())).into();
        Response::Join(JoinAnswer::Admitted { delivery, notice: None })
    };
    assert_sent_as(OLD, admitted, &(2u32, 1u32, delivery(&["a warning", LINE], None)));
    assert_sent_as(NEW, admitted, &admitted());
}

#[test]
fn read_of_a_value_is_a_read_ahead_without_further_objects_for_an_older_peer() {
    let call = |request| Box::new(SlotCall::new(request));
    let read = || call(SlotRequest::ReadValue(ObjectId(7)));
    let released = call(SlotRequest::ReadAhead { object: ObjectId(7), next: Vec::new() });
    assert_eq!(bytes(&released.request), [1, 14, 7, 0]);
    for (peer, expected) in [(OLD, released), (NEW, read())] {
        let request = ClientRequest::Slot(read());
        assert_eq!(
            bytes(&*peer.write_client_request(&request).expect("has a form")),
            bytes(&(9u32, &expected))
        );
        let relayed = peer.write_request(Request::Member(MemberRequest::Relay(read()))).expect("has a form");
        assert_eq!(bytes(&relayed), bytes(&(0u32, 15u32, &expected)));
    }
}

#[test]
fn twins_have_the_older_form_whenever_it_can_express_them() {
    let (role, pin) = (Role::User, || SecretBytes(vec![7].into()));
    let set_pin = |partition: &str, keep_old_seconds| {
        let partition = partition.parse().expect("is a name");
        ClientRequest::SetPin { partition, role, pin: pin(), keep_old_seconds }
    };
    let invite = |serving_role| ClientRequest::Invite { life_seconds: 9, serving_role };
    let adoption = Box::new(Adoption {
        request: decode(&[1, 1, 2, 3]),
        content: ContentKey { object: ObjectId(1), version: Version(1), generation: Generation(1) },
        envelope: Envelope { nonce: [0; 12], sealed: vec![1] },
    });
    let adopt = |partition| ClientRequest::Adopt(adoption.clone(), PartitionId(partition));
    let target = CopyTarget {
        group: GroupId([1; 8]),
        change: Change { request: adoption.request, watermark: 1 },
        token: keyraft_core::domain::CloningKey([[4; 32]; 2]),
        proofs: Vec::new(),
    };
    let import = |protected| {
        let (target, objects, partition) = (target.clone(), adoption.envelope.clone(), PartitionId::DEFAULT);
        ClientRequest::KeyCopy(KeyCopyRequest::Import { target, objects, partition, protected }.into())
    };
    let default = PartitionId::DEFAULT;
    for (request, level, released) in [
        (set_pin("default", 0), 1, bytes(&(10u32, role, pin()))),
        (set_pin("default", 5), 4, bytes(&(42u32, "default", role, pin(), 5u64))),
        (set_pin("ca", 0), 4, bytes(&(42u32, "ca", role, pin(), 0u64))),
        (invite(ServingRole::Active), 1, vec![1, 3, 9]),
        (invite(ServingRole::Standby), 1, vec![1, 14, 9]),
        (adopt(default.0), 1, bytes(&(18u32, &adoption))),
        (adopt(2), 4, bytes(&(45u32, &adoption, 2u32))),
        (import(false), 1, bytes(&(35u32, 2u32, &target, &adoption.envelope))),
        (import(true), 4, bytes(&(35u32, 3u32, &target, &adoption.envelope, default, true))),
        (ClientRequest::Clients, 1, vec![1, 13]),
        (ClientRequest::RecoverMember(MemberId(2)), 1, vec![1, 16, 2]),
        (ClientRequest::Certificates, 6, vec![1, 46]),
    ] {
        assert_eq!(
            (bytes(&request), request.info().feature.level().0),
            (released.clone(), level),
            "{request:?}"
        );
        assert_eq!(format!("{:?}", decode::<ClientRequest>(&released)), format!("{request:?}"));
    }
}

#[test]
fn older_peer_gets_no_message_that_it_cannot_decode() {
    let process = MemberProcess { id: 1, address: "a:1".into(), machine_address: None, is_copy: false };
    let refusals = |peer: Codec, request: fn() -> MemberRequest| {
        [Request::Member(request()), Request::Process(ProcessRequest::Call(process.clone(), request()))]
            .map(|request| peer.write_request(request).err().map(|refusal| refusal.kind))
    };
    for newer in [|| MemberRequest::Forward(ClientRequest::Standing.into()), || MemberRequest::ScrubStatus] {
        assert_eq!(refusals(OLD, newer), [Some(FailureKind::Unsupported), Some(FailureKind::Unsupported)]);
        assert_eq!(refusals(NEW, newer), [None, None]);
    }
    let first = Codec::new(FeatureLevel(1));
    assert_eq!(refusals(first, || MemberRequest::Forward(ClientRequest::Status.into())), [None, None]);
    let identify = first.write_request(Request::Process(ProcessRequest::Identify));
    assert!(matches!(identify, Ok(Request::Member(MemberRequest::ServiceState))));
    let answer = OLD.write_response(Response::Client(Answer::Standing(Standing::default())));
    assert!(matches!(answer, Response::Failed(refusal) if refusal.kind == FailureKind::Unsupported));
}

#[test]
fn older_caller_gets_only_key_types_that_it_knows() {
    let shown = |name: &str, level| {
        let record = AttributeRecord {
            class: ObjectClass::PrivateKey,
            algorithm: name.parse().ok(),
            attributes: [].into(),
        };
        let reply = SlotReply::new(LogIndex(1), SlotAnswer::Record(Box::new(record)));
        match Codec::new(FeatureLevel(level)).write_response(Response::Client(Answer::Slot(Box::new(reply))))
        {
            Response::Client(Answer::Slot(reply)) => {
                matches!(&reply.answer, SlotAnswer::Record(record) if record.algorithm.is_some())
            }
            other => panic!("{other:?}"),
        }
    };
    assert!(shown("ed25519", 1) && shown("ml-dsa:65", 2));
    assert!(!shown("ml-dsa:65", 1) && shown("rsa:8192", 1));
    for name in ["ec:secp256k1", "x448", "hmac-sha256"] {
        assert!(!shown(name, 4) && shown(name, 5));
    }
}
