//! What a token keeps between the steps of a stream.

use crate::TokenError;
use crate::device::raw::RawMechanism;
use crate::device::session::Session;
use keyraft_core::domain::{Mechanism, UseKind};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The streams of a token. It owns them, so that their sessions end with it.
pub(crate) type OpenStreams = Mutex<BTreeMap<u64, Arc<Mutex<StreamState>>>>;

pub(crate) struct StreamState {
    pub session: Session,
    /// Some tokens read the parameter only when they get the data.
    pub raw: RawMechanism,
    pub mechanism: Mechanism,
    /// The number of bytes in all parts so far.
    pub received: u64,
    /// The most that it may receive.
    pub max_bytes: u64,
    /// A decryption is one call at the end, because tokens differ in whether they return unauthenticated plaintext.
    pub ciphertext: Vec<u8>,
    pub last: LastStep,
    /// The last part of a MAC, if it was answered before the token got it.
    pub owed: Option<(UseKind, Zeroizing<Vec<u8>>)>,
}

/// The result of the last step, which is the answer if that step is repeated.
pub(crate) enum LastStep {
    Begun,
    Updated { offset: u64, output: Zeroizing<Vec<u8>> },
    Finished(Zeroizing<Vec<u8>>),
    Failed(TokenError),
}
