//! The scope of a grant: the keys, rings and values of a partition that a client may use, and how.
//!
//! A scope only allows, so the order of its entries means nothing, and one more entry never takes anything away. It names
//! labels and not handles, because a ring gains versions, and a restored key gets another handle. Commands, files and
//! the library write an entry in the same way, such as `ring:orders=encrypt`. `engine/policy/src/scopes.rs` says what
//! each call needs.

use crate::domain::{ClientRole, RING_ID_PREFIX, listed};
use crate::limits::{SCOPE_ENTRIES_MAX, VALUE_NAME_MAX_BYTES};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// What an entry names. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum ScopeKind {
    /// The objects with a label, other than values.
    Key,
    /// All objects of a key ring.
    Ring,
    /// The values whose names have a prefix.
    Values,
}

/// What an entry allows. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum ScopeOperation {
    Encrypt,
    Decrypt,
    Sign,
    Verify,
    Wrap,
    Unwrap,
    Derive,
    /// The client may know the key's value: it reads it, gets it wrapped, or supplies it.
    Extract,
    /// The client creates, changes and deletes the key.
    Manage,
    Read,
    Write,
}

impl ScopeKind {
    /// The operations that an entry of this kind can have.
    pub fn operations(self) -> &'static [ScopeOperation] {
        use ScopeOperation::*;
        match self {
            Self::Key | Self::Ring => {
                &[Encrypt, Decrypt, Sign, Verify, Wrap, Unwrap, Derive, Extract, Manage]
            }
            Self::Values => &[Read, Write],
        }
    }
}

/// The operations for each name. A clone shares them, because every call of the client takes one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantScope(Arc<BTreeMap<(ScopeKind, String), BTreeSet<ScopeOperation>>>);

impl GrantScope {
    /// The entry that stands for the whole partition.
    pub const ALL: &str = "all";

    /// Reads entries. None if they are just [`Self::ALL`].
    ///
    /// # Errors
    /// What is wrong with one of them.
    pub fn parse(entries: &[impl AsRef<str>]) -> Result<Option<Self>, String> {
        if matches!(entries, [only] if only.as_ref() == Self::ALL) {
            return Ok(None);
        }
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in entries {
            let (subject, operations) = parse_entry(entry.as_ref())?;
            all.entry(subject).or_default().extend(operations);
        }
        let scope = Self(all.into());
        scope.check().map(|()| Some(scope))
    }

    /// Checks the sizes, and that each entry can match something.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=SCOPE_ENTRIES_MAX).contains(&self.0.len()) {
            return Err(format!(
                "a grant names 1 to {SCOPE_ENTRIES_MAX} keys, rings and prefixes: put more into a partition of their own"
            ));
        }
        for ((kind, name), operations) in self.0.iter() {
            // A label that is no UTF-8 is compared with the replacement character in it.
            let is_odd = |letter: char| letter.is_control() || letter == char::REPLACEMENT_CHARACTER;
            if name.len() > VALUE_NAME_MAX_BYTES || name.contains(is_odd) {
                return Err(format!(
                    "a name in a grant has at most {VALUE_NAME_MAX_BYTES} bytes, and no control characters"
                ));
            }
            let why = match kind {
                _ if operations.is_empty() || operations.iter().any(|it| !kind.operations().contains(it)) => {
                    &format!("its operations can be {}", listed(kind.operations()))
                }
                _ if name.ends_with('*') => {
                    "there are no wildcards, and only the names of values are prefixes"
                }
                ScopeKind::Key | ScopeKind::Ring if name.is_empty() => "it needs a name",
                ScopeKind::Key if name.starts_with(RING_ID_PREFIX) => "name the whole ring, as in ring:NAME",
                ScopeKind::Ring if name.contains('/') => "the name of a ring has no '/'",
                _ => continue,
            };
            return Err(format!("a grant cannot have '{kind}:{name}': {why}"));
        }
        Ok(())
    }

    /// Refuses a scope with operations that a client in this role could never use.
    ///
    /// # Errors
    /// What helps.
    pub fn check_role(&self, role: ClientRole) -> Result<(), &'static str> {
        if role == ClientRole::User && self.has_changes() {
            return Err(
                "'write' and 'manage' need the role officer, which the grant then limits to what it names",
            );
        }
        Ok(())
    }

    /// True if it allows an operation with the key, the ring or the value of this name.
    pub fn allows(&self, kind: ScopeKind, name: &str, operation: ScopeOperation) -> bool {
        self.matching(kind, name).any(|operations| operations.contains(&operation))
    }

    /// True if it allows any.
    pub fn names(&self, kind: ScopeKind, name: &str) -> bool {
        self.matching(kind, name).next().is_some()
    }

    fn matching(&self, kind: ScopeKind, name: &str) -> impl Iterator<Item = &BTreeSet<ScopeOperation>> {
        let is_match =
            move |own: &str| if kind == ScopeKind::Values { name.starts_with(own) } else { name == own };
        self.0.iter().filter(move |((of, own), _)| *of == kind && is_match(own)).map(|(_, all)| all)
    }

    /// The names or prefixes for which it has an operation.
    pub fn names_with(&self, operation: ScopeOperation) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(_, all)| all.contains(&operation)).map(|((_, name), _)| name.as_str())
    }

    /// True if it allows an operation with anything.
    pub fn has(&self, operation: ScopeOperation) -> bool {
        self.names_with(operation).next().is_some()
    }

    /// True if it allows a change of any object.
    pub fn has_changes(&self) -> bool {
        self.has(ScopeOperation::Manage) || self.has(ScopeOperation::Write)
    }

    /// True if `new` allows something that `old` does not. None is the whole partition.
    pub fn widens(old: Option<&Self>, new: Option<&Self>) -> bool {
        let lacks = |old: &Self, new: &Self| {
            new.0.iter().any(|((kind, name), all)| all.iter().any(|it| !old.allows(*kind, name, *it)))
        };
        old.is_some_and(|old| new.is_none_or(|new| lacks(old, new)))
    }

    /// Its entries, as [`Self::parse`] reads them.
    pub fn entries(&self) -> Vec<String> {
        let text =
            |all: &BTreeSet<ScopeOperation>| Vec::from_iter(all.iter().map(ToString::to_string)).join(",");
        self.0.iter().map(|((kind, name), all)| format!("{kind}:{name}={}", text(all))).collect()
    }

    /// What follows a role in a sentence.
    pub fn clause(scope: Option<&Self>) -> String {
        scope.map(|scope| format!(", only for {scope}")).unwrap_or_default()
    }
}

impl fmt::Display for GrantScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.entries().join(" "))
    }
}

/// A name can contain ':' and '=', so the first and the last of them divide the entry.
fn parse_entry(entry: &str) -> Result<((ScopeKind, String), Vec<ScopeOperation>), String> {
    let invalid = |why: String| format!("'{}' is no entry of a grant: {why}", crate::escape::line(entry));
    let parts = entry.split_once(':').and_then(|(word, rest)| {
        let kinds = [ScopeKind::Key, ScopeKind::Ring, ScopeKind::Values];
        Some((kinds.into_iter().find(|kind| kind.to_string() == word)?, rest.rsplit_once('=')?))
    });
    let (kind, (name, words)) = parts.ok_or_else(|| {
        invalid(
            "write key:LABEL=OPERATIONS, ring:NAME=OPERATIONS or values:PREFIX=OPERATIONS, or only 'all'"
                .into(),
        )
    })?;
    let operation = |word: &str| kind.operations().iter().copied().find(|it| it.to_string() == word);
    let operations = words.split(',').map(operation).collect::<Option<_>>();
    let unknown = || invalid(format!("its operations can be {}", listed(kind.operations())));
    Ok(((kind, name.into()), operations.ok_or_else(unknown)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(text: &str) -> Option<GrantScope> {
        GrantScope::parse(&Vec::from_iter(text.split(' '))).expect("is valid")
    }

    #[test]
    fn entries_are_merged_and_read_back() {
        let parsed = scope("values:=read ring:r=decrypt key:a:b=c=sign ring:r=encrypt").expect("is a scope");
        assert_eq!(parsed.to_string(), "key:a:b=c=sign ring:r=encrypt,decrypt values:=read");
        assert_eq!(GrantScope::parse(&parsed.entries()), Ok(Some(parsed)));
        assert_eq!(scope("all"), None);
    }

    #[test]
    fn entry_that_could_never_match_is_refused() {
        let long = format!("key:{}=sign", "a".repeat(VALUE_NAME_MAX_BYTES + 1));
        for (entries, why) in [
            ("key:a", "write key:LABEL"),
            ("keys:a=sign", "write key:LABEL"),
            ("all key:a=sign", "or only 'all'"),
            ("key:a=", "can be encrypt"),
            ("key:a=read", "can be encrypt"),
            ("values:a=sign", "can be read, write"),
            ("values:app/*=read", "no wildcards"),
            ("ring:=sign", "needs a name"),
            ("ring:a/v1=sign", "has no '/'"),
            ("key:key-ring/a=sign", "the whole ring"),
            ("key:a\n=sign", "control characters"),
            ("key:\u{fffd}=sign", "control characters"),
            (&long, "at most 256 bytes"),
        ] {
            let refusal = GrantScope::parse(&Vec::from_iter(entries.split(' '))).expect_err(entries);
            assert!(refusal.contains(why), "{entries}: {refusal}");
        }
        let keys = |count| GrantScope::parse(&Vec::from_iter((0..count).map(|at| format!("key:{at}=sign"))));
        assert_eq!(
            [0, SCOPE_ENTRIES_MAX, SCOPE_ENTRIES_MAX + 1].map(|it| keys(it).is_ok()),
            [false, true, false]
        );
    }

    #[test]
    fn scope_widens_if_it_allows_anything_new() {
        for (old, new, widens, narrows) in [
            ("all", "all", false, false),
            ("all", "values:=read,write", false, true),
            ("key:a=sign", "key:a=sign,verify", true, false),
            ("key:a=sign", "ring:a=sign", true, true),
            ("key:a=sign", "key:ab=sign", true, true),
            ("values:a/=read", "values:a/b=read", false, true),
            ("values:a/=read", "values:a/=read values:a/b=read", false, false),
            ("values:a/=read", "values:a/b=write", true, true),
        ] {
            let (a, b) = (scope(old), scope(new));
            let both = [(&a, &b), (&b, &a)].map(|(old, new)| GrantScope::widens(old.as_ref(), new.as_ref()));
            assert_eq!(both, [widens, narrows], "{old} to {new}");
        }
    }
}
