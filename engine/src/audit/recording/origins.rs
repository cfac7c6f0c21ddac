//! Which records show that a private key came into the group, or left it. The group's logs know nothing of its
//! signatures elsewhere.

use crate::audit::{AuditLog, Outcome, Record};
use keyraft_core::domain::{AttributeRecord, AttributeType, ObjectClass};
use keyraft_protocol::{AdoptionOutcome, Answer, KeyAdoptionAnswer, KeyRef, SlotAnswer};
use std::collections::BTreeSet;

const IMPORTED: &str = "imported";
/// A record has only the fingerprint of its first object, and a key can get another id later.
pub(crate) const FINGERPRINTS: &str = "fingerprints";
pub(crate) const ADOPT: &str = "key adopt";
/// The objects of these actions keep the attributes that say that they were generated in a token.
const TRANSFERS: [&str; 2] = ["key copy import", "backup restore"];

impl AuditLog {
    /// Notes whether a request that can import a private key has done so.
    pub(crate) fn add_origin(&self, record: &mut Record, answer: &Answer) {
        let is_imported =
            |key: &AttributeRecord| key.class == ObjectClass::PrivateKey && !key.flag(AttributeType::LOCAL);
        let imported = match answer {
            Answer::Slot(reply) | Answer::Operator { reply, .. } => {
                let SlotAnswer::Created(created) = &reply.answer else { return };
                // A session object may have been imported without a record.
                let is_from_session =
                    record.action == "copy" && record.details.contains_key("session_objects");
                if !is_from_session && !["create", "unwrap"].contains(&record.action.as_str()) {
                    return;
                }
                let mut stored = created.iter().filter(|created| matches!(created.key, KeyRef::Object(_)));
                stored.any(|created| created.record.as_ref().is_none_or(is_imported))
            }
            Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row)) => {
                row.class == ObjectClass::PrivateKey
                    && matches!(row.outcome, AdoptionOutcome::Adopted | AdoptionOutcome::MemberOnly(_))
            }
            _ if TRANSFERS.contains(&record.action.as_str()) => {
                let all = BTreeSet::from_iter(
                    record.objects.iter().filter_map(|object| self.fingerprints.get(*object)),
                );
                if all.len() > 1 {
                    record.set(FINGERPRINTS, Vec::from_iter(all).join(" "));
                }
                record.details.get("from_group") != Some(&self.names.0)
                    && self.cx.state.read(|state| {
                        // This member may not have applied the creation yet.
                        let mut rows = record.objects.iter().map(|object| state.object(*object));
                        rows.any(|row| row.is_none_or(|row| row.class == ObjectClass::PrivateKey))
                    })
            }
            _ => return,
        };
        record.set(IMPORTED, imported);
    }
}

/// True if the request may have brought a private key into the group.
pub(crate) fn is_import(record: &Record) -> bool {
    let action = record.action.as_str();
    match (record.outcome, record.details.get(IMPORTED)) {
        (Outcome::Ok, Some(imported)) => imported == "true",
        // Release 0.3.0 does not say what it has created, and a request without an answer may have created anything.
        (Outcome::Ok, None) if action == "create" => record.fingerprint.is_some(),
        (Outcome::Ok | Outcome::Unknown, _) => {
            ["create", "unwrap", ADOPT].contains(&action) || TRANSFERS.contains(&action)
        }
        (Outcome::Requested | Outcome::Refused | Outcome::Failed, _) => false,
    }
}

/// True if a caller has received the first key of the record, in any form.
pub(crate) fn is_export(record: &Record) -> bool {
    record.outcome == Outcome::Ok
        && ["wrap", "read-value", "key copy export"].contains(&record.action.as_str())
}
