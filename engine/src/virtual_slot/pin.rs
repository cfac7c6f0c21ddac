//! Hashes and checks PINs. argon2id derives a [`PinKey`] from the PIN. Members store only a hash of this key, like
//! the servers of SCRAM (RFC 5802): they recognize the key, but cannot produce it. The hash and its salt are
//! encrypted with the envelope key, and encrypted again after a rotation, which does not need the PIN.

use crate::envelope::EnvelopeKeys;
use argon2::{Algorithm, Argon2, Params, Version};
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::domain::{Generation, PartitionId, RequestId, Role};
use keyraft_core::limits::{PIN_MAX_BYTES, PIN_MIN_BYTES, TEXT_MAX_BYTES};
use keyraft_core::{codec, simulation};
use keyraft_custody::envelope::{EnvelopeKey, open_bytes, seal_bytes};
use keyraft_protocol::SecretBytes;
use keyraft_state::{AttemptTag, PinHash, PinId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// Memory for a hash, KiB. Together with [`PASSES`] the minimum that OWASP recommends for argon2id.
const MEMORY_KIB: u32 = 19 * 1024;
/// Passes over the memory.
const PASSES: u32 = 2;
/// The maximum factor by which a hash in the log may exceed these parameters.
const FACTOR_MAX: u32 = 16;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// Why a text is not allowed as a PIN, or cannot be hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PinError {
    /// Too short or too long.
    #[error("a PIN has {PIN_MIN_BYTES} to {PIN_MAX_BYTES} bytes: choose another")]
    Length,
    /// It contains characters that cannot be typed.
    #[error("a PIN is UTF-8 text without control characters: choose another")]
    Text,
    /// There was not enough memory for argon2, or the stored hash is invalid.
    #[error(
        "the PIN cannot be hashed on this member: free memory, or set the PIN again with 'keyraft pin set'"
    )]
    Hash,
    /// This member has not received the envelope key of the hash.
    #[error("this member cannot check PINs and logins until it has the envelope key of {0}")]
    NoKey(Generation),
}

/// Checks whether a text is allowed as a new PIN.
pub fn check_new(pin: &SecretBytes) -> Result<(), PinError> {
    if !(PIN_MIN_BYTES..=PIN_MAX_BYTES).contains(&pin.0.len()) {
        return Err(PinError::Length);
    }
    match std::str::from_utf8(&pin.0) {
        Ok(text) if !text.chars().any(char::is_control) => Ok(()),
        _ => Err(PinError::Text),
    }
}

/// The key that argon2id derives from a PIN. It is never stored.
pub struct PinKey(Zeroizing<[u8; HASH_BYTES]>);

impl PinKey {
    /// Distinguishes the PIN of an attempt from others with the same attempt id. The tag is in the log, so
    /// guessing the PIN from it must be as hard as guessing it from its hash.
    pub fn attempt_tag(&self, attempt: RequestId) -> AttemptTag {
        let id = [attempt.client.born.0, attempt.client.nonce, attempt.sequence].map(u64::to_be_bytes);
        let mac = hmac(&self.0, &[id.as_flattened()]);
        std::array::from_fn(|at| mac[at])
    }
}

/// The decrypted content of a [`PinHash`].
#[derive(Clone, Serialize, Deserialize)]
pub struct PinVerifier {
    memory_kib: u32,
    passes: u32,
    salt: [u8; SALT_BYTES],
    /// SHA-256 of the [`PinKey`].
    key_hash: Zeroizing<[u8; HASH_BYTES]>,
}

impl PinVerifier {
    /// The verifier of a PIN from which argon2id has derived `key` with these parameters.
    pub fn from_key(memory_kib: u32, passes: u32, salt: [u8; SALT_BYTES], key: &[u8; HASH_BYTES]) -> Self {
        Self { memory_kib, passes, salt, key_hash: Zeroizing::new(Sha256::digest(key).into()) }
    }

    /// Hashes a new PIN. `salt` must be fresh and random.
    pub fn new(pin: &SecretBytes, salt: [u8; SALT_BYTES]) -> Result<Self, PinError> {
        check_new(pin)?;
        // A hash takes no simulated time, so its cost would only slow the simulation down. A release never simulates.
        let (memory_kib, passes) =
            if simulation::is_on() { (Params::MIN_M_COST, Params::MIN_T_COST) } else { (MEMORY_KIB, PASSES) };
        let mut new = Self { memory_kib, passes, salt, key_hash: Zeroizing::default() };
        let key = new.derive_key(pin)?;
        new.key_hash = Zeroizing::new(Sha256::digest(key.0.as_slice()).into());
        Ok(new)
    }

    /// Encrypts it for the replicated state. `nonce` must be fresh and random.
    pub fn seal(
        &self,
        (generation, key): (Generation, &EnvelopeKey),
        id: PinId,
        nonce: [u8; 12],
    ) -> Result<PinHash, PinError> {
        let clear = codec::encode_secret(self).map_err(|_| PinError::Hash)?;
        let envelope = seal_bytes(key, &envelope_context(id), &clear, nonce).map_err(|_| PinError::Hash)?;
        Ok(PinHash { generation, envelope })
    }

    /// Decrypts the hash of a role's PIN.
    pub fn open(keys: &EnvelopeKeys, id: PinId, hash: &PinHash) -> Result<Self, PinError> {
        let key = keys.get(hash.generation).ok_or(PinError::NoKey(hash.generation))?;
        let clear = open_bytes(&key, &envelope_context(id), &hash.envelope).map_err(|_| PinError::Hash)?;
        Self::decode(&clear).ok_or(PinError::Hash)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let read: Self = codec::decode(bytes, TEXT_MAX_BYTES).ok()?;
        (read.memory_kib <= MEMORY_KIB * FACTOR_MAX && read.passes <= PASSES * FACTOR_MAX).then_some(read)
    }

    /// The key of a PIN, which may be wrong. Takes tens of milliseconds and 19 MiB of memory.
    pub fn derive_key(&self, pin: &SecretBytes) -> Result<PinKey, PinError> {
        let params =
            Params::new(self.memory_kib, self.passes, 1, Some(HASH_BYTES)).map_err(|_| PinError::Hash)?;
        let mut key = Zeroizing::new([0; HASH_BYTES]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(&pin.0, &self.salt, key.as_mut_slice())
            .map_err(|_| PinError::Hash)?;
        Ok(PinKey(key))
    }

    /// True for the key of the correct PIN.
    pub fn accepts(&self, key: &PinKey) -> bool {
        Sha256::digest(key.0.as_slice()).as_slice().ct_eq(self.key_hash.as_slice()).into()
    }

    /// Hides the key, so that only [`Self::unmask`] with the same context recovers it: SCRAM's ClientProof.
    pub(super) fn mask(&self, key: &PinKey, context: &[&[u8]]) -> [u8; HASH_BYTES] {
        self.xor_with_mac(&key.0, context)
    }

    /// The key, if `masked` hides the correct one for this context.
    pub(super) fn unmask(&self, masked: &[u8; HASH_BYTES], context: &[&[u8]]) -> Option<PinKey> {
        let key = PinKey(Zeroizing::new(self.xor_with_mac(masked, context)));
        self.accepts(&key).then_some(key)
    }

    fn xor_with_mac(&self, bytes: &[u8; HASH_BYTES], context: &[&[u8]]) -> [u8; HASH_BYTES] {
        let mac = hmac(&self.key_hash, context);
        std::array::from_fn(|at| bytes[at] ^ mac[at])
    }
}

/// The key of a correct PIN, as remembered by the member that checked it. It is masked with the PIN.
pub struct CachedPin([u8; HASH_BYTES]);

impl CachedPin {
    const LABEL: &[u8] = b"keyraft cached pin";

    /// Remembers the key of this PIN.
    pub fn new(verifier: &PinVerifier, key: &PinKey, pin: &SecretBytes) -> Self {
        Self(verifier.mask(key, &[Self::LABEL, &pin.0]))
    }

    /// The key, if this is the remembered PIN and it is still correct.
    pub fn key(&self, verifier: &PinVerifier, pin: &SecretBytes) -> Option<PinKey> {
        verifier.unmask(&self.0, &[Self::LABEL, &pin.0])
    }
}

/// Binds a hash to its role and partition, so that it cannot replace another one.
fn envelope_context((partition, role): PinId) -> Vec<u8> {
    let label: &[u8] = match role {
        Role::User => b"keyraft user pin",
        Role::SecurityOfficer => b"keyraft so pin",
    };
    with_partition(label.to_vec(), partition)
}

/// Appends a partition's number. Hashes and tickets of `default` have none, so that older releases accept them.
pub(super) fn with_partition(mut context: Vec<u8>, partition: PartitionId) -> Vec<u8> {
    if !partition.is_default() {
        context.extend(partition.0.to_be_bytes());
    }
    context
}

fn hmac(key: &[u8; HASH_BYTES], parts: &[&[u8]]) -> Zeroizing<[u8; HASH_BYTES]> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of every length");
    parts.iter().for_each(|part| mac.update(part));
    Zeroizing::new(mac.finalize().into_bytes().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClientId, LogIndex};

    const USER: PinId = (PartitionId::DEFAULT, Role::User);

    fn pin(text: &[u8]) -> SecretBytes {
        SecretBytes(Zeroizing::new(text.to_vec()))
    }

    fn verifier(salt: u8) -> PinVerifier {
        PinVerifier::new(&pin(b"1234"), [salt; 16]).expect("hashes")
    }

    #[test]
    fn only_the_correct_pin_matches_its_hash_its_tag_and_the_cache() {
        let (stored, right) = (verifier(7), pin(b"1234"));
        let attempt = |sequence| RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence };
        let key = stored.derive_key(&right).expect("hashes");
        let cached = CachedPin::new(&stored, &key, &right);
        assert!(stored.accepts(&key) && cached.key(&stored, &right).is_some());
        assert!(cached.key(&verifier(8), &right).is_none(), "the PIN was set again");
        assert!(!stored.accepts(&PinKey(stored.key_hash.clone())), "the stored hash is not the key");
        assert_ne!(key.attempt_tag(attempt(1)), key.attempt_tag(attempt(2)));
        for wrong in [&b"1235"[..], b"", b"12345", &[b'1'; 4000]].map(pin) {
            let other = stored.derive_key(&wrong).expect("hashes");
            assert!(!stored.accepts(&other) && cached.key(&stored, &wrong).is_none());
            assert_ne!(other.attempt_tag(attempt(1)), key.attempt_tag(attempt(1)));
        }
    }

    #[test]
    fn pin_hash_needs_its_envelope_key_its_role_and_bounded_parameters() {
        let good = verifier(7);
        let open = |verifier: &PinVerifier, key: u8, id| {
            let hash = verifier.seal((Generation(1), &EnvelopeKey::from_bytes([1; 32])), USER, [0; 12]);
            let keys = EnvelopeKeys::default();
            keys.insert(Generation(1), EnvelopeKey::from_bytes([key; 32]));
            PinVerifier::open(&keys, id, &hash.expect("encrypts")).map(|opened| opened.salt)
        };
        assert_eq!(open(&good, 1, USER), Ok(good.salt));
        assert_eq!(open(&good, 2, USER), Err(PinError::Hash));
        assert_eq!(open(&good, 1, (PartitionId::DEFAULT, Role::SecurityOfficer)), Err(PinError::Hash));
        assert_eq!(open(&good, 1, (PartitionId(1), Role::User)), Err(PinError::Hash));
        assert_eq!(envelope_context(USER), b"keyraft user pin");
        for costly in
            [PinVerifier { passes: 2000, ..good.clone() }, PinVerifier { memory_kib: u32::MAX, ..good }]
        {
            assert_eq!(open(&costly, 1, USER), Err(PinError::Hash));
        }
    }

    #[test]
    fn invalid_new_pins_are_refused() {
        assert_eq!(check_new(&pin(b"123")), Err(PinError::Length));
        assert_eq!(check_new(&pin(&[b'1'; 256])), Err(PinError::Length));
        assert_eq!(check_new(&pin(b"12\n34")), Err(PinError::Text));
        assert_eq!(check_new(&pin(&[0xff; 4])), Err(PinError::Text));
        assert_eq!(check_new(&pin("pässwört".as_bytes())), Ok(()));
    }
}
