//! The mechanisms that programs can name. Programs may match them exhaustively, so this list never grows, unlike
//! that of the command line.

use keyraft_client::domain::{KeyAlgorithm, Mechanism as TokenMechanism};
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_client::protocol::ApiError;
use std::str::FromStr;

macro_rules! mechanisms {
    ($($name:ident)*) => {
        /// A mechanism with fixed parameters. For an HMAC with another hash, use [`Key::sign`](crate::Key::sign) with a
        /// key of that type, such as `hmac-sha3-256`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "each is its name in PKCS#11")]
        pub enum Mechanism { $($name,)* }

        impl Mechanism {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn named(self) -> NamedMechanism {
                match self { $(Self::$name => NamedMechanism::$name,)* }
            }
        }
    };
}

mechanisms! {
    EcdsaSha256 EcdsaSha384 EcdsaSha512 Eddsa
    RsaPkcsSha256 RsaPkcsSha384 RsaPkcsSha512 RsaPssSha256 RsaPssSha384 RsaPssSha512
    HmacSha256 HmacSha384 HmacSha512 AesGcm AesCbcPad RsaOaep RsaOaepSha256 MlDsa SlhDsa
}

impl FromStr for Mechanism {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|mechanism| mechanism.name() == name);
        found.ok_or_else(|| format!("there is no mechanism '{name}'"))
    }
}

// The hidden functions were released, and take or return types that only the inner crates need.
impl Mechanism {
    /// The default for a key type, if it is one of these.
    #[doc(hidden)]
    pub fn default_for(algorithm: KeyAlgorithm, purpose: Purpose) -> Option<Self> {
        NamedMechanism::default_for(algorithm, purpose)?.name().parse().ok()
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        self.named().name()
    }

    /// Its purpose.
    #[doc(hidden)]
    pub fn purpose(self) -> Purpose {
        self.named().purpose()
    }

    /// True if it signs, and false if it encrypts.
    pub fn signs(self) -> bool {
        self.purpose() == Purpose::Sign
    }

    /// The supported key types.
    pub fn keys(self) -> &'static str {
        self.named().keys()
    }

    /// True for ECDSA.
    pub fn is_ecdsa(self) -> bool {
        self.named().is_ecdsa()
    }

    /// Length of the nonce or IV before the ciphertext, bytes.
    pub fn prefix_bytes(self) -> usize {
        self.named().prefix_bytes()
    }

    /// The data for the token: a hash for ECDSA, otherwise the data itself.
    pub fn token_input(self, data: Vec<u8>) -> Vec<u8> {
        self.named().token_input(data)
    }

    /// The PKCS#11 mechanism and its input for a digest. None if it cannot sign one of this length.
    #[doc(hidden)]
    pub fn for_digest(self, digest: &[u8]) -> Option<(TokenMechanism, Vec<u8>)> {
        self.named().for_digest(digest)
    }

    /// The PKCS#11 mechanism of a signature with a context.
    ///
    /// # Errors
    /// The context is too long, or it is not empty and the key is not an ML-DSA or SLH-DSA key.
    #[doc(hidden)]
    pub fn with_context(self, key: Option<KeyAlgorithm>, context: &[u8]) -> Result<TokenMechanism, ApiError> {
        self.named().with_context(key, context)
    }

    /// The PKCS#11 mechanism. `prefix` is the nonce or IV, `aad` the additional data for GCM.
    #[doc(hidden)]
    pub fn mechanism(self, prefix: &[u8], aad: &[u8]) -> TokenMechanism {
        self.named().mechanism(prefix, aad)
    }
}
