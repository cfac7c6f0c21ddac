//! The lasting secret with which peers find each other, and get invitations.
//!
//! Peers know no TLS key of each other, so their messages are encrypted with a key from this secret. A request is bound
//! to the challenge of its connection, and an answer to its request, so neither can be replayed elsewhere. A member
//! sends nothing that depends on the secret before it has decrypted a request. A false peer does receive a request with
//! which it can test guesses, so the secret must be long, and argon2id derives the key.

use super::Domain;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes};
use keyraft_core::domain::Envelope;
use keyraft_core::{codec, limits, text};
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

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
}

impl Binding<'_> {
    fn context(self) -> Vec<u8> {
        match self {
            Self::Request(challenge) => [b"request".as_slice(), challenge].concat(),
            Self::Answer(request) => [b"answer".as_slice(), &request.nonce].concat(),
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
