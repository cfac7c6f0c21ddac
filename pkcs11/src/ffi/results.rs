//! Writes results to the memory of callers.

use super::input::{BAD, BytePtr, LengthPtr, not_null, optional, to_usize};
use crate::attribute;
use crate::attribute::Unreadable;
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use cryptoki_sys::*;
use keyraft_client::domain::{AttributeValue as V, Attributes};
use keyraft_client::protocol::wipe;
use zeroize::{Zeroize, Zeroizing};

/// Writes a result to the caller's variable.
///
/// # Safety
/// `place` is NULL or points to a writable `T`.
pub(super) unsafe fn write_value<T>(value: T, place: *mut T) -> Result<()> {
    not_null(place)?;
    // SAFETY: not NULL, and writable by this function's contract. It may be unaligned.
    unsafe { place.write_unaligned(value) };
    Ok(())
}

/// The length of an output buffer.
///
/// # Safety
/// `length` is NULL or points to a readable CK_ULONG.
pub(super) unsafe fn output_buffer(out: BytePtr, length: LengthPtr) -> Result<OutputBuffer> {
    // SAFETY: by this function's contract.
    let length = unsafe { optional(length)? }.ok_or(BAD)?;
    if out.is_null() { Ok(OutputBuffer::LengthQuery) } else { to_usize(length).map(OutputBuffer::Bytes) }
}

/// The same. None if there is no length.
///
/// # Safety
/// Like [`output_buffer`].
pub(super) unsafe fn optional_buffer(out: BytePtr, length: LengthPtr) -> Result<Option<OutputBuffer>> {
    // SAFETY: by this function's contract.
    (!length.is_null()).then(|| unsafe { output_buffer(out, length) }).transpose()
}

/// Returns output according to PKCS#11 v3.1 section 5.2.
///
/// # Safety
/// `out` is NULL or has the length in `length`, which is NULL or writable.
pub(super) unsafe fn write_output(output: Output, out: BytePtr, length: LengthPtr) -> Result<()> {
    // SAFETY: by this function's contract.
    let buffer = unsafe { output_buffer(out, length)? };
    let (count, result) = match output {
        Output::Length(count) => (count, Ok(())),
        Output::TooSmall(count) => (count, Err(Rv(CKR_BUFFER_TOO_SMALL))),
        Output::Bytes(mut bytes) => {
            // The length was checked before the operation. So a longer output is an error of the token.
            if !matches!(buffer, OutputBuffer::Bytes(capacity) if bytes.len() <= capacity) {
                return Err(Rv(CKR_DEVICE_ERROR));
            }
            // SAFETY: not longer than the buffer.
            unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), out, bytes.len()) };
            let count = bytes.len();
            wipe(&mut bytes);
            (count, Ok(()))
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
pub(super) unsafe fn write_optional(output: Option<Output>, out: BytePtr, length: LengthPtr) -> Result<()> {
    // SAFETY: by this function's contract.
    output.map_or(Ok(()), |output| unsafe { write_output(output, out, length) })
}

/// Returns a list according to the same rules: only the number if `list` is NULL, and CKR_BUFFER_TOO_SMALL if
/// the list is too short.
///
/// # Safety
/// `list` is NULL or has space for `count` items. `count` is NULL, or readable and writable.
pub(super) unsafe fn write_list<T: Copy>(items: Vec<T>, list: *mut T, count: LengthPtr) -> Result<()> {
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
pub(super) unsafe fn write_found(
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
pub(super) unsafe fn filled_length(out: BytePtr, length: CK_ULONG) -> Result<usize> {
    not_null(out)?;
    to_usize(length)
}

/// Writes random bytes to a caller's buffer.
///
/// # Safety
/// `out` points to `length` writable bytes.
pub(super) unsafe fn write_random(random: Zeroizing<Vec<u8>>, out: BytePtr, length: CK_ULONG) -> Result<()> {
    let random = random.get(..to_usize(length)?).ok_or(Rv(CKR_DEVICE_ERROR))?;
    // SAFETY: by this function's contract.
    unsafe { std::ptr::copy_nonoverlapping(random.as_ptr(), out, random.len()) };
    Ok(())
}

/// Writes the results of C_GetAttributeValue. All attributes are processed before an error is returned.
///
/// # Safety
/// `list` points to `count` writable attributes. The buffer of each is NULL or has its length.
pub(super) unsafe fn write_attributes(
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
