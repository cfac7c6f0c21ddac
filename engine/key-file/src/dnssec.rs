//! The key files of BIND and ldns: a `.private` file has lines of `Name: base64`, and a `.key` file a DNSKEY record.

use crate::contents::{Content, KeyFile};
use crate::keys;
use crate::problem::{Problem, Result};
use data_encoding::HEXLOWER_PERMISSIVE;
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use keyraft_core::text;
use keyraft_custody::FileError;

pub(super) const PRIVATE_MARK: &str = "Private-key-format:";
const DAMAGED: Problem = Problem::Damaged("the DNSSEC key");
const RSA_FIELDS: [&str; 8] = [
    "Modulus",
    "PublicExponent",
    "PrivateExponent",
    "Prime1",
    "Prime2",
    "Exponent1",
    "Exponent2",
    "Coefficient",
];
/// A record may name its algorithm. These are IANA's names, and BIND's for the algorithm 7.
const ALGORITHM_NAMES: [(&str, u8); 14] = [
    ("RSAMD5", 1),
    ("DSA", 3),
    ("RSASHA1", 5),
    ("DSA-NSEC3-SHA1", 6),
    ("NSEC3DSA", 6),
    ("RSASHA1-NSEC3-SHA1", 7),
    ("NSEC3RSASHA1", 7),
    ("RSASHA256", 8),
    ("RSASHA512", 10),
    ("ECC-GOST", 12),
    ("ECDSAP256SHA256", 13),
    ("ECDSAP384SHA384", 14),
    ("ED25519", 15),
    ("ED448", 16),
];

pub(super) fn read(text: &str, file: &mut KeyFile) -> Result<()> {
    text.split(PRIVATE_MARK).skip(1).try_for_each(|fields| file.add("", private_key(fields)?))?;
    records(text).try_for_each(|record| file.add("", Content::PublicKey(record?.0)))
}

/// The key and the key tag of each DNSKEY record in a file.
pub fn dnskeys(file: &[u8]) -> Result<Vec<(PublicKey, u16)>, FileError> {
    keyraft_token::key_math::init();
    text::check_encoding(file).map_err(|error| Problem::from(error).explain::<FileError>())?;
    records(&text::normalize(file)).collect::<Result<_>>().map_err(Problem::explain)
}

/// By IANA's number. The size of an RSA key is not known yet.
fn algorithm(number: u8) -> Result<KeyAlgorithm> {
    Ok(match number {
        5 | 7 | 8 | 10 => KeyAlgorithm::Rsa { bits: 0 },
        13 => KeyAlgorithm::Ec(Curve::P256),
        14 => KeyAlgorithm::Ec(Curve::P384),
        15 => KeyAlgorithm::Ed25519,
        16 => KeyAlgorithm::Ed448,
        _ => return Err(Problem::KeyType(format!("a key of BIND with the algorithm {number}"))),
    })
}

fn private_key(fields: &str) -> Result<Content> {
    let field = |name: &str| fields.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    if field("Label").is_some() {
        let advice = "import the token's directory if it is SoftHSM, or else use 'keyraft key adopt'";
        return Err(Problem::Format("only BIND's reference to a key in a token", advice));
    }
    let bytes = |name: &str| field(name).and_then(text::base64).ok_or(DAMAGED);
    let number = field("Algorithm").and_then(|value| value.split_whitespace().next()?.parse().ok());
    match algorithm(number.ok_or(DAMAGED)?)? {
        KeyAlgorithm::Rsa { .. } => {
            let [n, e, d, p, q, dp, dq, qi] = RSA_FIELDS.map(bytes);
            keys::rsa_private([&n?, &e?, &d?, &p?, &q?, &dp?, &dq?, &qi?])
        }
        curve => {
            // Any shorter number is a key too, and BIND and ldns drop leading zeros. Their base64 is complete then, and
            // ends with its padding or with its line.
            let secret = bytes("PrivateKey")?;
            let value = field("PrivateKey").unwrap_or_default();
            let has_end = value.ends_with('=') || secret.len() % 3 == 0 && !fields.ends_with(value);
            let is_cut =
                matches!(curve, KeyAlgorithm::Ec(it) if secret.len() < it.coordinate_bytes()) && !has_end;
            if is_cut { Err(DAMAGED) } else { keys::curve_private(curve, &secret) }
        }
    }
}

fn records(text: &str) -> impl Iterator<Item = Result<(PublicKey, u16)>> {
    entries(text).filter_map(|entry| {
        let is = |at: usize, name: &str| entry.words[at].eq_ignore_ascii_case(name);
        // The owner, the TTL and the class are optional. In a signature, the word names the type that is signed.
        let is_type =
            |at: &usize| (is(*at, "DNSKEY") || is(*at, "TYPE48")) && !(*at > 0 && is(at - 1, "RRSIG"));
        let found =
            (0..entry.words.len()).filter(is_type).find_map(|at| record_of(&entry.words[at + 1..]))?;
        Some(if entry.is_cut { Err(DAMAGED) } else { found })
    })
}

/// Reads the words after the type. None if they do not begin like a DNSKEY record.
fn record_of(words: &[&str]) -> Option<Result<(PublicKey, u16)>> {
    match words {
        // RFC 3597.
        ["\\#", length, hex @ ..] => {
            let data = HEXLOWER_PERMISSIVE.decode(hex.concat().as_bytes()).ok();
            let data = data.filter(|data| length.parse() == Ok(data.len())).unwrap_or_default();
            Some(data.split_first_chunk().ok_or(DAMAGED).and_then(|(header, key)| record(*header, key)))
        }
        [flags, protocol, algorithm, key @ ..] => {
            let [high, low] = flags.parse::<u16>().ok()?.to_be_bytes();
            let named = ALGORITHM_NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(algorithm));
            let number = named.map(|(_, number)| *number).or_else(|| algorithm.parse().ok())?;
            let header = [high, low, protocol.parse().ok()?, number];
            Some(text::base64(&key.concat()).ok_or(DAMAGED).and_then(|key| record(header, &key)))
        }
        _ => None,
    }
}

/// `header` has the flags, the protocol and the algorithm.
fn record(header: [u8; 4], key: &[u8]) -> Result<(PublicKey, u16)> {
    let public = match algorithm(header[3])? {
        // RFC 3110. No token takes an exponent that needs the long form of its length.
        KeyAlgorithm::Rsa { .. } => {
            let numbers =
                key.split_first().and_then(|(length, rest)| rest.split_at_checked((*length).into()));
            let (exponent, modulus) = numbers.ok_or(DAMAGED)?;
            keys::rsa_public(modulus, exponent)?
        }
        curve @ KeyAlgorithm::Ec(_) => keys::public(curve, &[&[4], key].concat())?,
        curve => keys::public(curve, key)?,
    };
    // RFC 4034, appendix B.
    let bytes = header.iter().chain(key).zip([8u32, 0].into_iter().cycle());
    let sum: u64 = bytes.map(|(byte, shift)| u64::from(*byte) << shift).sum();
    Ok((public, (sum + (sum >> 16)) as u16))
}

// Splits text in the syntax of zone files into entries and words (RFC 1035, 5.1). Any other text may surround them. Pure.

/// The words of one entry. A quoted string is one word, with its quotes. Escapes stay as they are.
#[derive(Debug, Default, PartialEq, Eq)]
struct Entry<'a> {
    words: Vec<&'a str>,
    /// True if the text ends within its parentheses.
    is_cut: bool,
}

/// An entry ends with its line, or with the line that closes its parentheses.
fn entries(text: &str) -> impl Iterator<Item = Entry<'_>> {
    let mut lines = text.lines();
    std::iter::from_fn(move || {
        let (mut words, mut depth) = (Vec::new(), 0usize);
        for line in &mut lines {
            for word in words_of(line) {
                match word {
                    "(" => depth += 1,
                    ")" => depth = depth.saturating_sub(1),
                    word => words.push(word),
                }
            }
            if depth == 0 {
                return Some(Entry { words, is_cut: false });
            }
        }
        (depth > 0).then_some(Entry { words, is_cut: true })
    })
}

/// Each parenthesis is a word. A comment begins with a semicolon, or as in the files of trust anchors with `#`.
fn words_of(mut line: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        line = line.trim_start();
        let mut characters = line.char_indices();
        let (mut is_quoted, mut end) = (false, line.len());
        while let Some((at, character)) = characters.next() {
            match character {
                '\\' => _ = characters.next(),
                '"' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                '#' if at > 0 => {}
                _ if character.is_whitespace() || "();#".contains(character) => {
                    end = if at == 0 && "()".contains(character) { 1 } else { at };
                    break;
                }
                _ => {}
            }
        }
        let word;
        (word, line) = line.split_at(end);
        (!word.is_empty()).then_some(word)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parentheses_join_lines_unless_they_are_quoted_escaped_or_in_a_comment() {
        let text = "a(b ; c)\n d)e\n\"(;\" \\( f#g # (\nh (";
        let found = Vec::from_iter(entries(text).map(|entry| (entry.words.join("|"), entry.is_cut)));
        assert_eq!(found, [("a|b|d|e".into(), false), ("\"(;\"|\\(|f#g".into(), false), ("h".into(), true)]);
    }
}
