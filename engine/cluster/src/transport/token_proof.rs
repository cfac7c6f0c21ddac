//! Binds a member's connection to its token. The file `identity` contains the certificate and the TLS key
//! without encryption, so a copy of a disk includes them. The envelope key, however, is encrypted to the
//! token. So each side of a connection between members proves that it has the envelope key, by a MAC over the
//! current TLS session (RFC 5705, RFC 8446 section 7.5). Pure.
//!
//! A proof is useless on another connection, because every TLS session exports different bytes. It is also
//! useless if it is sent back to the other side, because the two sides use different contexts.
//!
//! Each side proves all of its live generations, and one in common is enough: a member that was away during a
//! rotation needs a connection to receive the new one.

use super::pki::PkiError;
use crate::envelope::EnvelopeKeys;
use keyraft_core::domain::Generation;
use keyraft_custody::envelope::tags;
use rustls::ConnectionCommon;

const LABEL: &[u8] = b"EXPORTER-keyraft-member";
const KEY_INFO: &[u8] = b"keyraft member connection";

/// One side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// The connecting side.
    Caller,
    /// The accepting side.
    Listener,
}

impl Side {
    fn context(self) -> &'static [u8] {
        match self {
            Self::Caller => b"caller",
            Self::Listener => b"listener",
        }
    }

    fn other(self) -> Self {
        match self {
            Self::Caller => Self::Listener,
            Self::Listener => Self::Caller,
        }
    }
}

/// The proofs of both sides of a connection.
pub(super) struct TokenProofs {
    /// The proof that this side sends.
    pub(super) ours: Vec<[u8; 32]>,
    theirs: Vec<(Generation, [u8; 32])>,
}

impl TokenProofs {
    /// The proofs for a connection after its TLS handshake. `side` is that of this process.
    pub(super) fn new<Data>(
        keys: &EnvelopeKeys,
        session: &ConnectionCommon<Data>,
        side: Side,
    ) -> Result<Self, PkiError> {
        let exported = |side: Side| {
            let bytes = session.export_keying_material([0; 32], LABEL, Some(side.context()));
            bytes.map_err(|e| PkiError::Key(format!("TLS exports no key: {e}")))
        };
        let (ours, theirs) = (exported(side)?, exported(side.other())?);
        Ok(Self {
            ours: keys.iter().map(|(_, key)| key.mac(KEY_INFO, &[&ours])).collect(),
            theirs: keys
                .iter()
                .map(|(generation, key)| (generation, key.mac(KEY_INFO, &[&theirs])))
                .collect(),
        })
    }

    /// Accepts no older generation. One may be live for the sake of a third member, and known to a removed one.
    pub(super) fn not_older_than(mut self, oldest: Generation) -> Self {
        self.theirs.retain(|(generation, _)| *generation >= oldest);
        self
    }

    /// True if the other side has proved a generation that is live here.
    pub(super) fn accept(&self, theirs: &[[u8; 32]]) -> bool {
        self.theirs.iter().any(|(_, expected)| theirs.iter().any(|proof| tags::is_equal(expected, proof)))
    }
}
