//! What an interface is asked, and what it answers.

use crate::Fallible;
use keyraft_launcher::issuer::Issuer;
use std::path::Path;
use std::time::Duration;

/// The keys that exist before the first row. Over HTTP, they are key rings with the same names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    P256,
    Rsa,
    Ed25519,
    MlDsa,
    MlKem,
    Hmac,
    Aes,
}

impl KeyKind {
    pub const ALL: [Self; 7] =
        [Self::P256, Self::Rsa, Self::Ed25519, Self::MlDsa, Self::MlKem, Self::Hmac, Self::Aes];

    /// Its type on the command line.
    pub fn key_type(self) -> &'static str {
        ["ec:p256", "rsa:2048", "ed25519", "ml-dsa:65", "ml-kem:768", "secret:32", "aes:256"][self as usize]
    }

    pub fn label(self) -> &'static str {
        ["P-256", "RSA-2048", "Ed25519", "ML-DSA-65", "ML-KEM-768", "HMAC", "AES-256"][self as usize]
    }

    pub fn is_pair(self) -> bool {
        !matches!(self, Self::Hmac | Self::Aes)
    }
}

/// The labels of two AES keys with known values.
pub const WRAPPING_KEY: &str = "wrapping";
pub const WRAPPED_KEY: &str = "wrapped";
/// The key ring that is rotated. KMIP replaces a key with this label instead.
pub const ROTATED: &str = "rotated";
/// The client of both ports.
pub const PORT_CLIENT: &str = "ports";
/// It signs the JWT of that client.
pub const ISSUER: Issuer = Issuer(1);
/// The length of a shared secret, and of a data key.
pub const SECRET_BYTES: usize = 32;
/// The lifetime of a value that expires. It outlasts the run, because deletions would disturb later rows.
pub const VALUE_LIFE: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy)]
pub enum Call<'a> {
    Random(usize),
    /// With SHA-256.
    Hash(&'a [u8]),
    Sign(KeyKind, &'a [u8]),
    /// The data and its signature. Answers 1 if that is valid, and otherwise 0.
    Verify(KeyKind, &'a [u8], &'a [u8]),
    /// With AES-GCM. The answer has all that [`Call::Decrypt`] needs.
    Encrypt(&'a [u8]),
    Decrypt(&'a [u8]),
    /// The same with the key ring of that name.
    RingEncrypt(&'a [u8]),
    RingDecrypt(&'a [u8]),
    Rewrap(&'a [u8]),
    /// Answers a key of [`SECRET_BYTES`], followed by its ciphertext for [`Call::RingDecrypt`].
    DataKey,
    /// Like [`Call::Sign`] and [`Call::Verify`], with the P-256 key ring.
    RingSign(&'a [u8]),
    RingVerify(&'a [u8], &'a [u8]),
    /// Answers a secret of [`SECRET_BYTES`], followed by its ciphertext.
    Encapsulate,
    Decapsulate(&'a [u8]),
    /// [`WRAPPED_KEY`] under [`WRAPPING_KEY`], by RFC 3394.
    Wrap,
    /// The label of the new key, and the answer to [`Call::Wrap`].
    Unwrap(&'a str, &'a [u8]),
    /// ECDH of the P-256 key with itself.
    Derive,
    /// A P-256 pair or an AES key, with its label.
    Create(KeyKind, &'a str),
    /// An AES key, with its label.
    Import(&'a str, &'a [u8]),
    /// Answers the number of secret or private keys of this kind with this label.
    Find(KeyKind, &'a str),
    /// Answers the number of keys or objects.
    List,
    /// An AES key that this interface has created.
    Delete(&'a str),
    /// Answers a number that grows.
    Rotate,
    Put(&'a str, &'a str),
    /// With the lifetime [`VALUE_LIFE`].
    PutExpiring(&'a str, &'a str),
    /// Takes a lease, puts a value under it, and ends it.
    PutLeased(&'a str, &'a str),
    Get(&'a str),
    /// Answers the content of version 1.
    GetFirst(&'a str),
    DeleteValue(&'a str),
    /// Answers the number of values with this prefix.
    ListValues(&'a str),
    /// Puts one content under all these names.
    Transact(&'a [String], &'a str),
    /// Puts a value that is watched, and answers the content that the watch reports.
    PutWatched(&'a str),
    /// Takes a lock and releases it. Answers its fencing token.
    Lock,
    /// Logs in again, on a new connection where the caller controls that.
    LogIn,
    LogInWithJwt,
    /// Answers the number of members.
    Status,
    Backup(&'a Path),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    Bytes(Vec<u8>),
    Number(usize),
}

impl Answer {
    pub fn bytes(self) -> Fallible<Vec<u8>> {
        if let Self::Bytes(bytes) = self { Ok(bytes) } else { Err("the answer has no bytes".into()) }
    }

    pub fn number(self) -> Fallible<usize> {
        if let Self::Number(number) = self { Ok(number) } else { Err("the answer is no number".into()) }
    }
}

pub trait Interface {
    /// Makes a call as a program would. The error is [`Lacking`] if this interface does not have the feature.
    fn call(&mut self, call: Call<'_>) -> Fallible<Answer>;
}

#[derive(Debug)]
pub struct Lacking;

impl std::fmt::Display for Lacking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the interface lacks this feature")
    }
}

impl std::error::Error for Lacking {}
