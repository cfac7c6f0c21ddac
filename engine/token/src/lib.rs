//! PKCS#11 tokens. The function list comes from a vendor's library or from kryoptic, which is linked in. The
//! code above it treats both in the same way. Calls to a token run on separate threads. Its content is known
//! from memory: it is searched once, when the token is opened.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod attribute; // reads attributes, and tells errors of the device from missing ones
mod cloning; // wraps and unwraps keys without an SMK
mod cloning_key; // the key with which the token agrees on keys
mod concurrent_import; // stores new keys with many sessions at once
mod copy_check; // compares the copies of a key with its envelope
mod creation; // creates tokens, and sets their PINs
mod crypto_ops; // operations with keys
mod delivery; // transport keys that are used once, or replaced
mod derivation; // C_DeriveKey for applications
mod dialect; // the form in which a token wants its calls
#[cfg(feature = "embedded")]
mod embedded; // kryoptic's slots
mod embedded_dir; // creates the directory of an embedded token atomically
mod encapsulation; // secrets that applications encapsulate or decapsulate
mod error; // errors, and who caused them
mod fair_share; // shares the threads among clients
mod ffi; // the interface to C
mod finding; // the result of testing one thing that a token has to do
mod fips; // FIPS mode
mod foreign; // objects that keyraft did not create
mod found_keys; // whether a stored key is the one that its tag names
mod key_check; // verifies keys by using them
mod key_fingerprint; // the fingerprints of keys
mod key_import; // keys that applications unwrap or derive
mod key_list; // the list of the group's keys
pub mod key_math; // computations with key pairs outside of a token
mod key_release; // reads the value of a key that an operator releases
mod key_transport; // C_WrapKey and C_UnwrapKey for applications
mod key_uri; // PKCS#11 URIs
mod key_wrap; // creates and wraps keys
mod keys; // the group's keys in the token
mod keys_in_use; // finds or imports the keys of an operation
mod known_answers; // keys in the standard encoding
mod known_key; // a wrapping key that this process knows
mod library; // loads and reconnects the libraries of vendors
mod locked_smk; // what a locked SMK is, and demands of keys
mod locked_store; // the locked SMKs in this token
#[cfg(feature = "test-hooks")]
mod model; // a simulated token
mod parameters; // tests the parameters of mechanisms
mod pin_key; // seals secrets with the key of another device
mod pin_stretching; // makes guesses of the embedded token's PINs expensive
mod probe; // tests the capabilities of a token
mod proofs; // what `init` tries before a group depends on it
mod public_key; // reads and creates public keys
mod raw; // templates and mechanisms as C structures
mod recovery_key; // RSA operations outside of the token
mod recovery_session; // the work with the private recovery key
pub mod rehearsal; // a member's life with throw-away keys
mod rotation; // replaces the SMK
mod session; // creates keys in the token's dialect, and checks their protection
mod session_object_cache; // keys that are in the token only while applications use them
mod session_pool; // sessions, and the queue of tasks
mod settings; // what only some devices need configured
mod slot; // finds and opens tokens
mod slow_calls; // calls that run without the lock
mod smk; // the SMK, and the member's RSA keys
mod spare_sessions; // sessions of the embedded token during a slow call
#[cfg(feature = "embedded")]
mod sqlite_sync; // makes the writes of the embedded token durable
mod stream; // operations whose data arrives in parts
mod stream_state; // what is kept between their steps
mod tag; // identifies keyraft's objects in a token
mod task; // passes tasks to the threads
mod temp_objects; // temporary session objects
mod template; // attribute templates
#[cfg(test)]
mod tests;
mod throwaway; // the objects of a rehearsal
mod token_info; // what a token says about itself
mod token_state; // the state of an open token
mod watchdog; // detects calls that hang
mod ways_out; // tries to get a locked key out of the token
mod worker_pool; // the threads that call the token
mod wrong_data; // tells wrong data from a failing device

#[cfg(not(feature = "test-hooks"))]
use ffi as backend;
#[cfg(feature = "test-hooks")]
use model::backend;
#[cfg(feature = "test-hooks")]
pub use model::{ModelToken, TokenFault};

pub use copy_check::CopyVerdict;
pub use creation::{finish_initialize, initialize, refuse_existing, unlock};
pub use delivery::Delivery;
pub use dialect::{Adaptation, DialectOverrides, OaepHash};
pub use error::{TokenError, TokenErrorCause};
pub use fair_share::Pace;
pub use finding::{Finding, RefusedCall, Verdict};
pub use foreign::ForeignRecord;
pub use key_fingerprint::{clear_secret, fingerprint_without_token};
pub use key_uri::KeyUri;
pub use keyraft_core::key_encoding::{PrivateKey, PublicKey, trim};
pub use library::reconnect;
pub use pin_key::{PinKeyDevice, PinKeyError, SealedSecret, replace_pins};
pub use pin_stretching::is_pin_stretched;
pub use recovery_key::RecoveryKey;
pub use recovery_session::{RecoverySession, StoredSmk};
pub use rotation::GeneratedSmk;
pub use session_object_cache::{KeySource, UsedKey};
pub use settings::{TokenSettings, TokenTimeouts};
pub use slot::{identify, try_operations};
pub use smk::check_recovery_key;
pub use stream::TokenStream;
#[cfg(feature = "test-hooks")]
pub use tag::Tag;
pub use task::Token;

use error::Result;
use keyraft_core::domain::{
    Attributes, CloneRecipients, ContentKey, Generation, GroupId, KeyAlgorithm, LockedSmkId, Residency,
    WrappedKey,
};
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use zeroize::Zeroizing;

/// A PIN. Wiped when dropped, never printed.
#[derive(Clone)]
pub struct Pin {
    text: Zeroizing<String>,
    is_sealed: bool,
}

impl Pin {
    /// Creates a PIN.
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

/// The source of the PKCS#11 function list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModuleSource {
    /// The embedded token, with its database in this directory.
    Embedded {
        /// The directory, which contains one token.
        dir: PathBuf,
    },
    /// A vendor's library.
    Library {
        /// The shared object.
        path: PathBuf,
    },
    /// A simulated token, which needs no threads.
    #[cfg(feature = "test-hooks")]
    Model(std::sync::Arc<ModelToken>),
}

impl ModuleSource {
    /// The token for the work of one command: an embedded one in this directory, or in a simulation a simulated one.
    pub fn temporary(dir: PathBuf) -> Self {
        #[cfg(feature = "test-hooks")]
        if keyraft_core::simulation::is_on() {
            return Self::Model(ModelToken::new(0));
        }
        Self::Embedded { dir }
    }
}

/// Selects one of a library's tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SlotChoice {
    /// The only initialised one.
    #[default]
    Only,
    /// The one with this label.
    Label(String),
    /// The one with this serial number.
    Serial(String),
    /// The one in the slot with this number.
    Number(u64),
}

/// The configuration of a token.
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

/// The content of a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The keys of this group, one entry per copy, sorted.
    pub ours: Vec<ContentKey>,
    /// Other groups, with the number of their objects.
    pub other_groups: Vec<(GroupId, usize)>,
    /// SMKs of the bound group.
    pub smks: Vec<Generation>,
    /// Its locked SMKs.
    pub locked_smks: Vec<LockedSmkId>,
    /// Complete objects that were not created by keyraft.
    pub foreign: usize,
    /// Objects without any readable attribute.
    pub partial_objects: usize,
}
