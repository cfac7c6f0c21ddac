//! Valid values, and a check for encoded values.

use keyraft_core::codec;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ClientId, ClusterEpoch, Curve,
    Envelope, EnvelopeContent, Fingerprint, Generation, KeyAlgorithm, LogIndex, Mechanism, MechanismInfo,
    MemberId, MemberInfo, ObjectClass, ObjectId, Parameters, Release, RequestId, Residency,
    TokenCapabilities, TokenIdentity, WrapAlgorithm, WrappedKey,
};
use keyraft_core::domain::{
    FeatureLevel, GroupId, HostConfig, LeaveReason, LoginMethod, Options, ServingRole, UnsupportedReason,
};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_protocol::{
    GroupStatus, ListedState, MemberStatus, PinMark, PinProof, PinState, Principal, Role, SecretBytes,
    SlotInfo, SmkStatus, Ticket, Topology, TopologyMember, TopologyVersion,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;
use zeroize::Zeroizing;

/// The encoded value.
pub fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
    codec::encode(value).expect("encodes")
}

/// Decodes a value. It must be possible to encode the result and decode it again.
pub fn reads<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    let Ok(value) = codec::decode::<T>(bytes, FRAME_MAX_BYTES) else { return false };
    let encoded = codec::encode(&value).expect("a decoded value can be encoded");
    assert!(codec::decode::<T>(&encoded, FRAME_MAX_BYTES).is_ok(), "an encoded value can be decoded");
    true
}

/// The bytes in one of the engine's golden files.
pub fn golden(file: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/state/tests/scripts/format").join(file);
    let text = std::fs::read_to_string(&path).expect("reads the golden bytes");
    let lines = text.lines().filter_map(|line| line.strip_prefix("  "));
    lines.map(|hex| data_encoding::HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal")).collect()
}

pub fn request() -> RequestId {
    RequestId { client: ClientId { born: LogIndex(300), nonce: 7 }, sequence: 4 }
}

pub fn secret(bytes: &[u8]) -> SecretBytes {
    SecretBytes(Zeroizing::new(bytes.to_vec()))
}

pub fn template() -> Attributes {
    let inner = Attributes::from([(A::SENSITIVE, V::Bool(true)), (A::VALUE_LEN, V::Number(32))]);
    Attributes::from([
        (A::LABEL, V::Bytes(b"pay".to_vec())),
        (A::SIGN, V::Bool(true)),
        (A::VALUE_LEN, V::Number(70_000)),
        (A::UNWRAP_TEMPLATE, V::Template(inner)),
    ])
}

pub fn content() -> EnvelopeContent {
    let algorithm = Some(KeyAlgorithm::Ec(Curve::P384));
    EnvelopeContent {
        record: AttributeRecord { class: ObjectClass::PrivateKey, algorithm, attributes: template() },
        wrapped: Some(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: vec![9; 40] }),
    }
}

pub fn envelope() -> Envelope {
    Envelope { nonce: [7; 12], sealed: vec![3; 60] }
}

pub fn info() -> MemberInfo {
    MemberInfo {
        release: Release::BUILT,
        name: "one".into(),
        domains: vec![keyraft_core::domain::DomainId { name: "test".into(), check: [0; 2] }],
        address: "one:7400".into(),
        tls: Fingerprint([1; 32]),
        transport_key: vec![2; 422],
        profile: TokenCapabilities {
            identity: TokenIdentity { label: "token".into(), ..TokenIdentity::default() },
            wrap_formats: [WrapAlgorithm::Rfc5649].into(),
            supported_key_types: KeyAlgorithm::classical().into(),
            supported_in_memory: KeyAlgorithm::post_quantum().collect(),
            exact_lengths: true,
            unwrap_template: true,
            residency: Residency::Session,
            fips: false,
            mechanisms: vec![MechanismInfo { number: 0x1080, min_key: 16, max_key: 32, flags: 0x8000 }; 3],
            ..TokenCapabilities::default()
        },
    }
}

pub fn ticket() -> Ticket {
    Ticket {
        client: request().client,
        who: Principal("uid:1000".into()),
        role: Role::User,
        pin: Some(PinProof {
            mark: PinMark { epoch: ClusterEpoch(1), version: 1 },
            masked_key: [2; 32],
            mac: [5; 32],
        }),
    }
}

pub fn mechanisms() -> Vec<Mechanism> {
    let parameters = [
        Parameters::None,
        Parameters::Bytes(vec![1; 16]),
        Parameters::Pss { hash: 0x250, mgf: 2, salt_bytes: 32 },
        Parameters::Oaep { hash: 0x250, mgf: 2, label: vec![1] },
        Parameters::Gcm { iv: vec![2; 12], aad: vec![3; 4], tag_bits: 128 },
        Parameters::Ccm { data_bytes: 16, nonce: vec![2; 12], aad: vec![3; 4], mac_bytes: 16 },
        Parameters::Ctr { counter_bits: 64, block: [4; 16] },
        Parameters::Ecdh { kdf: 1, shared: vec![], public: vec![4; 65] },
        Parameters::Eddsa { prehash: false, context: vec![1] },
        Parameters::Hkdf { extract: true, expand: true, hash: 0x250, salt: Some(vec![1]), info: vec![2] },
        Parameters::CbcEncryptData { iv: [1; 16], data: vec![2; 16] },
        Parameters::StringData(vec![1; 16]),
        Parameters::Number(16),
        Parameters::RsaAesWrap { aes_bits: 256, hash: 0x250, mgf: 2, label: vec![] },
        Parameters::SignContext { hedge: 2, context: vec![1] },
        Parameters::HashSignContext { hedge: 2, context: vec![1], hash: 0x250 },
    ];
    parameters.map(|parameters| Mechanism { number: 0x1087, parameters }).into()
}

/// The member that is used in most values.
pub const MEMBER: MemberId = MemberId(2);
/// An object.
pub const OBJECT: ObjectId = ObjectId(259);
/// A generation.
pub const GENERATION: Generation = Generation(1);

pub fn slot_info() -> SlotInfo {
    let pin = PinState { set: true, tries: 2, tries_max: 10 };
    SlotInfo {
        group: GroupId([1; 8]),
        label: "production".into(),
        applied: LogIndex(300),
        mechanisms: info().profile.mechanisms,
        fences: true,
        login: LoginMethod::Pin,
        user_pin: pin,
        so_pin: pin,
        member: Some((MEMBER, "a".into())),
    }
}

pub fn topology() -> Topology {
    let MemberInfo { name, address, tls, .. } = info();
    Topology {
        version: TopologyVersion { epoch: ClusterEpoch(1), index: LogIndex(300), period: 4 },
        members: vec![TopologyMember { member: MEMBER, name, address, tls, state: ListedState::Standby }],
        host_config: Some(HostConfig::default()),
        authority: vec![1; 20],
        is_authority_exposed: false,
        certificate: Some(vec![2; 20]),
    }
}

pub fn status() -> GroupStatus {
    let MemberInfo { name, address, domains, release, .. } = info();
    let member = MemberStatus {
        member: MEMBER,
        name,
        address,
        domains,
        voter: true,
        in_sync: false,
        reason: Some(LeaveReason::Unreachable),
        reached: Some(LogIndex(299)),
        token: "SoftHSM".into(),
        cannot: KeyAlgorithm::supported().map(|kind| (kind, UnsupportedReason::Kind)).collect(),
        serving_role: ServingRole::Active,
        awaits_operator: false,
        has_sealed_pin: true,
        has_private_recovery_key: false,
        priority: 128,
        weight: 1,
        release,
    };
    GroupStatus {
        answered_by: MEMBER,
        group: GroupId([1; 8]),
        epoch: ClusterEpoch(1),
        label: "production".into(),
        primary: Some(MEMBER),
        term: 3,
        applied: LogIndex(300),
        objects: 4,
        pending: 1,
        options: Options::default(),
        members: vec![member],
        user_pin: true,
        so_pin: false,
        recovery: Vec::new(),
        smk: SmkStatus::default(),
        leader_changes: 2,
        removed: Vec::new(),
        feature_level: FeatureLevel(1),
        has_newer_values: false,
        absent_machines: Vec::new(),
        suspended_clients: Vec::new(),
        suspended_operators: Vec::new(),
        is_starting: false,
        other_epochs: Vec::new(),
        is_from_removed_member: false,
    }
}

pub const STREAM: keyraft_protocol::StreamId = keyraft_protocol::StreamId { member: MEMBER, name: [4; 16] };

pub fn stream_steps() -> [keyraft_protocol::SlotRequest; 4] {
    use keyraft_core::domain::{Mechanism, UseKind};
    use keyraft_protocol::{KeyRef, SecretBytes, SlotRequest, StreamAction, StreamStep};
    let next = |action| StreamStep::Continue { id: STREAM, offset: 300, can_replay: true, action };
    let steps = [
        StreamStep::Begin { ciphertext_bytes: 300 },
        next(StreamAction::Update(SecretBytes(vec![1; 4].into()))),
        next(StreamAction::Finish { from: 1 }),
        StreamStep::Close(STREAM),
    ];
    steps.map(|step| SlotRequest::Stream {
        key: KeyRef::Object(OBJECT),
        kind: UseKind::Sign,
        mechanism: Mechanism::plain(0x251),
        step,
    })
}
