//! Both sides of the handshake in one process: what must succeed, what must fail, and at which step.

use super::*;
use crate::envelope::EnvelopeKey;
use data_encoding::HEXLOWER;
use keyraft_core::domain::{Fingerprint, Generation, GroupId, InviteId, MemberId};
use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use zeroize::Zeroizing;

const GROUP: GroupId = GroupId(*b"group 01");
const JOINER: MemberId = MemberId(4);
const JOINER_NONCE: Nonce = Nonce([0x11; 32]);
const MEMBER_NONCE: Nonce = Nonce([0x22; 32]);
/// Derived once, because the derivation is slow by design.
static KEY: LazyLock<DomainKey> = LazyLock::new(|| domain("payments", b"sixteen bytes ok").key(GROUP));

fn domain(name: &str, secret: &[u8]) -> Domain {
    Domain::new(name, Zeroizing::new(secret.to_vec())).expect("a domain")
}

fn joiner_identity() -> JoinerIdentity {
    JoinerIdentity { group: GROUP, transport_key: vec![0xAA; 20], tls: Fingerprint([0xBB; 32]) }
}

fn member_identity() -> MemberIdentity {
    MemberIdentity { group: GROUP, member: MemberId(1), transport_key: vec![0xCC; 20] }
}

fn secrets() -> Secrets {
    let generation = |number: u32| GenerationSecrets {
        generation: Generation(number),
        wrapped_smk: vec![number as u8; 32],
        envelope_key: EnvelopeKey::from_bytes([0x40 + number as u8; 32]),
        self_blob: vec![0x50; 40],
    };
    Secrets { generations: vec![generation(1), generation(2)] }
}

/// A full handshake. `tamper` can change each message, which it receives with its number.
fn exchange(
    joiner: DomainKey,
    member: DomainKey,
    tamper: impl Fn(usize, &mut Vec<u8>),
) -> Result<Secrets, (Side, HandshakeError)> {
    let at = |side: Side| move |error| (side, error);
    let (expect_challenge, mut hello) =
        JoinerHello::begin(joiner, joiner_identity(), JOINER_NONCE).map_err(at(Side::Joiner))?;
    tamper(0, &mut hello);
    let expect_hello = ExpectHello::new(member, member_identity()).map_err(at(Side::Member))?;
    let (expect_proof, mut challenge) =
        expect_hello.receive(&hello, &joiner_identity(), MEMBER_NONCE).map_err(at(Side::Member))?;
    tamper(1, &mut challenge);
    let (expect_delivery, mut proof) = expect_challenge.receive(&challenge).map_err(at(Side::Joiner))?;
    tamper(2, &mut proof);
    let proven = expect_proof.receive(&proof).map_err(at(Side::Member))?;
    assert_eq!(proven.joiner(), &joiner_identity());
    let mut sealed = proven.seal(&secrets(), JOINER, [7; 12]).map_err(at(Side::Member))?;
    tamper(3, &mut sealed);
    expect_delivery.open(&sealed, GROUP, JOINER).map_err(at(Side::Joiner))
}

#[derive(Debug, PartialEq, Eq, Clone, Copy)]
enum Side {
    Joiner,
    Member,
}

fn messages() -> [Vec<u8>; 4] {
    let recorded = std::cell::RefCell::new(<[Vec<u8>; 4]>::default());
    exchange(KEY.clone(), KEY.clone(), |number, bytes| recorded.borrow_mut()[number] = bytes.clone())
        .expect("the handshake succeeds");
    recorded.into_inner()
}

#[test]
fn handshake_delivers_every_generation() {
    let received = exchange(KEY.clone(), KEY.clone(), |_, _| ()).expect("delivered");
    for (received, sent) in received.generations.iter().zip(secrets().generations) {
        assert_eq!(received.generation, sent.generation);
        assert_eq!(received.wrapped_smk, sent.wrapped_smk);
        assert_eq!(received.envelope_key.expose(), sent.envelope_key.expose());
        assert_eq!(received.self_blob, sent.self_blob);
    }
    assert_eq!(received.generations.len(), 2);
}

#[test]
fn handshake_bytes_are_unchanged() {
    assert_eq!(HEXLOWER.encode(KEY.key.as_slice()), DOMAIN_KEY);
    let digests = messages().map(|message| HEXLOWER.encode(&Sha256::digest(message)[..8]));
    assert_eq!(digests, MESSAGES);
}

/// argon2id v1.3, 19 MiB, 2 passes, 1 lane, salt SHA-256("keyraft/domain/1" || group || name).
const DOMAIN_KEY: &str = "3f0eb741b4ef57f66138f02b45d10c132385b4e53a5ffe976980152802fafe46";
/// SHA-256 of each message, first 8 bytes. Key and messages were computed by a separate implementation in
/// Python.
const MESSAGES: [&str; 4] = ["45bbe4d2962e34a5", "1d58c9e22aac62fd", "c5855bb1c16d6181", "20e3dd68fc42ab0f"];

#[test]
fn wrong_domain_secret_is_refused_before_keys_are_sent() {
    let other = domain("payments", b"another secret, long").key(GROUP);
    let refused = exchange(other.clone(), KEY.clone(), |_, _| ()).expect_err("refused");
    assert_eq!(refused, (Side::Member, HandshakeError::NotProved));
    let refused = exchange(KEY.clone(), other, |_, _| ()).expect_err("refused");
    assert_eq!(refused, (Side::Member, HandshakeError::NotProved));
}

#[test]
fn wrong_domain_name_or_group_is_refused() {
    let named = domain("other", b"sixteen bytes ok").key(GROUP);
    let refused = exchange(named, KEY.clone(), |_, _| ()).expect_err("refused");
    assert!(matches!(refused, (Side::Member, HandshakeError::OtherDomain { .. })));
    let foreign = domain("payments", b"sixteen bytes ok").key(GroupId([0; 8]));
    let refused = exchange(foreign, KEY.clone(), |_, _| ()).expect_err("refused");
    assert_eq!(refused, (Side::Joiner, HandshakeError::OtherGroup));
}

#[test]
fn every_flipped_bit_in_a_message_is_refused() {
    for (number, message) in messages().iter().enumerate() {
        for bit in 0..message.len() * 8 {
            let refused = exchange(KEY.clone(), KEY.clone(), |at, bytes| {
                if at == number {
                    bytes[bit / 8] ^= 1 << (bit % 8);
                }
            });
            let (side, _) = refused.expect_err(&format!("message {number}, bit {bit}"));
            // Only the joining member can detect an altered delivery. Before that, the member detects the
            // change, or the joining member cannot read the challenge. In either case no secret was sent.
            assert!(number != 3 || side == Side::Joiner);
            assert!(number == 1 || number == 3 || side == Side::Member);
        }
    }
}

#[test]
fn truncated_and_extended_messages_are_refused() {
    for (number, message) in messages().iter().enumerate() {
        for len in (0..message.len()).chain([message.len() + 1]) {
            let refused = exchange(KEY.clone(), KEY.clone(), |at, bytes| {
                if at == number {
                    bytes.resize(len, 0);
                }
            });
            assert!(refused.is_err(), "message {number} cut to {len}");
        }
    }
}

#[test]
fn replayed_messages_are_refused() {
    let [hello, challenge, proof, sealed] = messages();
    // An old hello and proof are sent to a member that uses a new nonce.
    let member = ExpectHello::new(KEY.clone(), member_identity()).expect("ready");
    let (expect_proof, _) =
        member.receive(&hello, &joiner_identity(), Nonce([0x33; 32])).expect("challenges");
    assert_eq!(expect_proof.receive(&proof).err(), Some(HandshakeError::NotProved));
    // An old challenge and delivery are sent to a joining member that uses a new nonce.
    let (joiner, _) = JoinerHello::begin(KEY.clone(), joiner_identity(), Nonce([0x44; 32])).expect("hello");
    let (expect_delivery, _) = joiner.receive(&challenge).expect("proves");
    assert_eq!(expect_delivery.open(&sealed, GROUP, JOINER).err(), Some(HandshakeError::NotForUs));
}

#[test]
fn reflected_messages_are_refused() {
    let [hello, challenge, proof, _] = messages();
    let joiner = || JoinerHello::begin(KEY.clone(), joiner_identity(), JOINER_NONCE).expect("hello").0;
    assert_eq!(joiner().receive(&hello).err(), Some(HandshakeError::OutOfOrder));
    assert_eq!(joiner().receive(&proof).err(), Some(HandshakeError::OutOfOrder));
    let member = || ExpectHello::new(KEY.clone(), member_identity()).expect("ready");
    let at = |bytes: &[u8]| member().receive(bytes, &joiner_identity(), MEMBER_NONCE);
    assert_eq!(at(&challenge).err(), Some(HandshakeError::OutOfOrder));
    let (expect_proof, own) = at(&hello).expect("challenges");
    assert_eq!(expect_proof.receive(&own).err(), Some(HandshakeError::OutOfOrder));
    // A challenge that contains the joining member's own nonce or key.
    let mirrored = MemberIdentity { transport_key: joiner_identity().transport_key, ..member_identity() };
    let mirror = ExpectHello::new(KEY.clone(), mirrored).expect("ready");
    assert_eq!(
        mirror.receive(&hello, &joiner_identity(), MEMBER_NONCE).err(),
        Some(HandshakeError::Reflected)
    );
    let echo = message::Message::Challenge { identity: member_identity(), nonce: JOINER_NONCE }
        .encode()
        .expect("encodes");
    assert_eq!(joiner().receive(&echo).err(), Some(HandshakeError::Reflected));
    // The joining member's proof is sent back as the delivery.
    let (expect_delivery, proof) = joiner().receive(&challenge).expect("proves");
    assert!(expect_delivery.open(&proof, GROUP, JOINER).is_err());
}

#[test]
fn delivery_decrypts_only_for_its_member_and_group() {
    let [_, challenge, _, sealed] = messages();
    let joiner = || {
        let (joiner, _) = JoinerHello::begin(KEY.clone(), joiner_identity(), JOINER_NONCE).expect("hello");
        joiner.receive(&challenge).expect("proves").0
    };
    assert_eq!(joiner().member(), MemberId(1));
    assert!(joiner().open(&sealed, GROUP, JOINER).is_ok());
    assert_eq!(joiner().open(&sealed, GROUP, MemberId(5)).err(), Some(HandshakeError::NotForUs));
    assert_eq!(joiner().open(&sealed, GROUP, MemberId(1)).err(), Some(HandshakeError::NotForUs));
    assert_eq!(joiner().open(&sealed, GroupId([0; 8]), JOINER).err(), Some(HandshakeError::OtherGroup));
}

#[test]
fn hello_must_match_the_member_record() {
    let [hello, ..] = messages();
    let identities = [
        JoinerIdentity { transport_key: vec![1; 20], ..joiner_identity() },
        JoinerIdentity { tls: Fingerprint([0; 32]), ..joiner_identity() },
    ];
    for other in identities {
        let member = ExpectHello::new(KEY.clone(), member_identity()).expect("ready");
        assert_eq!(member.receive(&hello, &other, MEMBER_NONCE).err(), Some(HandshakeError::RecordMismatch));
    }
}

#[test]
fn domain_length_is_checked_and_its_secret_is_not_printed() {
    let short = Domain::new("d", Zeroizing::new(vec![0; 15])).err();
    assert_eq!(short, Some(HandshakeError::SecretLength { len: 15 }));
    assert_eq!(Domain::new("", Zeroizing::new(vec![0; 16])).err(), Some(HandshakeError::DomainName));
    let printed = format!("{:?} {:?} {:?}", domain("d", b"sixteen bytes ok"), *KEY, secrets());
    assert_eq!(
        printed,
        "Domain(\"d\", ..) DomainKey(\"payments\", 67726f7570203031, ..) Secrets(2 generations)"
    );
}

#[test]
fn invalid_key_generations_are_not_delivered() {
    let seal = |secrets: &Secrets| {
        let (_, hello) = JoinerHello::begin(KEY.clone(), joiner_identity(), JOINER_NONCE).expect("hello");
        let member = ExpectHello::new(KEY.clone(), member_identity()).expect("ready");
        let (expect_proof, challenge) =
            member.receive(&hello, &joiner_identity(), MEMBER_NONCE).expect("challenges");
        let (joiner, _) = JoinerHello::begin(KEY.clone(), joiner_identity(), JOINER_NONCE).expect("hello");
        let (_, proof) = joiner.receive(&challenge).expect("proves");
        expect_proof.receive(&proof).expect("proven").seal(secrets, JOINER, [0; 12])
    };
    assert_eq!(seal(&Secrets { generations: vec![] }).err(), Some(HandshakeError::TooMuch(0)));
    let mut twice = secrets();
    twice.generations[1].generation = Generation(1);
    assert!(matches!(seal(&twice).err(), Some(HandshakeError::FieldLength(_))));
    let mut long = secrets();
    long.generations[1].self_blob = vec![0; 2000];
    assert!(matches!(seal(&long).err(), Some(HandshakeError::FieldLength(_))));
}

fn invitation() -> Invitation {
    Invitation {
        group: GROUP,
        members: vec![("127.0.0.1:7100".into(), Fingerprint([9; 32]))],
        id: InviteId([3; 8]),
        secret: Zeroizing::new([5; 32]),
    }
}

#[test]
fn typed_invitation_is_parsed_and_typos_are_detected() {
    let text = invitation().to_text().expect("prints");
    assert_eq!(*text, INVITATION);
    for typed in [text.to_string(), text.to_uppercase(), format!("  {}\n", *text)] {
        let parsed = Invitation::parse(&typed).expect("parses");
        assert_eq!(
            (parsed.group, parsed.id, parsed.members[0].1),
            (GROUP, InviteId([3; 8]), Fingerprint([9; 32]))
        );
        assert_eq!(parsed.secret_hash(), invitation().secret_hash());
        assert_eq!(parsed.members, invitation().members);
    }
    for at in 4..text.len() {
        let mut typed = text.to_string().into_bytes();
        typed[at] = if typed[at] == b'a' { b'b' } else { b'a' };
        let typed = String::from_utf8(typed).expect("ascii");
        assert_eq!(Invitation::parse(&typed).err(), Some(InvitationError::Mistyped), "letter {at}");
        assert!(Invitation::parse(&text[..at]).is_err());
    }
    for text in ["", "kr", "kr2-aaaa", "ключ"] {
        assert_eq!(Invitation::parse(text).err(), Some(InvitationError::NotOne));
    }
    assert_eq!(
        Invitation { members: vec![], ..invitation() }.to_text().err(),
        Some(InvitationError::Addresses)
    );
    assert_eq!(format!("{:?}", invitation()), "Invitation(67726f7570203031, 0303030303030303, ..)");
}

const INVITATION: &str = "kr1-aftxe33voaqdamibbyytenzogaxdalrrhi3tcmbqbeeqscijbeeqscijbeeqscijbeeqscijbeeqscijbeeqscijbeeqgaydambqgaydaucqkbifaucqkbifaucqkbifaucqkbifaucqkbifaucqkbifaucq5dfnh4";

#[test]
fn invitation_proof_is_bound_to_one_hello() {
    let hash = invitation().secret_hash();
    let proof = invite_proof(&[5; 32], b"hello");
    assert!(verify_invite_proof(&hash, b"hello", &proof));
    assert!(!verify_invite_proof(&hash, b"hellp", &proof));
    assert!(!verify_invite_proof(&[0; 32], b"hello", &proof));
    assert!(!verify_invite_proof(&hash, b"hello", &invite_proof(&[6; 32], b"hello")));
    // The hash in the replicated state is not enough to create a proof.
    assert!(!verify_invite_proof(&hash, b"hello", &invite_proof(&hash, b"hello")));
    for len in 0..proof.len() {
        assert!(!verify_invite_proof(&hash, b"hello", &proof[..len]));
    }
    for bit in 0..proof.len() * 8 {
        let mut altered = proof.to_vec();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert!(!verify_invite_proof(&hash, b"hello", &altered));
    }
}
