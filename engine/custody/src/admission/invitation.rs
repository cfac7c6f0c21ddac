//! Invitations: the text that an operator copies from a member to the machine of a new member.
//!
//! It pins the TLS keys of members, so the new member shows the secret only to the group. The group stores only a hash,
//! so a copy of its state admits nobody. An invitation alone gives no keys, because the handshake also needs a domain's
//! secret.

use std::fmt;

use data_encoding::BASE32_NOPAD;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::domain::{Envelope, Fingerprint, GroupId, InviteId};
use keyraft_core::limits::{self, INVITATION_ADDRESSES_MAX, TEXT_MAX_BYTES};
use keyraft_core::{codec, text};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::Domain;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes};

/// Length of an invitation as text, bytes.
const INVITATION_MAX_BYTES: usize = 4096;
/// Identifies the text as an invitation, and its version.
const PREFIX: &str = "kr1-";
/// Bytes of SHA-256 after the content, to tell a typing mistake from an invalid invitation.
const CHECKSUM_BYTES: usize = 4;

/// Why a text is not a valid invitation.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvitationError {
    /// It does not start like an invitation, or is far too long.
    #[error("this is not an invitation: one begins with '{PREFIX}', as 'keyraft invite' prints it")]
    NotOne,
    /// Characters are missing or wrong.
    #[error("the invitation is mistyped or incomplete: copy all of it, as 'keyraft invite' printed it")]
    Mistyped,
    /// The content is over a limit.
    #[error(
        "an invitation contains 1 to {INVITATION_ADDRESSES_MAX} addresses of at most {TEXT_MAX_BYTES} bytes"
    )]
    Addresses,
}

/// Allows its holder to request admission once. The secret is printed only by [`Invitation::to_text`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Invitation {
    pub group: GroupId,
    /// The `host:port` and the TLS key of some members. Unlike the CA, their keys survive a rotation, and no removed
    /// member knows them.
    pub members: Vec<(String, Fingerprint)>,
    /// Its id, which is not secret.
    pub id: InviteId,
    pub secret: Zeroizing<[u8; 32]>,
}

impl Invitation {
    /// SHA-256 of the secret. The group stores only this.
    pub fn secret_hash(&self) -> [u8; 32] {
        Sha256::digest(self.secret.as_slice()).into()
    }

    /// The text for the new member: "kr1-" and lower-case base32 with a checksum. It is a secret.
    pub fn to_text(&self) -> Result<Zeroizing<String>, InvitationError> {
        self.check()?;
        let mut bytes = Zeroizing::new(codec::encode(self).map_err(|_| InvitationError::Addresses)?);
        let checksum: [u8; 32] = Sha256::digest(bytes.as_slice()).into();
        bytes.extend_from_slice(&checksum[..CHECKSUM_BYTES]);
        let mut text = Zeroizing::new(BASE32_NOPAD.encode(&bytes));
        text.make_ascii_lowercase();
        Ok(Zeroizing::new(format!("{PREFIX}{}", *text)))
    }

    /// Parses the text. Case and surrounding spaces are ignored.
    pub fn parse(text: &str) -> Result<Self, InvitationError> {
        let text = text.trim();
        if text.len() > INVITATION_MAX_BYTES || !text.is_ascii() || text.len() < PREFIX.len() {
            return Err(InvitationError::NotOne);
        }
        let (prefix, body) = text.split_at(PREFIX.len());
        if !prefix.eq_ignore_ascii_case(PREFIX) {
            return Err(InvitationError::NotOne);
        }
        let body = Zeroizing::new(body.to_ascii_uppercase());
        let bytes = BASE32_NOPAD.decode(body.as_bytes()).map_err(|_| InvitationError::Mistyped)?;
        let bytes = Zeroizing::new(bytes);
        let at = bytes.len().checked_sub(CHECKSUM_BYTES).ok_or(InvitationError::Mistyped)?;
        let (content, checksum) = bytes.split_at(at);
        let expected: [u8; 32] = Sha256::digest(content).into();
        if checksum != &expected[..CHECKSUM_BYTES] {
            return Err(InvitationError::Mistyped);
        }
        let invitation: Self =
            codec::decode(content, INVITATION_MAX_BYTES).map_err(|_| InvitationError::Mistyped)?;
        invitation.check()?;
        Ok(invitation)
    }

    fn check(&self) -> Result<(), InvitationError> {
        let count = (1..=INVITATION_ADDRESSES_MAX).contains(&self.members.len());
        if count && self.members.iter().all(|(a, _)| !a.is_empty() && a.len() <= TEXT_MAX_BYTES) {
            Ok(())
        } else {
            Err(InvitationError::Addresses)
        }
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({}, {}, ..)", self.group, self.id)
    }
}

/// The joining member's proof that it has the invitation: the secret itself, then an HMAC-SHA256 with it over
/// the hello (64 bytes in total). The group stores only the secret's hash, so nobody who reads the replicated
/// state can create a proof. Send it only over a connection that is pinned to a key in the invitation.
pub fn invite_proof(secret: &[u8; 32], hello: &[u8]) -> Zeroizing<Vec<u8>> {
    let tag = tag(secret, hello).finalize().into_bytes();
    let mut proof = Zeroizing::new(Vec::with_capacity(secret.len() + tag.len()));
    proof.extend_from_slice(secret);
    proof.extend_from_slice(&tag);
    proof
}

/// Checks a proof against the stored hash in constant time.
pub fn verify_invite_proof(secret_hash: &[u8; 32], hello: &[u8], proof: &[u8]) -> bool {
    let Some((secret, mac)) = proof.split_first_chunk::<32>() else { return false };
    let hash: [u8; 32] = Sha256::digest(secret).into();
    let known = hash.ct_eq(secret_hash);
    let bound = tag(secret, hello).verify_slice(mac).is_ok();
    bool::from(known) && bound
}

fn tag(secret: &[u8; 32], hello: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes keys of any length");
    mac.update(b"keyraft/invite/1");
    mac.update(hello);
    mac
}

// The lasting secret with which peers find each other, and get invitations.
//
// Peers know no TLS key of each other, so their messages are encrypted with a key from this secret. A request is bound
// to the challenge of its connection, and an answer to its request, so neither can be replayed elsewhere. A member
// sends nothing that depends on the secret before it has decrypted a request. A false peer does receive a request with
// which it can test guesses, so the secret must be long, and argon2id derives the key.

const MIN_BYTES: usize = 32;
/// OpenSSL's engine reads at most 31 characters of a PIN from a file.
const PIN_BYTES: usize = 12;

/// A text is no join secret.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "a join secret needs {MIN_BYTES} to {} characters: create one with 'openssl rand -hex 32'",
    limits::DOMAIN_SECRET_MAX_BYTES
)]
pub struct InvalidJoinSecret;

/// The key from a join secret. Never printed, wiped on drop.
#[derive(Clone, Debug)]
pub struct JoinSecret(EnvelopeKey);

/// The only place where a message can be decrypted.
#[derive(Clone, Copy)]
pub enum Binding<'a> {
    /// A request on the connection with this challenge.
    Request(&'a [u8; 24]),
    /// The answer to this request.
    Answer(&'a Envelope),
    /// The file with the PIN of an embedded token.
    TokenPin,
}

impl Binding<'_> {
    fn context(self) -> Vec<u8> {
        match self {
            Self::Request(challenge) => [b"request".as_slice(), challenge].concat(),
            Self::Answer(request) => [b"answer".as_slice(), &request.nonce].concat(),
            Self::TokenPin => b"token PIN".to_vec(),
        }
    }
}

impl JoinSecret {
    /// Derives the key, which takes tens of milliseconds. The encoding of the text and its white space do not count.
    pub fn new(secret: &[u8]) -> Result<Self, InvalidJoinSecret> {
        let secret = text::without_blanks(&text::trim_lines(&text::decode_secret(secret)));
        let domain = Domain::new("join", Zeroizing::new(secret.as_bytes().to_vec())).ok();
        let domain = domain.filter(|_| secret.len() >= MIN_BYTES).ok_or(InvalidJoinSecret)?;
        Ok(Self(EnvelopeKey::from_bytes(*domain.stretch(b"keyraft/join secret/1"))))
    }

    /// Encrypts a message. `nonce` must be fresh and random.
    pub fn seal(
        &self,
        to: Binding<'_>,
        message: &impl Serialize,
        nonce: [u8; 12],
    ) -> Result<Envelope, EnvelopeError> {
        seal_bytes(&self.0, &to.context(), &codec::encode_secret(message)?, nonce)
    }

    pub fn open<T: DeserializeOwned>(&self, at: Binding<'_>, sealed: &Envelope) -> Result<T, EnvelopeError> {
        Ok(codec::decode(&open_bytes(&self.0, &at.context(), sealed)?, limits::FRAME_UNPROVEN_MAX_BYTES)?)
    }

    /// A short value that tells two secrets apart.
    pub fn check_value(&self) -> [u8; 4] {
        let [a, b, c, d, ..] = self.0.mac(b"check value", &[]);
        [a, b, c, d]
    }

    /// The secret of the cloning domain, for peers that are given none.
    pub fn default_domain_secret(&self) -> Zeroizing<String> {
        self.derive_text(b"domain secret", 32)
    }

    /// The group's user PIN, for peers that are given none.
    pub fn default_user_pin(&self) -> Zeroizing<String> {
        self.derive_text(b"user PIN", PIN_BYTES)
    }

    fn derive_text(&self, purpose: &[u8], bytes: usize) -> Zeroizing<String> {
        Zeroizing::new(data_encoding::HEXLOWER.encode(&Zeroizing::new(self.0.mac(purpose, &[]))[..bytes]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn secret(text: impl AsRef<[u8]>) -> JoinSecret {
        JoinSecret::new(text.as_ref()).expect("is long enough")
    }

    #[test]
    fn message_opens_only_with_its_secret_and_in_its_place() {
        let (ours, here) = (secret(SECRET), Binding::Request(&[1; 24]));
        let [request, later] = [2, 3].map(|nonce| ours.seal(here, &7u8, [nonce; 12]).expect("seals"));
        assert_eq!(ours.open::<u8>(here, &request).ok(), Some(7));
        assert!(secret(SECRET.to_uppercase()).open::<u8>(here, &request).is_err());
        assert!(ours.open::<u8>(Binding::Request(&[2; 24]), &request).is_err());
        assert!(ours.open::<u8>(Binding::Answer(&request), &request).is_err());
        let answer = ours.seal(Binding::Answer(&request), &8u8, [4; 12]).expect("seals");
        assert_eq!(ours.open::<u8>(Binding::Answer(&request), &answer).ok(), Some(8));
        assert!(ours.open::<u8>(Binding::Answer(&later), &answer).is_err());
    }

    /// Peers of different releases must find each other, and groups keep their domain secret.
    #[test]
    fn derived_values_are_those_of_release_0_3_0() {
        let (ours, hex) = (secret(SECRET), |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes));
        let request = ours.seal(Binding::Request(&[1; 24]), &7u8, [2; 12]).expect("seals");
        let answer = ours.seal(Binding::Answer(&request), &8u8, [3; 12]).expect("seals");
        let [request, answer] =
            [request, answer].map(|sealed| hex(&codec::encode(&sealed).expect("encodes")));
        assert_eq!(
            [&*ours.default_domain_secret(), &hex(&ours.check_value()), &request, &answer],
            [
                "4dd7b78e141f4ce3c2b9549f8cea62ec8527defdbb3e19e5fd88c02b8025d289",
                "efe8b547",
                "0102020202020202020202020212cbcbd58c935fc5ce5be1b97ccda7148d9c8f",
                "0103030303030303030303030312ce3df3f3c60e1b34ccdbbc379ef97fa64128"
            ]
        );
    }

    #[test]
    fn editors_do_not_change_a_secret() {
        let saved = format!("\u{feff}{SECRET} \r\n\r\n");
        let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let unmarked = SECRET.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for file in [SECRET.into(), format!("{SECRET}\0").into(), saved.into_bytes(), utf16, unmarked] {
            // Members of different releases must derive the same.
            assert_eq!(*secret(file).default_user_pin(), "c6992f13a2dba17f7456ba11");
        }
        assert!(JoinSecret::new(format!("{}\n\n", &SECRET[1..]).as_bytes()).is_err());
    }
}
