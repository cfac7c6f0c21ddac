//! The answer to an export of a transit key, or only its `data`.

use super::{HMAC_KEY, Key, NO_PRIVATE_KEY, TransitKey, Version};
use super::{bare_key, check_count, decode, in_version, is_hmac, of_type, parse};
use crate::contents::KeyFile;
use crate::password::Passwords;
use crate::problem::{Problem, Result, shown};
use keyraft_core::domain::{KeyAlgorithm, transit_type};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use zeroize::Zeroizing;

const WHAT: &str = "the transit export";

#[derive(Deserialize)]
struct Answer<'a> {
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    /// Only the description of a key has it.
    latest_version: Option<u32>,
}

#[derive(Deserialize)]
struct Export {
    name: String,
    r#type: String,
    keys: BTreeMap<u32, Zeroizing<String>>,
}

pub(super) fn read(json: &str, named: Option<KeyAlgorithm>) -> Result<TransitKey> {
    let data = parse::<Answer<'_>>(json.as_bytes(), WHAT)?.data.map_or(json, RawValue::get).as_bytes();
    if parse::<Answer<'_>>(data, WHAT)?.latest_version.is_some() {
        return Err(Problem::Format("only the description of a transit key", "read transit/backup/NAME"));
    }
    let Export { name, r#type, keys } = parse(data, WHAT)?;
    let Some(algorithm) = transit_type(&r#type).or((r#type == "hmac").then_some(HMAC_KEY)) else {
        return Err(Problem::TransitKey(format!("a key of the type {}", shown(&r#type))));
    };
    if keys.first_key_value().is_none_or(|(number, _)| *number == 0) {
        return Err(Problem::Damaged(WHAT));
    }
    check_count(keys.len())?;
    let has_hmac_keys = algorithm != HMAC_KEY && named.is_some_and(is_hmac);
    // These keys can be derived, or their HMAC keys have the same form.
    let has_doubt = |key: &Zeroizing<String>| match algorithm {
        KeyAlgorithm::Aes { .. } | KeyAlgorithm::Ed25519 => true,
        _ => algorithm != HMAC_KEY && decode(key).is_ok_and(|bytes| is_hmac_key(&bytes)),
    };
    if named.is_none() && keys.values().any(has_doubt) {
        return Err(Problem::UnnamedExport(algorithm));
    }
    let versions = keys.iter().map(|(&number, key)| {
        let (key, hmac_key) = match has_hmac_keys {
            true => (None, Some(in_version(number, read_hmac_key(key))?)),
            false => (Some(in_version(number, read_key(key, algorithm))?), None),
        };
        Ok(Version { number, created: None, key, hmac_key })
    });
    Ok(TransitKey::new(name, algorithm, versions.collect::<Result<_>>()?, None))
}

fn is_hmac_key(bytes: &[u8]) -> bool {
    HMAC_KEY.secret_bytes().map(usize::from) == Some(bytes.len())
}

fn read_hmac_key(text: &str) -> Result<Key> {
    let bytes = decode(text).ok().filter(|bytes| is_hmac_key(bytes));
    bare_key(HMAC_KEY, &bytes.ok_or(Problem::InvalidKey("it is no HMAC key"))?)
}

/// A pair is in PEM, or in base64 of DER. Ed25519 may also be bare.
fn read_key(text: &str, algorithm: KeyAlgorithm) -> Result<Key> {
    const ED25519_BYTES: usize = 64;
    // PEM can pass for base64, whose second alphabet has the hyphen.
    let is_pem = algorithm.is_pair() && text.starts_with("-----BEGIN");
    let bytes = if is_pem { Zeroizing::new(text.into()) } else { decode(text)? };
    if !algorithm.is_pair() || bytes.len() == ED25519_BYTES {
        return bare_key(algorithm, &bytes);
    }
    let mut file = KeyFile::default();
    crate::read_any(&bytes, &mut Passwords::none(), &mut file)?;
    let [item] = <[_; 1]>::try_from(file.items).map_err(|_| NO_PRIVATE_KEY)?;
    of_type(item.content, algorithm)
}
