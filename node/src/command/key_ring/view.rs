//! How the commands print key rings.

use crate::command::prelude::*;
use keyraft_client::objects::rings::{Listing, Version};
use keyraft_core::domain::{
    AttributeType as A, RingName, RingSettings, RingVersion, format_rotation, ring_usage,
};

pub(super) fn ring(listing: &Listing, has_new_key: bool) -> Result<CommandOutput> {
    let (newest, current) = (listing.newest()?, listing.current(Clock.unix()));
    let warnings = Vec::from_iter(current.as_ref().err().map(ToString::to_string));
    let current = current.ok().map(|current| &current.name);
    let rows = listing.versions.iter().map(|version| {
        let created = version.created().map_or("unknown".into(), format_utc);
        vec![version.name.label(), created, uses(version, current, listing.settings).into()]
    });
    let settings = Settings::of(newest, listing.settings);
    let shown = [
        ("type", settings.r#type.clone()),
        ("rotate_every", format_rotation(listing.settings.rotation_seconds)),
        ("min_decryption_version", settings.min_decryption_version.to_string()),
        ("min_encryption_version", settings.min_encryption_version.to_string()),
        ("deletion_allowed", settings.deletion_allowed.to_string()),
        ("publish_jwks", settings.publish_jwks.to_string()),
        ("hmac_keys", settings.hmac_keys.to_string()),
    ];
    let shown = output::name_value_table(shown.map(|(name, value)| [name.into(), value]));
    let mut text = format!("{shown}\n\n{}", table(&["KEY", "CREATED", "USE"], rows));
    text.extend(has_new_key.then_some("\nNo backup has the new version yet: run 'keyraft backup create'"));
    let mut versions = Vec::from_iter(listing.versions.iter().map(|version| short_name(&version.name)));
    versions.dedup();
    let created = newest.created().map(format_utc);
    let fields = Versions {
        key_ring: listing.name.clone(),
        current: current.map(short_name),
        versions,
        created,
        settings,
    };
    Ok(CommandOutput::new(text, fields).with_warnings(&warnings))
}

pub(super) fn list(rings: &[Listing]) -> Result<CommandOutput> {
    let (mut rows, mut key_rings) = (Vec::new(), Vec::new());
    for listing in rings {
        let (newest, name) = (listing.newest()?, listing.name.clone());
        let (settings, created) = (Settings::of(newest, listing.settings), newest.created().map(format_utc));
        rows.push(vec![
            name.to_string(),
            settings.r#type.clone(),
            newest.name.number.to_string(),
            created.clone().unwrap_or_else(|| "unknown".into()),
            format_rotation(listing.settings.rotation_seconds),
            if settings.publish_jwks { "published" } else { "-" }.into(),
        ]);
        key_rings.push(Listed { name, newest: short_name(&newest.name), created, settings });
    }
    let text = table(&["NAME", "TYPE", "NEWEST", "CREATED", "ROTATES", "JWKS"], rows);
    Ok(CommandOutput::new(text, Rings { key_rings }))
}

pub(super) fn deleted(name: &RingName, versions: &[RingVersion]) -> CommandOutput {
    let text =
        format!("deleted the key ring '{name}': 'keyraft key list --deleted' shows what can be restored");
    CommandOutput::new(
        text,
        Deleted { key_ring: name.clone(), deleted: versions.iter().map(short_name).collect() },
    )
}

/// Such as `v3-5f0c9a1e7b2d4c68`.
fn short_name(version: &RingVersion) -> String {
    version.label().split_off(version.id().len() + 1)
}

fn uses(version: &Version, current: Option<&RingVersion>, settings: RingSettings) -> &'static str {
    let signs = ring_usage(version.algorithm) == A::SIGN;
    match current {
        _ if version.name.number.max(1) < settings.min_decryption_version => "none, below the minimum",
        Some(current) if *current == version.name && signs => "signs and verifies",
        Some(current) if *current == version.name => "encrypts and decrypts",
        Some(current) if *current < version.name => {
            "verifies, and signs once verifiers have had time to fetch it"
        }
        _ if signs => "verifies",
        _ => "decrypts",
    }
}

impl Settings {
    fn of(newest: &Version, settings: RingSettings) -> Self {
        Self {
            r#type: newest.algorithm.to_string(),
            rotate_every_seconds: settings.rotation_seconds,
            min_decryption_version: settings.min_decryption_version,
            min_encryption_version: settings.min_encryption_version,
            deletion_allowed: settings.deletion_allowed,
            publish_jwks: settings.publishes_jwks,
            hmac_keys: settings.has_hmac_keys,
        }
    }
}

fields! {
    struct Settings {
        r#type: String,
        rotate_every_seconds: u64,
        min_decryption_version: u32,
        min_encryption_version: u32,
        deletion_allowed: bool,
        publish_jwks: bool,
        hmac_keys: bool,
    }
    struct Versions {
        key_ring: RingName,
        current: Option<String>,
        versions: Vec<String>,
        created: Option<String>,
        #[serde(flatten)] settings: Settings,
    }
    struct Listed { name: RingName, newest: String, created: Option<String>, #[serde(flatten)] settings: Settings }
    struct Rings { key_rings: Vec<Listed> }
    struct Deleted { key_ring: RingName, deleted: Vec<String> }
}
