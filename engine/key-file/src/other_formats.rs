//! Names the binary formats that are not read. Each pattern is too long to occur in the bare bytes of a secret.

use super::problem::{Problem, Result};
use super::softhsm;

pub(super) fn refuse(bytes: &[u8]) -> Result<()> {
    let (what, advice) = match bytes {
        [0xFE, 0xED, 0xFE, 0xED, 0, ..] | [0xCE, 0xCE, 0xCE, 0xCE, 0, ..] => (
            "a Java keystore (JKS or JCEKS)",
            "convert it: keytool -importkeystore -srckeystore FILE -destkeystore NEW.p12",
        ),
        // A version, and the length of a salt. A count and a hash follow the salt.
        [0, 0, 0, 1 | 2, 0, 0, 0, 20, rest @ ..] if rest.len() > 44 => (
            "a Bouncy Castle keystore (BKS or UBER)",
            "convert it: keytool -importkeystore -srckeystore FILE -srcstoretype BKS (or UBER) -destkeystore NEW.p12 \
             -providerpath bcprov.jar -providerclass org.bouncycastle.jce.provider.BouncyCastleProvider",
        ),
        [0x1E, 0xF1, 0xB5, 0xB0, 0, 0, 0, 0, ..] => (
            "a private key in Microsoft's format PVK",
            "convert it: openssl rsa -provider default -provider legacy -inform PVK -in FILE -out NEW",
        ),
        [6 | 7, 2, 0, 0, _, _, 0, 0, b'R' | b'D', b'S', ..] => (
            "a key blob of Microsoft's CryptoAPI",
            "convert it: openssl rsa -inform MSBLOB -in FILE -out NEW, with -pubin for a public key",
        ),
        _ if bytes.starts_with(b"SQLite format 3\0") => (
            "an SQLite database",
            "export the keys of NSS with pk12util, or convert a token of SoftHSM 1 with softhsm2-migrate",
        ),
        _ if softhsm::is_token_file(bytes) => {
            ("a part of a SoftHSM token", "name the token's directory in place of this file")
        }
        _ => return Ok(()),
    };
    Err(Problem::Format(what, advice))
}
