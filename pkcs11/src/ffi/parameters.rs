//! Reads mechanisms with their parameters.

use super::input::{BAD, bytes, optional, to_usize};
use crate::module::message;
use crate::operation::ReturnIv;
use crate::rv::{Result, Rv};
use crate::session::Session;
use cryptoki_sys::*;
use keyraft_client::domain::{GENERATED_IV_BYTES, Mechanism, ParameterShape, Parameters, SupportedMechanism};
use keyraft_client::limits;
use parking_lot::Mutex;
use std::ffi::c_void;
use std::sync::Arc;

/// Reads a parameter structure, which must have exactly this size.
///
/// # Safety
/// `pointer` is NULL or points to `length` readable bytes.
unsafe fn parameter<T: Copy>(pointer: *const c_void, length: CK_ULONG) -> Result<T> {
    if pointer.is_null() || to_usize(length)? != size_of::<T>() {
        return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
    }
    // SAFETY: not NULL and as long as a T, which is plain data.
    Ok(unsafe { pointer.cast::<T>().read_unaligned() })
}

/// Copies bytes that a parameter structure refers to.
///
/// # Safety
/// Like [`bytes`].
unsafe fn copy_bytes(pointer: *const CK_BYTE, length: CK_ULONG) -> Result<Vec<u8>> {
    if length > limits::PARAMETER_MAX_BYTES as CK_ULONG {
        return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
    }
    // SAFETY: by this function's contract.
    unsafe { bytes(pointer, length) }.map(<[u8]>::to_vec).map_err(|_| Rv(CKR_MECHANISM_PARAM_INVALID))
}

/// The same for the context of an ML-DSA or SLH-DSA signature.
///
/// # Safety
/// Like [`bytes`].
unsafe fn copy_context(pointer: *const CK_BYTE, length: CK_ULONG) -> Result<Vec<u8>> {
    if length > limits::SIGNATURE_CONTEXT_MAX_BYTES as CK_ULONG {
        return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
    }
    // SAFETY: by this function's contract.
    unsafe { copy_bytes(pointer, length) }
}

/// Converts the mechanism of a function that creates or wraps a key, with its parameter.
///
/// # Safety
/// `raw` is NULL or points to a mechanism with the parameter that its number requires.
pub(super) unsafe fn mechanism(raw: *const CK_MECHANISM) -> Result<Mechanism> {
    // SAFETY: by this function's contract.
    let mechanism = unsafe { optional_mechanism(raw)? }.ok_or(BAD)?;
    // These are only for signatures.
    if matches!(mechanism.parameters, Parameters::SignContext { .. } | Parameters::HashSignContext { .. }) {
        return Err(Rv(CKR_MECHANISM_INVALID));
    }
    Ok(mechanism)
}

/// Converts any mechanism with its parameter. None if it is NULL, which cancels an operation in PKCS#11 v3.0.
///
/// # Safety
/// Like [`mechanism`].
pub(super) unsafe fn optional_mechanism(raw: *const CK_MECHANISM) -> Result<Option<Mechanism>> {
    // SAFETY: by this function's contract.
    let Some(raw) = (unsafe { optional(raw)? }) else { return Ok(None) };
    // SAFETY: the parameter is as the mechanism's number says.
    let parameters = unsafe { parameters(&raw)? };
    Ok(Some(Mechanism { number: raw.mechanism, parameters }))
}

/// The same for C_EncryptInit, with the way to replace a zeroed IV of CKM_AES_GCM.
///
/// # Safety
/// Like [`mechanism`]. On a slot with `generate_ivs`, a zeroed IV is writable until the encryption ends. It is
/// replaced on no other slot.
pub(super) unsafe fn encryption_mechanism(
    raw: *const CK_MECHANISM,
) -> Result<(Option<Mechanism>, Option<ReturnIv>)> {
    // SAFETY: by this function's contract.
    let mechanism = unsafe { optional_mechanism(raw)? };
    if !mechanism
        .as_ref()
        .is_some_and(|mechanism| mechanism.number == CKM_AES_GCM && mechanism.has_zeroed_iv())
    {
        return Ok((mechanism, None));
    }
    // SAFETY: both structures were just read.
    let gcm = unsafe { raw.read_unaligned().pParameter.cast::<CK_GCM_PARAMS>().read_unaligned() };
    let (address, written) = (gcm.pIv.expose_provenance(), Mutex::new([0; GENERATED_IV_BYTES]));
    let return_iv = move |iv: &[u8]| {
        let mut written = written.lock();
        if *written == *iv {
            return Ok(());
        }
        let buffer = std::ptr::with_exposed_provenance_mut::<[u8; GENERATED_IV_BYTES]>(address);
        // SAFETY: by this function's contract.
        if unsafe { buffer.read() } != *written {
            // The application uses the memory for something else, and would not find the IV there.
            return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
        }
        *written = iv.try_into().map_err(|_| Rv(CKR_DEVICE_ERROR))?;
        // SAFETY: as above.
        unsafe { buffer.write(*written) };
        Ok(())
    };
    Ok((mechanism, Some(Arc::new(return_iv))))
}

/// Like [`optional_mechanism`], for operations whose parameters are given with each message.
///
/// # Safety
/// `raw` is NULL or points to a mechanism.
pub(super) unsafe fn bare_mechanism(raw: *const CK_MECHANISM) -> Result<Option<Mechanism>> {
    // SAFETY: by this function's contract.
    let Some(raw) = (unsafe { optional(raw)? }) else { return Ok(None) };
    // Some programs pass a parameter of GCM here too.
    let lengths = [0, size_of::<CK_GCM_MESSAGE_PARAMS>(), size_of::<CK_GCM_PARAMS>()];
    if raw.mechanism == CKM_AES_GCM && !lengths.iter().any(|length| *length as CK_ULONG == raw.ulParameterLen)
    {
        return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
    }
    Ok(Some(Mechanism::plain(raw.mechanism)))
}

/// # Safety
/// The mechanism has the parameter that its number requires.
unsafe fn parameters(raw: &CK_MECHANISM) -> Result<Parameters> {
    let (pointer, length) = (raw.pParameter, raw.ulParameterLen);
    let shape = SupportedMechanism::find(raw.mechanism).map_or(ParameterShape::None, |found| found.parameter);
    // SAFETY: each structure is read with its own size, and the data that it refers to is readable by this
    // function's contract.
    Ok(unsafe {
        match shape {
            // Hashes, and mechanisms that are refused later. pParameter is ignored.
            ParameterShape::None => Parameters::None,
            ParameterShape::OptionalIv(_) | ParameterShape::Eddsa | ParameterShape::SignContext
                if length == 0 =>
            {
                Parameters::None
            }
            ParameterShape::Iv(_) | ParameterShape::OptionalIv(_) => {
                Parameters::Bytes(copy_bytes(pointer.cast(), length)?)
            }
            ParameterShape::MacLength(_) => Parameters::Number(parameter(pointer, length)?),
            ParameterShape::Pss => {
                let pss: CK_RSA_PKCS_PSS_PARAMS = parameter(pointer, length)?;
                Parameters::Pss { hash: pss.hashAlg, mgf: pss.mgf, salt_bytes: pss.sLen }
            }
            ParameterShape::Oaep => {
                let oaep: CK_RSA_PKCS_OAEP_PARAMS = parameter(pointer, length)?;
                let label = copy_bytes(oaep.pSourceData.cast(), oaep.ulSourceDataLen)?;
                Parameters::Oaep { hash: oaep.hashAlg, mgf: oaep.mgf, label }
            }
            ParameterShape::RsaAesWrap => {
                let wrap: CK_RSA_AES_KEY_WRAP_PARAMS = parameter(pointer, length)?;
                let oaep = optional(wrap.pOAEPParams)?.ok_or(Rv(CKR_MECHANISM_PARAM_INVALID))?;
                let label = copy_bytes(oaep.pSourceData.cast(), oaep.ulSourceDataLen)?;
                let (aes_bits, hash, mgf) = (wrap.ulAESKeyBits, oaep.hashAlg, oaep.mgf);
                Parameters::RsaAesWrap { aes_bits, hash, mgf, label }
            }
            ParameterShape::Gcm => {
                let gcm: CK_GCM_PARAMS = parameter(pointer, length)?;
                let iv = copy_bytes(gcm.pIv, gcm.ulIvLen)?;
                let aad = copy_bytes(gcm.pAAD, gcm.ulAADLen)?;
                Parameters::Gcm { iv, aad, tag_bits: gcm.ulTagBits }
            }
            ParameterShape::Ccm => {
                let ccm: CK_CCM_PARAMS = parameter(pointer, length)?;
                let nonce = copy_bytes(ccm.pNonce, ccm.ulNonceLen)?;
                let aad = copy_bytes(ccm.pAAD, ccm.ulAADLen)?;
                Parameters::Ccm { data_bytes: ccm.ulDataLen, nonce, aad, mac_bytes: ccm.ulMACLen }
            }
            ParameterShape::Ctr => {
                let ctr: CK_AES_CTR_PARAMS = parameter(pointer, length)?;
                Parameters::Ctr { counter_bits: ctr.ulCounterBits, block: ctr.cb }
            }
            ParameterShape::Ecdh => {
                let ecdh: CK_ECDH1_DERIVE_PARAMS = parameter(pointer, length)?;
                let shared = copy_bytes(ecdh.pSharedData, ecdh.ulSharedDataLen)?;
                let public = copy_bytes(ecdh.pPublicData, ecdh.ulPublicDataLen)?;
                Parameters::Ecdh { kdf: ecdh.kdf, shared, public }
            }
            ParameterShape::Eddsa => {
                let eddsa: CK_EDDSA_PARAMS = parameter(pointer, length)?;
                let context = copy_bytes(eddsa.pContextData, eddsa.ulContextDataLen)?;
                crate::mechanism::eddsa(eddsa.phFlag != 0, context)
            }
            ParameterShape::Hkdf => hkdf(&parameter(pointer, length)?)?,
            ParameterShape::CbcEncryptData => {
                let cbc: CK_AES_CBC_ENCRYPT_DATA_PARAMS = parameter(pointer, length)?;
                Parameters::CbcEncryptData { iv: cbc.iv, data: copy_bytes(cbc.pData, cbc.length)? }
            }
            ParameterShape::StringData => {
                let string: CK_KEY_DERIVATION_STRING_DATA = parameter(pointer, length)?;
                Parameters::StringData(copy_bytes(string.pData, string.ulLen)?)
            }
            ParameterShape::SignContext => {
                let sign: CK_SIGN_ADDITIONAL_CONTEXT = parameter(pointer, length)?;
                let context = copy_context(sign.pContext, sign.ulContextLen)?;
                Parameters::SignContext { hedge: sign.hedgeVariant, context }
            }
            ParameterShape::HashSignContext => {
                let sign: CK_HASH_SIGN_ADDITIONAL_CONTEXT = parameter(pointer, length)?;
                let context = copy_context(sign.pContext, sign.ulContextLen)?;
                Parameters::HashSignContext { hedge: sign.hedgeVariant, context, hash: sign.hash }
            }
        }
    })
}

/// # Safety
/// The data that the structure refers to has its length.
unsafe fn hkdf(hkdf: &CK_HKDF_PARAMS) -> Result<Parameters> {
    let (extract, expand) = (hkdf.bExtract != 0, hkdf.bExpand != 0);
    // The salt is only used by the extract step, and the info only by the expand step. Without the step they
    // are ignored.
    let salt = match hkdf.ulSaltType {
        _ if !extract => Vec::new(),
        CKF_HKDF_SALT_NULL => Vec::new(),
        // SAFETY: readable by this function's contract.
        CKF_HKDF_SALT_DATA => unsafe { copy_bytes(hkdf.pSalt, hkdf.ulSaltLen)? },
        // A salt that is a key is not supported, because it would have to exist on every member.
        _ => return Err(Rv(CKR_MECHANISM_PARAM_INVALID)),
    };
    // SAFETY: as above.
    let info = if expand { unsafe { copy_bytes(hkdf.pInfo, hkdf.ulInfoLen)? } } else { Vec::new() };
    // For HMAC, an empty salt is equivalent to none, and some tokens refuse it.
    let salt = Some(salt).filter(|salt| !salt.is_empty());
    Ok(Parameters::Hkdf { extract, expand, hash: hkdf.prfHashMechanism, salt, info })
}

/// The parameter of an encrypted message. It is both input and output.
pub(super) struct GcmMessage {
    raw: CK_GCM_MESSAGE_PARAMS,
    pub gcm: message::GcmParameters,
}

/// # Safety
/// `pointer` is NULL or points to `length` readable bytes. The IV and the tag in a CK_GCM_MESSAGE_PARAMS are
/// writable for their lengths during the call. The result is not used after it.
pub(super) unsafe fn gcm_message(pointer: *const c_void, length: CK_ULONG) -> Result<GcmMessage> {
    // SAFETY: by this function's contract.
    let raw: CK_GCM_MESSAGE_PARAMS = unsafe { parameter(pointer, length)? };
    // SAFETY: as above.
    let iv = unsafe { copy_bytes(raw.pIv, raw.ulIvLen)? };
    if iv.is_empty() || raw.pTag.is_null() {
        return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
    }
    Ok(GcmMessage { raw, gcm: message::GcmParameters { iv, tag_bits: raw.ulTagBits } })
}

impl GcmMessage {
    /// Fills the IV as requested by ivGenerator.
    pub fn generate_iv(&mut self, session: &Session) -> Result<()> {
        match self.raw.ivGenerator {
            CKG_NO_GENERATE => Ok(()),
            CKG_GENERATE | CKG_GENERATE_RANDOM => {
                message::random_iv(session, &mut self.gcm.iv, self.raw.ulIvFixedBits)
            }
            // Each member would have its own counter.
            _ => Err(Rv(CKR_MECHANISM_PARAM_INVALID)),
        }
    }

    /// Returns the IV of an encrypted message.
    pub fn write_iv(&self) {
        // SAFETY: the IV has the length with which it was read from pIv, by the contract of `gcm_message`.
        unsafe { std::ptr::copy_nonoverlapping(self.gcm.iv.as_ptr(), self.raw.pIv, self.gcm.iv.len()) };
    }

    /// The tag of a message to decrypt.
    pub fn tag(&self) -> Result<Vec<u8>> {
        // SAFETY: pTag has ulTagBits, by the contract of `gcm_message`.
        unsafe { copy_bytes(self.raw.pTag, self.raw.ulTagBits.div_ceil(8)) }
    }

    /// Returns the tag of an encrypted message.
    pub fn write_tag(&self, tag: &[u8]) -> Result<()> {
        if tag.len() as CK_ULONG != self.raw.ulTagBits / 8 {
            return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
        }
        // SAFETY: as above.
        unsafe { std::ptr::copy_nonoverlapping(tag.as_ptr(), self.raw.pTag, tag.len()) };
        Ok(())
    }
}

/// Messages of signatures have no parameter.
///
/// # Safety
/// None: the pointer is not used.
pub(super) unsafe fn no_parameter(_pointer: *const c_void, length: CK_ULONG) -> Result<()> {
    if length == 0 { Ok(()) } else { Err(Rv(CKR_MECHANISM_PARAM_INVALID)) }
}
