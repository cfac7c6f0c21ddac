//! Text files as editors and tools save them, and the PEM blocks in them. Everything that reads a key, a certificate
//! or a secret from a person's file uses this module.

use data_encoding::{BASE64, BASE64_NOPAD};
use zeroize::Zeroizing;

const BEGIN: &str = "-----BEGIN";
const END: &str = "-----END";
const DASHES: &str = "-----";
/// What each public key of OpenSSH contains, and each JWK.
const KEY_MARKS: [&str; 2] = [" AAAA", "\"kty\""];
/// Longer text is not a label, and must not appear in an error: it could be a part of a key.
const LABEL_MAX_BYTES: usize = 40;
/// These bytes fill a line of 64 characters (RFC 7468).
const PEM_LINE_BYTES: usize = 48;

/// The text of a file in UTF-16, which needs no byte order mark if it is all ASCII. None for other files.
pub fn decode_utf16(file: &[u8]) -> Option<Zeroizing<String>> {
    [u16::from_le_bytes, u16::from_be_bytes].into_iter().find_map(|order| {
        let (units, rest) = file.as_chunks();
        let mut units = units.iter().copied().map(order).peekable();
        let is_utf16 = units.next_if_eq(&0xFEFF).is_some()
            || rest.is_empty() && units.clone().all(|unit| (9..127).contains(&unit));
        let characters = char::decode_utf16(units).map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER));
        is_utf16.then(|| collect(2 * file.len(), characters))
    })
}

/// The text of a file in UTF-8 or UTF-16, without a byte order mark. Invalid characters are replaced.
pub fn decode(file: &[u8]) -> Zeroizing<String> {
    let mut text = decode_utf16(file).unwrap_or_else(|| {
        String::from_utf8_lossy(file.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(file)).into_owned().into()
    });
    // The end of a C string, or of a DOS file.
    if text.ends_with(['\0', '\x1A']) {
        text.pop();
    }
    text
}

/// The same with LF at the end of each line, and without white space around the lines.
pub fn normalize(file: &[u8]) -> Zeroizing<String> {
    // Files in different encodings get concatenated. Their ASCII characters differ only in zero bytes.
    let mut narrow = Zeroizing::new(file.to_vec());
    narrow.retain(|byte| *byte != 0);
    let narrow = Zeroizing::new(String::from_utf8_lossy(&narrow).into_owned());
    let decoded = decode(file);
    let has_more = |mark: &str| narrow.matches(mark).count() > decoded.matches(mark).count();
    let is_narrow = narrow.contains(BEGIN) || KEY_MARKS.into_iter().any(has_more);
    let text = if is_narrow { narrow } else { decoded };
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
    let standard = |c| match c {
        '-' => '+',
        '_' => '/',
        other => other,
    };
    let text = collect(text.len(), without_blanks(text).trim_end_matches('=').chars().map(standard));
    BASE64_NOPAD.decode(text.as_bytes()).ok().map(Zeroizing::new)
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
    /// A block does not begin properly.
    #[error("the BEGIN line of a PEM block is missing or damaged")]
    NoBegin,
    /// A block does not end, or ends with another label.
    #[error("the PEM block {0} is cut off: its END line is missing or damaged")]
    NoEnd(String),
    /// The content of a block cannot be decoded.
    #[error("the PEM block {0} is damaged: it is not valid base64")]
    NotBase64(String),
    /// The wanted block needs a password.
    #[error("the {0} is encrypted, and no password can be given here: decrypt it with 'openssl pkey'")]
    Encrypted(&'static str),
    /// No block has the wanted label.
    #[error("it has no {} in PEM", .0.to_lowercase())]
    Missing(&'static str),
    /// There are only blocks with other labels.
    #[error("it has no {} in PEM: its block {found} cannot be used here", .wanted.to_lowercase())]
    OtherLabel {
        /// The wanted label.
        wanted: &'static str,
        /// The label of the first block.
        found: String,
    },
}

/// A PEM block.
pub struct PemBlock<'a> {
    /// What follows BEGIN.
    pub label: &'a str,
    /// The text before the block.
    pub before: &'a str,
    body: Zeroizing<String>,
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
        // JSON and environment files escape line breaks, and RFC 4716 continues headers.
        let escapes = [("\\\n", ""), ("\\r", ""), ("\\n", "\n"), ("\\/", "/")];
        let body = Zeroizing::new(body.to_string());
        let body = escapes.iter().fold(body, |body, (from, to)| body.replace(from, to).into());
        Ok(Some(Self { label, before, body }))
    }

    /// The value of a header, such as DEK-Info.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.body.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// The decoded content.
    ///
    /// # Errors
    /// It is not base64.
    pub fn content(&self) -> Result<Zeroizing<Vec<u8>>, PemError> {
        let lines = self.body.lines().skip_while(|line| line.is_empty() || line.contains(':'));
        base64(&collect(self.body.len(), lines.flat_map(str::chars)))
            .ok_or_else(|| PemError::NotBase64(self.label.into()))
    }
}

/// Encodes DER as PEM with this label. It leaves no other copy in memory, because the DER may be a private key.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    let (first, last) = (format!("{BEGIN} {label}{DASHES}\n"), format!("{END} {label}{DASHES}\n"));
    let lines = der.chunks(PEM_LINE_BYTES);
    let mut pem =
        String::with_capacity(first.len() + BASE64.encode_len(der.len()) + lines.len() + last.len());
    pem.push_str(&first);
    for line in lines {
        BASE64.encode_append(line, &mut pem);
        pem.push('\n');
    }
    pem + &last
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
