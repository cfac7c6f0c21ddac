//! The names of the values of enumerations, for messages.

use crate::Tag;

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
