//! The C interface, and the only file with `unsafe`. The table in `functions!` lists all functions with their
//! arguments and safe bodies. The functions before it convert pointers. A panic is returned as
//! CKR_GENERAL_ERROR and never unwinds into C.

#![allow(unsafe_code, reason = "the C interface of the module")]

use crate::attribute::{self, Unreadable, ValueType};
use crate::module::{self, Module};
use crate::operation::OperationKind as Kind;
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::session::Session;
use crate::{create, digest, info, initialization, message};
use cryptoki_sys::*;
use keyraft_client::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Mechanism, ParameterShape, Parameters,
    SupportedMechanism,
};
use keyraft_client::limits;
use std::ffi::{CStr, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use zeroize::{Zeroize, Zeroizing};

type ObjectHandle = CK_OBJECT_HANDLE;
type BytePtr = *mut CK_BYTE;
type LengthPtr = *mut CK_ULONG;

const BAD: Rv = Rv(CKR_ARGUMENTS_BAD);
const NOT_SUPPORTED: Rv = Rv(CKR_FUNCTION_NOT_SUPPORTED);
const VERSION_2_40: CK_VERSION = CK_VERSION { major: 2, minor: 40 };
const VERSION_3_0: CK_VERSION = CK_VERSION { major: 3, minor: 0 };
const VERSION_3_2: CK_VERSION = CK_VERSION { major: 3, minor: 2 };

/// Executes the body of a function, and converts its result into a CK_RV. A panic becomes CKR_GENERAL_ERROR.
fn catch_panic(work: impl FnOnce() -> Result<()>) -> CK_RV {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => CKR_OK,
        Ok(Err(rv)) => rv.0,
        Err(_) => CKR_GENERAL_ERROR,
    }
}

/// The same, for functions that need an initialised module.
fn with_module(work: impl FnOnce(&Module) -> Result<()>) -> CK_RV {
    catch_panic(|| work(&*initialization::current()?))
}

/// The same, for functions that need a session.
fn with_session(handle: CK_SESSION_HANDLE, work: impl FnOnce(&Session) -> Result<()>) -> CK_RV {
    catch_panic(|| {
        let session: Arc<Session> = initialization::current()?.session(handle)?;
        work(&session)
    })
}

fn to_usize(length: CK_ULONG) -> Result<usize> {
    usize::try_from(length).map_err(|_| BAD)
}

fn not_null<T>(pointer: *const T) -> Result<()> {
    if pointer.is_null() { Err(BAD) } else { Ok(()) }
}

// ---- input ----

/// The value behind a pointer. None if it is NULL.
///
/// # Safety
/// `pointer` is NULL or points to a readable `T`.
unsafe fn optional<T: Copy>(pointer: *const T) -> Result<Option<T>> {
    // SAFETY: not NULL, and readable by this function's contract. It may be unaligned.
    Ok((!pointer.is_null()).then(|| unsafe { pointer.read_unaligned() }))
}

/// The argument of C_Initialize, which PKCS#11 declares without its type.
///
/// # Safety
/// `pointer` is NULL or points to a readable CK_C_INITIALIZE_ARGS.
unsafe fn initialize_arguments(pointer: *const c_void) -> Result<Option<CK_C_INITIALIZE_ARGS>> {
    // SAFETY: by this function's contract.
    unsafe { optional(pointer.cast()) }
}

/// A C string. None if it is NULL.
///
/// # Safety
/// `text` is NULL or points to a C string that does not change during the call.
unsafe fn text<'a>(text: *const CK_UTF8CHAR) -> Result<Option<&'a CStr>> {
    // SAFETY: not NULL, and a C string by this function's contract.
    Ok((!text.is_null()).then(|| unsafe { CStr::from_ptr(text.cast()) }))
}

/// The bytes of a caller's buffer. Empty if the length is 0.
///
/// # Safety
/// `pointer` is NULL or points to `length` readable bytes that do not change during the call.
unsafe fn bytes<'a>(pointer: *const CK_BYTE, length: CK_ULONG) -> Result<&'a [u8]> {
    match length {
        0 => Ok(&[]),
        // A length above isize::MAX is not valid.
        _ if pointer.is_null() || length > isize::MAX as CK_ULONG => Err(BAD),
        // SAFETY: not NULL, and readable by this function's contract.
        _ => Ok(unsafe { std::slice::from_raw_parts(pointer, to_usize(length)?) }),
    }
}

/// The same. None if the pointer is NULL.
///
/// # Safety
/// Like [`bytes`].
unsafe fn optional_bytes<'a>(pointer: *const CK_BYTE, length: CK_ULONG) -> Result<Option<&'a [u8]>> {
    // SAFETY: by this function's contract.
    (!pointer.is_null()).then(|| unsafe { bytes(pointer, length) }).transpose()
}

/// A caller's PIN. NULL means that the PIN is entered at the token, which requires
/// CKF_PROTECTED_AUTHENTICATION_PATH (PKCS#11 v3.1 section 5.6.8). The tokens of this module support that
/// only for logins.
///
/// # Safety
/// Like [`bytes`].
unsafe fn pin<'a>(pointer: *const CK_UTF8CHAR, length: CK_ULONG) -> Result<&'a [u8]> {
    // SAFETY: by this function's contract.
    unsafe { optional_bytes(pointer, length)? }.ok_or(BAD)
}

/// Converts a caller's template.
///
/// # Safety
/// `list` is NULL or points to `count` attributes. The value of each is NULL or has its length.
unsafe fn template(list: *const CK_ATTRIBUTE, count: CK_ULONG) -> Result<Attributes> {
    // SAFETY: by this function's contract.
    unsafe { read_template(list, count, true) }
}

/// # Safety
/// Like [`template`]. The value of a template attribute is itself a list of attributes.
unsafe fn read_template(list: *const CK_ATTRIBUTE, count: CK_ULONG, nest: bool) -> Result<Attributes> {
    let count = to_usize(count)?;
    module::check_count(count)?;
    if count > 0 && list.is_null() {
        return Err(BAD);
    }
    let mut attributes = Attributes::new();
    for index in 0..count {
        // SAFETY: `index` is within the caller's list.
        let raw = unsafe { list.add(index).read_unaligned() };
        let attribute = A(raw.type_);
        let length = to_usize(raw.ulValueLen).map_err(|_| Rv(CKR_ATTRIBUTE_VALUE_INVALID))?;
        let value = if attribute::value_type(attribute) == ValueType::Template {
            if !nest || length % size_of::<CK_ATTRIBUTE>() != 0 {
                return Err(Rv(CKR_ATTRIBUTE_VALUE_INVALID));
            }
            let inner = (length / size_of::<CK_ATTRIBUTE>()) as CK_ULONG;
            // SAFETY: such a value is a list of attributes, by PKCS#11 and this function's contract.
            V::Template(unsafe { read_template(raw.pValue.cast(), inner, false)? })
        } else {
            if length > limits::ATTRIBUTE_MAX_BYTES {
                return Err(Rv(CKR_ATTRIBUTE_VALUE_INVALID));
            }
            // SAFETY: a value of its length, by this function's contract.
            attribute::value(attribute, unsafe { bytes(raw.pValue.cast(), raw.ulValueLen)? })?
        };
        if attributes.insert(attribute, value).is_some() {
            return Err(Rv(CKR_TEMPLATE_INCONSISTENT));
        }
    }
    Ok(attributes)
}

/// The types of the attributes in the list of C_GetAttributeValue.
///
/// # Safety
/// `list` is NULL or points to `count` attributes.
unsafe fn attribute_types(list: *const CK_ATTRIBUTE, count: CK_ULONG) -> Result<Vec<A>> {
    let count = to_usize(count)?;
    module::check_count(count)?;
    not_null(list)?;
    // SAFETY: within the list, by this function's contract.
    Ok((0..count).map(|index| A(unsafe { list.add(index).read_unaligned() }.type_)).collect())
}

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
unsafe fn mechanism(raw: *const CK_MECHANISM) -> Result<Mechanism> {
    // SAFETY: by this function's contract.
    let mechanism = unsafe { optional_mechanism(raw)? }.ok_or(BAD)?;
    // These are only for signatures. A member of an older release could not decode them in order to refuse.
    if matches!(mechanism.parameters, Parameters::SignContext { .. } | Parameters::HashSignContext { .. }) {
        return Err(Rv(CKR_MECHANISM_INVALID));
    }
    Ok(mechanism)
}

/// Converts any mechanism with its parameter. None if it is NULL, which cancels an operation in PKCS#11 v3.0.
///
/// # Safety
/// Like [`mechanism`].
unsafe fn optional_mechanism(raw: *const CK_MECHANISM) -> Result<Option<Mechanism>> {
    // SAFETY: by this function's contract.
    let Some(raw) = (unsafe { optional(raw)? }) else { return Ok(None) };
    // SAFETY: the parameter is as the mechanism's number says.
    let parameters = unsafe { parameters(&raw)? };
    Ok(Some(Mechanism { number: raw.mechanism, parameters }))
}

/// The same, for operations whose parameters are given with each message.
///
/// # Safety
/// `raw` is NULL or points to a mechanism.
unsafe fn bare_mechanism(raw: *const CK_MECHANISM) -> Result<Option<Mechanism>> {
    // SAFETY: by this function's contract.
    Ok(unsafe { optional(raw)? }.map(|raw| Mechanism::plain(raw.mechanism)))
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
struct GcmMessage {
    raw: CK_GCM_MESSAGE_PARAMS,
    gcm: message::GcmParameters,
}

/// # Safety
/// `pointer` is NULL or points to `length` readable bytes. The IV and the tag in a CK_GCM_MESSAGE_PARAMS are
/// writable for their lengths during the call. The result is not used after it.
unsafe fn gcm_message(pointer: *const c_void, length: CK_ULONG) -> Result<GcmMessage> {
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
    fn generate_iv(&mut self, session: &Session) -> Result<()> {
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
    fn write_iv(&self) {
        // SAFETY: the IV has the length with which it was read from pIv, by the contract of `gcm_message`.
        unsafe { std::ptr::copy_nonoverlapping(self.gcm.iv.as_ptr(), self.raw.pIv, self.gcm.iv.len()) };
    }

    /// The tag of a message to decrypt.
    fn tag(&self) -> Result<Vec<u8>> {
        // SAFETY: pTag has ulTagBits, by the contract of `gcm_message`.
        unsafe { copy_bytes(self.raw.pTag, self.raw.ulTagBits.div_ceil(8)) }
    }

    /// Returns the tag of an encrypted message.
    fn write_tag(&self, tag: &[u8]) -> Result<()> {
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
unsafe fn no_parameter(_pointer: *const c_void, length: CK_ULONG) -> Result<()> {
    if length == 0 { Ok(()) } else { Err(Rv(CKR_MECHANISM_PARAM_INVALID)) }
}

// ---- output ----

/// Writes a result to the caller's variable.
///
/// # Safety
/// `place` is NULL or points to a writable `T`.
unsafe fn write_value<T>(value: T, place: *mut T) -> Result<()> {
    not_null(place)?;
    // SAFETY: not NULL, and writable by this function's contract. It may be unaligned.
    unsafe { place.write_unaligned(value) };
    Ok(())
}

/// The length of an output buffer.
///
/// # Safety
/// `length` is NULL or points to a readable CK_ULONG.
unsafe fn output_buffer(out: BytePtr, length: LengthPtr) -> Result<OutputBuffer> {
    // SAFETY: by this function's contract.
    let length = unsafe { optional(length)? }.ok_or(BAD)?;
    if out.is_null() { Ok(OutputBuffer::LengthQuery) } else { to_usize(length).map(OutputBuffer::Bytes) }
}

/// The same. None if there is no length.
///
/// # Safety
/// Like [`output_buffer`].
unsafe fn optional_buffer(out: BytePtr, length: LengthPtr) -> Result<Option<OutputBuffer>> {
    // SAFETY: by this function's contract.
    (!length.is_null()).then(|| unsafe { output_buffer(out, length) }).transpose()
}

/// Returns output according to PKCS#11 v3.1 section 5.2.
///
/// # Safety
/// `out` is NULL or has the length in `length`, which is NULL or writable.
unsafe fn write_output(output: Output, out: BytePtr, length: LengthPtr) -> Result<()> {
    // SAFETY: by this function's contract.
    let buffer = unsafe { output_buffer(out, length)? };
    let (count, result) = match output {
        Output::Length(count) => (count, Ok(())),
        Output::TooSmall(count) => (count, Err(Rv(CKR_BUFFER_TOO_SMALL))),
        Output::Bytes(bytes) => {
            // The length was checked before the operation. So a longer output is an error of the token.
            if !matches!(buffer, OutputBuffer::Bytes(capacity) if bytes.len() <= capacity) {
                return Err(Rv(CKR_DEVICE_ERROR));
            }
            // SAFETY: not longer than the buffer.
            unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), out, bytes.len()) };
            (bytes.len(), Ok(()))
        }
    };
    // SAFETY: by this function's contract.
    unsafe { write_value(count as CK_ULONG, length)? };
    result
}

/// The same for [`optional_buffer`].
///
/// # Safety
/// Like [`write_output`].
unsafe fn write_optional(output: Option<Output>, out: BytePtr, length: LengthPtr) -> Result<()> {
    // SAFETY: by this function's contract.
    output.map_or(Ok(()), |output| unsafe { write_output(output, out, length) })
}

/// Returns a list according to the same rules: only the number if `list` is NULL, and CKR_BUFFER_TOO_SMALL if
/// the list is too short.
///
/// # Safety
/// `list` is NULL or has space for `count` items. `count` is NULL, or readable and writable.
unsafe fn write_list<T: Copy>(items: Vec<T>, list: *mut T, count: LengthPtr) -> Result<()> {
    // SAFETY: by this function's contract.
    let buffer = unsafe { output_buffer(list.cast(), count)? };
    // SAFETY: as above.
    unsafe { write_value(items.len() as CK_ULONG, count)? };
    match buffer {
        OutputBuffer::LengthQuery => Ok(()),
        OutputBuffer::Bytes(capacity) if capacity < items.len() => Err(Rv(CKR_BUFFER_TOO_SMALL)),
        OutputBuffer::Bytes(_) => {
            for (index, item) in items.into_iter().enumerate() {
                // SAFETY: within the length of the list.
                unsafe { write_value(item, list.add(index))? };
            }
            Ok(())
        }
    }
}

/// Writes the handles of C_FindObjects.
///
/// # Safety
/// `list` has space for `max` handles. `count` is writable.
unsafe fn write_found(
    found: Vec<CK_OBJECT_HANDLE>,
    list: *mut CK_OBJECT_HANDLE,
    max: CK_ULONG,
    count: LengthPtr,
) -> Result<()> {
    let found: Vec<_> = found.into_iter().take(to_usize(max)?).collect();
    // SAFETY: by this function's contract.
    unsafe { write_value(found.len() as CK_ULONG, count)? };
    found.into_iter().enumerate().try_for_each(|(index, handle)| {
        // SAFETY: within the length of the list.
        unsafe { write_value(handle, list.add(index)) }
    })
}

/// The length of a buffer that is filled completely.
///
/// # Safety
/// None: the buffer is not used.
unsafe fn filled_length(out: BytePtr, length: CK_ULONG) -> Result<usize> {
    not_null(out)?;
    to_usize(length)
}

/// Writes random bytes to a caller's buffer.
///
/// # Safety
/// `out` points to `length` writable bytes.
unsafe fn write_random(random: Zeroizing<Vec<u8>>, out: BytePtr, length: CK_ULONG) -> Result<()> {
    let random = random.get(..to_usize(length)?).ok_or(Rv(CKR_DEVICE_ERROR))?;
    // SAFETY: by this function's contract.
    unsafe { std::ptr::copy_nonoverlapping(random.as_ptr(), out, random.len()) };
    Ok(())
}

/// Writes the results of C_GetAttributeValue. All attributes are processed before an error is returned.
///
/// # Safety
/// `list` points to `count` writable attributes. The buffer of each is NULL or has its length.
unsafe fn write_attributes(
    mut values: Vec<std::result::Result<V, Unreadable>>,
    list: *mut CK_ATTRIBUTE,
    count: CK_ULONG,
) -> Result<()> {
    let mut result = Ok(());
    for (index, value) in values.iter_mut().enumerate().take(to_usize(count)?) {
        // SAFETY: within the list, by this function's contract.
        let place = unsafe { list.add(index) };
        // SAFETY: as above.
        let mut raw = unsafe { place.read_unaligned() };
        // SAFETY: as above.
        let (length, written) = unsafe { write_attribute(value, &raw) };
        // It may be a copy of the value or the seed of a readable key.
        if let Ok(V::Bytes(bytes)) = value {
            bytes.zeroize();
        }
        raw.ulValueLen = length;
        // SAFETY: as above.
        unsafe { place.write_unaligned(raw) };
        result = result.and(written);
    }
    result
}

/// Writes the value of one attribute if it has a buffer. Returns its length.
///
/// # Safety
/// The buffer of `raw` is NULL or has its length.
unsafe fn write_attribute(
    value: &std::result::Result<V, Unreadable>,
    raw: &CK_ATTRIBUTE,
) -> (CK_ULONG, Result<()>) {
    let error = |rv| (CK_UNAVAILABLE_INFORMATION, Err(Rv(rv)));
    let value = match value {
        Err(Unreadable::Sensitive) => return error(CKR_ATTRIBUTE_SENSITIVE),
        Err(Unreadable::Unknown) => return error(CKR_ATTRIBUTE_TYPE_INVALID),
        Ok(value) => value,
    };
    let bytes = attribute::bytes(value);
    let length = match value {
        V::Template(inner) => inner.len() * size_of::<CK_ATTRIBUTE>(),
        _ => bytes.len(),
    } as CK_ULONG;
    if raw.pValue.is_null() {
        return (length, Ok(()));
    }
    if raw.ulValueLen < length {
        return error(CKR_BUFFER_TOO_SMALL);
    }
    if let V::Template(inner) = value {
        // SAFETY: the buffer has space for a list of this length.
        return (length, unsafe { write_template(inner, raw.pValue.cast()) });
    }
    // SAFETY: the buffer has space for the value.
    unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), raw.pValue.cast(), bytes.len()) };
    (length, Ok(()))
}

/// Writes a template that is the value of an attribute.
///
/// # Safety
/// `list` points to one writable attribute per attribute of the template. The buffer of each is NULL or has
/// its length.
unsafe fn write_template(inner: &Attributes, list: *mut CK_ATTRIBUTE) -> Result<()> {
    for (index, attribute) in inner.keys().enumerate() {
        // SAFETY: within the list, by this function's contract.
        unsafe { (&raw mut (*list.add(index)).type_).write_unaligned(attribute.0) };
    }
    let values: Vec<_> = inner.values().cloned().map(Ok).collect();
    let count = values.len() as CK_ULONG;
    // SAFETY: by this function's contract. Templates within templates do not exist, because members refuse
    // them.
    unsafe { write_attributes(values, list, count) }
}

// ---- the functions ----

/// Defines one function of the table in `functions!`. It converts one argument after the other. Each of them
/// adds its parameters in C, the conversion of its pointers, and how the result is returned. The parameters
/// `first` and `second` of different arguments are different ones, by the rules of macros.
macro_rules! function {
    // The module or session that the body uses.
    ($name:ident [$session:ident: Session, $($more:tt)*] $body:expr) => {
        function!(@ [$name with_session [$session,] [$session] [$session: CK_SESSION_HANDLE,] [] []]
            [$($more)*] $body);
    };
    ($name:ident [$module:ident: Module, $($more:tt)*] $body:expr) => {
        function!(@ [$name with_module [] [$module] [] [] []] [$($more)*] $body);
    };
    ($name:ident $arguments:tt $body:expr) => {
        function!(@ [$name catch_panic [] [] [] [] []] $arguments $body);
    };

    // Input.
    (@ $state:tt [$a:ident: Bytes, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a BytePtr, CK_ULONG, bytes] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Bytes>, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a BytePtr, CK_ULONG, optional_bytes] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Pin, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a BytePtr, CK_ULONG, pin] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Template, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a *mut CK_ATTRIBUTE, CK_ULONG, template] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: NoParameter, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a *mut c_void, CK_ULONG, no_parameter] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: GcmMessage, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a *mut c_void, CK_ULONG, gcm_message] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Mechanism, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Mechanism>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, optional_mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<BareMechanism>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, bare_mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<InitializeArguments>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut c_void, initialize_arguments] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Text>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_UTF8CHAR, text] [$($more)*] $body);
    };

    // Output.
    (@ $state:tt [$a:ident: Buffer, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a BytePtr, LengthPtr, output_buffer, write_output] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Buffer>, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a BytePtr, LengthPtr, optional_buffer, write_optional] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Attributes, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a *mut CK_ATTRIBUTE, CK_ULONG, attribute_types, write_attributes]
            [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Random, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a BytePtr, CK_ULONG, filled_length, write_random] [$($more)*] $body);
    };
    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] $let:tt [$($write:tt)*]]
        [$a:ident: List<$type:ty>, $($more:tt)*] $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: *mut $type, count: LengthPtr,] $let
            [$($write)* [write_list $a, count]]] [$($more)*] $body);
    };
    // A missing variable is an error before anything is created for it.
    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [$($let:tt)*] [$($write:tt)*]]
        [$a:ident: Out<$type:ty>, $($more:tt)*] $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: *mut $type,] [not_null($a)?; $($let)*]
            [$($write)* [write_value $a]]] [$($more)*] $body);
    };

    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [] []] [$a:ident: Found,] $body:expr) => {
        function!(@ [$name $run $handle $scope
            [$($c)* list: *mut ObjectHandle, $a: CK_ULONG, count: LengthPtr]
            [not_null(count)?; if $a > 0 { not_null(list)?; }]
            [[write_found list, $a, count]]] [] $body);
    };

    // A pointer to another type that may be NULL, or any other type, which is the same in C.
    (@ $state:tt [$a:ident: Option<$type:ty>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut $type, optional] [$($more)*] $body);
    };
    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] $let:tt $write:tt]
        [$a:ident: $type:ty, $($more:tt)*] $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: $type,] $let $write] [$($more)*] $body);
    };

    (@one [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [$($let:tt)*] $write:tt]
        [$a:ident $type:ty, $convert:ident] $more:tt $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: $type,]
            // SAFETY: callers pass the pointers that PKCS#11 requires, as each conversion demands.
            [$($let)* let $a = unsafe { $convert($a)? };] $write] $more $body);
    };
    (@two [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [$($let:tt)*] [$($write:tt)*]]
        [$a:ident $first:ty, $second:ty, $convert:ident $(, $return:ident)?] $more:tt $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* first: $first, second: $second,]
            // SAFETY: as above.
            [$($let)* let $a = unsafe { $convert(first, second)? };]
            [$($write)* $([$return first, second])?]] $more $body);
    };

    // All arguments are converted.
    (@ [$name:ident $run:ident [$($handle:tt)*] [$($scope:tt)*] [$($c:tt)*] [$($let:tt)*] $write:tt]
        [] $body:expr) => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($c)*) -> CK_RV {
            $run($($handle)* |$($scope)*| {
                $($let)*
                function!(@return $write $body)
            })
        }
    };
    (@return [] $body:expr) => {
        $body
    };
    (@return [[$write:ident $($place:ident),*]] $body:expr) => {{
        let result: Result<_> = $body;
        // SAFETY: as above.
        unsafe { $write(result?, $($place),*) }
    }};
    (@return [[$write:ident $($one:ident),*] [$again:ident $other:ident]] $body:expr) => {{
        let results = $body?;
        // SAFETY: as above.
        unsafe { $write(results.0, $($one),*).and($again(results.1, $other)) }
    }};
}

/// Defines all functions of PKCS#11, and the lists of them for versions 2.40, 3.0 and 3.2. Each line has
/// the arguments in the order of PKCS#11, and an expression that returns the result.
///
/// | argument | in C | in the expression |
/// | --- | --- | --- |
/// | Session | session handle | the session |
/// | Module | nothing | the initialised module |
/// | Bytes, Pin | pointer and length | the bytes |
/// | Template | list and number of attributes | the attributes |
/// | Mechanism | pointer | the mechanism with its parameter |
/// | GcmMessage | pointer and length | the parameter of a message |
/// | `Option<T>` | as T | None if the pointer is NULL |
/// | Buffer | pointer and length | the length of the buffer. The result is the output |
/// | `Out<T>`, `List<T>` | pointer; list and number | nothing. The result is the value or the list |
/// | Attributes, Found, Random | as in C_GetAttributeValue, C_FindObjects, C_GenerateRandom | the request |
/// | any other | the same | the same |
macro_rules! functions {
    (
        2.40: { $($old:ident($($old_arguments:tt)*) => $old_body:expr;)* }
        3.0: { $($new:ident($($new_arguments:tt)*) => $new_body:expr;)* }
        3.2: { $($newest:ident($($newest_arguments:tt)*) => $newest_body:expr;)* }
    ) => {
        $(function!($old [$($old_arguments)*,] $old_body);)*
        $(function!($new [$($new_arguments)*,] $new_body);)*
        $(function!($newest [$($newest_arguments)*,] $newest_body);)*

        static LIST_2_40: CK_FUNCTION_LIST =
            CK_FUNCTION_LIST { version: VERSION_2_40, $($old: Some($old),)* };
        static LIST_3_0: CK_FUNCTION_LIST_3_0 =
            CK_FUNCTION_LIST_3_0 { version: VERSION_3_0, $($old: Some($old),)* $($new: Some($new),)* };
        static LIST_3_2: CK_FUNCTION_LIST_3_2 = CK_FUNCTION_LIST_3_2 {
            version: VERSION_3_2,
            $($old: Some($old),)*
            $($new: Some($new),)*
            $($newest: Some($newest),)*
        };
    };
}

functions! {
    2.40: {
        C_Initialize(arguments: Option<InitializeArguments>) => initialization::initialize(arguments);
        C_Finalize(_module: Module, reserved: *mut c_void) =>
            if reserved.is_null() { initialization::finalize() } else { Err(BAD) };
        // This is the version of the module in every list. A list's own version says which functions it has.
        C_GetInfo(_module: Module, info: Out<CK_INFO>) => Ok(info::module(VERSION_3_2));
        C_GetFunctionList(list: Out<*mut CK_FUNCTION_LIST>) => Ok((&raw const LIST_2_40).cast_mut());

        C_GetSlotList(module: Module, present: CK_BBOOL, slots: List<CK_SLOT_ID>) =>
            Ok(module.slots(present != CK_FALSE));
        C_GetSlotInfo(module: Module, slot: CK_SLOT_ID, info: Out<CK_SLOT_INFO>) =>
            module.slot(slot).map(|slot| info::slot(slot));
        C_GetTokenInfo(module: Module, slot: CK_SLOT_ID, info: Out<CK_TOKEN_INFO>) =>
            info::token(module, slot);
        C_WaitForSlotEvent(module: Module, flags: CK_FLAGS, slot: Out<CK_SLOT_ID>, reserved: *mut c_void) =>
            if reserved.is_null() { module.slot_event(flags) } else { Err(BAD) };
        C_GetMechanismList(module: Module, slot: CK_SLOT_ID, numbers: List<CK_MECHANISM_TYPE>) =>
            Ok(module.slot(slot)?.group_info()?.mechanisms.iter().map(|info| info.number).collect());
        C_GetMechanismInfo(module: Module, slot: CK_SLOT_ID, number: CK_MECHANISM_TYPE,
            info: Out<CK_MECHANISM_INFO>) =>
            info::mechanism(module, slot, number);
        // The label is ignored, because it is that of the group.
        C_InitToken(module: Module, slot: CK_SLOT_ID, pin: Pin, _label: BytePtr) =>
            module.init_token(slot, pin);
        C_InitPIN(session: Session, pin: Pin) => module::init_pin(session, pin);
        C_SetPIN(session: Session, old: Pin, new: Pin) => module::set_pin(session, old, new);

        C_OpenSession(module: Module, slot: CK_SLOT_ID, flags: CK_FLAGS, _application: *mut c_void,
            _notify: CK_NOTIFY, session: Out<CK_SESSION_HANDLE>) =>
            module.open_session(slot, flags);
        C_CloseSession(module: Module, session: CK_SESSION_HANDLE) => module.close_session(session);
        C_CloseAllSessions(module: Module, slot: CK_SLOT_ID) => module.close_all(slot);
        C_GetSessionInfo(session: Session, info: Out<CK_SESSION_INFO>) => Ok(info::session(session));
        C_GetOperationState(session: Session, state: Buffer) => digest::save_state(session, state);
        C_SetOperationState(session: Session, state: Bytes, encryption: ObjectHandle,
            authentication: ObjectHandle) =>
            digest::restore_state(session, state, [encryption, authentication]);
        C_Login(module: Module, session: CK_SESSION_HANDLE, user: CK_USER_TYPE, pin: Option<Bytes>) =>
            module.login(session, user, pin);
        C_Logout(session: Session) => session.slot.logout();

        C_CreateObject(session: Session, template: Template, object: Out<ObjectHandle>) =>
            create::create_object(session, &template);
        C_CopyObject(session: Session, original: ObjectHandle, template: Template, copy: Out<ObjectHandle>) =>
            create::copy_object(session, original, &template);
        C_DestroyObject(session: Session, object: ObjectHandle) => module::destroy_object(session, object);
        C_GetObjectSize(session: Session, object: ObjectHandle, size: Out<CK_ULONG>) =>
            module::object_size(session, object);
        C_GetAttributeValue(session: Session, object: ObjectHandle, attributes: Attributes) =>
            module::read_attributes(session, object, &attributes);
        C_SetAttributeValue(session: Session, object: ObjectHandle, template: Template) =>
            module::set_attributes(session, object, &template);
        C_FindObjectsInit(session: Session, template: Template) => module::find_init(session, template);
        C_FindObjects(session: Session, found: Found) => module::find(session, to_usize(found)?);
        C_FindObjectsFinal(session: Session) => module::find_final(session);

        C_EncryptInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            module::begin(session, Kind::Encrypt, mechanism, key);
        C_Encrypt(session: Session, data: Bytes, out: Buffer) =>
            module::single(session, Kind::Encrypt, data, out);
        C_EncryptUpdate(session: Session, part: Bytes, out: Buffer) =>
            module::update_cipher(session, Kind::Encrypt, part, out);
        C_EncryptFinal(session: Session, out: Buffer) => module::finish(session, Kind::Encrypt, out);
        C_DecryptInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            module::begin(session, Kind::Decrypt, mechanism, key);
        C_Decrypt(session: Session, data: Bytes, out: Buffer) =>
            module::single(session, Kind::Decrypt, data, out);
        C_DecryptUpdate(session: Session, part: Bytes, out: Buffer) =>
            module::update_cipher(session, Kind::Decrypt, part, out);
        C_DecryptFinal(session: Session, out: Buffer) => module::finish(session, Kind::Decrypt, out);

        C_DigestInit(session: Session, mechanism: Option<Mechanism>) =>
            digest::init(session, mechanism.as_ref());
        C_Digest(session: Session, data: Bytes, out: Buffer) => digest::finish(session, Some(data), out);
        C_DigestUpdate(session: Session, part: Bytes) => digest::update(session, part);
        C_DigestKey(session: Session, key: ObjectHandle) => digest::add_key(session, key);
        C_DigestFinal(session: Session, out: Buffer) => digest::finish(session, None, out);

        C_SignInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            module::begin(session, Kind::Sign, mechanism, key);
        C_Sign(session: Session, data: Bytes, out: Buffer) => module::single(session, Kind::Sign, data, out);
        C_SignUpdate(session: Session, part: Bytes) => module::update(session, Kind::Sign, part);
        C_SignFinal(session: Session, out: Buffer) => module::finish(session, Kind::Sign, out);
        C_SignRecoverInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            module::begin(session, Kind::SignRecover, mechanism, key);
        C_SignRecover(session: Session, data: Bytes, out: Buffer) =>
            module::single(session, Kind::SignRecover, data, out);
        C_VerifyInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            module::begin(session, Kind::Verify, mechanism, key);
        C_Verify(session: Session, data: Bytes, signature: Bytes) =>
            module::verify(session, Kind::Verify, data, Some(signature));
        C_VerifyUpdate(session: Session, part: Bytes) => module::update(session, Kind::Verify, part);
        C_VerifyFinal(session: Session, signature: Bytes) =>
            module::finish_verify(session, Kind::Verify, Some(signature));
        C_VerifyRecoverInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            module::begin(session, Kind::VerifyRecover, mechanism, key);
        C_VerifyRecover(session: Session, signature: Bytes, out: Buffer) =>
            module::single(session, Kind::VerifyRecover, signature, out);

        C_DigestEncryptUpdate(session: Session, part: Bytes, out: Buffer) =>
            module::update_dual(session, Kind::Encrypt, part, out, |plaintext| {
                digest::update(session, plaintext)
            });
        C_DecryptDigestUpdate(session: Session, part: Bytes, out: Buffer) =>
            module::update_dual(session, Kind::Decrypt, part, out, |plaintext| {
                digest::update(session, plaintext)
            });
        C_SignEncryptUpdate(session: Session, part: Bytes, out: Buffer) =>
            module::update_dual(session, Kind::Encrypt, part, out, |plaintext| {
                module::update(session, Kind::Sign, plaintext)
            });
        C_DecryptVerifyUpdate(session: Session, part: Bytes, out: Buffer) =>
            module::update_dual(session, Kind::Decrypt, part, out, |plaintext| {
                module::update(session, Kind::Verify, plaintext)
            });

        C_GenerateKey(session: Session, mechanism: Mechanism, template: Template, key: Out<ObjectHandle>) =>
            create::generate_key(session, &mechanism, &template);
        C_GenerateKeyPair(session: Session, mechanism: Mechanism, public_template: Template,
            private_template: Template, public: Out<ObjectHandle>, private: Out<ObjectHandle>) =>
            create::generate_pair(session, &mechanism, &public_template, &private_template);
        C_WrapKey(session: Session, mechanism: Mechanism, wrapping: ObjectHandle, key: ObjectHandle,
            out: Buffer) =>
            module::wrap_key(session, &mechanism, wrapping, key, out);
        C_UnwrapKey(session: Session, mechanism: Mechanism, unwrapping: ObjectHandle, wrapped: Bytes,
            template: Template, key: Out<ObjectHandle>) =>
            create::unwrap_key(session, &mechanism, unwrapping, wrapped, &template);
        C_DeriveKey(session: Session, mechanism: Mechanism, base: ObjectHandle, template: Template,
            key: Out<ObjectHandle>) =>
            create::derive_key(session, &mechanism, base, &template);

        // The tokens seed themselves, so the seed is ignored.
        C_SeedRandom(_session: Session, _seed: BytePtr, _length: CK_ULONG) => Ok(());
        C_GenerateRandom(session: Session, length: Random) => module::random(session, length);
        C_GetFunctionStatus(_module: Module, _session: CK_SESSION_HANDLE) =>
            Err(Rv(CKR_FUNCTION_NOT_PARALLEL));
        C_CancelFunction(_module: Module, _session: CK_SESSION_HANDLE) => Err(Rv(CKR_FUNCTION_NOT_PARALLEL));
    }
    3.0: {
        C_GetInterfaceList(interfaces: List<CK_INTERFACE>) => Ok(INTERFACES.0.to_vec());
        C_GetInterface(name: Option<Text>, version: Option<CK_VERSION>, interface: Out<*mut CK_INTERFACE>,
            flags: CK_FLAGS) =>
            find_interface(name, version, flags);
        // A group has one user and one security officer, without names.
        C_LoginUser(module: Module, session: CK_SESSION_HANDLE, user: CK_USER_TYPE, pin: Option<Bytes>,
            _name: BytePtr, name_length: CK_ULONG) =>
            if name_length == 0 { module.login(session, user, pin) } else { Err(Rv(CKR_USER_TYPE_INVALID)) };
        C_SessionCancel(session: Session, flags: CK_FLAGS) => module::cancel_all(session, flags);

        C_MessageEncryptInit(session: Session, mechanism: Option<BareMechanism>, key: ObjectHandle) =>
            message::begin(session, Kind::Encrypt, mechanism, key);
        C_EncryptMessage(session: Session, message: GcmMessage, aad: Bytes, data: Bytes, out: Buffer) =>
            encrypt_message(session, message, aad, data, out);
        C_EncryptMessageBegin(session: Session, message: GcmMessage, aad: Bytes) =>
            encrypt_begin(session, message, aad);
        C_EncryptMessageNext(session: Session, message: GcmMessage, part: Bytes, out: Buffer,
            flags: CK_FLAGS) =>
            encrypt_next(session, &message, part, out, flags);
        C_MessageEncryptFinal(session: Session) => session.end_message_operation(Kind::Encrypt);
        C_MessageDecryptInit(session: Session, mechanism: Option<BareMechanism>, key: ObjectHandle) =>
            message::begin(session, Kind::Decrypt, mechanism, key);
        C_DecryptMessage(session: Session, message: GcmMessage, aad: Bytes, data: Bytes, out: Buffer) =>
            decrypt_message(session, &message, aad, data, out);
        C_DecryptMessageBegin(session: Session, message: GcmMessage, aad: Bytes) =>
            message::begin_multipart(session, Kind::Decrypt, Some((message.gcm, aad.to_vec())));
        C_DecryptMessageNext(session: Session, message: GcmMessage, part: Bytes, out: Buffer,
            flags: CK_FLAGS) =>
            decrypt_next(session, &message, part, out, flags);
        C_MessageDecryptFinal(session: Session) => session.end_message_operation(Kind::Decrypt);

        C_MessageSignInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            message::begin(session, Kind::Sign, mechanism, key);
        C_SignMessage(session: Session, _parameter: NoParameter, data: Bytes, out: Buffer) =>
            message::sign_to(session, data, out);
        C_SignMessageBegin(session: Session, _parameter: NoParameter) =>
            message::begin_multipart(session, Kind::Sign, None);
        C_SignMessageNext(session: Session, _parameter: *mut c_void, _parameter_length: CK_ULONG, part: Bytes,
            out: Option<Buffer>) =>
            message::sign_next(session, part, out);
        C_MessageSignFinal(session: Session) => session.end_message_operation(Kind::Sign);
        C_MessageVerifyInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
            message::begin(session, Kind::Verify, mechanism, key);
        C_VerifyMessage(session: Session, _parameter: NoParameter, data: Bytes, signature: Bytes) =>
            message::verify(session, data, signature);
        C_VerifyMessageBegin(session: Session, _parameter: NoParameter) =>
            message::begin_multipart(session, Kind::Verify, None);
        C_VerifyMessageNext(session: Session, _parameter: *mut c_void, _parameter_length: CK_ULONG,
            part: Bytes, signature: Option<Bytes>) =>
            message::verify_next(session, part, signature);
        C_MessageVerifyFinal(session: Session) => session.end_message_operation(Kind::Verify);
    }
    3.2: {
        C_EncapsulateKey(session: Session, mechanism: Mechanism, public: ObjectHandle, template: Template,
            ciphertext: Buffer, key: Out<ObjectHandle>) =>
            create::encapsulate_key(session, &mechanism, public, &template, ciphertext);
        C_DecapsulateKey(session: Session, mechanism: Mechanism, private: ObjectHandle, template: Template,
            ciphertext: Bytes, key: Out<ObjectHandle>) =>
            create::decapsulate_key(session, &mechanism, private, &template, ciphertext);

        C_VerifySignatureInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle,
            signature: Bytes) =>
            module::begin_verify_signature(session, mechanism, key, signature);
        C_VerifySignature(session: Session, data: Bytes) =>
            module::verify(session, Kind::VerifySignature, data, None);
        C_VerifySignatureUpdate(session: Session, part: Bytes) =>
            module::update(session, Kind::VerifySignature, part);
        C_VerifySignatureFinal(session: Session) =>
            module::finish_verify(session, Kind::VerifySignature, None);

        // Each flag stands for a validation object, and a group has none.
        C_GetSessionValidationFlags(_session: Session, kind: CK_SESSION_VALIDATION_FLAGS_TYPE,
            flags: Out<CK_FLAGS>) =>
            if kind == CKS_LAST_VALIDATION_OK { Ok(0) } else { Err(BAD) };

        // A list has no empty entries: PKCS#11 requires this result from functions that a module lacks.
        C_AsyncComplete(_session: Session, _function: BytePtr, _result: *mut CK_ASYNC_DATA) =>
            Err(NOT_SUPPORTED);
        C_AsyncGetID(_session: Session, _function: BytePtr, _id: *mut CK_ULONG) => Err(NOT_SUPPORTED);
        C_AsyncJoin(_session: Session, _function: BytePtr, _id: CK_ULONG, _data: BytePtr,
            _length: CK_ULONG) =>
            Err(NOT_SUPPORTED);
        C_WrapKeyAuthenticated(_session: Session, _mechanism: *mut CK_MECHANISM, _wrapping: ObjectHandle,
            _key: ObjectHandle, _aad: BytePtr, _aad_length: CK_ULONG, _out: BytePtr, _length: LengthPtr) =>
            Err(NOT_SUPPORTED);
        C_UnwrapKeyAuthenticated(_session: Session, _mechanism: *mut CK_MECHANISM, _unwrapping: ObjectHandle,
            _wrapped: BytePtr, _length: CK_ULONG, _template: *mut CK_ATTRIBUTE, _count: CK_ULONG,
            _aad: BytePtr, _aad_length: CK_ULONG, _key: *mut ObjectHandle) =>
            Err(NOT_SUPPORTED);
    }
}

fn encrypt_message(
    session: &Session,
    mut message: GcmMessage,
    aad: &[u8],
    data: &[u8],
    buffer: OutputBuffer,
) -> Result<Output> {
    if let Some(length) = buffer.length_answer(data.len()) {
        return Ok(length);
    }
    message.generate_iv(session)?;
    let encrypted = message::encrypt(session, &message.gcm, aad, data)?;
    message.write_iv();
    message.write_tag(&encrypted.tag)?;
    Ok(Output::Bytes(encrypted.ciphertext.into()))
}

fn encrypt_begin(session: &Session, mut message: GcmMessage, aad: &[u8]) -> Result<()> {
    message.generate_iv(session)?;
    message::begin_multipart(session, Kind::Encrypt, Some((message.gcm.clone(), aad.to_vec())))?;
    message.write_iv();
    Ok(())
}

fn encrypt_next(
    session: &Session,
    message: &GcmMessage,
    part: &[u8],
    buffer: OutputBuffer,
    flags: CK_FLAGS,
) -> Result<Output> {
    message::next(session, Kind::Encrypt, part, buffer, flags, |gcm, aad, whole| {
        // The buffer pTag of this call must have the length of the tag.
        if gcm.tag_bits != message.gcm.tag_bits {
            return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
        }
        let encrypted = message::encrypt(session, gcm, aad, whole)?;
        message.write_tag(&encrypted.tag)?;
        Ok(encrypted.ciphertext.into())
    })
}

fn decrypt_message(
    session: &Session,
    message: &GcmMessage,
    aad: &[u8],
    data: &[u8],
    buffer: OutputBuffer,
) -> Result<Output> {
    match buffer.length_answer(data.len()) {
        Some(length) => Ok(length),
        None => message::decrypt(session, &message.gcm, aad, data, &message.tag()?).map(Output::Bytes),
    }
}

fn decrypt_next(
    session: &Session,
    message: &GcmMessage,
    part: &[u8],
    buffer: OutputBuffer,
    flags: CK_FLAGS,
) -> Result<Output> {
    message::next(session, Kind::Decrypt, part, buffer, flags, |gcm, aad, whole| {
        message::decrypt(session, gcm, aad, whole, &message.tag()?)
    })
}

// ---- interfaces ----

const NAME: &CStr = c"PKCS 11";

/// Constant structures that refer to constant function lists.
struct Interfaces([CK_INTERFACE; 3]);

// SAFETY: nothing in it is ever written. The pointer types in PKCS#11 are only missing a const.
unsafe impl Sync for Interfaces {}

/// The latest version first, which a caller receives that does not specify any.
static INTERFACES: Interfaces = Interfaces([
    interface((&raw const LIST_3_2).cast_mut().cast()),
    interface((&raw const LIST_3_0).cast_mut().cast()),
    interface((&raw const LIST_2_40).cast_mut().cast()),
]);

/// All interfaces are fork-safe, because a forked child does not use any resource of its parent.
const fn interface(list: *mut c_void) -> CK_INTERFACE {
    CK_INTERFACE {
        pInterfaceName: NAME.as_ptr().cast_mut().cast(),
        pFunctionList: list,
        flags: CKF_INTERFACE_FORK_SAFE,
    }
}

/// C_GetInterface: an interface by name, version and flags. NULL and 0 match any.
fn find_interface(
    name: Option<&CStr>,
    version: Option<CK_VERSION>,
    flags: CK_FLAGS,
) -> Result<*mut CK_INTERFACE> {
    let matches = |supported: &CK_VERSION| {
        version
            .is_none_or(|requested| (requested.major, requested.minor) == (supported.major, supported.minor))
    };
    let found = [VERSION_3_2, VERSION_3_0, VERSION_2_40]
        .iter()
        .position(matches)
        .filter(|_| name.is_none_or(|name| name == NAME) && flags & !CKF_INTERFACE_FORK_SAFE == 0)
        .ok_or(Rv(CKR_FUNCTION_FAILED))?;
    Ok((&raw const INTERFACES.0[found]).cast_mut())
}
