//! PKCS#11 tokens. The function list comes from a vendor's library or from kryoptic, which is linked in. The code above
//! it treats both in the same way. Calls to a token run on separate threads. Its content is known from memory: it is
//! searched once, when the token is opened.
//!
//! The engine sees one handle, [`Token`]. Its calls wait for a thread and a session in `workers`, where a watchdog
//! notices one that hangs. `objects`, `operations` and `wrapping_keys` do the work, with standard templates, and
//! `device` turns those into what the token accepts. `probe` finds that out by trying when the token is opened, because
//! the flags that tokens advertise are unreliable. A broken token can return any code, so an error counts as a refusal
//! only if the health check in `checks` still passes.
//!
//! # Why keys are safe here
//!
//! A sensitive key is created as a temporary session object, wrapped inside the token, and destroyed. From then on, it
//! exists as wrapped bytes outside of tokens, and as an object with its final attributes inside them. The crate keeps
//! three rules:
//!
//! - Every key of an application is created through `device::session`, which reads its protection back, because some
//!   tokens ignore a template.
//! - A new key that was wrapped is unwrapped again and tested before the result is returned. A wrong result could
//!   otherwise become the only copy.
//! - A key of the group counts as destroyed only when the token no longer knows its handle.
//!
//! Some keys do pass through this process in clear: those that are not sensitive, those that a caller imports by value,
//! those whose type is replicated by value, and a registered key that an operator releases. The embedded token has all
//! its keys in this process.
//!
//! # What it assumes
//!
//! The library is not hostile, and the caller has checked who may use a key. The token's PIN opens everything: its
//! holder can unwrap a key as extractable, unless the SMK is locked and the token enforces that. See
//! tests/tests/tidy/trusted_core.md.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod checks; // what a token is tried for, with test keys
mod device; // the calls to a PKCS#11 library
mod embedded; // the embedded token
mod error; // errors, and who caused them
pub mod key_math; // computations with key pairs outside of a token
#[cfg(feature = "test-hooks")]
mod model; // a simulated token
mod objects; // the group's keys in the token
mod operations; // what applications do with keys
mod probe; // tests the capabilities of a token
pub mod rehearsal; // a member's life with throw-away keys
mod settings; // what only some devices need configured
mod task; // the handle of an open token
#[cfg(test)]
mod tests;
mod token_state; // the state of an open token
mod workers; // the threads and sessions that call the token
mod wrapping_keys; // the keys that protect other keys

#[cfg(not(feature = "test-hooks"))]
use device::ffi as backend;
#[cfg(feature = "test-hooks")]
use model::backend;
#[cfg(feature = "test-hooks")]
pub use model::{ModelToken, TokenFault, use_test_keys};

pub use checks::finding::{Finding, RefusedCall, Verdict};
pub use device::creation::{finish_initialize, initialize, refuse_existing, unlock};
pub use device::dialect::{Adaptation, DialectOverrides, OaepHash};
pub use device::key_uri::KeyUri;
pub use device::library::{ModuleSource, SlotChoice, reconnect};
pub use device::slot::{identify, try_operations};
#[cfg(feature = "test-hooks")]
pub use device::tag::Tag;
pub use embedded::pin_stretching::is_pin_stretched;
pub use error::{TokenError, TokenErrorCause};
pub use keyraft_core::key_encoding::{PrivateKey, PublicKey, trim};
pub use objects::copy_check::CopyVerdict;
pub use objects::foreign::ForeignRecord;
pub use objects::key_fingerprint::{clear_secret, fingerprint_without_token};
pub use objects::session_object_cache::{KeySource, UsedKey};
pub use operations::stream::TokenStream;
pub use settings::{TokenSettings, TokenTimeouts};
pub use task::Token;
pub use workers::fair_share::Pace;
pub use wrapping_keys::delivery::Delivery;
pub use wrapping_keys::pin_key::{PinKeyDevice, PinKeyError, SealedSecret, replace_pins};
pub use wrapping_keys::recovery_key::RecoveryKey;
pub use wrapping_keys::recovery_session::{RecoverySession, StoredSmk};
pub use wrapping_keys::rotation::GeneratedSmk;
pub use wrapping_keys::smk::check_recovery_key;

use error::Result;
use keyraft_core::domain::{
    Attributes, CloneRecipients, ContentKey, Generation, GroupId, KeyAlgorithm, LockedSmkId, Residency,
    WrappedKey,
};
use std::collections::BTreeSet;
use std::fmt;
use zeroize::Zeroizing;

/// A PIN. Wiped when dropped, never printed.
#[derive(Clone)]
pub struct Pin {
    text: Zeroizing<String>,
    is_sealed: bool,
}

impl Pin {
    pub fn new(pin: String) -> Self {
        Self { text: Zeroizing::new(pin), is_sealed: false }
    }

    /// A PIN that a [`PinKeyDevice`] has decrypted.
    pub fn from_device(pin: String) -> Self {
        Self { is_sealed: true, ..Self::new(pin) }
    }

    /// True if it is stored only in sealed form.
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// The PIN itself, for the call that logs in.
    pub fn expose(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pin(..)")
    }
}

#[derive(Clone, Debug)]
pub struct TokenConfig {
    /// The source of its functions.
    pub source: ModuleSource,
    /// Which token.
    pub slot: SlotChoice,
    /// The user's PIN. None to use the protected authentication path of the token.
    pub pin: Option<Pin>,
    /// How imported keys are stored. By default as token objects for a library, and as session objects for
    /// the embedded token.
    pub residency: Option<Residency>,
    /// Whether the member is in FIPS mode. By default it is if the token shows a FIPS validation.
    pub fips: Option<bool>,
    /// What only some devices need.
    pub settings: TokenSettings,
}

/// The RSA public keys of a member, SubjectPublicKeyInfo in DER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberKeys {
    /// SMKs are wrapped for this key.
    pub transport_key: Vec<u8>,
    /// The secrets in the data directory are encrypted to this key.
    pub unlock_key: Vec<u8>,
}

/// What is stored outside of the token for a new SMK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSmk {
    /// The SMK wrapped by itself (40 bytes). It proves later that a token has this SMK.
    pub self_blob: Vec<u8>,
    /// The SMK wrapped (RSA-OAEP, SHA-1) for the recovery key, if there is one.
    pub recovery: Option<Vec<u8>>,
}

/// Whether a token has a certain SMK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmkPresence {
    /// It has this SMK.
    Present,
    /// It has no SMK.
    Absent,
    /// It has a different SMK for this generation, or one of another group.
    Foreign,
}

/// True if this build's embedded token has ML-DSA, ML-KEM and SLH-DSA.
pub const HAS_POST_QUANTUM: bool = cfg!(feature = "post-quantum");

/// How new keys are exported from the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferMode {
    /// The generation of the SMK that wraps them.
    pub generation: Generation,
    /// Key types that are exported by value, because some member's token cannot unwrap them. See
    /// [`KeyAlgorithm::representative`].
    pub in_memory: BTreeSet<KeyAlgorithm>,
    /// If set, keys are cloned for these recipients, and no SMK is used.
    pub cloning: Option<CloneRecipients>,
    /// If set, this locked SMK wraps the keys that can be locked.
    pub locked: Option<LockedSmkId>,
}

impl TransferMode {
    /// True if a key of this type is exported by value.
    pub fn by_value(&self, algorithm: KeyAlgorithm) -> bool {
        self.in_memory.contains(&algorithm.representative())
    }
}

impl From<Generation> for TransferMode {
    /// All types are wrapped.
    fn from(generation: Generation) -> Self {
        Self { generation, in_memory: BTreeSet::new(), cloning: None, locked: None }
    }
}

/// A new key, as exported from the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrappedNewKey {
    /// The wrapped key, or its value if [`TransferMode::by_value`] is true. None for a key with
    /// CKA_SENSITIVE=false, whose value is in `public_attributes`.
    pub wrapped: Option<WrappedKey>,
    /// Its public attributes: MODULUS, PUBLIC_EXPONENT, EC_PARAMS, EC_POINT (a DER OCTET STRING) and
    /// PUBLIC_KEY_INFO for pairs, VALUE_LEN for secrets, CHECK_VALUE for AES. For a key with SENSITIVE=false
    /// also VALUE: a secret's bytes, an EC scalar, an Ed25519 seed, or PKCS#8 for all other keys. SENSITIVE=true if the
    /// token made a derived key sensitive because its base key is, whatever was requested.
    pub public_attributes: Attributes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The keys of this group, one entry per copy, sorted.
    pub ours: Vec<ContentKey>,
    /// Other groups, with the number of their objects.
    pub other_groups: Vec<(GroupId, usize)>,
    /// SMKs of the bound group.
    pub smks: Vec<Generation>,
    pub locked_smks: Vec<LockedSmkId>,
    /// Complete objects that were not created by keyraft.
    pub foreign: usize,
    /// Objects without any readable attribute.
    pub partial_objects: usize,
}
