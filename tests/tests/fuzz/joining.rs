//! Admission: invitations, the messages of the handshake, certificates, and the stored identity.

use crate::run::fuzz;
use crate::samples::{bytes, topology};
use data_encoding::BASE32_NOPAD;
use keyraft_core::domain::{
    ClusterEpoch, Envelope, Fingerprint, Generation, GroupId, InviteId, MemberId, Revision, ServingRole,
};
use keyraft_core::{codec, limits};
use keyraft_custody::admission::{
    Domain, DomainKey, ExpectChallenge, ExpectDelivery, ExpectHello, ExpectProof, GenerationSecrets,
    Invitation, JoinerHello, JoinerIdentity, MemberIdentity, Nonce, Secrets, invite_proof,
    verify_invite_proof,
};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_engine::member::data_dir::LockedGeneration;
use keyraft_engine::member::{Identity, data_dir};
use keyraft_engine::transport::pki;
use keyraft_node::setup::SetupInvitation;
use keyraft_protocol::{
    Applicant, ExpectedGroup, JoinAnswer, JoinRequest, PeerAnswer, PeerGroup, PeerRequest, Request, Response,
    Roster, RosterRow, SecretBytes,
};
use std::os::unix::fs::PermissionsExt;
use zeroize::Zeroizing;

const GROUP: GroupId = GroupId([7; 8]);
const JOINER: MemberId = MemberId(4);

fn joiner() -> JoinerIdentity {
    JoinerIdentity { group: GROUP, transport_key: vec![0xAA; 20], tls: Fingerprint([0xBB; 32]) }
}

fn member() -> MemberIdentity {
    MemberIdentity { group: GROUP, member: MemberId(1), transport_key: vec![0xCC; 20] }
}

/// Both sides, each waiting for its next message, and the four messages of an unmodified handshake.
struct Exchange(DomainKey);

impl Exchange {
    fn hello(&self) -> (ExpectChallenge, Vec<u8>) {
        JoinerHello::begin(self.0.clone(), joiner(), Nonce([1; 32])).expect("begins")
    }

    fn expect_hello(&self) -> ExpectHello {
        ExpectHello::new(self.0.clone(), member()).expect("is ready")
    }

    fn challenge(&self) -> (ExpectProof, Vec<u8>) {
        self.expect_hello().receive(&self.hello().1, &joiner(), Nonce([2; 32])).expect("challenges")
    }

    fn proof(&self) -> (ExpectDelivery, Vec<u8>) {
        self.hello().0.receive(&self.challenge().1).expect("proves")
    }

    fn delivery(&self) -> Vec<u8> {
        let generation = GenerationSecrets {
            generation: Generation(1),
            wrapped_smk: vec![1; 384],
            envelope_key: EnvelopeKey::from_bytes([2; 32]),
            self_blob: vec![3; 40],
        };
        let secrets = Secrets { generations: vec![generation] };
        let proven = self.challenge().0.receive(&self.proof().1).expect("is proven");
        proven.seal(&secrets, JOINER, [5; 12]).expect("seals")
    }

    /// Passes a message to the side that waits for the message with this number.
    fn accepts(&self, number: u8, message: &[u8]) -> bool {
        match number {
            0 => self.expect_hello().receive(message, &joiner(), Nonce([2; 32])).is_ok(),
            1 => self.hello().0.receive(message).is_ok(),
            2 => self.challenge().0.receive(message).is_ok(),
            _ => self.proof().0.open(message, GROUP, JOINER).is_ok(),
        }
    }
}

#[test]
fn join_handshake() {
    let domain = Domain::new("home", Zeroizing::new(vec![9; 32])).expect("a domain");
    let exchange = Exchange(domain.key(GROUP));
    let messages = [exchange.hello().1, exchange.challenge().1, exchange.proof().1, exchange.delivery()];
    let seeds = (0u8..).zip(messages).map(|(number, message)| [&[number][..], &message].concat()).collect();
    fuzz(seeds, |bytes| {
        let Some((number, message)) = bytes.split_first() else { return false };
        exchange.accepts(*number, message)
    });
}

fn checksum(content: &[u8]) -> Vec<u8> {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, content).as_ref()[..4].to_vec()
}

#[test]
fn invitations() {
    let invitation = Invitation {
        group: GROUP,
        members: ["one:7400", "[::1]:7400"].map(|address| (address.into(), Fingerprint([1; 32]))).into(),
        id: InviteId([2; 8]),
        secret: Zeroizing::new([3; 32]),
    };
    let text = invitation.to_text().expect("writes");
    // The content with a valid checksum, and the unmodified text.
    fuzz(vec![bytes(&invitation), text.as_bytes().to_vec()], |bytes| {
        let body = BASE32_NOPAD.encode(&[bytes, &checksum(bytes)].concat());
        let with_checksum = Invitation::parse(&format!("kr1-{body}"));
        if let Ok(invitation) = &with_checksum {
            let text = invitation.to_text().expect("a parsed invitation can be encoded");
            assert!(Invitation::parse(&text).is_ok());
        }
        with_checksum.is_ok() | Invitation::parse(&String::from_utf8_lossy(bytes)).is_ok()
    });
}

#[test]
fn invitations_with_secrets() {
    let invitation = Invitation {
        group: GROUP,
        members: vec![("one:7400".into(), Fingerprint([1; 32]))],
        id: InviteId([2; 8]),
        secret: Zeroizing::new([3; 32]),
    };
    let text = SetupInvitation::to_text(&invitation.to_text().expect("writes"), "a.b", "sécret", "");
    let parsed = SetupInvitation::parse(&text).expect("parses");
    assert_eq!((parsed.domain.as_deref(), parsed.user_pin), (Some("a.b"), None));
    assert_eq!(parsed.domain_secret, Some(Zeroizing::new("sécret".into())));
    assert!(
        (0..text.len()).all(|length| SetupInvitation::parse(&text[..length]).is_err()),
        "a part is accepted"
    );
    fuzz(vec![text.as_bytes().to_vec()], |bytes| {
        SetupInvitation::parse(&String::from_utf8_lossy(bytes)).is_ok()
    });
}

#[test]
fn invitation_proofs() {
    let secret = [3; 32];
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &secret);
    let hash: [u8; 32] = hash.as_ref().try_into().expect("32 bytes");
    let valid = invite_proof(&secret, b"hello").to_vec();
    fuzz(vec![valid.clone()], |bytes| {
        let accepted = verify_invite_proof(&hash, b"hello", bytes);
        assert_eq!(accepted, bytes == valid.as_slice(), "a different proof is accepted");
        true
    });
}

#[test]
fn certificates_and_signing_requests() {
    let (authority, authority_key) = pki::new_authority(GROUP).expect("an authority");
    let key = pki::new_tls_key().expect("a key");
    let request = pki::signing_request(&key).expect("a request");
    let certificate = pki::sign(&authority, &authority_key, &request, JOINER, GROUP).expect("signs");
    let seeds = vec![certificate, authority, request, key.to_vec()];
    fuzz(seeds, |der| {
        pki::member_subject(der).is_ok()
            | pki::fingerprint(der).is_ok()
            | keyraft_custody::certificate::check_value(der).is_ok()
            | pki::request_fingerprint(der).is_ok()
            | pki::key_fingerprint(der).is_ok()
    });
}

#[test]
fn member_identity_file() {
    let locked = LockedGeneration {
        generation: Generation(1),
        self_blob: vec![1; 40],
        locked_envelope_key: vec![2; 384],
    };
    let row = RosterRow { member: JOINER, address: "one:7400".into(), tls: Fingerprint([1; 32]) };
    let identity = Identity {
        level: Default::default(),
        group: GROUP,
        epoch: ClusterEpoch(1),
        member: JOINER,
        certificate: vec![1; 300],
        tls_key: Zeroizing::new(vec![3; 100]),
        roster: Roster(vec![row; 3]),
        generations: vec![locked],
    };
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("identity");
    data_dir::save(dir.path(), &identity).expect("saves");
    let load = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("writes");
        data_dir::load(dir.path()).is_ok()
    };
    assert_eq!(std::fs::metadata(&file).expect("is there").permissions().mode() & 0o777, 0o600);
    fuzz(vec![bytes(&identity)], |body| {
        // Unmodified, and with a valid checksum, because random changes never produce one.
        load(body) | load(&[&crc32fast::hash(body).to_be_bytes()[..], body].concat())
    });
}

fn with_join_secret() -> Envelope {
    Envelope { nonce: [1; 12], sealed: vec![2; 40] }
}

pub fn requests() -> [Request; 2] {
    [JoinRequest::Greet, JoinRequest::WithSecret(with_join_secret())].map(Request::Join)
}

pub fn responses() -> [Response; 2] {
    [JoinAnswer::Greeted([3; 24]), JoinAnswer::WithSecret(with_join_secret())].map(Response::Join)
}

#[test]
fn messages_of_peers() {
    let expects = Some(ExpectedGroup { label: "l".into(), recovery_key: Some(vec![9]), is_locked: true });
    let (tls, serving_role) = (Fingerprint([5; 32]), ServingRole::Standby);
    let applicant = Applicant {
        name: "a".into(),
        tls,
        domain: keyraft_core::domain::DomainId { name: "d".into(), check: [3, 4] },
        replaces_namesake: true,
        serving_role,
        expects: expects.clone(),
    };
    let requests = vec![
        PeerRequest::Invite(applicant),
        PeerRequest::IsRemoved(GROUP, ClusterEpoch(2), JOINER),
        PeerRequest::Enroll(
            "job".parse().expect("is a name"),
            vec![6],
            Some(keyraft_core::domain::OperatorRole::BackupOnly),
        ),
    ];
    let answers = vec![
        PeerAnswer::Empty { address: "a".into(), peers: ["b".into()].into(), expects },
        PeerAnswer::Invited(SecretBytes(vec![8].into()), serving_role),
        PeerAnswer::IsRemoved(true),
        PeerAnswer::AskPrimary("c".into()),
        PeerAnswer::Later("d".into()),
        PeerAnswer::Refused("e".into()),
        PeerAnswer::NeedsApproval(keyraft_core::domain::ApprovalId(3)),
    ];
    let encoded = bytes(&(requests, answers));
    // They travel encrypted, so the recordings of releases do not have them.
    assert_eq!(
        data_encoding::HEXLOWER.encode(&encoded),
        "0103000161050505050505050505050505050505050505050505050505050505050505050501640304010101016c01010901\
         010707070707070707020402036a6f62010601020700016101016201016c010109010101080102010401630501640601650703"
    );
    // The recordings have the topology in other answers. Each encoding begins with the codec's version.
    let enrolled = PeerAnswer::Enrolled(vec![6], Box::new(topology()));
    assert_eq!(bytes(&enrolled), [&[1, 3, 1, 6], &bytes(&topology())[1..]].concat());
    let group = PeerAnswer::Group(PeerGroup {
        id: GROUP,
        epoch: ClusterEpoch(2),
        members: 3,
        first_revision: Revision(5),
    });
    assert_eq!(bytes(&(PeerRequest::Group, &group)), [1, 3, 8, 7, 7, 7, 7, 7, 7, 7, 7, 2, 3, 5]);
    fuzz(vec![encoded, bytes(&(vec![PeerRequest::Group], vec![enrolled, group]))], |input| {
        codec::decode::<(Vec<PeerRequest>, Vec<PeerAnswer>)>(input, limits::FRAME_UNPROVEN_MAX_BYTES).is_ok()
    });
}
