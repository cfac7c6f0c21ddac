//! `transit/keys`. These routes keep no listing, so each answer has passed the caller's present grant.

use super::{NO_DERIVATION, NO_EXPORT};
use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::member::Sender;
use crate::reply::Reply;
use data_encoding::BASE64;
use keyraft_client::objects::ObjectClient;
use keyraft_client::objects::rings::{
    self, Listing, Ring, RingChange, RingError, RingName, RingSettings, RingSpec, Version,
};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{KeyAlgorithm, TRANSIT_TYPES, transit_type};
use keyraft_core::key_encoding::PublicKey;
use keyraft_core::text::to_pem;
use keyraft_core::time_format::format_utc;
use serde_json::{Map, Value, json};
use std::ops::RangeInclusive;

type Objects = ObjectClient<Sender>;

/// What `key_size` may be.
const KEY_SIZES: RangeInclusive<u16> = 32..=512;

/// A ring of a type that OpenBao lacks has keyraft's name for it.
pub(super) fn type_name(key: KeyAlgorithm) -> String {
    match TRANSIT_TYPES.iter().find(|(.., algorithm)| *algorithm == key) {
        Some((name, ..)) => (*name).into(),
        None if hmac_bytes(key).is_some() => "hmac".into(),
        None => key.to_string(),
    }
}

fn hmac_bytes(key: KeyAlgorithm) -> Option<u16> {
    if let KeyAlgorithm::GenericSecret { bytes } | KeyAlgorithm::Hmac { bytes, .. } = key {
        Some(bytes)
    } else {
        None
    }
}

fn read_type(fields: &mut Fields<'_>) -> Result<KeyAlgorithm> {
    let name = fields.text("type")?;
    match (name.as_deref().unwrap_or(TRANSIT_TYPES[0].0), fields.number::<u16>("key_size")?.unwrap_or(0)) {
        ("hmac", bytes) if KEY_SIZES.contains(&bytes) => {
            Ok(KeyAlgorithm::GenericSecret { bytes: bytes.max(rings::HMAC_KEY_BYTES) })
        }
        (name, 0) if name != "hmac" => transit_type(name).ok_or_else(|| {
            let names = TRANSIT_TYPES.map(|(name, ..)| name).join(", ");
            Failure::unsupported("this key type", format_args!("use {names} or hmac"))
        }),
        _ => {
            let (min, max) = KEY_SIZES.into_inner();
            Err(Failure::bad_request(format_args!(
                "the type hmac, and no other, has a key_size of {min} to {max} bytes"
            )))
        }
    }
}

fn refuse_export(fields: &mut Fields<'_>) -> Result<()> {
    fields.refuse("exportable", NO_EXPORT)?;
    fields.refuse("allow_plaintext_backup", NO_EXPORT)
}

fn rotation_seconds(fields: &mut Fields<'_>) -> Result<Option<u64>> {
    Ok(fields.duration("auto_rotate_period")?.map(|period| period.as_secs()))
}

pub(super) async fn list(objects: &Objects, fields: &mut Fields<'_>) -> Result<Reply> {
    let after = fields.text("after")?.unwrap_or_default();
    let limit = fields.number::<usize>("limit")?.filter(|limit| *limit != 0).unwrap_or(usize::MAX);
    let rings = rings::list(objects).await?;
    let names = rings.iter().map(|ring| ring.name.as_str()).filter(|name| *name > &*after);
    Reply::keys(&Vec::from_iter(names.take(limit)))
}

pub(super) async fn read(objects: &Objects, name: RingName) -> Result<Reply> {
    match Ring::new(name).describe(objects).await {
        Err(RingError::Absent(_)) => Err(Failure::absent()),
        listing => describe(&listing?),
    }
}

pub(super) async fn create(objects: &Objects, name: RingName, fields: &mut Fields<'_>) -> Result<Reply> {
    fields.refuse("derived", NO_DERIVATION)?;
    fields.refuse("convergent_encryption", NO_DERIVATION)?;
    refuse_export(fields)?;
    let rotation_seconds = rotation_seconds(fields)?.unwrap_or(0);
    // OpenBao computes HMACs with keys of every type.
    let settings = RingSettings { rotation_seconds, has_hmac_keys: true, ..RingSettings::default() };
    let spec = RingSpec { settings, ..RingSpec::new(read_type(fields)?) };
    let (listing, _) = Ring::new(name).create(objects, &spec).await?;
    let existing = listing.newest()?.algorithm;
    let warning = (existing != spec.algorithm)
        .then(|| format!("the key exists with the type {}, and stays as it is", type_name(existing)));
    Ok(describe(&listing)?.with_warning(warning))
}

pub(super) async fn rotate(objects: &Objects, name: RingName) -> Result<Reply> {
    let ring = Ring::new(name);
    ring.rotate(objects, None).await?;
    describe(&ring.describe(objects).await?)
}

pub(super) async fn configure(objects: &Objects, name: RingName, fields: &mut Fields<'_>) -> Result<Reply> {
    refuse_export(fields)?;
    let change = RingChange {
        rotation_seconds: rotation_seconds(fields)?,
        min_decryption_version: fields.number("min_decryption_version")?,
        min_encryption_version: fields.number("min_encryption_version")?,
        deletion_allowed: fields.flag("deletion_allowed")?,
        ..RingChange::default()
    };
    let ring = Ring::new(name);
    let available = min_available_version(&ring.confirmed(objects).await?);
    if [change.min_decryption_version, change.min_encryption_version]
        .into_iter()
        .flatten()
        .any(|it| it < available)
    {
        let text =
            format!("a minimum cannot be below {available}, because the earlier versions were trimmed");
        return Err(Failure::bad_request(text));
    }
    describe(&ring.configure(objects, change).await?)
}

pub(super) async fn trim(objects: &Objects, name: RingName, fields: &mut Fields<'_>) -> Result<Reply> {
    let number = fields.number::<u32>("min_available_version")?;
    let number = number.ok_or_else(|| Failure::bad_request("missing min_available_version"))?;
    let ring = Ring::new(name);
    let listing = ring.confirmed(objects).await?;
    listing.newest()?;
    let lowest = min_available_version(&listing).max(1);
    let highest = listing.settings.min_decryption_version.min(listing.settings.min_encryption_version);
    if number < lowest {
        return Err(Failure::bad_request(format_args!("min_available_version cannot be below {lowest}")));
    }
    if number > highest {
        return Err(Failure::bad_request(format_args!(
            "min_available_version cannot be above min_decryption_version or min_encryption_version: first raise \
             both to {number}"
        )));
    }
    // The minimums keep every program from encrypting with these versions, so there is nothing to wait for.
    ring.retire_below(objects, number, std::future::ready(())).await?;
    describe(&ring.describe(objects).await?)
}

pub(super) async fn delete(objects: &Objects, name: RingName) -> Result<Reply> {
    Ring::new(name).delete(objects).await?;
    Ok(Reply::empty())
}

/// 0 as long as the ring has its first version.
fn min_available_version(listing: &Listing) -> u32 {
    listing.versions.first().map(|oldest| oldest.name.number).filter(|number| *number > 1).unwrap_or(0)
}

fn describe(listing: &Listing) -> Result<Reply> {
    let (newest, settings) = (listing.newest()?, listing.settings);
    // Signers take the public key and the `kid` of the latest version, so it is the one that signs. A version that a
    // published JWKS only announces is in `keys` already.
    let latest = listing.current(Clock.unix()).unwrap_or(newest).name.number;
    let (key, encrypts) = (newest.algorithm, matches!(newest.algorithm, KeyAlgorithm::Aes { .. }));
    let mut description = json!({
        "name": listing.name.as_str(),
        "type": type_name(key),
        "latest_version": latest,
        "min_available_version": min_available_version(listing),
        "min_decryption_version": settings.min_decryption_version,
        "min_encryption_version": settings.min_encryption_version,
        "deletion_allowed": settings.deletion_allowed,
        "auto_rotate_period": settings.rotation_seconds,
        "supports_encryption": encrypts,
        "supports_decryption": encrypts,
        "supports_signing": key.is_pair(),
        "supports_derivation": false,
        "derived": false,
        "exportable": false,
        "allow_plaintext_backup": false,
        "imported_key": false,
        "soft_deleted": false,
    });
    if let Some(bytes) = hmac_bytes(key) {
        description["key_size"] = bytes.into();
    } else {
        let versions = listing.usable().iter().map(|it| (it.name.number.to_string(), describe_version(it)));
        description["keys"] = Value::Object(Map::from_iter(versions));
    }
    Ok(Reply::data(&description))
}

fn describe_version(version: &Version) -> Value {
    let (created, key) = (version.created().unwrap_or_default(), version.algorithm);
    let Some(spki) = version.public_key().filter(|_| key.is_pair()) else { return (created.0 / 1000).into() };
    let public_key = match PublicKey::parse(spki) {
        Some(public) if key == KeyAlgorithm::Ed25519 => BASE64.encode(public.key()),
        _ => to_pem("PUBLIC KEY", spki),
    };
    let name = type_name(key).replace("ecdsa-p", "P-");
    json!({ "name": name, "public_key": public_key, "creation_time": format_utc(created), "certificate_chain": "" })
}
