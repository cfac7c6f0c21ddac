//! The TLS keys that were revoked, and the labels that keys have left. Both lists are bounded.
//!
//! Only envelopes contain labels, so the primary names them in an entry of its own, before the entry that deletes, moves
//! or renames the keys. If that change then fails, the record does no harm: it counts only while no key has the label.

use crate::{Applied, Author, Effects, State, malformed, shared};
use imbl::OrdMap;
use keyraft_core::domain::{
    Feature, Fingerprint, LabelDigest, LogIndex, ObjectId, PartitionId, Retired, Revoked,
};
use keyraft_core::limits::OBJECTS_PER_PARTITION_CHANGE_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The revoked TLS keys that a group remembers.
const RETIRED_TLS_KEYS_MAX: usize = 16_384;
/// The labels of keys that have left their partitions, as far as a group remembers them.
const RETIRED_LABELS_MAX: usize = 16_384;
/// A full list loses this many of its oldest rows at once, so that it is rarely searched for them.
const EVICTED_AT_ONCE: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retirements {
    #[serde(deserialize_with = "shared::map")]
    tls_keys: OrdMap<Fingerprint, (LogIndex, Revoked)>,
    #[serde(deserialize_with = "shared::map")]
    labels: OrdMap<LabelDigest, RetiredLabel>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RetiredLabel {
    object: ObjectId,
    index: LogIndex,
    /// The partition, and whether an operator has made the change. Only the source with the most rows loses any, so an
    /// application with many short-lived keys displaces neither other partitions nor the changes of operators.
    source: (PartitionId, bool),
}

impl Retirements {
    fn add_tls_key(&mut self, tls: Fingerprint, index: LogIndex) {
        let count = if self.tls_keys.contains_key(&tls) { Revoked::Again } else { Revoked::Once };
        self.tls_keys.insert(tls, (index, count));
        if self.tls_keys.len() > RETIRED_TLS_KEYS_MAX {
            for tls in oldest(self.tls_keys.iter().map(|(tls, (index, _))| (*index, *tls)).collect()) {
                self.tls_keys.remove(&tls);
            }
        }
    }

    fn add_label(&mut self, label: LabelDigest, row: RetiredLabel) {
        self.labels.insert(label, row);
        if self.labels.len() > RETIRED_LABELS_MAX {
            let mut sources = BTreeMap::<_, Vec<_>>::new();
            for (label, row) in &self.labels {
                sources.entry(row.source).or_default().push((row.index, *label));
            }
            for label in oldest(sources.into_values().max_by_key(Vec::len).unwrap_or_default()) {
                self.labels.remove(&label);
            }
        }
    }
}

/// The rows that make room. The newer half always stays.
fn oldest<T: Ord>(mut rows: Vec<(LogIndex, T)>) -> impl Iterator<Item = T> {
    rows.sort_unstable();
    rows.truncate(EVICTED_AT_ONCE.min(rows.len().div_ceil(2)));
    rows.into_iter().map(|(_, key)| key)
}

impl State {
    /// All that the group remembers.
    pub fn retired(&self) -> Retired {
        let Retirements { tls_keys, labels } = &self.retirements;
        Retired {
            tls_keys: tls_keys.iter().map(|(tls, (_, count))| (*tls, *count)).collect(),
            labels: labels.iter().map(|(label, row)| (*label, row.object)).collect(),
        }
    }

    pub(crate) fn is_retired_tls_key(&self, tls: Fingerprint) -> bool {
        self.retirements.tls_keys.contains_key(&tls)
    }

    pub(crate) fn retire_tls_keys(&mut self, keys: impl IntoIterator<Item = Fingerprint>) {
        if self.supports(Feature::Retirements) {
            keys.into_iter().for_each(|tls| self.retirements.add_tls_key(tls, self.applied));
        }
    }

    pub(crate) fn retire_labels(&mut self, author: &Author, labels: Vec<(LabelDigest, ObjectId)>) -> Applied {
        if labels.len() > OBJECTS_PER_PARTITION_CHANGE_MAX {
            return Err(malformed("too many labels are named in one entry"));
        }
        let source = (author.partition, author.who.is_operator());
        for (label, object) in labels {
            // A delayed entry must not displace the record of a later key.
            if self.content_in(author.partition, object).is_some() {
                self.retirements.add_label(label, RetiredLabel { object, index: self.applied, source });
            }
        }
        Ok(Effects::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::access::management::tests::command;
    use crate::tests::fixtures::{apply, group_at};
    use keyraft_core::codec::{decode, encode};
    use keyraft_core::domain::{Certification, ManagementChange as M, Name};

    fn key(number: usize) -> Fingerprint {
        Fingerprint::of(&number.to_be_bytes())
    }

    fn row(index: usize, source: (u32, bool)) -> RetiredLabel {
        let source = (PartitionId(source.0), source.1);
        RetiredLabel { object: ObjectId(7), index: LogIndex(index as u64), source }
    }

    #[test]
    fn every_end_of_a_tls_key_is_remembered_from_level_9_on() {
        for (feature, remembers) in [(Feature::Base, false), (Feature::Retirements, true)] {
            let mut state = group_at(feature.level());
            let name: Name = "web".parse().expect("is a name");
            let manage = |change| move |state: &State| command(state.applied().0, M::clone(&change));
            let replace = |number, purpose| manage(M::Certify(name.clone(), key(number), purpose));
            let renew = |number, keep_old| replace(number, Certification::ReplaceClient { keep_old });
            let add = |number| Command::AddClient { name: name.clone(), tls: key(number), host_config: None };
            let remove = |_: &State| Command::RemoveClient { name: name.clone() };
            let operator = Command::AddOperator { name: name.clone(), tls: key(7), is_read_only: false };
            type Step<'a> = (&'a dyn Fn(&State) -> Command, &'a [usize]);
            let steps: [Step<'_>; 11] = [
                (&|_| add(1), &[]),
                (&renew(2, true), &[]),
                (&manage(M::RevokeOldKeys(name.clone())), &[1]),
                (&renew(3, false), &[1, 2]),
                (&renew(4, true), &[1, 2]),
                (&remove, &[1, 2, 3, 4]),
                (&|_| add(4), &[1, 2, 3, 4]),
                (&remove, &[1, 2, 3, 4]),
                (&|_| operator.clone(), &[1, 2, 3, 4]),
                (&replace(8, Certification::ReplaceOperator), &[1, 2, 3, 4, 7]),
                (&manage(M::RemoveOperator(name.clone())), &[1, 2, 3, 4, 7, 8]),
            ];
            for (step, revoked) in steps {
                let command = step(&state);
                apply(&mut state, command);
                let found =
                    Vec::from_iter((0..9).filter(|it| state.retired().tls_keys.contains_key(&key(*it))));
                assert_eq!(found, if remembers { revoked } else { &[] });
            }
            let counts = [3, 4].map(|number| state.retired().tls_keys.get(&key(number)).copied());
            assert_eq!(counts, [Revoked::Once, Revoked::Again].map(|count| remembers.then_some(count)));
            let stored: State = decode(&encode(&state).expect("encodes"), 99_999).expect("decodes");
            assert_eq!(stored.retired(), state.retired());
        }
    }

    #[test]
    fn lists_are_bounded_and_an_application_displaces_only_its_own_partitions_labels() {
        let mut all = Retirements::default();
        all.add_label(LabelDigest(key(0)), row(0, (1, true)));
        all.add_label(LabelDigest(key(1)), row(1, (2, false)));
        let end = RETIRED_LABELS_MAX.max(RETIRED_TLS_KEYS_MAX) + 3;
        for number in 2..=end {
            all.add_label(LabelDigest(key(number)), row(number, (1, false)));
            all.add_tls_key(key(number), LogIndex(number as u64));
            assert!(all.labels.len() <= RETIRED_LABELS_MAX && all.tls_keys.len() <= RETIRED_TLS_KEYS_MAX);
        }
        assert_eq!(
            [0, 1, 2, end].map(|it| all.labels.contains_key(&LabelDigest(key(it)))),
            [true, true, false, true]
        );
        assert_eq!([2, end].map(|it| all.tls_keys.contains_key(&key(it))), [false, true]);
    }

    #[test]
    fn bytes_are_those_of_level_9() {
        let (mut all, label) = (Retirements::default(), LabelDigest(Fingerprint([6; 32])));
        all.add_tls_key(Fingerprint([5; 32]), LogIndex(3));
        all.add_label(label, row(4, (2, true)));
        assert_eq!(encode(&all), Ok([&[1, 1][..], &[5; 32], &[3, 0, 1], &[6; 32], &[7, 4, 2, 1]].concat()));
        let digest = LabelDigest::of(&"tls".parse().expect("is a name"), b"web");
        assert_eq!(digest.0, Fingerprint::of(b"tls/web"));
    }
}
