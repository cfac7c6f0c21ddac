//! What the records show about a signature and its key. `audit find` searches the logs itself. For an operator that is
//! limited to partitions, the members do, and send an [`Excerpt`].

use crate::audit::recording::origins::{ADOPT, FINGERPRINTS, is_export, is_import};
use crate::audit::{Gap, GapKind, KeyInUse, Outcome, Record, share};
use keyraft_core::domain::{MemberId, ObjectId};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What is searched for, and what the records have shown so far.
#[derive(Default)]
pub struct Search {
    /// The values that `signature_sha256` can have.
    pub signatures: BTreeSet<String>,
    /// The same for `data_sha256`, if the data is known.
    pub data: Option<BTreeSet<String>>,
    /// None if any key counts.
    pub key: Option<ObjectId>,
    pub fingerprint: Option<String>,
    pub label: Option<String>,
    pub evidence: Evidence,
    /// The shares in which the key's signatures were recorded.
    shares: BTreeSet<String>,
    not_recorded_until: BTreeMap<(MemberId, String), u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Evidence {
    pub found: Vec<(MemberId, Record)>,
    /// The records that have only the signature or only the data, or are of another key.
    pub similar: Vec<Record>,
    /// When the key first left the group.
    pub exported_ms: Option<u64>,
    /// The first import of the key.
    imported_ms: Option<u64>,
    /// The last import that may have been of the key.
    unnamed_import_ms: Option<u64>,
    /// The first record of the key.
    seen_ms: Option<u64>,
}

/// What one log shows about a key of a limited operator.
#[derive(Serialize, Deserialize)]
pub struct Excerpt {
    pub evidence: Evidence,
    pub gaps: Vec<Gap>,
    /// The gap that lasts as long as the log's member does.
    pub open_gap: Option<GapKind>,
    /// The records that list the members.
    pub lists: Vec<Record>,
    pub is_intact: bool,
    /// True if another member holds its head.
    pub is_confirmed: bool,
    /// The former members whose logs the searching member has.
    pub former: Vec<MemberId>,
}

fn earliest(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    a.into_iter().chain(b).min()
}

impl Evidence {
    pub fn extend(&mut self, other: Self) {
        self.found.extend(other.found);
        self.similar.extend(other.similar);
        self.found.truncate(limits::AUDIT_FINDINGS_MAX);
        self.similar.truncate(limits::AUDIT_FINDINGS_MAX);
        self.exported_ms = earliest(self.exported_ms, other.exported_ms);
        self.imported_ms = earliest(self.imported_ms, other.imported_ms);
        self.unnamed_import_ms = self.unnamed_import_ms.max(other.unnamed_import_ms);
        self.seen_ms = earliest(self.seen_ms, other.seen_ms);
    }
}

impl Search {
    pub fn new(signatures: BTreeSet<String>, data: Option<BTreeSet<String>>) -> Self {
        Self { signatures, data, ..Self::default() }
    }

    /// Any client can put the name of a CA into a certificate, and sign it with a key of its own.
    pub fn is_of_key(&self, record: &Record) -> bool {
        match record.fingerprint {
            Some(_) if self.fingerprint.is_some() => record.fingerprint == self.fingerprint,
            _ => self.key.is_none() || record.objects.first() == self.key.as_ref(),
        }
    }

    pub fn has_signature(&self, record: &Record) -> bool {
        record.signature_sha256.as_ref().is_some_and(|hash| self.signatures.contains(hash))
    }

    pub fn add(&mut self, member: MemberId, record: &Record) {
        let mut shown = self.origin_in(record);
        if record.signature_sha256.is_some() {
            let has_data = self
                .data
                .as_ref()
                .map(|all| record.data_sha256.as_ref().is_some_and(|hash| all.contains(hash)));
            match (self.has_signature(record), has_data) {
                (true, None | Some(true)) if self.is_of_key(record) => {
                    shown.found.push((member, record.clone()))
                }
                (true, _) | (false, Some(true)) => shown.similar.push(record.clone()),
                (false, None | Some(false)) => {}
            }
        }
        self.evidence.extend(shown);
        let may_be_key = self.fingerprint.is_none()
            || record.fingerprint.is_none()
            || self.fingerprint == record.fingerprint;
        match KeyInUse::of(record).filter(|_| may_be_key) {
            Some(KeyInUse { share, is_recorded: true, .. }) => _ = self.shares.insert(share),
            Some(KeyInUse { share, until_ms, .. }) => {
                let until = self.not_recorded_until.entry((member, share)).or_default();
                *until = until_ms.max(*until);
            }
            None => {}
        }
    }

    fn origin_in(&self, record: &Record) -> Evidence {
        // The key may have signed elsewhere in the same millisecond.
        let time = Some(record.time_ms.saturating_add(1));
        let Some(key) = self.key else {
            return Evidence { unnamed_import_ms: time.filter(|_| is_import(record)), ..Evidence::default() };
        };
        let (is_first, is_named) = (self.is_of_key(record), record.objects.contains(&key));
        // The first key of these two is the one that unwraps, and the one that is wrapped.
        let is_imported = match record.action.as_str() {
            "unwrap" => record.objects.get(1) == Some(&key),
            _ => {
                let listed = record.details.get(FINGERPRINTS).zip(self.fingerprint.as_deref());
                is_first || is_named || listed.is_some_and(|(all, own)| all.contains(own))
            }
        };
        let is_exported = is_first || is_named && record.action != "wrap";
        // An adoption names its key only by the label.
        let is_adopted = record.action == ADOPT && record.label == self.label;
        Evidence {
            exported_ms: Some(record.time_ms).filter(|_| is_exported && is_export(record)),
            imported_ms: time.filter(|_| is_imported && is_import(record)),
            unnamed_import_ms: time.filter(|_| is_adopted && is_import(record)),
            seen_ms: time.filter(|_| (is_first || is_named) && record.outcome == Outcome::Ok),
            ..Evidence::default()
        }
    }

    /// The time before the key came into the group. `is_foreign` is true if its attributes say that it was imported.
    pub fn import_gap(&self, is_foreign: bool) -> Option<Gap> {
        let Evidence { imported_ms, unnamed_import_ms, seen_ms, .. } = self.evidence;
        let until = match self.key {
            None => Some(unnamed_import_ms?),
            Some(_) if is_foreign => imported_ms.or(earliest(unnamed_import_ms, seen_ms)),
            Some(_) => Some(imported_ms?),
        };
        Some(Gap::new(GapKind::Imported, None, until))
    }

    /// Leaves the gaps that could hide the record. Without a key, any share could hide an import.
    pub fn select_gaps(&self, gaps: &mut Vec<Gap>) {
        let matters = |name: &str| {
            [share::GROUP, share::KEYS, share::OVERFLOW].contains(&name)
                || self.shares.contains(name)
                || self.key.is_none() && name != share::OTHER
        };
        gaps.retain(|gap| gap.share.as_deref().is_none_or(matters));
        for ((member, share), until) in &self.not_recorded_until {
            let gap = Gap::new(GapKind::NotRecorded, Some(*member), Some(*until));
            gaps.push(Gap { share: Some(share.clone()), ..gap });
        }
    }

    /// What an operator of this partition may know. The key may have been in another partition, and a later partition can
    /// get the name of a deleted one, so only the records of the key itself are shown.
    pub(crate) fn restrict(mut self, partition: Option<&str>, gaps: &mut [Gap]) -> Evidence {
        let own = crate::audit::recording::uses::share_of(partition);
        gaps.iter_mut().for_each(|gap| _ = gap.share.take_if(|share| *share != own));
        let mut evidence = std::mem::take(&mut self.evidence);
        // Keys are adopted into the partition `default`, and an operator can give its own key any label.
        evidence.unnamed_import_ms.take_if(|_| partition.is_some());
        evidence.similar.retain(|record| self.is_of_key(record));
        for record in evidence.found.iter_mut().map(|(_, record)| record).chain(&mut evidence.similar) {
            let whole = std::mem::take(record);
            *record = if whole.partition.as_deref() == partition {
                // These fields count or name the records of all partitions.
                Record { seq: 0, request: None, share_heads: BTreeMap::new(), prev: String::new(), ..whole }
            } else {
                let Record { time_ms, member, action, fingerprint, data_sha256, signature_sha256, .. } =
                    whole;
                let (who, objects) = ("a caller in another partition".into(), Vec::from_iter(self.key));
                Record {
                    time_ms,
                    member,
                    who,
                    action,
                    objects,
                    fingerprint,
                    data_sha256,
                    signature_sha256,
                    ..Record::default()
                }
            };
        }
        evidence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: ObjectId = ObjectId(7);

    fn record(action: &str, objects: &[u64], fingerprint: Option<&str>) -> Record {
        let objects = objects.iter().copied().map(ObjectId).collect();
        Record { objects, fingerprint: fingerprint.map(String::from), ..Record::new(action) }
    }

    /// A record's time is ten times its number.
    fn search(key: Option<ObjectId>, records: &[Record]) -> Search {
        let (fingerprint, label) = (key.map(|_| "key".into()), key.map(|_| "root".into()));
        let mut search = Search { key, fingerprint, label, ..Search::new(["signature".into()].into(), None) };
        for (seq, record) in (1..).zip(records) {
            search.add(MemberId(1), &Record { seq, time_ms: 10 * seq, ..record.clone() });
        }
        search
    }

    #[test]
    fn every_way_into_the_group_leaves_a_gap_until_its_time() {
        let adoption = Record { label: Some("root".into()), ..Record::new(ADOPT) };
        for (import, is_foreign) in [
            (record("create", &[7], Some("key")), true),
            (record("create", &[3], Some("key")), true),
            (record("unwrap", &[2, 7], Some("other")), true),
            (adoption, true),
            (record("key copy import", &[7, 8], None), false),
            (record("backup restore", &[7], Some("key")), false),
            (record("backup restore", &[3, 4], Some("other")).with(FINGERPRINTS, "key other"), false),
        ] {
            for import in [import.clone(), import.with("imported", true)] {
                let records = [Record::new("login"), import, record("sign", &[7], Some("key"))];
                for key in [Some(KEY), None] {
                    let gap = search(key, &records).import_gap(is_foreign).expect("is a gap");
                    assert_eq!(gap.until_ms, Some(21), "{records:?}");
                }
            }
        }
        assert_eq!(search(Some(KEY), &[]).import_gap(true).map(|gap| gap.until_ms), Some(None));
    }

    #[test]
    fn generated_key_has_no_such_gap_and_its_export_is_known() {
        let records = [
            record("generate", &[7, 8], Some("key")),
            record("unwrap", &[7, 9], Some("key")).with("imported", false),
            record("wrap", &[9, 7], None),
            record("backup restore", &[7], Some("key")).with("imported", false),
            Record { outcome: Outcome::Refused, ..record("wrap", &[7, 9], Some("key")) },
            record("key copy export", &[7, 8], Some("key")),
        ];
        assert_eq!([Some(KEY), None].map(|key| search(key, &records).import_gap(false)), [None, None]);
        assert_eq!(search(Some(KEY), &records).evidence.exported_ms, Some(60));
    }

    #[test]
    fn limited_operator_gets_nothing_of_other_partitions() {
        let signed = |partition: &str, fingerprint| Record {
            who: format!("client:{partition}"),
            partition: Some(partition.into()),
            label: Some(partition.into()),
            signature_sha256: Some("signature".into()),
            share_heads: [("secret".into(), String::new())].into(),
            ..record("sign", &[3], Some(fingerprint))
        };
        let records = [signed("ca", "key"), signed("secret", "key"), signed("secret", "other")];
        let mut gaps = ["ca", "secret"]
            .map(|share| Gap { share: Some(share.into()), ..Gap::new(GapKind::Lost, None, None) });
        let evidence = search(Some(KEY), &records).restrict(Some("ca"), &mut gaps);
        let text = serde_json::to_string(&(&evidence, &gaps)).expect("encodes");
        assert!(text.contains("client:ca") && !text.contains("secret"), "{text}");
        assert_eq!(
            (evidence.found.len(), evidence.similar.len(), gaps[0].share.as_deref()),
            (2, 0, Some("ca"))
        );
    }
}
