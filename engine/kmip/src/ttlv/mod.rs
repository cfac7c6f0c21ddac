//! TTLV, the encoding of KMIP: each item is a tag, a type, a length and a value, padded to eight bytes. The
//! decoder limits the depth and the number of items. Strings are wiped on drop and never printed, because they
//! can be keys, PINs and plaintexts.

pub(crate) mod fields; // reads the fields of a structure (pure)
pub(crate) mod tag; // the tags of items

use keyraft_core::limits;
use keyraft_protocol::SecretBytes;
use zeroize::Zeroizing;

use crate::Tag;

/// Structures within each other in one request.
const KMIP_DEPTH_MAX: usize = 16;
/// Items in one request, and in the stored attributes of one object.
const KMIP_ITEMS_MAX: usize = 4096;

/// The length of tag, type and length together.
pub const HEADER_BYTES: usize = 8;
const ALIGNMENT_BYTES: usize = 8;
const STRUCTURE: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub tag: Tag,
    pub value: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Structure(Vec<Item>),
    /// A number or a bit mask.
    Integer(i32),
    LongInteger(i64),
    /// A number in two's complement, in a multiple of eight bytes.
    BigInteger(SecretBytes),
    /// One of the constants that the tag has.
    Enumeration(u32),
    Boolean(bool),
    /// UTF-8.
    Text(SecretBytes),
    Bytes(SecretBytes),
    /// Seconds since 1970.
    DateTime(i64),
    /// Seconds.
    Interval(u32),
    /// Microseconds since 1970.
    DateTimeExtended(i64),
}

/// Why bytes are not accepted as TTLV.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The header is not that of a request.
    #[error("it is not a KMIP request in TTLV")]
    NoRequest,
    /// The message is over its limit.
    #[error("it has more than {} bytes", limits::KMIP_MESSAGE_MAX_BYTES)]
    TooLong,
    /// An item ends after its structure or the message.
    #[error("an item is longer than what contains it")]
    Truncated,
    /// The type is unknown, or the length or the value does not fit it.
    #[error("the value of {0} does not fit its type")]
    BadValue(Tag),
    /// The structures are over their limit.
    #[error("it has more than {} nested structures", KMIP_DEPTH_MAX)]
    TooDeep,
    /// The items are over their limit.
    #[error("it has more than {} items", KMIP_ITEMS_MAX)]
    TooManyItems,
}

impl Tag {
    pub fn structure(self, items: impl IntoIterator<Item = Item>) -> Item {
        self.with(Value::Structure(items.into_iter().collect()))
    }

    pub fn integer(self, number: i32) -> Item {
        self.with(Value::Integer(number))
    }

    pub fn enumeration(self, number: u32) -> Item {
        self.with(Value::Enumeration(number))
    }

    pub fn boolean(self, flag: bool) -> Item {
        self.with(Value::Boolean(flag))
    }

    pub fn date(self, seconds: i64) -> Item {
        self.with(Value::DateTime(seconds))
    }

    pub fn text(self, text: &str) -> Item {
        self.with(Value::Text(secret(text.as_bytes())))
    }

    pub fn bytes(self, bytes: &[u8]) -> Item {
        self.with(Value::Bytes(secret(bytes)))
    }

    pub fn with(self, value: Value) -> Item {
        Item { tag: self, value }
    }
}

pub(crate) fn secret(bytes: &[u8]) -> SecretBytes {
    SecretBytes(Zeroizing::new(bytes.to_vec()))
}

/// The length of the request that begins with this header, including the header.
///
/// # Errors
/// It is no request, or too long.
pub fn request_bytes(header: [u8; HEADER_BYTES]) -> Result<usize, DecodeError> {
    let (tag, kind, length) = split_header(header);
    if (tag, kind) != (Tag::REQUEST_MESSAGE, STRUCTURE) {
        return Err(DecodeError::NoRequest);
    }
    let total = length.checked_add(HEADER_BYTES);
    total.filter(|total| *total <= limits::KMIP_MESSAGE_MAX_BYTES).ok_or(DecodeError::TooLong)
}

fn split_header([a, b, c, kind, length @ ..]: [u8; HEADER_BYTES]) -> (Tag, u8, usize) {
    (Tag(u32::from_be_bytes([0, a, b, c])), kind, u32::from_be_bytes(length) as usize)
}

/// Reads a sequence of items.
///
/// # Errors
/// The bytes are no TTLV, or over a limit.
pub fn decode(bytes: &[u8]) -> Result<Vec<Item>, DecodeError> {
    decode_items(bytes, 0, &mut 0)
}

fn decode_items(mut bytes: &[u8], depth: usize, count: &mut usize) -> Result<Vec<Item>, DecodeError> {
    if depth > KMIP_DEPTH_MAX {
        return Err(DecodeError::TooDeep);
    }
    let mut items = Vec::new();
    while !bytes.is_empty() {
        *count += 1;
        if *count > KMIP_ITEMS_MAX {
            return Err(DecodeError::TooManyItems);
        }
        let (header, rest) = bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
        let (tag, kind, length) = split_header(*header);
        let content = rest.get(..length).ok_or(DecodeError::Truncated)?;
        bytes = rest.get(length.next_multiple_of(ALIGNMENT_BYTES)..).ok_or(DecodeError::Truncated)?;
        items.push(tag.with(match kind {
            STRUCTURE => Value::Structure(decode_items(content, depth + 1, count)?),
            _ => decode_primitive(kind, content).ok_or(DecodeError::BadValue(tag))?,
        }));
    }
    Ok(items)
}

fn decode_primitive(kind: u8, content: &[u8]) -> Option<Value> {
    let short = || content.try_into().ok().map(u32::from_be_bytes);
    let long = || content.try_into().ok().map(i64::from_be_bytes);
    Some(match kind {
        2 => Value::Integer(short()?.cast_signed()),
        3 => Value::LongInteger(long()?),
        4 if content.len().is_multiple_of(ALIGNMENT_BYTES) => Value::BigInteger(secret(content)),
        5 => Value::Enumeration(short()?),
        // TTLV allows only 0 and 1, but p11kmip writes its 1 in the byte order of its host.
        6 => Value::Boolean(long()? != 0),
        7 if std::str::from_utf8(content).is_ok() => Value::Text(secret(content)),
        8 => Value::Bytes(secret(content)),
        9 => Value::DateTime(long()?),
        10 => Value::Interval(short()?),
        11 => Value::DateTimeExtended(long()?),
        _ => return None,
    })
}

pub fn encode(items: &[Item]) -> Zeroizing<Vec<u8>> {
    // A buffer that grows would leave copies that are not wiped.
    let mut out = Zeroizing::new(Vec::with_capacity(items.iter().map(Item::encoded_bytes).sum()));
    items.iter().for_each(|item| item.write(&mut out));
    out
}

impl Item {
    /// The length of its encoding, with header and padding.
    pub fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + self.type_and_length().1.next_multiple_of(ALIGNMENT_BYTES)
    }

    fn type_and_length(&self) -> (u8, usize) {
        match &self.value {
            Value::Structure(items) => (STRUCTURE, items.iter().map(Self::encoded_bytes).sum()),
            Value::Integer(_) => (2, 4),
            Value::LongInteger(_) => (3, 8),
            Value::BigInteger(bytes) => (4, bytes.0.len()),
            Value::Enumeration(_) => (5, 4),
            Value::Boolean(_) => (6, 8),
            Value::Text(bytes) => (7, bytes.0.len()),
            Value::Bytes(bytes) => (8, bytes.0.len()),
            Value::DateTime(_) => (9, 8),
            Value::Interval(_) => (10, 4),
            Value::DateTimeExtended(_) => (11, 8),
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        let (kind, length) = self.type_and_length();
        out.extend(&self.tag.0.to_be_bytes()[1..]);
        out.push(kind);
        out.extend(u32::try_from(length).expect("values are limited to megabytes").to_be_bytes());
        match &self.value {
            Value::Structure(items) => items.iter().for_each(|item| item.write(out)),
            Value::Integer(number) => out.extend(number.to_be_bytes()),
            Value::Enumeration(number) | Value::Interval(number) => out.extend(number.to_be_bytes()),
            Value::LongInteger(number) | Value::DateTime(number) | Value::DateTimeExtended(number) => {
                out.extend(number.to_be_bytes());
            }
            Value::Boolean(flag) => out.extend(u64::from(*flag).to_be_bytes()),
            Value::BigInteger(bytes) | Value::Text(bytes) | Value::Bytes(bytes) => {
                out.extend_from_slice(&bytes.0);
            }
        }
        out.resize(out.len().next_multiple_of(ALIGNMENT_BYTES), 0);
    }
}

// The names of the values of enumerations, for messages.

/// The values of each enumeration, beginning with 1.
const ENUMERATIONS: &[(Tag, &str)] = &[
    (
        Tag::OPERATION,
        "Create, Create Key Pair, Register, Re-key, Derive Key, Certify, Re-certify, Locate, Check, Get, Get \
         Attributes, Get Attribute List, Add Attribute, Modify Attribute, Delete Attribute, Obtain Lease, Get \
         Usage Allocation, Activate, Revoke, Destroy, Archive, Recover, Validate, Query, Cancel, Poll, Notify, \
         Put, Re-key Key Pair, Discover Versions, Encrypt, Decrypt, Sign, Signature Verify, MAC, MAC Verify, RNG \
         Retrieve, RNG Seed, Hash, Create Split Key, Join Split Key, Import, Export, Log, Login, Logout, \
         Delegated Login, Adjust Attribute, Set Attribute, Set Endpoint Role, PKCS#11, Interop, Re-Provision, Set \
         Defaults, Set Constraints, Get Constraints, Query Asynchronous Requests, Process, Ping",
    ),
    (
        Tag::OBJECT_TYPE,
        "Certificate, Symmetric Key, Public Key, Private Key, Split Key, Template, Secret Data, Opaque Object, \
         PGP Key, Certificate Request",
    ),
    (
        Tag::KEY_FORMAT_TYPE,
        "Raw, Opaque, PKCS#1, PKCS#8, X.509, ECPrivateKey, Transparent Symmetric Key, Transparent DSA Private \
         Key, Transparent DSA Public Key, Transparent RSA Private Key, Transparent RSA Public Key, Transparent DH \
         Private Key, Transparent DH Public Key, Transparent ECDSA Private Key, Transparent ECDSA Public Key, \
         Transparent ECDH Private Key, Transparent ECDH Public Key, Transparent ECMQV Private Key, Transparent \
         ECMQV Public Key, Transparent EC Private Key, Transparent EC Public Key, PKCS#12, PKCS#10",
    ),
    (
        Tag::KEY_COMPRESSION_TYPE,
        "EC Public Key Type Uncompressed, EC Public Key Type X9.62 Compressed Prime, EC Public Key Type X9.62 \
         Compressed Char2, EC Public Key Type X9.62 Hybrid",
    ),
    (Tag::WRAPPING_METHOD, "Encrypt, MAC/sign, Encrypt then MAC/sign, MAC/sign then encrypt, TR-31"),
    (Tag::ENCODING_OPTION, "No Encoding, TTLV Encoding"),
    (
        Tag::CRYPTOGRAPHIC_ALGORITHM,
        "DES, 3DES, AES, RSA, DSA, ECDSA, HMAC-SHA1, HMAC-SHA224, HMAC-SHA256, HMAC-SHA384, HMAC-SHA512, \
         HMAC-MD5, DH, ECDH, ECMQV, Blowfish, Camellia, CAST5, IDEA, MARS, RC2, RC4, RC5, SKIPJACK, Twofish, EC, \
         One Time Pad, ChaCha20, Poly1305, ChaCha20Poly1305, SHA3-224, SHA3-256, SHA3-384, SHA3-512, \
         HMAC-SHA3-224, HMAC-SHA3-256, HMAC-SHA3-384, HMAC-SHA3-512, SHAKE-128, SHAKE-256, ARIA, SEED, SM2, SM3, \
         SM4, GOST R 34.10-2012, GOST R 34.11-2012, GOST R 34.13-2015, GOST 28147-89, XMSS, SPHINCS-256, \
         McEliece, McEliece-6960119, McEliece-8192128, Ed25519, Ed448",
    ),
    (
        Tag::BLOCK_CIPHER_MODE,
        "CBC, ECB, PCBC, CFB, OFB, CTR, CMAC, CCM, GCM, CBC-MAC, XTS, AESKeyWrapPadding, NISTKeyWrap, X9.102 \
         AESKW, X9.102 TDKW, X9.102 AKW1, X9.102 AKW2, AEAD",
    ),
    (Tag::PADDING_METHOD, "None, OAEP, PKCS5, SSL3, Zeros, ANSI X9.23, ISO 10126, PKCS1 v1.5, X9.31, PSS"),
    (
        Tag::HASHING_ALGORITHM,
        "MD2, MD4, MD5, SHA-1, SHA-224, SHA-256, SHA-384, SHA-512, RIPEMD-160, Tiger, Whirlpool, SHA-512/224, \
         SHA-512/256, SHA3-224, SHA3-256, SHA3-384, SHA3-512",
    ),
    (
        Tag::DIGITAL_SIGNATURE_ALGORITHM,
        "MD2 with RSA Encryption, MD5 with RSA Encryption, SHA-1 with RSA Encryption, SHA-224 with RSA \
         Encryption, SHA-256 with RSA Encryption, SHA-384 with RSA Encryption, SHA-512 with RSA Encryption, \
         RSASSA-PSS, DSA with SHA-1, DSA with SHA224, DSA with SHA256, ECDSA with SHA-1, ECDSA with SHA224, ECDSA \
         with SHA256, ECDSA with SHA384, ECDSA with SHA512, SHA3-256 with RSA Encryption, SHA3-384 with RSA \
         Encryption, SHA3-512 with RSA Encryption",
    ),
    (
        Tag::RECOMMENDED_CURVE,
        "P-192, K-163, B-163, P-224, K-233, B-233, P-256, K-283, B-283, P-384, K-409, B-409, P-521, K-571, B-571, \
         SECP112R1, SECP112R2, SECP128R1, SECP128R2, SECP160K1, SECP160R1, SECP160R2, SECP192K1, SECP224K1, \
         SECP256K1, SECT113R1, SECT113R2, SECT131R1, SECT131R2, SECT163R1, SECT193R1, SECT193R2, SECT239K1, \
         ANSIX9P192V2, ANSIX9P192V3, ANSIX9P239V1, ANSIX9P239V2, ANSIX9P239V3, ANSIX9C2PNB163V1, \
         ANSIX9C2PNB163V2, ANSIX9C2PNB163V3, ANSIX9C2PNB176V1, ANSIX9C2TNB191V1, ANSIX9C2TNB191V2, \
         ANSIX9C2TNB191V3, ANSIX9C2PNB208W1, ANSIX9C2TNB239V1, ANSIX9C2TNB239V2, ANSIX9C2TNB239V3, \
         ANSIX9C2PNB272W1, ANSIX9C2PNB304W1, ANSIX9C2TNB359V1, ANSIX9C2PNB368W1, ANSIX9C2TNB431R1, \
         BRAINPOOLP160R1, BRAINPOOLP160T1, BRAINPOOLP192R1, BRAINPOOLP192T1, BRAINPOOLP224R1, BRAINPOOLP224T1, \
         BRAINPOOLP256R1, BRAINPOOLP256T1, BRAINPOOLP320R1, BRAINPOOLP320T1, BRAINPOOLP384R1, BRAINPOOLP384T1, \
         BRAINPOOLP512R1, BRAINPOOLP512T1, CURVE25519, CURVE448",
    ),
    (Tag::STATE, "Pre-Active, Active, Deactivated, Compromised, Destroyed, Destroyed Compromised"),
];

impl Tag {
    /// The name of a value, or its number if KMIP gives it none.
    pub(crate) fn value_name(self, value: u32) -> String {
        let tag = if self == Self::MASK_GENERATOR_HASHING_ALGORITHM { Self::HASHING_ALGORITHM } else { self };
        let names = ENUMERATIONS.iter().find(|(known, _)| *known == tag);
        let name = names.and_then(|(_, names)| names.split(", ").nth(value.checked_sub(1)? as usize));
        name.map_or_else(|| format!("{value:#04x}"), String::from)
    }

    /// The enumeration with one of its values, such as "Block Cipher Mode XTS".
    pub(crate) fn name_of(self, value: u32) -> String {
        format!("{self} {}", self.value_name(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: Tag = Tag(0x42_0020);

    fn hex(text: &str) -> Vec<u8> {
        data_encoding::HEXUPPER.decode(text.replace(' ', "").as_bytes()).expect("is hexadecimal")
    }

    /// KMIP 1.4, 9.1.2.
    #[test]
    fn examples_of_the_specification_are_read_and_written() {
        let big = "0000000003FD35EB6BC2DF4618080000";
        let inner = vec![Tag(0x42_0004).enumeration(254), Tag(0x42_0005).integer(255)];
        for (value, encoded) in [
            (Value::Integer(8), "02 00000004 0000000800000000"),
            (Value::LongInteger(123_456_789_000_000_000), "03 00000008 01B69B4BA5749200"),
            (Value::BigInteger(secret(&hex(big))), "04 00000010 0000000003FD35EB6BC2DF4618080000"),
            (Value::Enumeration(255), "05 00000004 000000FF00000000"),
            (Value::Boolean(true), "06 00000008 0000000000000001"),
            (Value::Text(secret(b"Hello World")), "07 0000000B 48656C6C6F20576F726C640000000000"),
            (Value::Bytes(secret(&[1, 2, 3])), "08 00000003 0102030000000000"),
            (Value::DateTime(1_205_495_800), "09 00000008 0000000047DA67F8"),
            (Value::Interval(10 * 24 * 3600), "0A 00000004 000D2F0000000000"),
            (
                Value::Structure(inner),
                "01 00000020 420004 05 00000004 000000FE00000000 420005 02 00000004 000000FF00000000",
            ),
        ] {
            let (items, encoded) = (vec![TAG.with(value)], hex(&format!("420020 {encoded}")));
            assert_eq!((&*encode(&items), items[0].encoded_bytes()), (&encoded, encoded.len()));
            assert_eq!(decode(&encoded), Ok(items));
        }
    }

    #[test]
    fn every_boolean_but_zero_is_true() {
        for (bytes, flag) in
            [("0100000000000000", true), ("FFFFFFFFFFFFFFFF", true), ("0000000000000000", false)]
        {
            assert_eq!(decode(&hex(&format!("420020 06 00000008 {bytes}"))), Ok(vec![TAG.boolean(flag)]));
        }
    }

    #[test]
    fn malformed_items_are_refused() {
        for (encoded, error) in [
            ("02 000000", DecodeError::Truncated),
            ("08 00000003 010203", DecodeError::Truncated),
            ("01 FFFFFFFF 0000000000000000", DecodeError::Truncated),
            ("01 00000008 420004 02 00000004 0000000100000000", DecodeError::Truncated),
            ("02 00000008 0000000000000001", DecodeError::BadValue(TAG)),
            ("06 00000004 0000000100000000", DecodeError::BadValue(TAG)),
            ("07 00000001 FF00000000000000", DecodeError::BadValue(TAG)),
            ("0C 00000000", DecodeError::BadValue(TAG)),
        ] {
            assert_eq!(decode(&hex(&format!("420020 {encoded}"))), Err(error), "{encoded}");
        }
    }

    #[test]
    fn depth_count_and_length_are_limited() {
        let nested = |depth| encode(&[(0..depth).fold(TAG.integer(1), |item, _| TAG.structure([item]))]);
        assert!(decode(&nested(KMIP_DEPTH_MAX)).is_ok());
        assert_eq!(decode(&nested(KMIP_DEPTH_MAX + 1)), Err(DecodeError::TooDeep));
        let many = |count| encode(&[TAG.structure(vec![TAG.integer(1); count])]);
        assert!(decode(&many(KMIP_ITEMS_MAX - 1)).is_ok());
        assert_eq!(decode(&many(KMIP_ITEMS_MAX)), Err(DecodeError::TooManyItems));
        assert_eq!(request_bytes([0x42, 0, 0x78, 1, 0, 0, 1, 0]), Ok(264));
        assert_eq!(request_bytes([0x42, 0, 0x78, 1, 1, 0, 0, 0]), Err(DecodeError::TooLong));
        assert_eq!(request_bytes(*b"GET / HT"), Err(DecodeError::NoRequest));
    }

    #[test]
    fn strings_are_not_printed() {
        assert!(!format!("{:?}", TAG.text("1234")).contains("1234"));
    }
}
