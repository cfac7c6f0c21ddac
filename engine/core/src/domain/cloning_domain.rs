//! The public description of a cloning domain, which members have domains in common, and what the loss of one of them
//! would mean.

use super::MemberId;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Identifies a cloning domain without revealing its secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{name} ({:04x})", u16::from_be_bytes(*check))]
pub struct DomainId {
    pub name: String,
    /// A check value of its secret. It reveals a mistyped secret, and is too short to confirm a guessed one.
    pub check: [u8; 2],
}

/// The cloning domains of some members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DomainTable(pub BTreeMap<MemberId, Vec<DomainId>>);

impl DomainTable {
    /// The members that have one of these domains.
    pub fn sharing(&self, domains: &[DomainId]) -> impl Iterator<Item = MemberId> {
        let rows = self.0.iter().filter(move |(_, own)| own.iter().any(|domain| domains.contains(domain)));
        rows.map(|(member, _)| *member)
    }

    /// True if every member has one of these domains.
    pub fn all_share(&self, domains: &[DomainId]) -> bool {
        self.sharing(domains).count() == self.0.len()
    }

    /// The members that have no domain in common with any other.
    pub fn isolated(&self) -> Vec<MemberId> {
        let rows = self.0.iter().filter(|(_, own)| self.0.len() > 1 && self.sharing(own).count() == 1);
        rows.map(|(member, _)| *member).collect()
    }

    /// Messages for the operator. Empty if, after the loss of any one member, a candidate for primary is left that
    /// has a domain in common with all others.
    pub fn warnings(&self) -> Vec<String> {
        let remedy = "see 'keyraft domain list', and add a common one with 'keyraft domain add'";
        let isolated = self.isolated();
        if !isolated.is_empty() {
            let text =
                |member| format!("{member} has no cloning domain in common with another member: {remedy}");
            return isolated.into_iter().map(text).collect();
        }
        let is_needed = |lost: &&MemberId| {
            let mut rest = self.clone();
            rest.0.remove(*lost);
            !rest.0.is_empty() && !rest.0.values().any(|own| rest.all_share(own))
        };
        let needed: Vec<String> = self.0.keys().filter(is_needed).map(MemberId::to_string).collect();
        if needed.is_empty() {
            return Vec::new();
        }
        let lost = needed.join(" or ");
        vec![format!(
            "if {lost} is lost, no primary has a cloning domain in common with every member: {remedy}"
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Deserialize)]
    struct Vectors {
        cases: Vec<Case>,
    }

    #[derive(Debug, Deserialize)]
    struct Case {
        members: BTreeMap<String, Vec<String>>,
        warn: Option<bool>,
        refuse: Option<String>,
    }

    /// Each letter is a domain.
    fn ids(letters: &str) -> Vec<DomainId> {
        letters.chars().map(|name| DomainId { name: name.into(), check: [0; 2] }).collect()
    }

    fn table(members: &[&str]) -> DomainTable {
        DomainTable((1..).map(MemberId).zip(members.iter().copied().map(ids)).collect())
    }

    #[test]
    fn matches_domain_overlap_vectors() {
        let text = include_str!("../../vectors/domain_overlap.json");
        let vectors: Vectors = serde_json::from_str(text).expect("parses the vectors");
        assert!(vectors.cases.len() >= 5);
        for case in vectors.cases {
            let (mut group, mut refused) = (DomainTable::default(), None);
            for (id, (name, domains)) in (1..).zip(&case.members) {
                let domains = ids(&domains.concat());
                if id == 1 || group.sharing(&domains).count() > 0 {
                    group.0.insert(MemberId(id), domains);
                } else {
                    refused = Some(name.clone());
                }
            }
            assert_eq!(refused, case.refuse, "{case:?}");
            assert_eq!(!group.warnings().is_empty(), case.warn.unwrap_or(false), "{case:?}");
        }
    }

    #[test]
    fn warning_names_the_member_that_matters() {
        assert!(table(&["A", "AB", "B"]).warnings()[0].starts_with("if m2 is lost"));
        assert!(table(&["A", "A", "B"]).warnings()[0].starts_with("m3 has no cloning domain"));
        for safe in [&["A"][..], &["A", "AB", "AB", "B"], &["AB", "BC", "CA"]] {
            assert!(table(safe).warnings().is_empty(), "{safe:?}");
        }
    }
}
