//! The metadata of a value and of its versions, which is an attribute of its present envelope. Pure.
//!
//! The attribute has no version numbers. Its last row is that of the present version, whose number the state has. So it
//! stays right in a copy, which begins at version 1.

use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::clock::UnixMillis;
use keyraft_core::codec;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, ValueMetadata, VersionMetadata, VersionState,
};
use keyraft_core::limits::{ATTRIBUTE_MAX_BYTES, CUSTOM_METADATA_KEYS_MAX, VALUE_VERSIONS_MAX};
use keyraft_policy::names::value_name;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, InvalidValue, MetadataChange, PRESENT_VERSION};
use keyraft_state::{DataObject, Hiding, Retention};
use serde::{Deserialize, Serialize};

use crate::context::internal;

/// The order of the fields is the format of the attribute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Versions {
    pub metadata: ValueMetadata,
    /// True once it has had as many versions as it keeps.
    is_full: bool,
    /// The oldest first.
    rows: Vec<VersionMetadata>,
    #[serde(skip)]
    pub present: u32,
    /// The versions that were deleted or destroyed since it was read.
    #[serde(skip)]
    pub withdrawn: Vec<u32>,
}

impl Versions {
    /// Those of a value that does not exist yet.
    pub fn new(now: UnixMillis) -> Self {
        let metadata = ValueMetadata { created: Some(now), ..ValueMetadata::default() };
        Self { metadata, ..Self::default() }
    }

    /// Those of a value at this time.
    pub fn of(record: &AttributeRecord, value: &DataObject, now: UnixMillis) -> ApiResult<Self> {
        let mut versions = Self::stored_in(record, value.version)?;
        versions.expire(now);
        // The primary's clock may be ahead of this one.
        if let Some(row) = versions.rows.last_mut().filter(|_| value.is_hidden()) {
            row.delete(row.deletion.unwrap_or(now));
        }
        Ok(versions)
    }

    fn stored_in(record: &AttributeRecord, present: u32) -> ApiResult<Self> {
        let mut stored = match record.bytes(A::VALUE_METADATA) {
            [] => Self { rows: vec![VersionMetadata::default(); VALUE_VERSIONS_MAX], ..Self::default() },
            bytes => codec::decode(bytes, ATTRIBUTE_MAX_BYTES).map_err(internal)?,
        };
        stored.present = present;
        stored.keep_newest(present as usize);
        Ok(stored)
    }

    pub fn store_in(&self, record: &mut AttributeRecord) -> ApiResult<()> {
        record.attributes.insert(A::VALUE_METADATA, V::Bytes(codec::encode(self).map_err(internal)?));
        Ok(())
    }

    fn expire(&mut self, now: UnixMillis) {
        for row in &mut self.rows {
            if let Some(due) = row.deletion.filter(|due| *due <= now) {
                row.delete(due);
            }
        }
    }

    fn keep_newest(&mut self, count: usize) {
        self.rows.drain(..self.rows.len().saturating_sub(count));
    }

    /// With their numbers, the present one first.
    pub fn iter(&self) -> impl Iterator<Item = (u32, VersionMetadata)> {
        (1..=self.present).rev().zip(self.rows.iter().rev().copied())
    }

    pub fn present_row(&self) -> Option<VersionMetadata> {
        self.rows.last().copied()
    }

    pub fn is_readable(&self) -> bool {
        self.present_row().is_some_and(|row| row.state == VersionState::Readable)
    }

    /// See [`keyraft_protocol::ValueHistory::oldest`].
    pub fn oldest(&self) -> u32 {
        self.iter().last().filter(|_| self.is_full).map_or(0, |(number, _)| number)
    }

    fn next_deletion(&self, now: UnixMillis) -> Option<UnixMillis> {
        let after_ms = self.metadata.delete_after_ms;
        (after_ms > 0).then(|| UnixMillis(now.0.saturating_add(after_ms)))
    }

    /// Adds the next version. The oldest ones leave, whether they are deleted or not.
    pub fn add(&mut self, now: UnixMillis) -> ApiResult<()> {
        self.present = self.present.checked_add(1).ok_or_else(no_versions_left)?;
        let deletion = self.next_deletion(now);
        self.rows.push(VersionMetadata { created: Some(now), deletion, state: VersionState::Readable });
        let max =
            Some(self.metadata.max_versions as usize).filter(|max| *max > 0).unwrap_or(VALUE_VERSIONS_MAX);
        self.is_full |= self.rows.len() >= max;
        self.keep_newest(max);
        self.metadata.updated = Some(now);
        Ok(())
    }

    /// Those of these versions that have a content, or had one until it gave way.
    fn named<'a>(&'a mut self, numbers: &'a [u32]) -> impl Iterator<Item = (u32, &'a mut VersionMetadata)> {
        let present = self.present;
        (1..=present).rev().zip(self.rows.iter_mut().rev()).filter(move |(number, row)| {
            let is_named =
                numbers.contains(number) || *number == present && numbers.contains(&PRESENT_VERSION);
            is_named && row.state != VersionState::Destroyed
        })
    }

    pub fn delete(&mut self, numbers: &[u32], now: UnixMillis) {
        let mut withdrawn = Vec::new();
        for (number, row) in self.named(numbers).filter(|(_, row)| row.state == VersionState::Readable) {
            row.delete(now);
            withdrawn.push(number);
        }
        self.withdrawn = withdrawn;
    }

    pub fn destroy(&mut self, numbers: &[u32]) {
        let destroy = |(number, row): (u32, &mut VersionMetadata)| {
            row.state = VersionState::Destroyed;
            number
        };
        self.withdrawn = self.named(numbers).map(destroy).collect();
    }

    /// It fails rather than let a caller believe that a content is back.
    pub fn undelete(
        &mut self,
        numbers: &[u32],
        now: UnixMillis,
        is_stored: impl Fn(u32) -> bool,
    ) -> ApiResult<()> {
        let deletion = self.next_deletion(now);
        for (number, row) in self.named(numbers) {
            if !is_stored(number) {
                let text = format!(
                    "nothing was undeleted, because the content of version {number} is gone: an operator has purged or \
                     moved the value, or the version gave way before it was deleted"
                );
                return Err(ApiError::new(FailureKind::Refused, text));
            }
            (row.deletion, row.state) = (deletion, VersionState::Readable);
        }
        Ok(())
    }

    /// The new settings apply from the next version on.
    pub fn configure(&mut self, change: &MetadataChange, now: UnixMillis) -> ApiResult<()> {
        let ValueMetadata { max_versions, cas_required, delete_after_ms, custom, updated, .. } =
            &mut self.metadata;
        *max_versions = change.max_versions.unwrap_or(*max_versions);
        *cas_required = change.cas_required.unwrap_or(*cas_required);
        *delete_after_ms = change.delete_after_ms.unwrap_or(*delete_after_ms);
        *updated = Some(now);
        custom.retain(|key, _| !change.replaces_custom && !change.custom.contains_key(key));
        custom.extend(change.custom.iter().filter_map(|(key, text)| Some((key.clone(), text.clone()?))));
        match custom.len() {
            0..=CUSTOM_METADATA_KEYS_MAX => Ok(()),
            _ => Err(ApiError::new(FailureKind::BadRequest, InvalidValue::CustomMetadata)),
        }
    }

    pub fn hiding(&self) -> Hiding {
        match self.present_row().filter(|_| self.is_readable()) {
            Some(row) => row.deletion.map_or(Hiding::Never, Hiding::At),
            None => Hiding::Hidden,
        }
    }

    /// The earlier versions whose contents a secret keeps.
    pub fn kept(&self) -> Vec<(u32, Retention)> {
        let kept = self.iter().skip(1).filter(|(_, row)| row.state != VersionState::Destroyed);
        let retention = |row: VersionMetadata| row.deletion.map_or(Retention::Lasting, |_| Retention::Pinned);
        kept.map(|(number, row)| (number, retention(row))).collect()
    }
}

pub(super) fn no_versions_left() -> ApiError {
    ApiError::new(
        FailureKind::Refused,
        "the value's object has no versions left: delete it, and put it again",
    )
}

/// Gives a value that the module, an import or a copy creates its first version. A copy keeps its metadata, unless that
/// names a deletion, of which the state would know nothing.
pub(in crate::objects) fn note_creation(record: &mut AttributeRecord, now: UnixMillis) -> ApiResult<()> {
    let copied = Versions::stored_in(record, 1)?;
    if copied.metadata.updated.is_some() && copied.hiding() == Hiding::Never {
        return Ok(());
    }
    record.attributes.remove(&A::VALUE_METADATA);
    if value_name(record).is_none() {
        return Ok(());
    }
    let mut versions = Versions::new(now);
    versions.add(now)?;
    versions.store_in(record)
}

/// Adds the version that a change of attributes makes. Its entry has neither a condition nor a time of deletion.
pub(in crate::objects) fn note_change(
    record: &mut AttributeRecord,
    value: &DataObject,
    now: UnixMillis,
) -> ApiResult<()> {
    if value_name(record).is_none() && !record.attributes.contains_key(&A::VALUE_METADATA) {
        return Ok(());
    }
    let mut versions = Versions::of(record, value, now)?;
    if versions.metadata.cas_required
        || versions.metadata.delete_after_ms > 0
        || value.hiding != Hiding::Never
    {
        let text = "the value has cas_required or delete_version_after, so only a put changes it";
        return Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text));
    }
    versions.add(now)?;
    versions.store_in(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::ObjectClass;

    fn written(count: u64, change: MetadataChange) -> Versions {
        let mut versions = Versions::new(UnixMillis(0));
        versions.configure(&change, UnixMillis(0)).expect("is valid");
        (1..=count).for_each(|at| versions.add(UnixMillis(at)).expect("has room"));
        versions
    }

    fn states(versions: &Versions) -> String {
        Vec::from_iter(versions.iter().map(|(number, row)| format!("{number} {}", row.state))).join(", ")
    }

    #[test]
    fn deleted_versions_are_pinned_and_destroyed_ones_stay_destroyed() {
        let mut versions = written(5, MetadataChange { max_versions: Some(4), ..MetadataChange::default() });
        versions.delete(&[PRESENT_VERSION, 3, 1, 9], UnixMillis(6));
        assert_eq!((&versions.withdrawn[..], versions.hiding()), (&[5, 3][..], Hiding::Hidden));
        versions.destroy(&[2]);
        assert_eq!(versions.kept(), [(4, Retention::Lasting), (3, Retention::Pinned)]);
        assert!(versions.clone().undelete(&[3], UnixMillis(7), |number| number != 3).is_err());
        versions.undelete(&[2, 5], UnixMillis(7), |number| number != 2).expect("skips version 2");
        assert_eq!(states(&versions), "5 readable, 4 readable, 3 deleted, 2 destroyed");
        assert_eq!((versions.oldest(), versions.hiding()), (2, Hiding::Never));
    }

    #[test]
    fn undelete_lets_the_time_begin_anew() {
        let mut versions =
            written(2, MetadataChange { delete_after_ms: Some(1000), ..MetadataChange::default() });
        versions.expire(UnixMillis(1001));
        assert_eq!(
            (&*states(&versions), versions.hiding()),
            ("2 readable, 1 deleted", Hiding::At(UnixMillis(1002)))
        );
        versions.expire(UnixMillis(1002));
        versions.undelete(&[2], UnixMillis(5000), |_| true).expect("is stored");
        assert_eq!(versions.hiding(), Hiding::At(UnixMillis(6000)));
    }

    #[test]
    fn attribute_keeps_its_format_and_fits_a_copy_and_an_older_value() {
        let mut record = AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes: [].into() };
        let older = Versions::stored_in(&record, 12).expect("has no attribute");
        assert_eq!((older.iter().count(), older.present_row()), (10, Some(VersionMetadata::default())));
        let custom = [("k".into(), Some("v".into()))].into();
        let mut versions = written(2, MetadataChange { custom, ..MetadataChange::default() });
        versions.delete(&[1], UnixMillis(9));
        versions.store_in(&mut record).expect("encodes");
        let bytes = data_encoding::HEXLOWER.encode(record.bytes(A::VALUE_METADATA));
        assert_eq!(bytes, "01000100010200000001016b01760002010101090101020000");
        assert_eq!(states(&Versions::stored_in(&record, 1).expect("decodes")), "1 readable");
    }
}
