//! The messages of Kubernetes' service `v2.KeyManagementService`, with the fields that the plugin uses. The request of
//! `Status` has none.

use prost::Message;

/// The answer to `Status`.
#[derive(Message)]
pub struct Health {
    /// The version of the protocol.
    #[prost(string, tag = "1")]
    pub version: String,
    /// `ok`, or the problem.
    #[prost(string, tag = "2")]
    pub healthz: String,
    /// The key that encrypts now.
    #[prost(string, tag = "3")]
    pub key_id: String,
}

/// The request of `Encrypt`, and both messages of `Decrypt`. A ciphertext names its key, so the `key_id` beside it is
/// not read.
#[derive(Message)]
#[prost(skip_debug)]
pub struct Data {
    /// A plaintext or a ciphertext.
    #[prost(bytes = "vec", tag = "1")]
    pub bytes: Vec<u8>,
}

/// The answer to `Encrypt`.
#[derive(Message)]
pub struct Encrypted {
    /// A ciphertext of the key ring.
    #[prost(bytes = "vec", tag = "1")]
    pub ciphertext: Vec<u8>,
    /// The key that has made it.
    #[prost(string, tag = "2")]
    pub key_id: String,
}
