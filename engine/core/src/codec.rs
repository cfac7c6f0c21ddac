//! The only place that encodes and decodes values: bincode 2 with serde, preceded by a format version.
//!
//! Log entries, checkpoints, envelopes and messages need one compact encoding. It must work with serde, because
//! openraft's types do. Decoding what an unauthenticated caller has sent must have limits, and the bytes must not
//! change with an update of the library.
//!
//! This file uses bincode's standard configuration: little endian, and numbers of variable length. A value with
//! another version byte is refused, with a message that says what to do. Every decode has a length limit, which also
//! applies to the lengths that the input claims, and remaining bytes are an error. The encoding does not describe
//! itself. So the order of variants and fields is part of the format, types use no serde feature that needs a format
//! like JSON, and a struct that has to grow gets [`numbered`] fields.
//!
//! bincode 2.0.1 is small, fast and widely used, and has no known vulnerability, but its authors have stopped working
//! on it. RUSTSEC-2025-0141 marks every version as unmaintained, so deny.toml lists that advisory as an exception.
//! Version 3.0.0 is a placeholder that does not compile, so the version requirement must never use `>=`. The risk is
//! small, because bincode has little code, only its features `std` and `serde` are enabled, and its input is limited
//! here.
//!
//! The first choice for a replacement is postcard, whose format is documented. wincode has a compatible layout, but
//! is young and has its own derive macro. bitcode's format changes between versions, and rkyv has a different model.
//! Tests contain the encoded bytes of each record and message, so a replacement must write the same bytes, or use a
//! new version byte.

pub mod numbered; // structs that can gain a field

use bincode::BorrowDecode;
use bincode::de::read::{Reader, SliceReader};
use bincode::de::{Decoder, DecoderImpl};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::serde::BorrowCompat;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::marker::PhantomData;
use std::{fmt, io};
use zeroize::Zeroizing;

/// Version of every stored and transmitted value. A value with another version is refused.
pub const FORMAT_VERSION: u8 = 1;

/// Why a value could not be encoded or decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum CodecError {
    /// The value cannot be encoded.
    #[error("value cannot be encoded: {0}")]
    Encode(String),
    /// The bytes are truncated, damaged or over the limit.
    #[error("bytes cannot be decoded: {0}")]
    Decode(String),
    /// The bytes were written by another format version.
    #[error("format version {found} is not {FORMAT_VERSION}: use the keyraft version that wrote it")]
    Version {
        /// The version of the bytes.
        found: u8,
    },
    /// There are bytes after the value.
    #[error("{0} bytes follow the value")]
    Trailing(usize),
    /// The value is over its limit.
    #[error("{len} bytes are more than the limit of {limit}")]
    TooLong {
        /// Its length, bytes.
        len: usize,
        /// The limit, bytes.
        limit: usize,
    },
}

/// For `#[serde(deserialize_with)]` on a field that has the type of what contains it. Without a limit on the depth, a short
/// message could overflow the stack.
///
/// # Errors
/// The field contains such a field again.
pub fn not_nested<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    thread_local!(static IS_INSIDE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    if IS_INSIDE.replace(true) {
        return Err(serde::de::Error::custom("a value is nested too deeply"));
    }
    let value = T::deserialize(from);
    IS_INSIDE.set(false);
    value
}

/// The first size of a buffer, which most messages and envelopes fit into, bytes.
const USUAL_BYTES: usize = 512;

/// Takes the bytes for which a buffer has no capacity.
type Overflow<'a> = &'a mut dyn FnMut(&mut Vec<u8>, &[u8]) -> io::Result<()>;

/// The only writer, because the serializers of all messages are compiled again for each one.
struct Output<'a> {
    buffer: &'a mut Vec<u8>,
    overflow: Overflow<'a>,
}

impl Output<'_> {
    fn encode<T: Serialize>(mut self, value: &T) -> Result<(), EncodeError> {
        self.write(&[FORMAT_VERSION])?;
        bincode::serde::encode_into_writer(value, self, bincode::config::standard())
    }

    #[cold]
    fn write_overflow(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        (self.overflow)(self.buffer, bytes).map_err(|inner| EncodeError::Io { inner, index: 0 })
    }
}

impl Writer for Output<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if bytes.len() > self.buffer.capacity() - self.buffer.len() {
            return self.write_overflow(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}

/// Encodes a value, preceded by the format version.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    encode_into(value, &mut bytes)?;
    Ok(bytes)
}

/// Like [`encode`], but appends to a buffer.
pub fn encode_into<T: Serialize>(value: &T, buffer: &mut Vec<u8>) -> Result<(), CodecError> {
    let overflow = &mut |buffer: &mut Vec<u8>, bytes: &[u8]| {
        buffer.reserve(bytes.len() + USUAL_BYTES / 4);
        buffer.extend_from_slice(bytes);
        Ok(())
    };
    Output { buffer, overflow }.encode(value).map_err(|e| CodecError::Encode(e.to_string()))
}

/// Like [`encode_into`], but the buffer does not grow. Returns the length that it needs. If it is shorter than that
/// afterwards, its content is useless.
pub fn encode_within<T: Serialize>(value: &T, buffer: &mut Vec<u8>) -> Result<usize, CodecError> {
    let mut left_out = 0;
    let overflow = &mut |_: &mut Vec<u8>, bytes: &[u8]| {
        left_out += bytes.len();
        Ok(())
    };
    Output { buffer, overflow }.encode(value).map_err(|e| CodecError::Encode(e.to_string()))?;
    Ok(buffer.len() + left_out)
}

/// Like [`encode_into`], but passes the buffer to `send` when it is full, and at the end. A string of [`bytes`] that is
/// longer than the buffer is sent without a copy.
pub fn write<T: Serialize>(
    value: &T,
    buffer: &mut Vec<u8>,
    send: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let overflow = &mut |buffer: &mut Vec<u8>, bytes: &[u8]| {
        send(buffer)?;
        buffer.clear();
        if bytes.len() > buffer.capacity() {
            return send(bytes);
        }
        buffer.extend_from_slice(bytes);
        Ok(())
    };
    match (Output { buffer, overflow }).encode(value) {
        Ok(()) => overflow(buffer, &[]),
        Err(EncodeError::Io { inner, .. }) => Err(inner),
        Err(error) => Err(io::Error::other(error.to_string())),
    }
}

pub fn encode_secret<T: Serialize>(value: &T) -> Result<Zeroizing<Vec<u8>>, CodecError> {
    encode_secret_after(&[], value, usize::MAX)
}

/// The same after a header, in at most `limit` bytes together. A buffer that is too short is wiped and replaced, because
/// growing it would leave copies in memory.
pub fn encode_secret_after<T: Serialize>(
    header: &[u8],
    value: &T,
    limit: usize,
) -> Result<Zeroizing<Vec<u8>>, CodecError> {
    let mut len = USUAL_BYTES;
    loop {
        let mut buffer = Zeroizing::new(Vec::with_capacity(len));
        buffer.extend_from_slice(header);
        len = encode_within(value, &mut buffer)?;
        if len > limit {
            return Err(CodecError::TooLong { len, limit });
        }
        if len == buffer.len() {
            return Ok(buffer);
        }
        wipe(&mut buffer);
    }
}

/// Wipes and frees a buffer faster than dropping it does. `Zeroizing` wipes a vector's elements one by one,
/// but its spare capacity at once.
pub fn wipe(bytes: &mut Zeroizing<Vec<u8>>) {
    std::mem::take(bytes).clear();
}

/// The length of a value's encoding without the format version, bytes.
pub fn encoded_len<T: Serialize>(value: &T) -> Result<usize, CodecError> {
    Ok(encode_within(value, &mut Vec::new())? - size_of_val(&FORMAT_VERSION))
}

/// Decodes a value of at most `limit` bytes. Never allocates more than the input implies.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, CodecError> {
    if bytes.len() > limit {
        return Err(CodecError::TooLong { len: bytes.len(), limit });
    }
    let (&version, body) = bytes.split_first().ok_or_else(|| CodecError::Decode("no bytes".into()))?;
    if version != FORMAT_VERSION {
        return Err(CodecError::Version { found: version });
    }
    match decode_bounded(body).map_err(|e| CodecError::Decode(e.to_string()))? {
        (value, 0) => Ok(value),
        (_, trailing) => Err(CodecError::Trailing(trailing)),
    }
}

/// Limits what a value claims to contain, so that a forged length cannot make us allocate much more than was
/// sent. A valid value claims at most 16 times its encoded length (a u128 encoded in one byte).
/// Returns it with the number of bytes that follow.
fn decode_bounded<T: DeserializeOwned>(body: &[u8]) -> Result<(T, usize), DecodeError> {
    let config = bincode::config::standard().with_limit::<DECODE_CLAIM_MAX_BYTES>();
    let mut decoder = DecoderImpl::new(SliceReader::new(body), config, ());
    // bincode's limit is a constant, so the part that this input cannot need is used up first.
    decoder.claim_bytes_read(DECODE_CLAIM_MAX_BYTES.saturating_sub(16 * body.len().max(USUAL_BYTES)))?;
    let BorrowCompat(value) = BorrowCompat::borrow_decode(&mut decoder)?;
    Ok((value, (1..).take_while(|count| decoder.reader().peek_read(*count).is_some()).count()))
}

/// Bytes that a decoded value may claim to contain.
const DECODE_CLAIM_MAX_BYTES: usize = 1024 * 1024 * 1024;

/// The entries of a map for which room is made in advance. The attributes of a key fit.
const USUAL_ENTRIES_MAX: usize = 64;

/// For `#[serde(deserialize_with)]` of a map: collects its entries as they are read, so a forged length allocates little.
/// A `BTreeMap` is built faster this way than by one insertion for each entry.
pub fn collect_map<'de, K, V, M, D>(deserializer: D) -> Result<M, D::Error>
where
    K: Deserialize<'de>,
    V: Deserialize<'de>,
    M: FromIterator<(K, V)>,
    D: Deserializer<'de>,
{
    struct Entries<K, V, M>(PhantomData<(K, V, M)>);

    impl<'de, K: Deserialize<'de>, V: Deserialize<'de>, M: FromIterator<(K, V)>> Visitor<'de>
        for Entries<K, V, M>
    {
        type Value = M;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<M, A::Error> {
            let mut all = Vec::with_capacity(entries.size_hint().unwrap_or(0).min(USUAL_ENTRIES_MAX));
            while let Some(entry) = entries.next_entry()? {
                all.push(entry);
            }
            Ok(M::from_iter(all))
        }
    }

    deserializer.deserialize_map(Entries::<K, V, M>(PhantomData))
}

/// For `#[serde(with = "crate::codec::bytes")]`: the same encoding as a plain `Vec<u8>`, but copied at once
/// instead of byte by byte.
pub mod bytes {
    use serde::de::{Deserializer, Error, SeqAccess, Visitor};
    use serde::ser::Serializer;
    use std::fmt;

    /// Writes the length, then the bytes.
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    /// Reads what [`serialize`] wrote.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_bytes(Bytes)
    }

    struct Bytes;

    impl<'de> Visitor<'de> for Bytes {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
            Ok(bytes)
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<u8>, A::Error> {
            let mut bytes = Vec::new();
            while let Some(byte) = seq.next_element()? {
                bytes.push(byte);
            }
            Ok(bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_and_invalid_bytes_are_refused() {
        let bytes = encode(&(7u64, "label".to_string())).expect("encodes");
        assert_eq!(bytes, [1, 7, 5, b'l', b'a', b'b', b'e', b'l']);
        assert_eq!(decode::<(u64, String)>(&bytes, 64), Ok((7, "label".into())));
        assert_eq!(decode::<u64>(&bytes, 64), Err(CodecError::Trailing(6)));
        assert_eq!(decode::<u64>(&[2, 7], 64), Err(CodecError::Version { found: 2 }));
        assert_eq!(decode::<u64>(&bytes, 4), Err(CodecError::TooLong { len: 8, limit: 4 }));
        assert!(decode::<Vec<u8>>(&[1, 253, 255, 255, 255, 255, 255, 255, 255, 127], 64).is_err());
        assert!(decode::<u64>(&[], 64).is_err());
    }

    #[test]
    fn all_ways_of_encoding_agree_and_the_buffer_of_a_secret_never_grows() {
        for len in 0..2 * USUAL_BYTES {
            let value = (u64::MAX, Fast(vec![7; len]), "end");
            let plain = bincode::serde::encode_to_vec(&value, bincode::config::standard()).expect("encodes");
            let expected = [&[FORMAT_VERSION], &plain[..]].concat();
            assert_eq!((encode(&value).as_ref(), encoded_len(&value)), (Ok(&expected), Ok(plain.len())));
            let secret = encode_secret(&value).expect("encodes");
            assert_eq!((&*secret, secret.capacity()), (&expected, expected.len().max(USUAL_BYTES)));
            let (mut buffer, mut sent) = (Vec::with_capacity(100), Vec::new());
            write(&value, &mut buffer, &mut |bytes| io::Write::write_all(&mut sent, bytes)).expect("writes");
            assert_eq!((sent, buffer.capacity()), (expected, 100));
        }
    }

    #[test]
    fn forged_length_is_refused_before_it_is_allocated_and_dense_numbers_are_not() {
        let forged = encode(&100_000u64).expect("encodes");
        assert_eq!(decode::<String>(&forged, 64), Err(CodecError::Decode("LimitExceeded".into())));
        let dense = vec![1u128; 100_000];
        assert_eq!(decode(&encode(&dense).expect("encodes"), usize::MAX), Ok(dense));
    }

    #[derive(serde::Serialize, serde::Deserialize, PartialEq, Debug)]
    struct Fast(#[serde(with = "bytes")] Vec<u8>);

    #[test]
    fn bytes_are_encoded_like_a_list_of_bytes() {
        for len in [0, 1, 250, 251, 70_000] {
            let list: Vec<u8> = (0..len).map(|i| i as u8).collect();
            let encoded = encode(&list).expect("encodes");
            assert_eq!(encode(&Fast(list.clone())).expect("encodes"), encoded);
            assert_eq!(decode::<Fast>(&encoded, 100_000), Ok(Fast(list)));
        }
        assert!(decode::<Fast>(&[1, 253, 255, 255, 255, 255, 255, 255, 255, 127], 64).is_err());
    }
}
