//! Changes of one value that depend on its versions and its metadata, as OpenBao's KV has them. The primary decides them
//! while it holds the value's name, so none needs a read before it.

use super::{InvalidValue, check_value_name};
use crate::SecretBytes;
use keyraft_core::limits::{
    CUSTOM_METADATA_KEY_MAX_BYTES, CUSTOM_METADATA_KEYS_MAX, CUSTOM_METADATA_TEXT_MAX_BYTES,
    EDITED_VERSIONS_MAX, VALUE_LIFE, VALUE_MAX_BYTES, VALUE_VERSIONS_MAX,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Stands for the number of a value's present version.
pub const PRESENT_VERSION: u32 = 0;

/// A `cas` is the version that the value must have, or 0 if it must have none. Versions that it lacks are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueEdit {
    /// Adds a version.
    Put { data: SecretBytes, cas: Option<u32> },
    /// Adds a version, which is the present JSON object with this merge patch (RFC 7396).
    Patch { data: SecretBytes, cas: Option<u32> },
    /// Hides these versions from all readers.
    Delete(Vec<u32>),
    /// Undoes that, and lets the time until their deletion begin anew.
    Undelete(Vec<u32>),
    /// Erases their contents.
    Destroy(Vec<u32>),
    /// Changes the metadata.
    Configure(MetadataChange),
}

/// The fields are those of [`ValueMetadata`](keyraft_core::domain::ValueMetadata). What is None stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataChange {
    /// True if it creates a value without a version where there is none.
    pub may_create: bool,
    pub max_versions: Option<u32>,
    pub cas_required: Option<bool>,
    pub delete_after_ms: Option<u64>,
    /// True if the keys that `custom` lacks are removed.
    pub replaces_custom: bool,
    /// None removes a key.
    #[serde(deserialize_with = "keyraft_core::codec::collect_map")]
    pub custom: BTreeMap<String, Option<String>>,
}

impl ValueEdit {
    /// Its name in the audit log and for approvers.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Put { .. } => "put",
            Self::Patch { .. } => "patch",
            Self::Delete(_) => "delete versions",
            Self::Undelete(_) => "undelete versions",
            Self::Destroy(_) => "destroy versions",
            Self::Configure(_) => "set metadata",
        }
    }

    /// The versions that it names.
    pub fn versions(&self) -> &[u32] {
        match self {
            Self::Delete(versions) | Self::Undelete(versions) | Self::Destroy(versions) => versions,
            Self::Put { .. } | Self::Patch { .. } | Self::Configure(_) => &[],
        }
    }

    /// Checks its sizes, and the name of its value.
    ///
    /// # Errors
    /// One is out of range.
    pub fn check(&self, name: &str) -> Result<(), InvalidValue> {
        check_value_name(name)?;
        match self {
            Self::Put { data, .. } | Self::Patch { data, .. } if data.0.len() > VALUE_MAX_BYTES => {
                Err(InvalidValue::TooLarge(data.0.len()))
            }
            Self::Configure(change) => change.check(),
            _ if self.versions().len() > EDITED_VERSIONS_MAX => Err(InvalidValue::TooManyVersions),
            _ => Ok(()),
        }
    }
}

impl MetadataChange {
    fn check(&self) -> Result<(), InvalidValue> {
        let fits = |text: &str, max| (1..=max).contains(&text.len()) && !text.contains(char::is_control);
        let is_valid = |(key, text): (&String, &Option<String>)| {
            fits(key, CUSTOM_METADATA_KEY_MAX_BYTES)
                && text.as_ref().is_none_or(|text| fits(text, CUSTOM_METADATA_TEXT_MAX_BYTES))
        };
        // It may remove all keys, and add as many others.
        if self.custom.len() > 2 * CUSTOM_METADATA_KEYS_MAX || !self.custom.iter().all(is_valid) {
            return Err(InvalidValue::CustomMetadata);
        }
        match (self.max_versions, self.delete_after_ms.filter(|ms| *ms > 0).map(Duration::from_millis)) {
            (Some(max), _) if max as usize > VALUE_VERSIONS_MAX => Err(InvalidValue::MaxVersions(max)),
            (_, Some(life)) if !VALUE_LIFE.contains(&life) => Err(InvalidValue::Life(life)),
            _ => Ok(()),
        }
    }
}
