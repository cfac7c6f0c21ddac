//! Encodings: hexadecimal, base64, PEM.

use crate::exit::{CommandError, Result};
use data_encoding::{BASE64, DecodeError, HEXLOWER_PERMISSIVE};
pub use keyraft::operations::client_folder::authority_pem_with;
pub(crate) use keyraft::operations::percent_encode;
use keyraft_core::text;
pub use keyraft_core::text::to_pem;
use zeroize::Zeroizing;

/// What is encoded or decoded at a time. It is a multiple of 3 and 4, so the pieces of base64 join up.
const PIECE_BYTES: usize = 48 * 1024;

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
    pub fn encode(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Raw => bytes.to_vec(),
            Self::Hex => HEXLOWER_PERMISSIVE.encode(bytes).into_bytes(),
            Self::Base64 => BASE64.encode(bytes).into_bytes(),
        }
    }

    /// The same in pieces, so that a long result is not in memory twice.
    pub fn encode_pieces(self, bytes: &[u8]) -> impl Iterator<Item = Zeroizing<Vec<u8>>> + Clone {
        bytes.chunks(PIECE_BYTES).map(move |piece| self.encode(piece).into())
    }

    /// Decodes bytes. Text may have white space, and hexadecimal also `0x` and colons. `name` is used in errors.
    pub fn decode(self, text: &[u8], name: &str) -> Result<Vec<u8>> {
        let compact = || {
            text::check_encoding(text)
                .map_err(|error| CommandError::usage(format!("{name}: {error}"), ""))?;
            Ok::<_, CommandError>(text::without_blanks(&text::decode(text)))
        };
        let decoded = match self {
            Self::Raw => return Ok(text.to_vec()),
            Self::Hex => {
                let mut digits = compact()?;
                digits.retain(|character| character != ':');
                HEXLOWER_PERMISSIVE.decode(digits.strip_prefix("0x").unwrap_or(&digits).as_bytes())
            }
            Self::Base64 => BASE64.decode(compact()?.as_bytes()),
        };
        decoded.map_err(|error| self.invalid(name, error))
    }

    /// Drops all from a text that is not printable ASCII. Editors and PowerShell add a byte order mark, or write UTF-16.
    pub fn keep_printable(self, text: &mut Vec<u8>) {
        if self != Self::Raw {
            text.retain(u8::is_ascii_graphic);
        }
    }

    /// Like [`Self::decode`], for a text that may be too long for a second copy. Only what is printable counts.
    pub fn decode_in_place(self, text: &mut Vec<u8>, name: &str) -> Result<()> {
        if self == Self::Raw {
            return Ok(());
        }
        self.keep_printable(text);
        if self == Self::Hex {
            text.retain(|byte| *byte != b':');
        }
        let first = if self == Self::Hex && text.starts_with(b"0x") { 2 } else { 0 };
        let (alphabet, mut written) = (if self == Self::Hex { &HEXLOWER_PERMISSIVE } else { &BASE64 }, 0);
        for start in (first..text.len()).step_by(PIECE_BYTES) {
            let decoded = alphabet.decode(&text[start..text.len().min(start + PIECE_BYTES)]);
            let decoded =
                decoded.map_err(|e| self.invalid(name, DecodeError { position: start + e.position, ..e }))?;
            text[written..][..decoded.len()].copy_from_slice(&decoded);
            written += decoded.len();
        }
        text.truncate(written);
        Ok(())
    }

    fn invalid(self, name: &str, error: DecodeError) -> CommandError {
        let what = format!("{name} is not {self:?} text: {error}").to_lowercase();
        CommandError::usage(what, "use --encoding with the right encoding, or raw bytes")
    }

    /// Decodes input that is raw by default. Without `--encoding`, base64 or hexadecimal is a usage error rather than
    /// a wrong value.
    pub fn decode_or_raw(encoding: Option<Self>, input: &[u8], name: &str) -> Result<Vec<u8>> {
        if encoding.is_none() && is_text(input) {
            let remedy = "add --encoding base64 or --encoding hex";
            return Err(CommandError::usage(format!("{name} is text, not raw bytes"), remedy));
        }
        encoding.unwrap_or(Self::Raw).decode(input, name)
    }
}

/// True if a file has only printable ASCII characters and white space, and is not empty.
pub fn is_text(file: &[u8]) -> bool {
    let text = text::decode_secret(file);
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace())
}

/// True if a file could be hexadecimal, also with `0x` or separators, or lines of base64 in either alphabet.
pub fn looks_encoded(file: &[u8]) -> bool {
    let text = text::decode_secret(file);
    let is_hex = |c: char| c.is_ascii_hexdigit() || c.is_ascii_whitespace() || "xX:,-".contains(c);
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/-_=".contains(c);
    !text.trim_ascii().is_empty()
        && (text.chars().all(is_hex) || text.lines().all(|line| line.trim_ascii().chars().all(is_base64)))
}

/// Encodes bytes in lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

/// The content of authority.pem: the certificate of the CA, and the keys of the members.
pub fn authority_pem(topology: &keyraft_protocol::Topology) -> String {
    authority_pem_with(topology, &[])
}

/// The first block of a PEM file: its label and content. None if it is not PEM.
pub fn from_pem(file: &[u8]) -> Option<(String, Vec<u8>)> {
    let text = text::normalize(file);
    let block = text::PemBlock::take(&mut text.as_str()).ok()??;
    Some((block.label.into(), block.content().ok()?.to_vec()))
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
    fn utf16_without_a_byte_order_mark_is_not_taken_for_a_key() {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = "0123456789abcdef".repeat(4).encode_utf16().flat_map(bytes).collect();
            assert!(looks_encoded(&file) && looks_encoded(&file[..8]));
            assert!(Encoding::Hex.decode(&file, "x").is_err_and(|it| it.message.contains("byte order mark")));
            assert!(Encoding::Hex.decode(&file[..8], "x").is_err());
        }
        assert!(!looks_encoded(&[0; 32]) && !is_text(&[0; 32]));
    }

    #[test]
    fn pieces_join_up() {
        let bytes: Vec<u8> = (0..2 * PIECE_BYTES + 1).map(|at| (at % 251) as u8).collect();
        for encoding in [Encoding::Hex, Encoding::Base64] {
            let text: Vec<u8> = encoding.encode_pieces(&bytes).flat_map(|piece| piece.to_vec()).collect();
            assert_eq!(text, encoding.encode(&bytes));
            let mut saved =
                ["\u{feff}".as_bytes(), &Vec::from_iter(text.chunks(75)).join(&b"\r\n"[..])].concat();
            assert_eq!((encoding.decode_in_place(&mut saved, "x"), &saved), (Ok(()), &bytes));
            assert!(encoding.decode_in_place(&mut [&text[..], b"????"].concat(), "x").is_err());
        }
    }

    #[test]
    fn encodings_round_trip() {
        for encoding in [Encoding::Raw, Encoding::Hex, Encoding::Base64] {
            let text = encoding.encode(&[1, 2, 255]);
            assert_eq!(encoding.decode(&text, "x").as_deref(), Ok(&[1, 2, 255][..]));
        }
        assert_eq!(Encoding::Hex.decode(b"01 0A\n", "x"), Ok(vec![1, 10]));
        assert_eq!(Encoding::Hex.decode(b"0x01:0A", "x"), Ok(vec![1, 10]));
        let problem = Encoding::Hex.decode(b"zz", "--signature").expect_err("is refused");
        assert!(problem.message.contains("--signature"), "{problem}");
    }
}
