//! The joining member's side.
//!
//! It proves the secret first, so whoever answers it can test guesses of that secret. The caller therefore connects
//! only to a TLS key that it knows. Nothing of the delivery is returned before the member's own proof is verified, or a
//! false group could give it an SMK that the attacker knows.

use super::delivery::{Binding, Secrets, open};
use super::message::{JoinerIdentity, MemberIdentity, Message, Nonce, Purpose, Transcript};
use super::{DomainKey, HandshakeError};
use hmac::Mac;
use keyraft_core::domain::{GroupId, MemberId};

/// Starts a handshake.
pub struct JoinerHello;

impl JoinerHello {
    /// Creates the hello. `domain` must be derived for the group in `identity`. `nonce` is 32 fresh random
    /// bytes.
    pub fn begin(
        domain: DomainKey,
        identity: JoinerIdentity,
        nonce: Nonce,
    ) -> Result<(ExpectChallenge, Vec<u8>), HandshakeError> {
        if domain.group != identity.group {
            return Err(HandshakeError::OtherGroup);
        }
        let message = Message::Hello { domain: domain.name.clone(), identity: identity.clone(), nonce };
        let hello = message.encode()?;
        let mut transcript = Transcript::new();
        transcript.add(&hello);
        Ok((ExpectChallenge { domain, identity, nonce, transcript }, hello))
    }
}

/// The joining member has sent its hello and waits for the challenge.
pub struct ExpectChallenge {
    domain: DomainKey,
    identity: JoinerIdentity,
    nonce: Nonce,
    transcript: Transcript,
}

impl ExpectChallenge {
    /// Answers the challenge with the proof that the joining member knows the domain's secret.
    pub fn receive(mut self, challenge: &[u8]) -> Result<(ExpectDelivery, Vec<u8>), HandshakeError> {
        let Message::Challenge { identity: member, nonce } = Message::decode(challenge)? else {
            return Err(HandshakeError::OutOfOrder);
        };
        if member.group != self.identity.group {
            return Err(HandshakeError::OtherGroup);
        }
        if nonce == self.nonce || member.transport_key == self.identity.transport_key {
            return Err(HandshakeError::Reflected);
        }
        self.transcript.add(challenge);
        let proof = self.transcript.proof(&self.domain, Purpose::JoinerProof).finalize().into_bytes();
        let proof = Message::Proof(proof.into()).encode()?;
        self.transcript.add(&proof);
        let next = ExpectDelivery {
            domain: self.domain,
            joiner: self.identity,
            joiner_nonce: self.nonce,
            member,
            member_nonce: nonce,
            transcript: self.transcript,
        };
        Ok((next, proof))
    }
}

/// The joining member has sent its proof and waits for the secrets.
pub struct ExpectDelivery {
    domain: DomainKey,
    joiner: JoinerIdentity,
    joiner_nonce: Nonce,
    member: MemberIdentity,
    member_nonce: Nonce,
    transcript: Transcript,
}

impl ExpectDelivery {
    /// The member that sent the challenge, according to itself. Proved once [`ExpectDelivery::open`]
    /// succeeds.
    pub fn member(&self) -> MemberId {
        self.member.member
    }

    /// Decrypts the delivery, which proves that the member knows the domain's secret too. `group` and
    /// `joiner` come from the admission and must be those that the member encrypted it for.
    pub fn open(self, sealed: &[u8], group: GroupId, joiner: MemberId) -> Result<Secrets, HandshakeError> {
        if group != self.joiner.group {
            return Err(HandshakeError::OtherGroup);
        }
        let binding = Binding {
            joiner: &self.joiner,
            joiner_id: joiner,
            joiner_nonce: self.joiner_nonce,
            member: &self.member,
            member_nonce: self.member_nonce,
        };
        open(&self.domain, &self.transcript, &binding, sealed)
    }
}
