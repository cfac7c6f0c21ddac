//! Creates the objects of one name, unless the partition has them. A repeated import therefore continues the last one.

use super::source::{Plan, Source};
use crate::command::key::creation::{fingerprint_of_secret, has_value};
use crate::command::key::selection::ids_of;
use crate::command::prelude::*;
use crate::output::describe_object;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Fingerprint, ObjectClass};
use keyraft_protocol::{Condition, SecretBytes};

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

/// The outcome of each of the objects with this [name](Source::name).
pub(super) async fn transfer(
    objects: &Objects<'_>,
    name: &(A, Vec<u8>),
    sources: &[Source],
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
    let rival = existing.rows.iter().find(is_rival);
    let mut outcomes = Vec::new();
    for (source, found) in sources.iter().zip(found) {
        outcomes.push(match (&source.plan, found, rival) {
            (Err(reason), ..) => Outcome::Skipped(reason.clone()),
            (_, Some(outcome), _) => outcome,
            (_, None, Some(rival)) => Outcome::Skipped(format!(
                "its {} is in use by {}, which has another value or label: use another partition",
                name.0,
                describe_object(rival)
            )),
            (Ok(plan), None, None) => create(objects, plan, &mut condition).await?,
        });
    }
    Ok(outcomes)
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
            _ => Some(row.bytes(A::VALUE).unwrap_or_default() == value),
        })
    }
}
