//! The keys and mechanisms that depend on some of the members, in `join`, `status` and `check`.

use super::{CommandOutput, printable};
use keyraft_core::domain::MemberId;
use keyraft_core::limits::DEPENDENCY_EXAMPLES_MAX;
use keyraft_protocol::{Dependencies, Dependency, DependencyKind as Kind};
use std::collections::BTreeSet;

/// The dependencies, each with those of its members that serve.
pub struct DependencyView<'a> {
    rows: Vec<(&'a Dependency, Vec<MemberId>)>,
    importing: &'a [MemberId],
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
            let rotation = if row.kind == Kind::Mechanisms {
                ""
            } else {
                ". Without it, no rotation of the SMK can finish"
            };
            format!("{member} is the last member that can {verb} {what}: {names}{rotation}")
        };
        self.counted().filter(|(row, _)| row.members == [member]).map(|(row, _)| sentence(row)).collect()
    }

    /// What cannot be used or created while a member is stopped, one sentence each.
    pub(super) fn only_served_by(&self, member: MemberId) -> Vec<String> {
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
    pub(super) fn problems(&self, is_rotating: bool) -> Vec<String> {
        let problem = |row: &Dependency| {
            let verb = match row.kind {
                Kind::Keys => "use",
                Kind::Creation if is_rotating => "wrap",
                _ => return None,
            };
            let (what, names) = (counted_noun(row), examples(row.names.iter(), row.count));
            let rotation = if is_rotating { "the rotation cannot finish, because " } else { "" };
            Some(format!(
                "{rotation}no member can {verb} {what}: {names}. Add a member that can, or delete and purge such keys"
            ))
        };
        self.rows
            .iter()
            .filter(|(row, _)| row.members.is_empty())
            .filter_map(|(row, _)| problem(row))
            .collect()
    }

    fn uncertainty(&self) -> Option<String> {
        (!self.silent.is_empty()).then(|| {
            format!(
                "{} did not report in time, and may lack keys: see 'keyraft coverage'",
                super::names(&self.silent).join(", ")
            )
        })
    }

    /// Adds the notes to the output of a command that has no others.
    pub fn append_to(&self, mut output: CommandOutput) -> CommandOutput {
        let notes = self.notes();
        output.text.extend(notes.iter().map(|note| format!("\nnote: {note}")));
        output.with(Notes { notes }).with(DependencyFields::new(self))
    }

    pub(super) fn notes(&self) -> Vec<String> {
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
    pub(super) fn effect(&self) -> Option<String> {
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
    pub(super) fn members_to_spare(&self, kinds: &[Kind]) -> Option<usize> {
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
    format!("only {} can {verb} {what} ({spare}): {names}", super::names(&row.members).join(", "))
}

fn counted_noun(row: &Dependency) -> String {
    let noun = match row.kind {
        Kind::Keys => "key",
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

fields! {
    pub(crate) struct DependencyRow(row: &Dependency, serving: &[MemberId]) {
        kind: Kind = row.kind,
        count: usize = row.count,
        names: Vec<String> = row.names.clone(),
        members: Vec<String> = super::names(&row.members),
        members_to_spare: Option<usize> = serving.len().checked_sub(1),
    }
    struct Notes { notes: Vec<String> }
    pub(crate) struct DependencyFields(view: &DependencyView<'_>) {
        dependencies: Vec<DependencyRow> =
            view.rows.iter().map(|(row, serving)| DependencyRow::new(row, serving)).collect(),
        importing_members: Vec<String> = super::names(view.importing),
    }
}
