//! The only place that encodes and decodes values: bincode 2 with serde, preceded by a format version.
//! Decoding limits its input, checks the version and refuses trailing bytes.

pub mod numbered; // structs that can gain a field

use bincode::enc::write::SizeWriter;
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

fn config() -> impl bincode::config::Config {
    bincode::config::standard()
}

/// Encodes a value, preceded by the format version.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    encode_into(value, &mut bytes)?;
    Ok(bytes)
}

/// Like [`encode`], but appends to a buffer.
pub fn encode_into<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    bytes.push(FORMAT_VERSION);
    let encoded = bincode::serde::encode_into_std_write(value, bytes, config());
    encoded.map(drop).map_err(|e| CodecError::Encode(e.to_string()))
}

/// Like [`encode`], but to a writer, which gets each string of [`bytes`] in one call.
pub fn write<T: Serialize>(value: &T, writer: &mut impl io::Write) -> io::Result<()> {
    writer.write_all(&[FORMAT_VERSION])?;
    match bincode::serde::encode_into_std_write(value, writer, config()) {
        Err(bincode::error::EncodeError::Io { inner, .. }) => Err(inner),
        result => result.map(drop).map_err(|error| io::Error::other(error.to_string())),
    }
}

/// Encodes a secret. The buffer is allocated once with its final length, because growing it would leave
/// copies in memory.
pub fn encode_secret<T: Serialize>(value: &T) -> Result<Zeroizing<Vec<u8>>, CodecError> {
    let mut bytes = Zeroizing::new(vec![FORMAT_VERSION; 1 + encoded_len(value)?]);
    bincode::serde::encode_into_slice(value, &mut bytes[1..], config())
        .map_err(|e| CodecError::Encode(e.to_string()))?;
    Ok(bytes)
}

/// The length of a value's encoding without the format version, bytes.
pub fn encoded_len<T: Serialize>(value: &T) -> Result<usize, CodecError> {
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, config())
        .map_err(|e| CodecError::Encode(e.to_string()))?;
    Ok(size.bytes_written)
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
    let (value, used) = decode_bounded(body).map_err(|e| CodecError::Decode(e.to_string()))?;
    if used != body.len() {
        return Err(CodecError::Trailing(body.len() - used));
    }
    Ok(value)
}

/// Limits what a value claims to contain, so that a forged length cannot make us allocate much more than was
/// sent. A valid value claims at most 16 times its encoded length (a u128 encoded in one byte).
fn decode_bounded<T: DeserializeOwned>(body: &[u8]) -> Result<(T, usize), bincode::error::DecodeError> {
    let config = bincode::config::standard();
    if body.len() <= SMALL_BYTES {
        bincode::serde::decode_from_slice(body, config.with_limit::<{ 16 * SMALL_BYTES }>())
    } else if body.len() <= MIDDLE_BYTES {
        bincode::serde::decode_from_slice(body, config.with_limit::<{ 16 * MIDDLE_BYTES }>())
    } else {
        bincode::serde::decode_from_slice(body, config.with_limit::<DECODE_CLAIM_MAX_BYTES>())
    }
}

const SMALL_BYTES: usize = crate::limits::FRAME_UNPROVEN_MAX_BYTES;
const MIDDLE_BYTES: usize = crate::limits::FRAME_MAX_BYTES;
/// Bytes that a decoded value may claim to contain.
const DECODE_CLAIM_MAX_BYTES: usize = 1024 * 1024 * 1024;

/// For `#[serde(deserialize_with)]` of a map: collects its entries as they are read, so a forged length allocates nothing.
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
            std::iter::from_fn(|| entries.next_entry().transpose()).collect()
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
        deserializer.deserialize_byte_buf(Bytes)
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
        let secret = encode_secret(&(7u64, "label".to_string())).expect("encodes");
        assert_eq!((&*secret, secret.capacity()), (&bytes, 8));
        assert_eq!(decode::<(u64, String)>(&bytes, 64), Ok((7, "label".into())));
        assert_eq!(decode::<u64>(&bytes, 64), Err(CodecError::Trailing(6)));
        assert_eq!(decode::<u64>(&[2, 7], 64), Err(CodecError::Version { found: 2 }));
        assert_eq!(decode::<u64>(&bytes, 4), Err(CodecError::TooLong { len: 8, limit: 4 }));
        assert!(decode::<Vec<u8>>(&[1, 253, 255, 255, 255, 255, 255, 255, 255, 127], 64).is_err());
        assert!(decode::<u64>(&[], 64).is_err());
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
