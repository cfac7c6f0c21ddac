//! The format of stored records: length, CRC32 and body.

use crate::error::StorageError;
use crate::limits::RECORD_MAX_BYTES;
use keyraft_state::codec;
use serde::{Serialize, de::DeserializeOwned};

/// Length and CRC32, before the body.
const HEADER_BYTES: usize = 8;

/// A record whose checksum is correct.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    /// The complete record.
    pub bytes: &'a [u8],
    pub checksum: u32,
}

impl<'a> Record<'a> {
    /// The record at the beginning of `bytes`. The error describes the damage.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, String> {
        let header = bytes.first_chunk::<HEADER_BYTES>().filter(|header| **header != [0; HEADER_BYTES]);
        let [l0, l1, l2, l3, c0, c1, c2, c3] = *header.ok_or("it is missing")?;
        let length = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        let rest = &bytes[HEADER_BYTES..];
        let body = rest.get(..length).ok_or_else(|| format!("it has {} of {length} bytes", rest.len()))?;
        let checksum = u32::from_be_bytes([c0, c1, c2, c3]);
        if crc32fast::hash(body) != checksum {
            return Err("its checksum differs".into());
        }
        Ok(Self { bytes: &bytes[..HEADER_BYTES + length], checksum })
    }

    pub fn body(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..]
    }
}

/// Decodes a value in the body of a record. The error describes the damage.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    codec::decode(bytes, RECORD_MAX_BYTES).map_err(|e| e.to_string())
}

/// Appends a record to `buffer`, and returns its checksum. The body is `prefix`, followed by the encoded value.
pub fn encode(buffer: &mut Vec<u8>, prefix: &[u8], value: &impl Serialize) -> Result<u32, StorageError> {
    let start = buffer.len();
    buffer.extend([0; HEADER_BYTES]);
    buffer.extend(prefix);
    let encoded = codec::encode_into(value, buffer).map_err(|e| e.to_string());
    encoded.and_then(|()| write_header(&mut buffer[start..])).map_err(|what| {
        buffer.truncate(start);
        StorageError::TooLong(what)
    })
}

/// A record with this body.
#[cfg(feature = "test-hooks")]
pub fn with_header(body: &[u8]) -> Option<Vec<u8>> {
    let mut record = [&[0; HEADER_BYTES], body].concat();
    write_header(&mut record).ok().map(|_| record)
}

fn write_header(record: &mut [u8]) -> Result<u32, String> {
    let (header, body) = record.split_at_mut(HEADER_BYTES);
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= RECORD_MAX_BYTES);
    let length = length.ok_or_else(|| format!("{} bytes are more than {RECORD_MAX_BYTES}", body.len()))?;
    let checksum = crc32fast::hash(body);
    header.copy_from_slice([length.to_be_bytes(), checksum.to_be_bytes()].as_flattened());
    Ok(checksum)
}

/// Bytes in hexadecimal, for the tests of formats.
#[cfg(test)]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_cut_is_detected() {
        let mut bytes = Vec::new();
        encode(&mut bytes, b"key", &"value").expect("encodes");
        let record = Record::parse(&bytes).expect("is valid");
        assert_eq!(decode::<String>(&record.body()[3..]).as_deref(), Ok("value"));
        for at in 0..bytes.len() {
            assert!(Record::parse(&bytes[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert!(Record::parse(&damaged).is_err(), "byte {at}, bit {bit}");
            }
        }
    }

    #[test]
    fn zeros_are_no_record() {
        assert_eq!(Record::parse(&[0; 100]).err().as_deref(), Some("it is missing"));
    }

    #[test]
    fn refused_value_leaves_the_buffer_unchanged() {
        let mut bytes = vec![1, 2, 3];
        let refused = encode(&mut bytes, &[], &"x".repeat(RECORD_MAX_BYTES));
        assert!(matches!(refused, Err(StorageError::TooLong(_))));
        assert_eq!(bytes, [1, 2, 3]);
    }
}
