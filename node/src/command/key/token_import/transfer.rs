//! Creates the objects of one name, unless the partition has them. A repeated import therefore continues the last one.

use super::source::{Plan, Source};
use crate::command::key::creation::{fingerprint_of_secret, has_value};
use crate::command::key::selection::ids_of;
use crate::command::prelude::*;
use crate::output::describe_object;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Fingerprint, ObjectClass};
use keyraft_protocol::{Condition, SecretBytes};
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
        rows = objects.list(&[(name.0, V::Bytes(name.1.clone()))].into(), usize::MAX).await?.0;
    }
    // An interrupted run may have a creation under way.
    let mut condition =
        Condition { unused: [name.clone()].into(), except: ids_of(&rows).into_iter().collect() };
    rows.retain(|row| name.0 == A::ID || row.bytes(A::ID).is_none());
    let mut existing = Existing::new(objects, rows).await?;
    let mut found = Vec::new();
    for source in sources {
        found.push(existing.take_copy_of(objects, source).await?);
    }
    // Even a certificate of the token would confuse the programs that use the other key.
    let is_rival = |row: &&ObjectRow| {
        let mut missing = sources.iter().zip(&found).filter(|(it, found)| it.plan.is_ok() && found.is_none());
        !name.1.is_empty() && missing.any(|(source, _)| source.original.class() == Some(row.class))
    };
    let mut rival = existing.rows.iter().find(is_rival).map(|row| {
        let (name, row) = (name.0, describe_object(row));
        format!("its {name} is in use by {row}, which has another value or label: use another partition")
    });
    if let Some(own_names) = own_names.filter(|_| rival.is_none()) {
        let missing = sources.iter().zip(&found).filter(|(it, found)| it.plan.is_ok() && found.is_none());
        let keys = missing.map(|(source, _)| source).filter(|source| source.algorithm().is_some());
        let labels = keys.map(|source| source.original.bytes(A::LABEL)).filter(|label| !label.is_empty());
        rival = find_namesake(objects, labels.collect(), own_names, &mut condition).await?;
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

/// Names a key from elsewhere that has one of these labels. Otherwise the condition then says that none has appeared.
async fn find_namesake(
    objects: &Objects<'_>,
    labels: BTreeSet<&[u8]>,
    own_names: &Names<'_>,
    condition: &mut Condition,
) -> Result<Option<String>> {
    for label in labels {
        let (rows, _) = objects.list(&[(A::LABEL, V::Bytes(label.into()))].into(), usize::MAX).await?;
        let is_own = |row: &ObjectRow| own_names.contains(&[label, row.bytes(A::ID).unwrap_or_default()]);
        if let Some(row) = rows.iter().find(|row| row.algorithm.is_some() && !is_own(row)) {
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

/// The objects of the partition that no object of the token has matched yet.
struct Existing {
    rows: Vec<ObjectRow>,
    fingerprints: BTreeMap<ObjectId, Fingerprint>,
}

impl Existing {
    async fn new(objects: &Objects<'_>, rows: Vec<ObjectRow>) -> Result<Self> {
        let secrets = rows.iter().filter(|row| row.class == ObjectClass::SecretKey);
        let secrets = Vec::from_iter(secrets.map(|row| row.object));
        let all = objects.fingerprints(&secrets).await?.into_iter().zip(secrets);
        Ok(Self { rows, fingerprints: all.filter_map(|(it, id)| Some((id, it.value().ok()?))).collect() })
    }

    /// None if the object is certainly missing. The owner will delete the original, so equal names are not enough.
    async fn take_copy_of(&mut self, objects: &Objects<'_>, source: &Source) -> Result<Option<Outcome>> {
        let mut doubt = None;
        for (index, row) in self.rows.iter().enumerate().filter(|(_, row)| source.resembles(row)) {
            match self.is_equal(objects, source, row).await? {
                Some(true) => return Ok(Some(Outcome::Present(self.rows.remove(index)))),
                Some(false) => {}
                None => doubt = Some(describe_object(row)),
            }
        }
        Ok(doubt.map(|name| {
            Outcome::Skipped(format!("{name} may be its copy, but the values cannot be compared"))
        }))
    }

    async fn is_equal(
        &self,
        objects: &Objects<'_>,
        source: &Source,
        row: &ObjectRow,
    ) -> Result<Option<bool>> {
        let value = source.original.bytes(A::VALUE);
        Ok(match row.algorithm {
            Some(key) if key.is_pair() => {
                source.public_key().zip(row.bytes(A::PUBLIC_KEY_INFO)).map(|(ours, theirs)| ours == theirs)
            }
            Some(key) if row.bytes(A::VALUE).is_none() => {
                match fingerprint_of_secret(key, value).zip(self.fingerprints.get(&row.object)) {
                    Some((ours, theirs)) => Some(ours == *theirs),
                    None => {
                        has_value(objects, row, &NewObject::Key(key, SecretBytes(value.to_vec().into())))
                            .await?
                    }
                }
            }
            // An approval rule withholds it.
            None if row.class == ObjectClass::Data => row.bytes(A::VALUE).map(|shown| shown == value),
            _ => Some(row.bytes(A::VALUE).unwrap_or_default() == value),
        })
    }
}
