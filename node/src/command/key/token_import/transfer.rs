//! Creates the objects of one name, unless the partition has them. A repeated import therefore continues the last one.

use super::source::{Plan, Source};
use crate::command::key::existence::{Contents, Wanted, presence, with_label};
use crate::command::key::lookup::ids_of;
use crate::command::prelude::*;
use crate::output::describe_object;
use keyraft_core::domain::AttributeType as A;
use keyraft_protocol::Condition;
use std::collections::BTreeSet;

/// What became of an object.
pub(super) enum Outcome {
    Imported(ObjectRow),
    Present(ObjectRow),
    Skipped(String),
}

impl Outcome {
    pub fn row(&self) -> Option<&ObjectRow> {
        match self {
            Self::Imported(row) | Self::Present(row) => Some(row),
            Self::Skipped(_) => None,
        }
    }
}

/// The label and the CKA_ID of each object of a token.
pub(super) type Names<'a> = BTreeSet<[&'a [u8]; 2]>;

pub(super) fn names_of<'a>(sources: impl Iterator<Item = &'a Source>) -> Names<'a> {
    sources.map(|source| [A::LABEL, A::ID].map(|name| source.original.bytes(name))).collect()
}

/// The outcome of each of the objects with this [name](Source::name). With `own_names`, a key shares its label only with
/// other keys of its token.
pub(super) async fn transfer(
    objects: &Objects<'_>,
    name: &(A, Vec<u8>),
    sources: &[Source],
    own_names: Option<&Names<'_>>,
) -> Result<Vec<Outcome>> {
    let mut rows = Vec::new();
    if sources.iter().any(|source| source.plan.is_ok()) {
        rows = objects.list_with(name.0, &name.1).await?;
    }
    // An interrupted run may have a creation under way.
    let mut condition =
        Condition { unused: [name.clone()].into(), except: ids_of(&rows).into_iter().collect() };
    rows.retain(|row| name.0 == A::ID || row.bytes(A::ID).is_none());
    let contents = Contents::read(objects, &Vec::from_iter(&rows)).await?;
    let mut found = Vec::new();
    for source in sources {
        found.push(take_copy_of(objects, source, &mut rows, &contents).await?);
    }
    // Even a certificate of the token would confuse the programs that use the other key.
    let is_rival = |row: &&ObjectRow| {
        let mut missing = sources.iter().zip(&found).filter(|(it, found)| it.plan.is_ok() && found.is_none());
        !name.1.is_empty() && missing.any(|(source, _)| source.original.class() == Some(row.class))
    };
    let mut rival = rows.iter().find(is_rival).map(|row| {
        let (name, row) = (name.0, describe_object(row));
        format!("its {name} is in use by {row}, which has another value or label: use another partition")
    });
    if let Some(own_names) = own_names.filter(|_| rival.is_none()) {
        let missing = sources.iter().zip(&found).filter(|(_, found)| found.is_none());
        let keys = missing.filter_map(|(source, _)| source.wanted()).filter(|it| it.algorithm.is_some());
        rival = find_rival(objects, &Vec::from_iter(keys), own_names, &mut condition).await?;
    }
    let mut outcomes = Vec::new();
    for (source, found) in sources.iter().zip(found) {
        outcomes.push(match (&source.plan, found, &rival) {
            (Err(reason), ..) => Outcome::Skipped(reason.clone()),
            (_, Some(outcome), _) => outcome,
            (_, None, Some(rival)) => Outcome::Skipped(rival.clone()),
            (Ok(plan), None, None) => create(objects, plan, &mut condition).await?,
        });
    }
    Ok(outcomes)
}

/// Names a rival from elsewhere of one of these keys. Otherwise the condition then says that none has appeared.
async fn find_rival(
    objects: &Objects<'_>,
    keys: &[Wanted<'_>],
    own_names: &Names<'_>,
    condition: &mut Condition,
) -> Result<Option<String>> {
    for label in
        BTreeSet::from_iter(keys.iter().filter_map(|key| key.label).filter(|label| !label.is_empty()))
    {
        let rows = with_label(objects, label).await?;
        let is_own = |row: &ObjectRow| own_names.contains(&[label, row.bytes(A::ID).unwrap_or_default()]);
        if let Some(row) = keys.iter().flat_map(|key| presence(*key, &rows).rivals).find(|row| !is_own(row)) {
            let row = describe_object(row);
            return Ok(Some(format!(
                "its label is in use by {row}: use another partition, or add --allow-duplicate"
            )));
        }
        condition.unused.insert((A::LABEL, label.into()));
        condition.except.extend(ids_of(&rows));
    }
    Ok(None)
}

async fn create(objects: &Objects<'_>, plan: &Plan, condition: &mut Condition) -> Result<Outcome> {
    match objects.create_from_template(&plan.template.0, condition).await {
        Ok(Some(row)) => {
            condition.except.insert(row.object);
            Ok(Outcome::Imported(row))
        }
        Ok(None) => Err(CommandError::new(
            Exit::TryAgain,
            "another program is creating objects with the same names",
            "",
        )),
        Err(ApiError {
            kind: FailureKind::Refused | FailureKind::Unsupported | FailureKind::Pkcs11 { .. },
            message,
            ..
        }) => Ok(Outcome::Skipped(message)),
        Err(failure) => Err(failure.into()),
    }
}

/// Takes the copy of an object out of the `rows` that no other has matched yet. None if it is certainly missing. The owner
/// will delete the original, so equal names are not enough.
async fn take_copy_of(
    objects: &Objects<'_>,
    source: &Source,
    rows: &mut Vec<ObjectRow>,
    contents: &Contents,
) -> Result<Option<Outcome>> {
    let Some(wanted) = source.wanted() else { return Ok(None) };
    // An object that does not show its public key may still be the copy.
    let candidates = presence(Wanted { public_key: None, ..wanted }, rows).candidates;
    let (mut copy, mut doubt) = (None, None);
    for row in candidates.into_iter().filter(|row| source.has_description_of(row)) {
        match contents.is_equal(objects, row, source.original.bytes(A::VALUE), wanted.public_key).await? {
            Some(true) => {
                copy = Some(row.clone());
                break;
            }
            Some(false) => {}
            None => doubt = Some(describe_object(row)),
        }
    }
    let Some(copy) = copy else {
        return Ok(doubt.map(|name| {
            Outcome::Skipped(format!("{name} may be its copy, but the values cannot be compared"))
        }));
    };
    rows.retain(|row| row.object != copy.object);
    Ok(Some(Outcome::Present(copy)))
}
