//! The keys and mechanisms that depend on some of the members.

use super::finding::{Cause, Finding};
use super::{list, printable};
use keyraft_client::domain::MemberId;
use keyraft_client::limits::DEPENDENCY_EXAMPLES_MAX;
use keyraft_client::protocol::{Dependencies, Dependency, DependencyKind as Kind};
use std::collections::BTreeSet;

/// The dependencies, each with those of its members that serve.
pub struct DependencyView<'a> {
    pub rows: Vec<(&'a Dependency, Vec<MemberId>)>,
    pub importing: &'a [MemberId],
    /// The serving members of which it is not known which keys they lack.
    silent: Vec<MemberId>,
}

impl<'a> DependencyView<'a> {
    /// `serves` includes standby members, which execute what no active one can.
    pub fn new(all: &'a Dependencies, serves: impl Fn(MemberId) -> bool) -> Self {
        let serving =
            |row: &Dependency| row.members.iter().copied().filter(|member| serves(*member)).collect();
        Self {
            rows: all.rows.iter().map(|row| (row, serving(row))).collect(),
            importing: &all.importing,
            silent: all.silent.iter().copied().filter(|member| serves(*member)).collect(),
        }
    }

    /// What the group would lose with a member, one sentence each.
    pub fn lost_with(&self, member: MemberId) -> Vec<String> {
        let sentence = |row: &Dependency| {
            let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
            let verb = if row.kind == Kind::Creation { "wrap" } else { "use" };
            let rotation = if matches!(row.kind, Kind::Mechanisms | Kind::OwnKeys) {
                ""
            } else {
                ". Without it, no rotation of the SMK can finish"
            };
            format!("{member} is the last member that can {verb} {what}: {names}{rotation}")
        };
        self.counted().filter(|(row, _)| row.members == [member]).map(|(row, _)| sentence(row)).collect()
    }

    /// What cannot be used or created while a member is stopped, one sentence each.
    pub fn only_served_by(&self, member: MemberId) -> Vec<String> {
        let sentence = |row: &Dependency| {
            let verb = if row.kind == Kind::Creation { "create" } else { "use" };
            format!(
                "no other member can {verb} {} now: {}",
                counted_noun(row),
                examples(row.names.iter(), row.count)
            )
        };
        let rows = self.counted().filter(|(_, serving)| *serving == [member]);
        rows.map(|(row, _)| sentence(row)).chain(self.uncertainty()).collect()
    }

    /// The keys that no member holds, and those that hold up a rotation.
    pub fn problems(&self, is_rotating: bool) -> Vec<Finding> {
        let problem = |row: &Dependency| {
            let (verb, cause) = match row.kind {
                Kind::Keys => ("use", Cause::LostKeys),
                Kind::Creation if is_rotating => ("wrap", Cause::StalledRotation),
                _ => return None,
            };
            let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
            let rotation = if is_rotating { "the rotation cannot finish, because " } else { "" };
            let text = format!(
                "{rotation}no member can {verb} {what}: {names}. Add a member that can, or delete and purge such keys"
            );
            Some(cause.finding(None, text))
        };
        self.rows
            .iter()
            .filter(|(row, _)| row.members.is_empty())
            .filter_map(|(row, _)| problem(row))
            .collect()
    }

    /// Names the members that count as holders of keys only because they are silent.
    pub fn uncertainty(&self) -> Option<String> {
        (!self.silent.is_empty()).then(|| {
            format!(
                "{} did not report in time, and may lack keys: see 'keyraft coverage'",
                list(&self.silent)
            )
        })
    }

    pub fn notes(&self) -> Vec<String> {
        let (unused, needed): (Vec<_>, Vec<_>) =
            self.rows.iter().partition(|(row, _)| row.kind == Kind::Unused);
        let mut notes: Vec<_> = needed.into_iter().map(|(row, serving)| note(row, serving.len())).collect();
        let unused: BTreeSet<_> = unused.into_iter().flat_map(|(row, _)| &row.names).collect();
        if !unused.is_empty() {
            let names = examples(unused.iter().copied(), unused.len());
            notes.push(format!("not on every member, and not needed by any existing key: {names}"));
        }
        notes.extend(self.importing.iter().map(|member| {
            format!("{member} is an importing member: it uses key types that another member must create and rewrap")
        }));
        notes.extend(self.uncertainty());
        notes
    }

    /// What is lost now, or else what the loss of one member would take away.
    pub fn effect(&self) -> Option<String> {
        let Some((row, serving)) = self.counted().min_by_key(|(row, serving)| (serving.len(), row.kind))
        else {
            return self.uncertainty();
        };
        let (what, verb) = (counted_noun(row), if row.kind == Kind::Creation { "created" } else { "used" });
        match serving[..] {
            [] => Some(format!("{what} cannot be {verb} now")),
            [member] => Some(format!("if {member} fails, {what} cannot be {verb}")),
            _ => self.uncertainty(),
        }
    }

    /// How many more members may fail before something of these kinds is lost. None if nothing limits that.
    pub fn members_to_spare(&self, kinds: &[Kind]) -> Option<usize> {
        let rows = self.counted().filter(|(row, _)| kinds.contains(&row.kind));
        let unknown = (kinds.contains(&Kind::Keys) && !self.silent.is_empty()).then_some(0);
        rows.map(|(_, serving)| serving.len().saturating_sub(1)).chain(unknown).min()
    }

    /// The keys of a type that no member can create are still usable.
    fn counted(&self) -> impl Iterator<Item = &(&'a Dependency, Vec<MemberId>)> {
        self.rows
            .iter()
            .filter(|(row, _)| row.kind == Kind::Keys || row.kind != Kind::Unused && !row.members.is_empty())
    }
}

fn note(row: &Dependency, serving: usize) -> String {
    let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
    let verb = if row.kind == Kind::Creation { "create" } else { "use" };
    let spare = match serving {
        _ if row.members.is_empty() => return format!("no member can {verb} {what}: {names}"),
        0 => "none serves now".into(),
        1 => "none may fail".into(),
        more => format!("{} may fail", more - 1),
    };
    format!("only {} can {verb} {what} ({spare}): {names}", list(&row.members))
}

fn counted_noun(row: &Dependency) -> String {
    let noun = match row.kind {
        Kind::Keys => "key",
        Kind::OwnKeys => "member-only key",
        Kind::Mechanisms | Kind::Unused => "mechanism",
        Kind::Creation => "key type",
    };
    format!("{} {noun}{}", row.count, if row.count == 1 { "" } else { "s" })
}

fn examples<'a>(names: impl Iterator<Item = &'a String>, count: usize) -> String {
    let shown: Vec<_> = names.take(DEPENDENCY_EXAMPLES_MAX).map(|name| printable(name)).collect();
    match count.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
