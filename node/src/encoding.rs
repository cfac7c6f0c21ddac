//! Encodings: hexadecimal, base64, PEM.

use crate::exit::CommandError;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use pem_rfc7468::LineEnding;

/// The encoding of bytes in a file or on the terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Encoding {
    /// Not encoded.
    Raw,
    /// Lower-case hexadecimal.
    Hex,
    /// Standard base64 with padding.
    Base64,
}

impl Encoding {
    /// Encodes bytes.
    pub fn encode(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Raw => bytes.to_vec(),
            Self::Hex => HEXLOWER_PERMISSIVE.encode(bytes).into_bytes(),
            Self::Base64 => BASE64.encode(bytes).into_bytes(),
        }
    }

    /// Decodes bytes. White space is ignored, except for Raw. `name` is used in errors.
    pub fn decode(self, text: &[u8], name: &str) -> Result<Vec<u8>, CommandError> {
        let without_spaces =
            || text.iter().copied().filter(|b| !b.is_ascii_whitespace()).collect::<Vec<u8>>();
        let decoded = match self {
            Self::Raw => return Ok(text.to_vec()),
            Self::Hex => HEXLOWER_PERMISSIVE.decode(&without_spaces()),
            Self::Base64 => BASE64.decode(&without_spaces()),
        };
        decoded.map_err(|e| {
            CommandError::usage(
                format!("{name} is not {self:?} text: {e}").to_lowercase(),
                "use --encoding with the right encoding, or raw bytes",
            )
        })
    }

    /// Decodes input that is raw by default. Without `--encoding`, base64 or hexadecimal is a usage error rather than
    /// a wrong value.
    pub fn decode_or_raw(encoding: Option<Self>, input: &[u8], name: &str) -> Result<Vec<u8>, CommandError> {
        let is_text = input.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
        if encoding.is_none() && is_text && !input.is_empty() {
            let remedy = "add --encoding base64 or --encoding hex";
            return Err(CommandError::usage(format!("{name} is text, not raw bytes"), remedy));
        }
        encoding.unwrap_or(Self::Raw).decode(input, name)
    }
}

/// Encodes bytes in lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

/// Encodes DER as PEM with this label.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    pem_rfc7468::encode_string(label, LineEnding::LF, der).expect("labels are constants of RFC 7468")
}

/// The content of authority.pem: the certificate of the CA, and the keys of the members.
pub fn authority_pem(topology: &keyraft_protocol::Topology) -> String {
    to_pem("CERTIFICATE", &topology.authority)
        + &keyraft_client::trust::KnownMembers::from(topology).pem_lines()
}

/// The first block of a PEM file: its label and content. None if it is not PEM.
pub fn from_pem(text: &[u8]) -> Option<(String, Vec<u8>)> {
    const END: &str = "-----END ";
    const DASHES: &str = "-----";
    // The library accepts only one block, but a file may contain a chain of certificates.
    let text = std::str::from_utf8(text).ok()?;
    let label = text.find(END)? + END.len();
    let end = label + text[label..].find(DASHES)? + DASHES.len();
    let mut block = pem_rfc7468::Decoder::new_detect_wrap(&text.as_bytes()[..end]).ok()?;
    let mut der = Vec::new();
    block.decode_to_end(&mut der).ok()?;
    Some((block.type_label().to_string(), der))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_round_trips() {
        let der: Vec<u8> = (0..100).collect();
        let pem = to_pem("PUBLIC KEY", &der);
        assert_eq!(from_pem(pem.as_bytes()), Some(("PUBLIC KEY".into(), der.clone())));
        assert_eq!(
            from_pem(format!("subject=/CN=a\n{pem}{pem}").as_bytes()),
            Some(("PUBLIC KEY".into(), der))
        );
        for bad in ["no pem", "-----END -----", "-----BEGIN A-----\n-----END B-----", &pem[..80]] {
            assert_eq!(from_pem(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn encodings_round_trip() {
        for encoding in [Encoding::Raw, Encoding::Hex, Encoding::Base64] {
            let text = encoding.encode(&[1, 2, 255]);
            assert_eq!(encoding.decode(&text, "x").as_deref(), Ok(&[1, 2, 255][..]));
        }
        assert_eq!(Encoding::Hex.decode(b"01 0A\n", "x"), Ok(vec![1, 10]));
        let problem = Encoding::Hex.decode(b"zz", "--signature").expect_err("is refused");
        assert!(problem.message.contains("--signature"), "{problem}");
    }
}
