//! The admitting member's side.
//!
//! Only a `Proven` can encrypt the secrets, and only a correct proof creates one. It names the transport key that the
//! proof covers, which is the one that the SMK may be wrapped for.

use super::delivery::{Binding, Secrets, seal};
use super::message::{JoinerIdentity, MemberIdentity, Message, Nonce, Purpose, Transcript};
use super::{DomainKey, HandshakeError};
use hmac::Mac;
use keyraft_core::domain::MemberId;

/// The admitting member waits for the hello of a joining member.
pub struct ExpectHello {
    domain: DomainKey,
    identity: MemberIdentity,
}

impl ExpectHello {
    /// Creates the member's side. `domain` must be derived for the group in `identity`.
    pub fn new(domain: DomainKey, identity: MemberIdentity) -> Result<Self, HandshakeError> {
        if domain.group != identity.group {
            return Err(HandshakeError::OtherGroup);
        }
        Ok(Self { domain, identity })
    }

    /// Processes the hello of a joining member with this identity, and creates the challenge. Nothing in the
    /// challenge depends on the domain's secret. `nonce` is 32 fresh random bytes.
    pub fn receive(
        self,
        hello: &[u8],
        expected: &JoinerIdentity,
        nonce: Nonce,
    ) -> Result<(ExpectProof, Vec<u8>), HandshakeError> {
        let Message::Hello { domain, identity, nonce: joiner_nonce } = Message::decode(hello)? else {
            return Err(HandshakeError::OutOfOrder);
        };
        if identity.group != self.identity.group {
            return Err(HandshakeError::OtherGroup);
        }
        if identity != *expected {
            return Err(HandshakeError::RecordMismatch);
        }
        if domain != self.domain.name {
            return Err(HandshakeError::OtherDomain { theirs: domain, ours: self.domain.name });
        }
        if joiner_nonce == nonce || identity.transport_key == self.identity.transport_key {
            return Err(HandshakeError::Reflected);
        }
        let challenge = Message::Challenge { identity: self.identity.clone(), nonce }.encode()?;
        let mut transcript = Transcript::new();
        transcript.add(hello);
        transcript.add(&challenge);
        let next = ExpectProof {
            domain: self.domain,
            joiner: identity,
            joiner_nonce,
            member: self.identity,
            member_nonce: nonce,
            transcript,
        };
        Ok((next, challenge))
    }
}

/// The member has sent the challenge and waits for the joining member's proof.
pub struct ExpectProof {
    domain: DomainKey,
    joiner: JoinerIdentity,
    joiner_nonce: Nonce,
    member: MemberIdentity,
    member_nonce: Nonce,
    transcript: Transcript,
}

impl ExpectProof {
    /// Checks the proof in constant time.
    pub fn receive(mut self, proof: &[u8]) -> Result<Proven, HandshakeError> {
        let Message::Proof(tag) = Message::decode(proof)? else {
            return Err(HandshakeError::OutOfOrder);
        };
        self.transcript
            .proof(&self.domain, Purpose::JoinerProof)
            .verify_slice(&tag)
            .map_err(|_| HandshakeError::NotProved)?;
        self.transcript.add(proof);
        Ok(Proven(self))
    }
}

/// The joining member has proved that it knows the domain's secret: it may receive the secrets.
pub struct Proven(ExpectProof);

impl Proven {
    /// What the joining member's proof covers. The SMK may be wrapped for this transport key only.
    pub fn joiner(&self) -> &JoinerIdentity {
        &self.0.joiner
    }

    /// Encrypts the secrets for the joining member, whose id is `joiner`. `nonce` is 12 fresh random bytes.
    pub fn seal(
        self,
        secrets: &Secrets,
        joiner: MemberId,
        nonce: [u8; 12],
    ) -> Result<Vec<u8>, HandshakeError> {
        let binding = Binding {
            joiner: &self.0.joiner,
            joiner_id: joiner,
            joiner_nonce: self.0.joiner_nonce,
            member: &self.0.member,
            member_nonce: self.0.member_nonce,
        };
        seal(&self.0.domain, &self.0.transcript, &binding, secrets, nonce)
    }
}
