//! Reads the arguments of callers.

use crate::attribute::ValueType;
use crate::rv::{Result, Rv};
use crate::{attribute, module};
use cryptoki_sys::*;
use keyraft_client::domain::{AttributeType as A, AttributeValue as V, Attributes};
use keyraft_client::limits;
use std::ffi::{CStr, c_void};

pub(super) type ObjectHandle = CK_OBJECT_HANDLE;
pub(super) type BytePtr = *mut CK_BYTE;
pub(super) type LengthPtr = *mut CK_ULONG;

pub(super) const BAD: Rv = Rv(CKR_ARGUMENTS_BAD);
pub(super) const NOT_SUPPORTED: Rv = Rv(CKR_FUNCTION_NOT_SUPPORTED);

pub(super) fn to_usize(length: CK_ULONG) -> Result<usize> {
    usize::try_from(length).map_err(|_| BAD)
}

pub(super) fn not_null<T>(pointer: *const T) -> Result<()> {
    if pointer.is_null() { Err(BAD) } else { Ok(()) }
}

/// The value behind a pointer. None if it is NULL.
///
/// # Safety
/// `pointer` is NULL or points to a readable `T`.
pub(super) unsafe fn optional<T: Copy>(pointer: *const T) -> Result<Option<T>> {
    // SAFETY: not NULL, and readable by this function's contract. It may be unaligned.
    Ok((!pointer.is_null()).then(|| unsafe { pointer.read_unaligned() }))
}

/// The argument of C_Initialize, which PKCS#11 declares without its type.
///
/// # Safety
/// `pointer` is NULL or points to a readable CK_C_INITIALIZE_ARGS.
pub(super) unsafe fn initialize_arguments(pointer: *const c_void) -> Result<Option<CK_C_INITIALIZE_ARGS>> {
    // SAFETY: by this function's contract.
    unsafe { optional(pointer.cast()) }
}

/// A C string. None if it is NULL.
///
/// # Safety
/// `text` is NULL or points to a C string that does not change during the call.
pub(super) unsafe fn text<'a>(text: *const CK_UTF8CHAR) -> Result<Option<&'a CStr>> {
    // SAFETY: not NULL, and a C string by this function's contract.
    Ok((!text.is_null()).then(|| unsafe { CStr::from_ptr(text.cast()) }))
}

/// The bytes of a caller's buffer. Empty if the length is 0.
///
/// # Safety
/// `pointer` is NULL or points to `length` readable bytes that do not change during the call.
pub(super) unsafe fn bytes<'a>(pointer: *const CK_BYTE, length: CK_ULONG) -> Result<&'a [u8]> {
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
pub(super) unsafe fn optional_bytes<'a>(
    pointer: *const CK_BYTE,
    length: CK_ULONG,
) -> Result<Option<&'a [u8]>> {
    // SAFETY: by this function's contract.
    (!pointer.is_null()).then(|| unsafe { bytes(pointer, length) }).transpose()
}

/// A caller's PIN. NULL means that the PIN is entered at the token, which requires
/// CKF_PROTECTED_AUTHENTICATION_PATH (PKCS#11 v3.1 section 5.6.8). The tokens of this module support that
/// only for logins.
///
/// # Safety
/// Like [`bytes`].
pub(super) unsafe fn pin<'a>(pointer: *const CK_UTF8CHAR, length: CK_ULONG) -> Result<&'a [u8]> {
    // SAFETY: by this function's contract.
    unsafe { optional_bytes(pointer, length)? }.ok_or(BAD)
}

/// Converts a caller's template.
///
/// # Safety
/// `list` is NULL or points to `count` attributes. The value of each is NULL or has its length.
pub(super) unsafe fn template(list: *const CK_ATTRIBUTE, count: CK_ULONG) -> Result<Attributes> {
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
        // PKCS#11 v3.1 section 4.1.1 encourages accepting the same value twice.
        if attributes.insert(attribute, value).is_some_and(|earlier| earlier != attributes[&attribute]) {
            return Err(Rv(CKR_TEMPLATE_INCONSISTENT));
        }
    }
    Ok(attributes)
}

/// The types of the attributes in the list of C_GetAttributeValue.
///
/// # Safety
/// `list` is NULL or points to `count` attributes.
pub(super) unsafe fn attribute_types(list: *const CK_ATTRIBUTE, count: CK_ULONG) -> Result<Vec<A>> {
    let count = to_usize(count)?;
    module::check_count(count)?;
    not_null(list)?;
    // SAFETY: within the list, by this function's contract.
    Ok((0..count).map(|index| A(unsafe { list.add(index).read_unaligned() }.type_)).collect())
}
