//! Operations with a key. Their data is collected here and sent to a member as a whole, so that any member
//! can execute the operation, and the loss of a member is not noticed. Only long MACs and AES-GCM are
//! streamed. The result is kept until the caller's buffer is large enough.

pub(crate) mod cipher_stream; // multi-part encryption and decryption
pub(crate) mod generated_iv; // IVs of AES-GCM that the application leaves to the token
mod kind; // the kinds of operations
pub(crate) mod member_stream; // long MACs and AES-GCM
pub(crate) mod multipart;
pub(crate) mod precheck; // checks of mechanisms and keys before a request // the Update and Final functions

pub(crate) use kind::OperationKind;

use crate::mechanism;
use crate::mechanism::hash::Hasher;
use crate::mechanism::{HashAndSign, split_mechanism};
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::slot::Slot;
use crate::slot::object::Object;
use cipher_stream::{BLOCK, CipherStream, Direction};
use cryptoki_sys::{
    CKM_AES_CBC, CKM_AES_ECB, CKM_RSA_X_509, CKR_DATA_LEN_RANGE, CKR_DEVICE_ERROR, CKR_KEY_HANDLE_INVALID,
    CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID, CKR_OPERATION_NOT_INITIALIZED,
    CKR_SIGNATURE_LEN_RANGE, CKR_USER_NOT_LOGGED_IN,
};
use generated_iv::{check_zero_iv, use_zero_iv, uses_zero_iv};
use keyraft_client::domain::input_lengths::{can_stream, mac_bytes};
use keyraft_client::domain::{
    AttributeRecord, AttributeType as A, AttributeValue, CKM_KEYRAFT_AES_GCM, KeyAlgorithm, Mechanism,
    Parameters, UseKind, is_slow_signature,
};
use keyraft_client::health::CallClass;
use keyraft_client::limits;
use keyraft_client::protocol::{SecretBytes, SlotAnswer, SlotRequest, wipe};
use member_stream::MemberStream;
use parking_lot::Mutex;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Operations with more data than this count as long.
const MUCH_DATA_BYTES: usize = 64 * 1024;

/// Writes an IV to the application's CK_GCM_PARAMS, unless it is the one that was written last.
pub(crate) type ReturnIv = Arc<dyn Fn(&[u8]) -> Result<()> + Send + Sync>;

#[derive(Clone)]
enum CollectedData {
    /// No data.
    Empty,
    /// All data, within [`KeyedOperation::check_collectable`].
    Buffered(Zeroizing<Vec<u8>>),
    /// Its digest.
    Digest(HashAndSign, Box<Hasher>),
    /// The remaining data of a multi-part encryption.
    Stream(CipherStream),
    /// A member has the data.
    AtMember(Arc<Mutex<MemberStream>>),
}

/// A result that did not fit in the caller's buffer yet.
#[derive(Clone)]
struct PendingOutput {
    /// The data of the single-part call that it belongs to. None for the end of a multi-part operation.
    input: Option<Zeroizing<Vec<u8>>>,
    bytes: Zeroizing<Vec<u8>>,
}

/// An operation with a key, from its Init function to its end.
#[derive(Clone)]
pub(crate) struct KeyedOperation {
    pub kind: OperationKind,
    /// True after the context-specific login of the user.
    pub authenticated: bool,
    /// Set if the application has asked for a generated IV.
    pub return_iv: Option<ReturnIv>,
    key: Object,
    record: Arc<AttributeRecord>,
    mechanism: Mechanism,
    collected: CollectedData,
    pending_output: Option<PendingOutput>,
    /// The signature that C_VerifySignatureInit has received.
    signature: Vec<u8>,
    /// True if the mechanism that signs a digest may be used with this key.
    may_hash_locally: bool,
    /// True if CKM_AES_CBC may be used with this key.
    plain_cbc: bool,
    /// True until an encryption under an IV of zeros gets its first data. Programs cancel operations and begin again.
    needs_zero_iv: bool,
}

impl KeyedOperation {
    /// Starts an operation after the checks that are possible here. Members check it again.
    pub fn begin(slot: &Slot, kind: OperationKind, key: Object, mechanism: Mechanism) -> Result<Self> {
        Self::begin_as(slot, kind, kind.flag(), key, mechanism)
    }

    /// The same, if the mechanism must have another flag.
    pub fn begin_as(
        slot: &Slot,
        kind: OperationKind,
        flag: u64,
        key: Object,
        mechanism: Mechanism,
    ) -> Result<Self> {
        let group_info = precheck::offered_mechanism(slot, &mechanism, flag)?;
        let record = precheck::usable_key(slot, &key, kind.class(), kind.usage(), &mechanism)?;
        let needs_zero_iv = uses_zero_iv(kind, &mechanism);
        if needs_zero_iv {
            check_zero_iv(&key)?;
        }
        let is_restricted = has_allowed_mechanisms(&record);
        let is_shared = |number| {
            let mut mechanisms = group_info.member_mechanisms.iter();
            mechanisms.any(|info| info.number == number && info.flags & kind.flag() != 0)
        };
        let may_hash_locally = !is_restricted
            && split_mechanism(mechanism.number).is_some_and(|parts| is_shared(parts.sign_mechanism));
        Ok(Self {
            kind,
            authenticated: false,
            return_iv: None,
            key,
            mechanism,
            collected: CollectedData::Empty,
            pending_output: None,
            signature: Vec::new(),
            may_hash_locally,
            plain_cbc: group_info.mechanism(CKM_AES_CBC).is_some() && !is_restricted,
            needs_zero_iv,
            record,
        })
    }

    /// Keeps the signature of C_VerifySignatureInit until the data is complete.
    pub fn keep_signature(&mut self, signature: &[u8]) -> Result<()> {
        self.check_signature_length(signature)?;
        self.signature = signature.to_vec();
        Ok(())
    }

    /// True after the first part.
    fn is_multipart(&self) -> bool {
        !matches!(self.collected, CollectedData::Empty)
    }

    fn direction(&self) -> Direction {
        if self.kind == OperationKind::Decrypt { Direction::Decrypt } else { Direction::Encrypt }
    }

    /// The parts of the mechanism if the data may be signed by its digest. None if the key has a list of
    /// permitted mechanisms.
    fn hash_and_sign(&self) -> Option<HashAndSign> {
        split_mechanism(self.mechanism.number).filter(|_| self.may_hash_locally)
    }

    fn check_authenticated(&self) -> Result<()> {
        if self.record.flag(A::ALWAYS_AUTHENTICATE) && !self.authenticated {
            return Err(Rv(CKR_USER_NOT_LOGGED_IN));
        }
        Ok(())
    }

    /// Precedes each step that may have output.
    fn begin_step(&mut self) -> Result<()> {
        self.check_authenticated()?;
        if std::mem::take(&mut self.needs_zero_iv) { use_zero_iv(&self.key) } else { Ok(()) }
    }

    /// The length of all signatures of a post-quantum key. None for other keys.
    fn signature_bytes(&self) -> Option<usize> {
        Some(self.record.algorithm?.parameter_set()?.output_bytes)
    }

    /// The answer for a buffer that is known to be too short without a call to a member. Post-quantum keys
    /// have no other output than signatures, and one of these can take seconds.
    pub fn known_length(&self, buffer: OutputBuffer) -> Option<Output> {
        buffer.length_answer(self.signature_bytes()?)
    }

    /// The length of the output of a MAC or of AES-GCM for this much data. None for other mechanisms.
    fn streamed_length(&self, data_bytes: usize) -> Option<usize> {
        let Parameters::Gcm { iv, tag_bits, .. } = &self.mechanism.parameters else {
            return mac_bytes(&self.mechanism);
        };
        let tag_bytes = *tag_bits as usize / 8;
        match self.direction() {
            Direction::Decrypt => data_bytes.checked_sub(tag_bytes),
            Direction::Encrypt if self.mechanism.number == CKM_KEYRAFT_AES_GCM => {
                Some(iv.len() + data_bytes + tag_bytes)
            }
            Direction::Encrypt => Some(data_bytes + tag_bytes),
        }
    }

    /// Like [`KeyedOperation::known_length`] for data that is too long to keep a copy of.
    fn known_length_for(&self, data: &[u8], buffer: OutputBuffer) -> Option<Output> {
        let keeps_length =
            matches!(self.mechanism.number, CKM_AES_CBC | CKM_AES_ECB) && data.len().is_multiple_of(BLOCK);
        if keeps_length && data.len() > MUCH_DATA_BYTES {
            return buffer.length_answer(data.len());
        }
        if data.len() <= self.kind.data_max_bytes() {
            return None;
        }
        buffer.length_answer(self.streamed_length(data.len())?)
    }

    /// Refuses a signature that cannot be valid because of its length, before it is copied.
    fn check_signature_length(&self, signature: &[u8]) -> Result<()> {
        let is_possible = match self.signature_bytes() {
            Some(bytes) => signature.len() == bytes,
            None => signature.len() <= limits::OPERATION_DATA_MAX_BYTES,
        };
        if is_possible { Ok(()) } else { Err(Rv(CKR_SIGNATURE_LEN_RANGE)) }
    }

    /// A single-part operation. The result is kept if it does not fit in the buffer.
    pub fn single(&mut self, slot: &Slot, data: &[u8], buffer: OutputBuffer) -> Result<Output> {
        if self.is_multipart() {
            return Err(Rv(CKR_OPERATION_NOT_INITIALIZED));
        }
        self.begin_step()?;
        if let Some(length) = self.known_length(buffer).or_else(|| self.known_length_for(data, buffer)) {
            return Ok(length);
        }
        let bytes = match self.pending_output.take() {
            Some(PendingOutput { input: Some(mut input), bytes }) if *input == data => {
                wipe(&mut input);
                bytes
            }
            _ => self.run_complete(slot, data, None)?,
        };
        Ok(self.return_or_keep(bytes, Some(data), buffer))
    }

    /// A single-part verification. Without a signature, the kept one is verified.
    pub fn verify(&mut self, slot: &Slot, data: &[u8], signature: Option<&[u8]>) -> Result<()> {
        if self.is_multipart() {
            return Err(Rv(CKR_OPERATION_NOT_INITIALIZED));
        }
        self.check_authenticated()?;
        self.run_complete(slot, data, signature).map(|_| ())
    }

    fn return_or_keep(
        &mut self,
        bytes: Zeroizing<Vec<u8>>,
        input: Option<&[u8]>,
        buffer: OutputBuffer,
    ) -> Output {
        match Output::fit(bytes, buffer) {
            Ok(output) => output,
            Err((length, bytes)) => {
                self.pending_output =
                    Some(PendingOutput { input: input.map(|input| Zeroizing::new(input.to_vec())), bytes });
                length
            }
        }
    }

    /// Executes the operation with all of its data.
    fn run_complete(&self, slot: &Slot, data: &[u8], signature: Option<&[u8]>) -> Result<Zeroizing<Vec<u8>>> {
        let is_long = data.len() > limits::OPERATION_DATA_MAX_BYTES;
        // A new member may support only the signature without the hash, or only the combination.
        if let Some(parts) = self.hash_and_sign() {
            let mut hasher = parts.hash.begin();
            hasher.update(data);
            match self.run_digest(slot, parts, hasher, signature) {
                Err(Rv(CKR_MECHANISM_INVALID)) if !is_long => {}
                result => return result,
            }
        }
        if is_long
            && let Some(mut stream) = CipherStream::new(&self.mechanism, self.direction(), self.plain_cbc)
        {
            let output = self.update_stream(slot, &mut stream, data)?;
            let last = self.finish_stream(slot, &mut stream)?;
            return Ok(Zeroizing::new([output.as_slice(), &last].concat()));
        }
        let run = || self.run(slot, &self.mechanism, data, signature);
        let (Some(return_iv), Parameters::Gcm { iv, .. }) = (&self.return_iv, &self.mechanism.parameters)
        else {
            return run();
        };
        let generating = self.mechanism.with_generated_iv().ok_or(Rv(CKR_MECHANISM_PARAM_INVALID))?;
        let with_tokens_iv = || {
            let output = self.run(slot, &generating, data, None)?;
            let (iv, ciphertext) = output.split_at_checked(iv.len()).ok_or(Rv(CKR_DEVICE_ERROR))?;
            return_iv(iv).map(|()| Zeroizing::new(ciphertext.to_vec()))
        };
        // The cached list decides only the order: the module's IV would wait for an absent member that accepts it.
        if slot.group_info()?.mechanism(generating.number).is_some() {
            match with_tokens_iv() {
                Err(Rv(CKR_MECHANISM_INVALID)) => {}
                result => return result,
            }
        }
        match run() {
            Err(refusal @ Rv(CKR_MECHANISM_PARAM_INVALID)) => {
                with_tokens_iv().map_err(|rv| if rv.0 == CKR_MECHANISM_INVALID { refusal } else { rv })
            }
            result => result.and_then(|ciphertext| return_iv(iv).map(|()| ciphertext)),
        }
    }

    fn run_digest(
        &self,
        slot: &Slot,
        parts: HashAndSign,
        hasher: Hasher,
        signature: Option<&[u8]>,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let input = parts.signing_input(&hasher.finish());
        self.run(slot, &parts.signing_mechanism(&self.mechanism.parameters), &input, signature)
    }

    /// An ECDSA signature with its full length. PKCS#11 allows a caller to shorten both numbers equally (v3.1
    /// section 6.3.1), which Java does if both start with zeros. Tokens refuse that.
    fn full_width(&self, mechanism: &Mechanism, signature: &[u8]) -> Vec<u8> {
        let bytes = match self.record.algorithm {
            Some(KeyAlgorithm::Ec(curve)) if mechanism::is_ecdsa(mechanism.number) => {
                curve.coordinate_bytes()
            }
            _ => return signature.to_vec(),
        };
        pad_signature(signature, bytes)
    }

    /// The data for a member. CKM_RSA_X_509 accepts data that is shorter than the modulus and adds leading
    /// zeros (PKCS#11 v3.1 section 6.1.9). Tokens expect the full length.
    fn padded(&self, mechanism: &Mechanism, data: &[u8]) -> Zeroizing<Vec<u8>> {
        let may_be_short = !matches!(self.kind, OperationKind::Decrypt | OperationKind::VerifyRecover);
        let length = match self.record.algorithm {
            Some(KeyAlgorithm::Rsa { bits }) if mechanism.number == CKM_RSA_X_509 && may_be_short => {
                usize::from(bits).div_ceil(8)
            }
            _ => 0,
        };
        pad_left(data, length)
    }

    /// The expected duration of the call, for load balancing.
    fn call_class(&self, kind: &UseKind, data_bytes: usize) -> CallClass {
        let uses_private_key =
            matches!(self.kind, OperationKind::Sign | OperationKind::SignRecover | OperationKind::Decrypt);
        match self.record.algorithm {
            _ if data_bytes > MUCH_DATA_BYTES || is_slow_signature(kind, &self.mechanism) => CallClass::Heavy,
            Some(KeyAlgorithm::Rsa { bits }) if uses_private_key && bits > 2048 => CallClass::Heavy,
            Some(key) if uses_private_key && key.is_pair() => CallClass::Signing,
            _ => CallClass::Quick,
        }
    }

    fn use_kind(&self, mechanism: &Mechanism, signature: Option<&[u8]>) -> Result<UseKind> {
        Ok(match self.kind {
            OperationKind::Sign => UseKind::Sign,
            OperationKind::SignRecover => UseKind::SignRecover,
            OperationKind::Verify | OperationKind::VerifySignature => {
                let signature = signature.unwrap_or(&self.signature);
                self.check_signature_length(signature)?;
                UseKind::Verify(self.full_width(mechanism, signature))
            }
            OperationKind::VerifyRecover => UseKind::VerifyRecover,
            OperationKind::Encrypt => UseKind::Encrypt,
            OperationKind::Decrypt => UseKind::Decrypt,
        })
    }

    /// One call to a member, or a stream if the data is too long for that.
    fn run(
        &self,
        slot: &Slot,
        mechanism: &Mechanism,
        data: &[u8],
        signature: Option<&[u8]>,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let kind = self.use_kind(mechanism, signature)?;
        if data.len() > self.kind.data_max_bytes() {
            if !can_stream(mechanism) {
                return Err(Rv(CKR_DATA_LEN_RANGE));
            }
            return MemberStream::new(slot, &self.key, kind, mechanism).run(slot, data);
        }
        let class = self.call_class(&kind, data.len());
        let answer = slot.request_with_keys(class, &[&self.key], |mut keys| SlotRequest::Use {
            key: keys.remove(0),
            kind: kind.clone(),
            mechanism: mechanism.clone(),
            data: SecretBytes(self.padded(mechanism, data)),
        });
        let answer = answer.map_err(Rv::as_key_handle_error).inspect_err(|rv| {
            if let (CKR_KEY_HANDLE_INVALID, Object::Replicated(id)) = (rv.0, &self.key) {
                slot.attribute_cache.remove(*id);
            }
        });
        match answer? {
            reply if matches!(reply.body.answer, SlotAnswer::Done) => Ok(Zeroizing::default()),
            reply => Ok(reply.output()?.into_inner()),
        }
    }

    /// One message of a message-based operation, with its own parameters.
    pub fn message(
        &self,
        slot: &Slot,
        parameters: Parameters,
        data: &[u8],
        signature: Option<&[u8]>,
    ) -> Result<Zeroizing<Vec<u8>>> {
        self.check_authenticated()?;
        let mechanism = Mechanism { number: self.mechanism.number, parameters };
        if uses_zero_iv(self.kind, &mechanism) {
            use_zero_iv(&self.key)?;
        }
        self.run(slot, &mechanism, data, signature)
    }

    /// The mechanism of the Init function.
    pub fn mechanism(&self) -> &Mechanism {
        &self.mechanism
    }
}

/// True if the key has a list of permitted mechanisms.
fn has_allowed_mechanisms(record: &AttributeRecord) -> bool {
    let list = record.attributes.get(&A::ALLOWED_MECHANISMS);
    list.is_some_and(|list| !matches!(list, AttributeValue::Bytes(list) if list.is_empty()))
}

/// Adds leading zeros up to this length. Longer data does not change.
fn pad_left(data: &[u8], length: usize) -> Zeroizing<Vec<u8>> {
    let mut padded = Zeroizing::new(Vec::with_capacity(length.max(data.len())));
    padded.resize(length.saturating_sub(data.len()), 0);
    padded.extend_from_slice(data);
    padded
}

/// Extends both numbers of a signature to this length. Longer signatures, and those with an odd length, do
/// not change.
fn pad_signature(signature: &[u8], bytes: usize) -> Vec<u8> {
    let half = signature.len() / 2;
    if half >= bytes || half == 0 || !signature.len().is_multiple_of(2) {
        return signature.to_vec();
    }
    let mut wide = vec![0; 2 * bytes];
    wide[bytes - half..bytes].copy_from_slice(&signature[..half]);
    wide[2 * bytes - half..].copy_from_slice(&signature[half..]);
    wide
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_rsa_data_is_padded_with_leading_zeros() {
        assert_eq!(*pad_left(&[1, 2], 4), [0, 0, 1, 2]);
        assert_eq!(*pad_left(&[], 2), [0, 0]);
        assert_eq!(*pad_left(&[1, 2, 3], 2), [1, 2, 3]);
    }

    #[test]
    fn leading_zeros_of_short_signatures_are_restored() {
        assert_eq!(pad_signature(&[1, 2, 3, 4], 3), [0, 1, 2, 0, 3, 4]);
        for unchanged in [&[1, 2, 3, 4][..], &[1, 2, 3], &[]] {
            assert_eq!(pad_signature(unchanged, 2), unchanged);
        }
        assert_eq!(pad_signature(&[1, 2, 3, 4, 5, 6], 2), [1, 2, 3, 4, 5, 6]);
    }
}
