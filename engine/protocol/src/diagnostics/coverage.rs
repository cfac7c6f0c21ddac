//! Which members have which objects, and the search for objects by name.

use std::fmt;

use keyraft_core::domain::{Feature, KeyLock, MemberId, Name, ObjectClass, ObjectId, listed};
use serde::{Deserialize, Serialize};

use crate::RequestInfo;
use crate::declaration::{diagnostic, listing};

/// An object in `coverage`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageRow {
    pub object: ObjectId,
    pub class: ObjectClass,
    pub label: String,
    /// One cell per member.
    pub members: Vec<CoverageCell>,
}

/// The state of an object on a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageCell {
    pub member: MemberId,
    /// The state of the object on it.
    pub state: CoverageState,
}

/// The state of an object on a member. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CoverageState {
    /// It is in the token, or only exists as a record.
    Present,
    /// It has not been imported yet.
    Pending,
    /// The member does not support it.
    Excluded { why: String },
    /// The import failed.
    Failed {
        why: String,
        /// The number of attempts.
        tries: u32,
    },
    /// The member or its token did not answer.
    Unknown,
}

impl CoverageState {
    /// True if the member is known to lack the object.
    pub fn is_missing(&self) -> bool {
        !matches!(self, Self::Present | Self::Unknown)
    }
}

impl fmt::Display for CoverageState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present => f.write_str("present"),
            Self::Pending => f.write_str("pending"),
            Self::Excluded { why } => write!(f, "excluded: {why}"),
            Self::Failed { why, tries } => write!(f, "failed {tries} times: {why}"),
            Self::Unknown => f.write_str("no answer"),
        }
    }
}

/// The objects that are not on every member, as release 0.3.0 asks for them and answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageGaps {
    /// The first of them, each with only the members that lack it.
    pub rows: Vec<CoverageRow>,
    /// The number of all of them.
    pub total: u64,
    /// Members that did not answer. Only the objects that they do not support are counted.
    pub silent: Vec<MemberId>,
}

/// Which objects to find. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectQuery {
    /// Those that a member is known to lack.
    Gaps,
    /// Those whose name, or a later word of it, begins with a text, in any case. All names begin with an empty one.
    Named { text: String, partition: Option<Name> },
}

impl ObjectQuery {
    pub(crate) fn info(&self) -> RequestInfo<'static> {
        let info = match self {
            Self::Gaps => diagnostic(Feature::ObjectSearches),
            // An isolated member may have missed the removal of an operator, so those with a certificate need a quorum.
            Self::Named { .. } => listing(Feature::ObjectSearches),
        };
        // The member asks the others nothing that release 0.3.0 lacks.
        RequestInfo { works_during_upgrade: true, ..info }
    }
}

/// The first objects that a query has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundObjects {
    pub rows: Vec<FoundObject>,
    /// True if there are further ones.
    pub more: bool,
    /// About all objects of the group, whatever the query is. An operator of some partitions gets no counts.
    pub summary: CoverageSummary,
}

/// An object, or in a search a whole key ring. It has no attribute that could be secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundObject {
    /// For a key ring, that of its newest version.
    pub object: ObjectId,
    pub class: ObjectClass,
    /// The beginning of its label, or the name of the key ring.
    pub name: String,
    /// None for a member-only key, and from a member of release 0.3.0.
    pub partition: Option<Name>,
    /// Such as `EC P-256 private key`, `value` or `key ring with 3 versions`.
    pub kind: String,
    pub protection: Protection,
    /// One cell per member. A member has a key ring if it has all versions that were checked.
    pub members: Vec<CoverageCell>,
}

impl From<CoverageRow> for FoundObject {
    fn from(CoverageRow { object, class, label, members }: CoverageRow) -> Self {
        let (kind, protection) = (Self::kind_of(class).into(), Protection::default());
        Self { object, class, name: label, partition: None, kind, protection, members }
    }
}

impl FoundObject {
    /// The kind of an object of which only the class is known.
    pub fn kind_of(class: ObjectClass) -> &'static str {
        match class {
            ObjectClass::Data => "data object",
            ObjectClass::Certificate => "certificate",
            ObjectClass::PublicKey => "public key",
            ObjectClass::PrivateKey => "private key",
            ObjectClass::SecretKey => "secret key",
        }
    }
}

/// What keeps an object from being lost or taken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// True if it cannot be changed, and is deleted only by force.
    pub is_protected: bool,
    /// True if an approval rule covers its partition.
    pub needs_approval: bool,
    /// None unless it is a secret or private key of a locked group.
    pub lock: Option<KeyLock>,
    /// CKA_EXTRACTABLE. None unless it is a secret or private key.
    pub is_extractable: Option<bool>,
    /// True for an extractable key that is not sensitive, so that applications can read its value.
    pub is_readable: bool,
}

impl Protection {
    /// What applies, such as `protected` and `not extractable`.
    pub fn words(&self) -> Vec<&'static str> {
        let lock = self.lock.map(|lock| match lock {
            KeyLock::Locked => "locked",
            KeyLock::WasUnlocked => "locked, but was unlocked",
            KeyLock::Unlocked(_) => "not locked",
        });
        let extraction = self.is_extractable.map(|is_extractable| match is_extractable {
            true if self.is_readable => "readable",
            true => "extractable",
            false => "not extractable",
        });
        let rule = self.needs_approval.then_some("approval rule");
        [self.is_protected.then_some("protected"), rule, lock, extraction].into_iter().flatten().collect()
    }
}

/// How many objects are on every member. Its text is the sentence that all views show. Objects that are still being
/// created do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageSummary {
    /// Those that every member has confirmed.
    pub complete: u64,
    /// Those that a member is known to lack.
    pub missing: u64,
    /// The others, which no member is known to lack.
    pub unknown: u64,
    /// Those of the unknown ones that the answering member has not read yet, or for which no member has answered.
    pub unread: u64,
    /// The member-only keys among all of these.
    pub member_only: u64,
    /// The members that did not answer, or whose tokens do not.
    pub silent: Vec<MemberId>,
    /// The member that has answered, if it has no quorum or is still reading its objects.
    pub outdated: Option<MemberId>,
}

impl CoverageSummary {
    /// The number of all objects.
    pub fn objects(&self) -> u64 {
        self.complete + self.missing + self.unknown
    }
}

impl fmt::Display for CoverageSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, silent) = (self.objects(), listed(&self.silent));
        let verb = |count| if count == 1 { "is" } else { "are" };
        match self.unknown.saturating_sub(self.unread) {
            0 => write!(f, "{} of {all} objects are on every member", self.complete)?,
            count => write!(f, "{count} of {all} objects are on every member that answers")?,
        }
        if self.unread > 0 {
            write!(f, ", {} {} not checked yet", self.unread, verb(self.unread))?;
        }
        if self.missing > 0 {
            write!(f, ", and {} {} missing on a member", self.missing, verb(self.missing))?;
        }
        if !self.silent.is_empty() {
            write!(f, ". What is on {silent} is not known: no answer from the member or its token")?;
        }
        if self.member_only > 0 {
            write!(
                f,
                ". Member-only keys, which are neither replicated nor in backups: {}",
                self.member_only
            )?;
        }
        match self.outdated {
            Some(member) => write!(f, ". This may be outdated: {member} has no quorum, or is catching up"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_objects_are_neither_present_nor_missing() {
        let none = CoverageSummary::default;
        assert_eq!(
            CoverageSummary { complete: 3, ..none() }.to_string(),
            "3 of 3 objects are on every member"
        );
        assert_eq!(
            CoverageSummary { unknown: 2, missing: 1, silent: vec![MemberId(3)], ..none() }.to_string(),
            "2 of 3 objects are on every member that answers, and 1 is missing on a member. What is on m3 is not \
             known: no answer from the member or its token"
        );
        assert_eq!(
            CoverageSummary { unknown: 2, unread: 2, outdated: Some(MemberId(1)), ..none() }.to_string(),
            "0 of 2 objects are on every member, 2 are not checked yet. This may be outdated: m1 has no quorum, or \
             is catching up"
        );
    }
}
