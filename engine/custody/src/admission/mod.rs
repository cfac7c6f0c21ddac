//! The handshake in which a new member receives the SMK. Its steps are pure: no IO, and
//! random bytes are arguments.
//!
//! The joining member and the admitting one share a cloning domain, a named secret. The handshake has four
//! messages:
//!
//! ```text
//! joining member                            admitting member
//!   hello: group, domain name, keys, nonce    ->
//!   <-  challenge: group, member id, key, nonce
//!   proof: HMAC over hello and challenge      ->
//!   <-  delivery: encrypted; the member's HMAC and the secrets
//! ```
//!
//! The admitting member sends nothing that depends on the domain's secret before the other one has proved
//! that it knows it, so nobody can use a member to test guesses. Each message enters the transcript exactly
//! as it was sent, and the keys for proof and delivery are derived from the secret and the transcript. So an
//! altered, replayed or reflected message ends the handshake, and only the intended recipient can decrypt the
//! delivery.
//!
//! Each step consumes the previous one, so the compiler rejects a wrong order.

mod delivery; // the secrets that an admitted member receives
mod domain; // cloning domains
mod invitation; // the text that an operator copies to the new member
mod joiner; // the joining member's side
mod member; // the admitting member's side
mod message; // the unencrypted messages

pub use delivery::{GenerationSecrets, Secrets};
pub use domain::{Domain, DomainKey, DomainList, DomainListError, keyed_digest};
pub use invitation::{
    Binding, InvalidJoinSecret, Invitation, InvitationError, JoinSecret, invite_proof, verify_invite_proof,
};
pub use joiner::{ExpectChallenge, ExpectDelivery, JoinerHello};
pub use member::{ExpectHello, ExpectProof, Proven};
pub use message::{JoinerIdentity, MemberIdentity, Nonce};

use keyraft_core::codec::CodecError;

/// Why a handshake failed. No secret was sent, and nothing received from the peer may be used.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum HandshakeError {
    /// The domain's secret is too short or too long.
    #[error("the cloning domain's secret has {len} bytes; it needs {min} to {max}: generate one at random",
        min = keyraft_core::limits::DOMAIN_SECRET_MIN_BYTES, max = keyraft_core::limits::DOMAIN_SECRET_MAX_BYTES)]
    SecretLength {
        /// Bytes given.
        len: usize,
    },
    /// The domain's name is empty or too long.
    #[error("the cloning domain's name needs 1 to {max} bytes", max = keyraft_core::limits::TEXT_MAX_BYTES)]
    DomainName,
    /// The bytes are not a message of this handshake.
    #[error("a handshake message is unreadable: {0}")]
    Unreadable(#[from] CodecError),
    /// The message belongs to another step.
    #[error("a handshake message arrived in the wrong order")]
    OutOfOrder,
    /// A field is empty or over its limit.
    #[error("a handshake message has {0} of a wrong length")]
    FieldLength(&'static str),
    #[error("the other side belongs to another group: check the invitation and the address")]
    OtherGroup,
    /// The domains of the two sides have different names.
    #[error(
        "no member in sync has the cloning domain '{theirs}': configure one from 'keyraft domain list', such as \
         '{ours}', or give it to a member with 'keyraft domain add'"
    )]
    OtherDomain {
        /// The joining member's.
        theirs: String,
        /// The member's.
        ours: String,
    },
    /// The keys in the hello are not those in the joining member's record.
    #[error("the keys in the handshake differ from those in the joining member's record")]
    RecordMismatch,
    /// This side's own nonce or key was sent back.
    #[error("a member's own message was sent back: two members may not share a token")]
    Reflected,
    /// The other side does not know the domain's secret, or a message was altered.
    #[error(
        "the two members have different cloning domains: copy domain.name and the domain's secret from a member of the group"
    )]
    NotProved,
    #[error(
        "the delivered keys cannot be decrypted: they were altered, or encrypted for another member or by \
         one without the cloning domain"
    )]
    NotForUs,
    /// The delivery is over a limit.
    #[error("the delivery has {0} SMK generations or too many bytes")]
    TooMuch(usize),
}

#[cfg(test)]
mod tests;
