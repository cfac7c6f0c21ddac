//! The exact bytes of the forms that are not derived, and what a peer of release 0.3.0 is sent.

use super::*;
use crate::*;
use cryptoki_sys::CKR_KEY_FUNCTION_NOT_PERMITTED;
use keyraft_core::codec::{self, numbered::Numbered};
use keyraft_core::domain::{
    ClusterEpoch, ContentKey, Envelope, Generation, GroupId, LogIndex, MemberId, ObjectId, Options,
    PartitionId, ServingRole, Version,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

const RELEASED: Codec = Codec { level: OLDEST_PEER };

fn bytes(value: &impl Serialize) -> Vec<u8> {
    codec::encode(value).expect("encodes")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    codec::decode(bytes, bytes.len()).expect("decodes")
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
        feature_level: OLDEST_PEER,
        has_newer_values: false,
        absent_machines: Vec::new(),
        suspended_clients: Vec::new(),
        suspended_operators: Vec::new(),
        is_starting: false,
        other_epochs: Vec::new(),
        is_from_removed_member: false,
    }
}

#[test]
fn error_with_a_new_field_is_a_tag_and_numbered_fields() {
    let assert_sent_as = |error: ApiError, expected: Vec<u8>| {
        assert_eq!(bytes(&error), expected);
        assert_eq!(decode::<ApiError>(&expected), error);
    };
    let text = "CKA_SIGN (another kind of token may accept this)";
    assert_sent_as(ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text), bytes(&(4u32, 0x68u64, text)));
    let error = ApiError { caveat: Some(Caveat::TokenLimit), ..ApiError::new(FailureKind::Refused, "a") };
    let tag = [6u8, 1, 253, 255, 255, 255, 255, 255, 255, 255, 255];
    let fields = [3u8, 1, 2, 1, 3, 2, 3, 1, 1, b'a', 3, 3, 1, 1, 1];
    assert_sent_as(error, bytes(&(tag, fields)));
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
fn each_request_of_a_client_has_a_number_of_its_own() {
    assert_eq!(ClientRequest::NUMBERS.len(), ClientRequest::VARIANTS.len(), "a request has no number");
    let of_twins = [14, 42, 45];
    let mut numbers = [ClientRequest::NUMBERS, &of_twins].concat();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..numbers.len() as u32), "a new request takes the next number");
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
    for (request, released) in [
        (set_pin("default", 0), bytes(&(10u32, role, pin()))),
        (set_pin("default", 5), bytes(&(42u32, "default", role, pin(), 5u64))),
        (set_pin("ca", 0), bytes(&(42u32, "ca", role, pin(), 0u64))),
        (invite(ServingRole::Active), vec![1, 3, 9]),
        (invite(ServingRole::Standby), vec![1, 14, 9]),
        (adopt(default.0), bytes(&(18u32, &adoption))),
        (adopt(2), bytes(&(45u32, &adoption, 2u32))),
        (import(false), bytes(&(35u32, 2u32, &target, &adoption.envelope))),
        (import(true), bytes(&(35u32, 3u32, &target, &adoption.envelope, default, true))),
        (ClientRequest::Clients, vec![1, 13]),
        (ClientRequest::RecoverMember(MemberId(2)), vec![1, 16, 2]),
        (ClientRequest::Certificates, vec![1, 46]),
    ] {
        assert_eq!(bytes(&request), released, "{request:?}");
        assert_eq!(format!("{:?}", decode::<ClientRequest>(&released)), format!("{request:?}"));
    }
}

#[test]
fn released_peer_gets_no_request_that_it_cannot_decode() {
    let process = MemberProcess { id: 1, address: "a:1".into(), machine_address: None, is_copy: false };
    let current = Codec::new(Release::BUILT.newest_level);
    let refusals = |peer: Codec, request: fn() -> MemberRequest| {
        [Request::Member(request()), Request::Process(ProcessRequest::Call(process.clone(), request()))]
            .map(|request| peer.write_request(request).err().map(|refusal| refusal.kind))
    };
    let forwarded = || MemberRequest::Forward(ClientRequest::AwaitFinality(LogIndex(1)).into());
    for newer in [forwarded, || MemberRequest::StoreApplied(LogIndex(1))] {
        assert_eq!(
            refusals(RELEASED, newer),
            [Some(FailureKind::Unsupported), Some(FailureKind::Unsupported)]
        );
        assert_eq!(refusals(current, newer), [None, None]);
    }
    assert_eq!(refusals(RELEASED, || MemberRequest::Forward(ClientRequest::Standing.into())), [None, None]);
    assert!(RELEASED.write_client_request(&ClientRequest::AwaitFinality(LogIndex(1))).is_err());
}

#[test]
fn released_peer_gets_a_change_without_its_id() {
    let plain = ClientRequest::RemoveMember(MemberId(2));
    let once = plain.clone().with_new_id(LogIndex(1), 2);
    let forwarded = |request: &ClientRequest| Request::Member(MemberRequest::Forward(request.clone().into()));
    for (peer, expected) in [(RELEASED, &plain), (Codec::new(Release::BUILT.newest_level), &once)] {
        assert_eq!(bytes(peer.write_client_request(&once).expect("has a form")), bytes(expected));
        assert_eq!(
            bytes(&peer.write_request(forwarded(&once)).expect("has a form")),
            bytes(&forwarded(expected))
        );
    }
}

#[test]
fn released_peer_gets_no_grant_without_its_scope() {
    use keyraft_core::domain::{ClientRole, GrantScope};
    let (who, scope) = (Principal::of_user(5), GrantScope::parse(&["key:a=sign"]).expect("is valid"));
    for scope in [None, scope] {
        let row = PartitionRow {
            id: PartitionId::DEFAULT,
            name: "default".parse().expect("is a name"),
            label: "keys".into(),
            serial: "1".into(),
            user_pin: true,
            so_pin: false,
            usage: Default::default(),
            quotas: [].into(),
            keep_deleted_seconds: 0,
            deleted: 0,
            grants: vec![(who.clone(), ClientRole::User)],
            oldest_grant_of: Vec::new(),
            scopes: scope.iter().map(|scope| (who.clone(), scope.clone())).collect(),
        };
        assert_eq!(decode::<PartitionRow>(&bytes(&row)), row);
        let sent = RELEASED.write_response(Response::Client(Answer::Partitions(vec![row])));
        assert_eq!(matches!(sent, Response::Failed(_)), scope.is_some());
    }
}

#[test]
fn released_peer_learns_nothing_about_http_ports() {
    let (member, at) = (MemberId(2), keyraft_core::clock::UnixMillis(9));
    let report = |kinds: &[ExpiryKind]| CertificateReport {
        now: at,
        expiries: kinds.iter().map(|kind| Expiry { kind: *kind, name: "a".into(), at }).collect(),
        problems: Vec::new(),
        ports: Vec::new(),
        newer_than_backup: Vec::new(),
    };
    let rows = |reasons: &[Dependence]| {
        let client = keyraft_core::domain::Principal("client:a".into());
        Vec::from_iter(reasons.iter().map(|why| DependentApplication {
            client: client.clone(),
            member,
            why: *why,
        }))
    };
    let responses = |kinds: &[ExpiryKind], reasons: &[Dependence]| {
        [
            Response::Client(Answer::Certificates(report(kinds))),
            Response::Member(MemberAnswer::Certificates(report(kinds))),
            Response::Client(Answer::DependentApplications(rows(reasons))),
            Response::Member(MemberAnswer::DependentApplications(rows(reasons))),
        ]
    };
    let kinds = [ExpiryKind::KmipPort(member), ExpiryKind::HttpPort(member), ExpiryKind::HttpOwn(member)];
    let reasons = [Dependence::FixedList, Dependence::OneHttpPort];
    assert!(bytes(&(kinds, reasons)).ends_with(&[1, 2, 6, 2, 7, 2, 1, 3]));
    for (all, known) in responses(&kinds, &reasons).into_iter().zip(responses(&kinds[..1], &reasons[..1])) {
        assert_eq!(bytes(&RELEASED.write_response(all)), bytes(&known));
    }
}
