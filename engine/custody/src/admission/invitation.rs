//! Invitations: the text that an operator copies from a member to the machine of a new member.
//!
//! It pins the TLS keys of members, so the new member shows the secret only to the group. The group stores only a hash,
//! so a copy of its state admits nobody. An invitation alone gives no keys, because the handshake also needs a domain's
//! secret.

use data_encoding::BASE32_NOPAD;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::codec;
use keyraft_core::domain::{Fingerprint, GroupId, InviteId};
use keyraft_core::limits::{INVITATION_ADDRESSES_MAX, TEXT_MAX_BYTES};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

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
