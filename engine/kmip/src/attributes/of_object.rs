//! The KMIP attributes of an object: those that follow from the object itself, and the stored ones.

use super::table::{self, Access};
use super::{certificate_names, usage};
use crate::Tag;
use crate::attributes::GAP;
use crate::object::{Object, key_block};
use crate::ttlv::{Item, Value};
use keyraft_core::domain::{AttributeType as A, ObjectClass};
use keyraft_core::limits;

pub(crate) const DEFAULT_POLICY: &str = "default";

impl Object {
    /// The attributes of all versions, without the link to the other key of a pair.
    pub fn attributes(&self, now: i64) -> Vec<Item> {
        let mut items = self.own_attributes(now);
        let own = items.len();
        // Earlier releases appended a second Revocation Reason, so the last one counts.
        for item in self.stored.fields().iter().rev() {
            let is_shown = match table::access(item.tag) {
                None => item.tag == GAP,
                Some(Access::Multiple) => true,
                Some(_) => item.tag != Tag::NAME && items.iter().all(|known| known.tag != item.tag),
            };
            items.extend(is_shown.then(|| item.clone()));
        }
        items[own..].reverse();
        items
    }

    fn own_attributes(&self, now: i64) -> Vec<Item> {
        const UNINTERPRETED_TEXT: u32 = 1;
        const X509: u32 = 1;
        const SOFTWARE: i32 = 1;
        const UNSPECIFIED: u32 = 1;
        let mut items = vec![self.identifier(), self.object_type()];
        items.extend(self.row.bytes(A::LABEL).map(|label| {
            let kind = self
                .stored
                .get(Tag::NAME_TYPE)
                .cloned()
                .unwrap_or(Tag::NAME_TYPE.enumeration(UNINTERPRETED_TEXT));
            Tag::NAME.structure([Tag::NAME_VALUE.text(&String::from_utf8_lossy(label)), kind])
        }));
        items.extend(self.algorithm_items());
        items.extend(usage::mask_of(self).map(|mask| Tag::CRYPTOGRAPHIC_USAGE_MASK.integer(mask)));
        items.extend([
            Tag::STATE.enumeration(self.state(now) as u32),
            Tag::SENSITIVE.boolean(self.flag(A::SENSITIVE)),
            Tag::EXTRACTABLE.boolean(self.flag(A::EXTRACTABLE) || !self.row.class.is_resident()),
            Tag::ALWAYS_SENSITIVE.boolean(self.flag(A::ALWAYS_SENSITIVE)),
            Tag::NEVER_EXTRACTABLE.boolean(self.flag(A::NEVER_EXTRACTABLE)),
            Tag::OPERATION_POLICY_NAME.text(DEFAULT_POLICY),
            Tag::LEASE_TIME.with(Value::Interval(limits::KMIP_LEASE_SECONDS)),
            Tag::SHORT_UNIQUE_IDENTIFIER.bytes(&self.row.object.0.to_be_bytes()),
            Tag::KEY_FORMAT_TYPE.enumeration(key_block::format_of(self)),
        ]);
        items.extend(self.digest());
        items.extend(self.last_change(now).map(|date| Tag::LAST_CHANGE_DATE.date(date)));
        // A sensitive key is in tokens, which do not say what they are made of.
        items.extend((!self.flag(A::SENSITIVE)).then(|| Tag::PROTECTION_STORAGE_MASK.integer(SOFTWARE)));
        if self.row.class == ObjectClass::Certificate {
            let length = self.row.bytes(A::VALUE).and_then(|der| der.len().try_into().ok());
            items.extend(certificate_names::attributes(self.row.bytes(A::VALUE).unwrap_or_default()));
            items.push(Tag::CERTIFICATE_TYPE.enumeration(X509));
            items.extend(length.map(|length| Tag::CERTIFICATE_LENGTH.integer(length)));
        }
        if self.flag(A::LOCAL) {
            items.extend(self.date(Tag::INITIAL_DATE).map(|date| Tag::ORIGINAL_CREATION_DATE.date(date)));
            // Neither do tokens name their generator.
            items.push(Tag::RANDOM_NUMBER_GENERATOR.structure([Tag::RNG_ALGORITHM.enumeration(UNSPECIFIED)]));
        }
        items
    }

    /// The State also changes when a date has come.
    pub fn last_change(&self, now: i64) -> Option<i64> {
        let recorded =
            [Tag::LAST_CHANGE_DATE, Tag::INITIAL_DATE, Tag::COMPROMISE_DATE].map(|tag| self.date(tag));
        let planned = [Tag::ACTIVATION_DATE, Tag::DEACTIVATION_DATE]
            .map(|tag| self.date(tag).filter(|date| *date <= now));
        recorded.into_iter().chain(planned).max()?
    }
}
