//! `key create`.

use super::creation::generate;
use super::creation::traits::KeyTraits;
use crate::command::prelude::*;
use keyraft_core::domain::KeyAlgorithm;

/// Create a key on every token
#[derive(Debug, Args)]
pub struct KeyCreate {
    /// Key type: aes:128, aes:192, aes:256, secret:N (bytes), hmac-HASH or hmac-HASH:N (such as hmac-sha256),
    /// rsa:2048, rsa:3072, rsa:4096, rsa:N (up to 8192), ec:p256, ec:p384, ec:p521, ec:secp256k1,
    /// ec:brainpoolP256r1, ec:brainpoolP384r1, ec:brainpoolP512r1, ed25519, ed448, x25519, x448, ml-dsa:44,
    /// ml-dsa:65, ml-dsa:87, ml-kem:512, ml-kem:768, ml-kem:1024, or
    /// slh-dsa:HASH-SIZE with sha2 or shake, and 128s, 128f, 192s, 192f, 256s or 256f (s: smaller signatures, f:
    /// faster). Also rsa:1024 if the group's option weak_keys is allow
    #[arg(value_name = "KIND")]
    pub algorithm: KeyAlgorithm,
    #[command(flatten)]
    pub traits: KeyTraits,
}

impl Action for KeyCreate {
    const TASK: Task = Task::Everyday(3);
    const EXAMPLES: &[&str] = &["key create ec:p256 --label web --if-absent"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        generate(client, self.algorithm, &self.traits).await
    }
}
