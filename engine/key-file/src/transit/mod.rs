//! A key of the transit engine of OpenBao or Vault with its versions, from a backup or from an export.
//!
//! A backup says everything about its key. An export has only a name, a type and the visible versions of one kind of
//! key. The export of HMAC keys looks exactly like that of AES keys, and that of a derived key like any other. So where
//! the bytes leave a doubt, the caller has to name their type.

mod backup; // transit/backup/KEY
mod export; // transit/export/KIND/KEY
#[cfg(test)]
mod tests;

use crate::contents::Content;
use crate::keys;
use crate::problem::{Problem, Result};
use keyraft_core::domain::{KeyAlgorithm, RingSettings};
use keyraft_core::{limits, text};
use keyraft_custody::FileError;
use keyraft_protocol::SecretBytes;
use serde::Deserialize;
use zeroize::Zeroizing;

/// A backup of a thousand versions of RSA-4096 has 17 MiB, and twice as much in UTF-16.
pub const FILE_MAX_BYTES: usize = 64 << 20;

/// How every backup begins: `{"policy":{"name":` in base64.
const BACKUP_MARK: &str = "eyJwb2xpY3kiOnsibmFtZSI6";
/// The same for a backup that was decoded, and perhaps sorted.
const DECODED_MARKS: [&str; 2] = [r#"{"policy":{"name":"#, r#"{"archived_keys":{"#];
/// What precedes the first version number of an export in JSON, in a table and in YAML, without white space.
const EXPORT_MARKS: [&str; 3] = [r#""keys":{""#, "keysmap[", "data:keys:\""];

/// Stands for the type hmac, whose keys have various lengths.
const HMAC_KEY: KeyAlgorithm = KeyAlgorithm::GenericSecret { bytes: 32 };

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransitKey {
    pub name: String,
    /// The type of its newest version, also in an export of HMAC keys.
    pub algorithm: KeyAlgorithm,
    /// The oldest first. There is at least one.
    pub versions: Vec<Version>,
    /// None for an export.
    pub settings: Option<RingSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub number: u32,
    /// Unix seconds. An export does not say.
    pub created: Option<u64>,
    /// None in the export of the HMAC keys that accompany other keys.
    pub key: Option<Key>,
    /// The HMAC key that accompanies a key of another type.
    pub hmac_key: Option<Key>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub algorithm: KeyAlgorithm,
    /// A secret, or a private key in PKCS#8.
    pub value: SecretBytes,
    /// The SubjectPublicKeyInfo of a pair.
    pub public_key: Option<Vec<u8>>,
}

impl TransitKey {
    fn new(
        name: String,
        algorithm: KeyAlgorithm,
        versions: Vec<Version>,
        settings: Option<RingSettings>,
    ) -> Self {
        let newest = versions.last().and_then(|version| version.key.as_ref());
        Self { name, algorithm: newest.map_or(algorithm, |key| key.algorithm), versions, settings }
    }
}

/// True for a backup or an export, even one that is damaged or cut off.
pub fn is_recognized(bytes: &[u8]) -> bool {
    is_in(&text::decode(bytes))
}

pub(crate) fn is_in(text: &str) -> bool {
    let text = text::without_blanks(text);
    let has_versions = |mark: &&str| {
        text.split(*mark).skip(1).any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
    };
    // A JWK is read wherever it stands.
    has_mark_of_backup(&text) || (EXPORT_MARKS.iter().any(has_versions) && !text.contains("\"kty\""))
}

fn has_mark_of_backup(text: &str) -> bool {
    text.contains(BACKUP_MARK) || DECODED_MARKS.iter().any(|mark| text.contains(mark))
}

/// Reads a file for which [`is_recognized`] is true. `named` is the type of the keys in it, if the user has named one.
pub fn read(bytes: &[u8], named: Option<KeyAlgorithm>) -> Result<TransitKey, FileError> {
    keyraft_token::key_math::init();
    let key = read_text(&text::normalize(bytes), named).map_err(Problem::explain::<FileError>)?;
    let mut types =
        key.versions.iter().filter_map(|it| Some(it.key.as_ref().or(it.hmac_key.as_ref())?.algorithm));
    match named.and_then(|named| types.find(|found| *found != named.in_token()).zip(Some(named))) {
        Some((found, named)) => Err(FileError::new(
            format!("the file has keys of the type {found}, not {named}"),
            "check the file and the type",
        )),
        None => Ok(key),
    }
}

fn read_text(text: &str, named: Option<KeyAlgorithm>) -> Result<TransitKey> {
    if let Some(start) = text.find(BACKUP_MARK) {
        let (before, (encoded, after)) = (&text[..start], split_base64(&text[start..]));
        if [before, after].iter().any(|rest| crate::is_recognized(rest.as_bytes())) {
            return Err(Problem::Format(
                "a transit backup and further keys",
                "give each backup a file of its own",
            ));
        }
        return backup::read(&text::base64(encoded).ok_or(Problem::Damaged("the transit backup"))?);
    }
    // `curl -i` prints headers first.
    let (before, json) = text.split_at(text.find('{').ok_or(Problem::Format(
        "a transit export as a table or as YAML",
        "save it with 'bao read -format=json'",
    ))?);
    if crate::is_recognized(before.as_bytes()) {
        return Err(Problem::Format("a transit key and further keys", "give each key a file of its own"));
    }
    match has_mark_of_backup(&text::without_blanks(json)) {
        true => backup::read(json.as_bytes()),
        false => export::read(json, named),
    }
}

/// The base64 at the start of a text, and the rest. Terminals and PowerShell break it into lines.
fn split_base64(text: &str) -> (&str, &str) {
    let is_base64 = |character: char| character.is_ascii_alphanumeric() || "+/=\n".contains(character);
    let end = text.find(|character| !is_base64(character)).unwrap_or(text.len());
    // Unless a quote ends it, a later line that is not all base64 belongs to what follows.
    let is_whole = end == text.len() || text[end..].starts_with(['"', '\\']);
    text.split_at(text[..end].rfind('\n').filter(|_| !is_whole).unwrap_or(end))
}

/// The errors of serde can quote a key, so only their kind is kept.
fn parse<'a, T: Deserialize<'a>>(json: &'a [u8], what: &'static str) -> Result<T> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter();
    let value = values.next().and_then(|value| value.ok()).ok_or(Problem::Damaged(what))?;
    let rest = &json[values.byte_offset()..];
    if crate::is_recognized(rest) {
        return Err(Problem::Format("a transit key and further keys", "give each key a file of its own"));
    }
    Ok(value)
}

/// Comes before the keys are checked, which takes time.
fn check_count(versions: usize) -> Result<()> {
    (versions <= limits::RING_VERSIONS_MAX)
        .then_some(())
        .ok_or(Problem::TooManyVersions(limits::RING_VERSIONS_MAX))
}

/// Refuses a public key, and a key of another type than the file says.
fn of_type(key: Content, expected: KeyAlgorithm) -> Result<Key> {
    let (algorithm, value, public) = match key {
        Content::PrivateKey { algorithm, pkcs8, public } => (algorithm, pkcs8, public),
        Content::Secret { algorithm: Some(algorithm), value } => (algorithm, value, None),
        _ => return Err(NO_PRIVATE_KEY),
    };
    if algorithm != expected && !(expected == HMAC_KEY && is_hmac(algorithm)) {
        return Err(Problem::InvalidKey("it has another type than the file says"));
    }
    Ok(Key { algorithm, value, public_key: public.map(|key| key.spki().to_vec()) })
}

fn is_hmac(algorithm: KeyAlgorithm) -> bool {
    matches!(algorithm.in_token(), KeyAlgorithm::GenericSecret { .. })
}

const NO_PRIVATE_KEY: Problem = Problem::Format(
    "a version of a transit key without its private or secret key",
    "use the backup of a key that has them, or its export of encryption-key, signing-key or hmac-key",
);

fn decode(base64: &str) -> Result<Zeroizing<Vec<u8>>> {
    text::base64(base64).ok_or(Problem::InvalidKey("it is not valid base64"))
}

/// A secret, or the seed of Ed25519 with its public key.
fn bare_key(algorithm: KeyAlgorithm, bytes: &[u8]) -> Result<Key> {
    if algorithm != KeyAlgorithm::Ed25519 {
        return of_type(keys::secret(Some(algorithm.key_type()), bytes)?, algorithm);
    }
    let (seed, public) = bytes.split_at(bytes.len() / 2);
    let public = keys::public(algorithm, public)?;
    of_type(keys::matching(keys::curve_private(algorithm, seed)?, Some(public))?, algorithm)
}

/// Names the version in the error of its key.
fn in_version<T>(number: u32, key: Result<T>) -> Result<T> {
    key.map_err(|problem| Problem::InVersion(number, Box::new(problem)))
}
