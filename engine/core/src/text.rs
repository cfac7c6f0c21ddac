//! Text files as editors and tools save them, and the PEM blocks in them. Everything that reads a key, a certificate
//! or a secret from a person's file uses this module.
//!
//! Text is UTF-8, unless a byte order mark says UTF-16. Nothing is guessed: a file that is neither is refused. Only
//! [`decode_secret`] knows more, because tokens and groups already depend on what it has returned.
//!
//! `pem-rfc7468` decodes and encodes each block, in constant time and without a copy that could not be wiped. It takes
//! one block in the strict form, so [`PemBlock`] cuts the blocks out of their file. That also notices a block that is
//! cut off, which the crates for whole files pass over.

use data_encoding::{BASE64_NOPAD, Encoding, Translate};
use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE};
use pem_rfc7468::{Decoder, LineEnding};
use std::io;
use std::sync::LazyLock;
use zeroize::Zeroizing;

const BEGIN: &str = "-----BEGIN";
const END: &str = "-----END";
const DASHES: &str = "-----";
/// Longer text is not a label, and must not appear in an error: it could be a part of a key.
const LABEL_MAX_BYTES: usize = 40;
/// A key of 256 bits has more characters than this in base64, and a word of a language has fewer.
const ENCODED_WORD_MIN: usize = 40;

/// JSON without the byte order mark of UTF-8, which a parser may ignore (RFC 8259, section 8.1).
pub fn without_mark(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(json)
}

/// The text of a file, without a byte order mark. Invalid characters are replaced.
pub fn decode(file: &[u8]) -> Zeroizing<String> {
    without_end_mark(UTF_8.decode(file).0.into_owned().into())
}

/// The same for a PIN, a password or a join secret. The result for a file must never change.
pub fn decode_secret(file: &[u8]) -> Zeroizing<String> {
    decode_utf16_secret(file).map_or_else(|| decode(file), without_end_mark)
}

/// A secret in UTF-16, which needs no byte order mark if it is all ASCII. None for other files.
pub fn decode_utf16_secret(file: &[u8]) -> Option<Zeroizing<String>> {
    let (units, rest) = file.as_chunks();
    let is_in = |order: fn([u8; 2]) -> u16| {
        let mut units = units.iter().copied().map(order);
        units.clone().next() == Some(0xFEFF) || rest.is_empty() && units.all(|unit| (9..127).contains(&unit))
    };
    let encoding = is_in(u16::from_le_bytes).then_some(UTF_16LE);
    let encoding = encoding.or_else(|| is_in(u16::from_be_bytes).then_some(UTF_16BE))?;
    Some(encoding.decode_with_bom_removal(units.as_flattened()).0.into_owned().into())
}

/// The text of a file in which no character may be replaced.
///
/// # Errors
/// It has another encoding.
pub fn decode_exactly(file: &[u8]) -> io::Result<Zeroizing<String>> {
    let (text, encoding, is_malformed) = UTF_8.decode(file);
    let text = Zeroizing::new(text.into_owned());
    if is_malformed {
        let line = line_at(&text, text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default());
        let why = format!("line {line} is not valid {}: save the file as UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(text)
}

/// The number of the line with this byte.
pub fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// An error of serde without the value that it refuses, which may be a secret.
pub fn without_value(why: &str) -> String {
    let quotes_value =
        ["invalid type", "invalid value", "unknown variant"].iter().any(|start| why.starts_with(start));
    match why.rsplit_once(", expected ") {
        Some((_, expected)) if quotes_value => format!("invalid value, expected {expected}"),
        _ => why.into(),
    }
}

/// A file has text that [`decode`] cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is in UTF-16 without a byte order mark, or in two encodings: save it as UTF-8")]
pub struct EncodingError;

/// Refuses a file in which [`decode`] would hide a key, such as one to which PowerShell has appended another.
///
/// # Errors
/// Without its zero bytes, the file has more base64 than its text has.
pub fn check_encoding(file: &[u8]) -> Result<(), EncodingError> {
    let count_words = |bytes: &[u8], ignored: &[u8]| {
        let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/-_".contains(byte);
        let words = bytes.split(|byte| !is_base64(byte) && !ignored.contains(byte));
        words.filter(|word| word.iter().filter(|byte| is_base64(byte)).count() >= ENCODED_WORD_MIN).count()
    };
    if count_words(file, &[0]) > count_words(decode(file).as_bytes(), &[]) {
        Err(EncodingError)
    } else {
        Ok(())
    }
}

/// The text of a file with LF at the end of each line, and without white space around the lines.
pub fn normalize(file: &[u8]) -> Zeroizing<String> {
    trim_lines(&decode(file))
}

/// The same for a text.
pub fn trim_lines(text: &str) -> Zeroizing<String> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| line.trim_matches(|c| is_blank(c) || c == char::REPLACEMENT_CHARACTER));
    collect(text.len() + 1, lines.flat_map(|line| line.chars().chain(['\n'])))
}

/// The text without any white space.
pub fn without_blanks(text: &str) -> Zeroizing<String> {
    collect(text.len(), text.chars().filter(|c| !is_blank(*c)))
}

/// Decodes base64 in either alphabet, with or without padding and white space.
pub fn base64(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    static EITHER_ALPHABET: LazyLock<Encoding> = LazyLock::new(|| {
        let mut alphabet = BASE64_NOPAD.specification();
        alphabet.translate = Translate { from: "-_".into(), to: "+/".into() };
        alphabet.encoding().expect("the specification is valid")
    });
    EITHER_ALPHABET.decode(without_blanks(text).trim_end_matches('=').as_bytes()).ok().map(Zeroizing::new)
}

/// Drops the end of a C string, or of a DOS file.
fn without_end_mark(mut text: Zeroizing<String>) -> Zeroizing<String> {
    if text.ends_with(['\0', '\x1A']) {
        text.pop();
    }
    text
}

fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{FEFF}' | '\u{200B}')
}

/// A string that grows would leave copies of a secret in memory.
fn collect(capacity: usize, characters: impl Iterator<Item = char>) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    text.extend(characters);
    text
}

/// Why a PEM file cannot be read. It quotes nothing of the file but labels.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    #[error("the BEGIN line of a PEM block is missing or damaged")]
    NoBegin,
    #[error("the PEM block {0} is cut off: its END line is missing or damaged")]
    NoEnd(String),
    #[error("the PEM block {0} is damaged: it is not valid base64")]
    NotBase64(String),
    #[error(
        "the PEM block {0} has backslashes, as a string in JSON has: extract it, for example with 'jq -r'"
    )]
    Escaped(String),
    #[error("the {0} is encrypted, and no password can be given here: decrypt it with 'openssl pkey'")]
    Encrypted(&'static str),
    #[error("it has no {} in PEM", .0.to_lowercase())]
    Missing(&'static str),
    #[error("it has no {} in PEM: its block {found} cannot be used here", .wanted.to_lowercase())]
    OtherLabel {
        wanted: &'static str,
        /// The label of the first block.
        found: String,
    },
}

pub struct PemBlock<'a> {
    pub label: &'a str,
    /// The text before the block.
    pub before: &'a str,
    body: &'a str,
}

impl<'a> PemBlock<'a> {
    /// Takes the next block from a [normalized](normalize) text. None if only other text is left.
    ///
    /// # Errors
    /// The next block is incomplete.
    pub fn take(text: &mut &'a str) -> Result<Option<Self>, PemError> {
        let is_damaged = |outside: &str| outside.contains(END);
        let Some((before, rest)) = text.split_once(BEGIN) else {
            return if is_damaged(text) { Err(PemError::NoBegin) } else { Ok(None) };
        };
        let (label, rest) = split_label(rest).filter(|_| !is_damaged(before)).ok_or(PemError::NoBegin)?;
        let no_end = || PemError::NoEnd(label.into());
        let (body, rest) =
            rest.split_once(END).filter(|(body, _)| !body.contains(BEGIN)).ok_or_else(no_end)?;
        (_, *text) = split_label(rest).filter(|(end, _)| *end == label).ok_or_else(no_end)?;
        Ok(Some(Self { label, before, body }))
    }

    /// The value of a header, such as DEK-Info.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.body.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// # Errors
    /// It is not base64.
    pub fn content(&self) -> Result<Zeroizing<Vec<u8>>, PemError> {
        let lines = self.body.lines().skip_while(|line| line.is_empty() || line.contains(':'));
        let base64 = collect(self.body.len(), lines.flat_map(str::chars).filter(|c| !is_blank(*c)));
        // The crate permits no hyphen in a label, but OpenSSL writes RSA-PSS PRIVATE KEY.
        let label = self.label.replace('-', "");
        let strict = [BEGIN, " ", &label, "-----\n", &base64, "\n", END, " ", &label, DASHES].concat();
        let (strict, mut content) = (Zeroizing::new(strict), Zeroizing::new(Vec::new()));
        let decoder = Decoder::new_detect_wrap(strict.as_bytes());
        match decoder.and_then(|mut decoder| decoder.decode_to_end(&mut content).map(drop)) {
            Ok(()) => Ok(content),
            Err(_) if self.body.contains('\\') => Err(PemError::Escaped(self.label.into())),
            Err(_) => Err(PemError::NotBase64(self.label.into())),
        }
    }
}

/// Encodes DER as PEM with this label. It leaves no other copy in memory, because the DER may be a private key.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    pem_rfc7468::encode_string(label, LineEnding::LF, der).expect("the labels in this program are valid")
}

fn split_label(text: &str) -> Option<(&str, &str)> {
    let (label, rest) = text.split_once(DASHES)?;
    let is_label = label.len() <= LABEL_MAX_BYTES && label.chars().all(|c| c == ' ' || c.is_ascii_graphic());
    is_label.then_some((label.trim(), rest))
}

/// People disable a block by turning its lines into comments.
fn without_comments(file: &[u8]) -> Zeroizing<String> {
    let text = normalize(file);
    let lines = text.split_inclusive('\n').filter(|line| !line.starts_with('#'));
    collect(text.len(), lines.flat_map(str::chars))
}

/// The labels of all blocks that begin in a file.
pub fn pem_labels(file: &[u8]) -> Vec<String> {
    without_comments(file)
        .split(BEGIN)
        .skip(1)
        .filter_map(split_label)
        .map(|(label, _)| label.into())
        .collect()
}

/// The contents of the first `max` blocks of a file whose labels end with `label`. There is at least one.
///
/// # Errors
/// There is none, or one is damaged or encrypted.
pub fn pem_contents(
    file: &[u8],
    label: &'static str,
    max: usize,
) -> Result<Vec<Zeroizing<Vec<u8>>>, PemError> {
    check_encoding(file)?;
    let text = without_comments(file);
    let (mut rest, mut found, mut problem) = (text.as_str(), Vec::new(), PemError::Missing(label));
    while found.len() < max
        && let Some(block) = PemBlock::take(&mut rest)?
    {
        match block.label.strip_suffix(label) {
            Some(kind) if kind == "ENCRYPTED " || block.header("DEK-Info").is_some() => {
                problem = PemError::Encrypted(label);
            }
            Some("" | "RSA " | "EC " | "X509 ") => found.push(block.content()?),
            _ if problem == PemError::Missing(label) => {
                problem = PemError::OtherLabel { wanted: label, found: block.label.into() };
            }
            _ => {}
        }
    }
    if found.is_empty() { Err(problem) } else { Ok(found) }
}

/// The content of the first such block.
///
/// # Errors
/// Those of [`pem_contents`].
pub fn pem_content(file: &[u8], label: &'static str) -> Result<Zeroizing<Vec<u8>>, PemError> {
    pem_contents(file, label, 1)?.pop().ok_or(PemError::Missing(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn secrets_keep_their_bytes() {
        let cases: [(&[u8], &str); 10] = [
            (b"ab \r\n", "ab \r\n"),
            (b"\xEF\xBB\xBFab", "ab"),
            (b"\xFF\xFEa\0\xFC\0", "a\u{FC}"),
            (b"\xFE\xFF\0a\0b\n", "ab"),
            (b"\xFF\xFE\xFF\xFEa\0", "\u{FEFF}a"),
            (b"a\0b\0", "ab"),
            (b"\0a\0b", "ab"),
            (b"abc\0", "abc"),
            (b"ab\x1A", "ab"),
            (b"a\xFCb", "a\u{FFFD}b"),
        ];
        for (file, secret) in cases {
            assert_eq!(*decode_secret(file), secret, "{file:?}");
        }
    }

    #[test]
    fn blocks_of_any_length_round_trip_however_their_lines_are_broken() {
        for der in (1..200).map(|length| Vec::from_iter(0..length)) {
            let pem = to_pem("CERTIFICATE", &der);
            for text in [pem.replace('\n', " "), pem.replace('\n', "\r"), pem.replace('Q', "\nQ"), pem] {
                assert_eq!(*pem_content(text.as_bytes(), "CERTIFICATE").expect("is read"), der);
            }
        }
    }

    #[test]
    fn no_block_is_lost_to_its_encoding() {
        let pem = to_pem("CERTIFICATE", &[7; 100]);
        let (plain, marked) = (pem.clone().into_bytes(), utf16(&format!("\u{FEFF}{pem}")));
        let read = |parts: &[&[u8]]| pem_contents(&parts.concat(), "CERTIFICATE", 2).map(|all| all.len());
        assert_eq!([read(&[&plain, &plain]), read(&[&marked, &marked])], [Ok(2), Ok(2)]);
        for parts in [[&plain[..], &marked], [&marked, &plain], [&utf16(&pem), &[]]] {
            assert_eq!(read(&parts), Err(EncodingError.into()));
        }
        assert_eq!(
            read(&[pem.replace('\n', "\\n").as_bytes()]),
            Err(PemError::Escaped("CERTIFICATE".into()))
        );
    }
}
