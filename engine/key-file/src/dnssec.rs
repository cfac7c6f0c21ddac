//! The key files of BIND and ldns: a `.private` file has lines of `Name: base64`, and a `.key` file a DNSKEY record.

use super::contents::{Content, KeyFile};
use super::keys;
use super::problem::{Problem, Result};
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

pub(super) fn read(text: &str, file: &mut KeyFile) -> Result<()> {
    text.split(PRIVATE_MARK).skip(1).try_for_each(|fields| file.add("", private_key(fields)?))?;
    records(text).try_for_each(|record| file.add("", Content::PublicKey(record?.0)))
}

/// The key and the key tag of the first DNSKEY record in a file, if it has one.
pub fn dnskey(file: &[u8]) -> Result<Option<(PublicKey, u16)>, FileError> {
    keyraft_token::key_math::init();
    records(&text::normalize(file)).next().transpose().map_err(Problem::explain)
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
            // Any shorter number is a key too. ldns drops leading zeros, but then the base64 has its padding.
            let secret = bytes("PrivateKey")?;
            let is_cut = matches!(curve, KeyAlgorithm::Ec(it) if secret.len() < it.coordinate_bytes())
                && field("PrivateKey").is_some_and(|value| !value.ends_with('='));
            if is_cut { Err(DAMAGED) } else { keys::curve_private(curve, &secret) }
        }
    }
}

fn records(text: &str) -> impl Iterator<Item = Result<(PublicKey, u16)>> {
    text.lines().filter_map(|line| {
        let mut words =
            line.split([';', '#']).next()?.split_whitespace().skip_while(|word| *word != "DNSKEY");
        let [high, low] = words.nth(1)?.parse::<u16>().ok()?.to_be_bytes();
        let header = [high, low, words.next()?.parse().ok()?, words.next()?.parse().ok()?];
        Some(text::base64(&words.collect::<String>()).ok_or(DAMAGED).and_then(|key| record(header, &key)))
    })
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
