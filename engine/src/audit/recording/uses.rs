//! Decides which uses are recorded, and notes once a day each key that signs. These notes, and not the history of the
//! settings, show later whether all signatures of a key were recorded, whatever was copied, moved or cut off.

use super::fingerprints::UnknownKey;
use super::requests::{called_partition, is_signature, slot_request};
use crate::audit::{AuditLog, Class, Outcome, Record, share};
use cryptoki_sys::CKM_RSA_X_509;
use keyraft_core::domain::{ObjectId, PartitionId, UseKind};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, CreateMethod, FailureKind, KeyRef, SlotRequest,
};
use std::collections::BTreeSet;

const KEY_IN_USE: &str = "key in use";
const DAY_MS: u64 = 86_400_000;

/// A call whose answer can be a signature.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Signing {
    /// None for all session objects.
    key: Option<ObjectId>,
    partition: PartitionId,
    has_hashes: bool,
}

impl Signing {
    pub fn of(partition: PartitionId, request: &SlotRequest, is_recorded: bool) -> Option<Self> {
        let SlotRequest::Use { key, kind, mechanism, .. } = request else { return None };
        // RSA without padding signs by decrypting. Its output may be a secret, so it is never hashed.
        let is_raw = *kind == UseKind::Decrypt && mechanism.number == CKM_RSA_X_509;
        let key = if let KeyRef::Object(object) = key { Some(*object) } else { None };
        (is_raw || is_signature(kind, mechanism)).then_some(Self {
            key,
            partition,
            has_hashes: is_recorded && !is_raw,
        })
    }
}

/// The keys that were noted today.
#[derive(Default)]
pub(crate) struct KeysInUse {
    until_ms: u64,
    noted: BTreeSet<Signing>,
}

/// What a record `key in use` says.
pub struct KeyInUse {
    /// The share of the records of its signatures.
    pub share: String,
    /// True if they have records with hashes.
    pub is_recorded: bool,
    /// Until when the key may have gone on signing without another such record.
    pub until_ms: u64,
}

impl KeyInUse {
    /// None for another record.
    pub fn of(record: &Record) -> Option<Self> {
        (record.action == KEY_IN_USE).then(|| Self {
            share: share_of(record.partition.as_deref()),
            is_recorded: record.details.get("audit_uses").is_some_and(|value| value == "true"),
            until_ms: end_of_day(record.time_ms),
        })
    }
}

pub(crate) fn end_of_day(time_ms: u64) -> u64 {
    (time_ms - time_ms % DAY_MS).saturating_add(DAY_MS)
}

/// The share of a partition as records show it.
pub(crate) fn share_of(partition: Option<&str>) -> String {
    let name = partition.unwrap_or(PartitionId::DEFAULT_NAME);
    if crate::audit::chain::kept::is_share(name) { name } else { share::OTHER }.into()
}

fn used_key(request: &SlotRequest) -> Option<&KeyRef> {
    match request {
        SlotRequest::Use { key, .. }
        | SlotRequest::Stream { key, .. }
        | SlotRequest::SetAttributes { key, .. } => Some(key),
        SlotRequest::Create { by, .. } => by.used_key(),
        _ => None,
    }
}

impl AuditLog {
    /// True if the group, the partition or the key wants this call recorded even if it changes nothing.
    pub(crate) fn records_use(&self, partition: PartitionId, request: &SlotRequest) -> bool {
        self.cx.state.read(|state| {
            let is_recorded = |key: &KeyRef| match key {
                KeyRef::Object(key) => state.records_uses_of(*key) || state.may_record_uses_of(*key),
                KeyRef::Session { name, .. } => name.is_recorded(),
            };
            state.options().audit_uses
                || state.records_uses_in(partition)
                || used_key(request).is_some_and(is_recorded)
        })
    }

    /// True if the key itself is set to record its uses.
    pub fn is_recorded_key(&self, key: &KeyRef) -> bool {
        match key {
            KeyRef::Object(key) => self.cx.state.read(|state| state.records_uses_of(*key)),
            KeyRef::Session { name, .. } => name.is_recorded(),
        }
    }

    /// True if the new object inherits that setting.
    pub fn copies_recorded_key(&self, by: &CreateMethod) -> bool {
        matches!(by, CreateMethod::Copy { of, .. } if self.is_recorded_key(of))
    }

    /// A caller can only take the space of a partition in which it has a role. None for the group's share.
    pub(crate) fn share_of_request(&self, request: &ClientRequest) -> Option<String> {
        if slot_request(request).is_none() && !matches!(request, ClientRequest::CompareAndSet(_)) {
            return None;
        }
        let partition = called_partition(request);
        Some(self.cx.state.read(|state| match request {
            ClientRequest::Slot(call) if state.role_in(&call.who, partition).is_none() => share::OTHER.into(),
            _ => share_of(state.partitions().shown(partition).as_deref()),
        }))
    }

    /// Notes the key of a signature. Withholds the signature if its records came too late for a member that stops or
    /// leaves, because a log that ends with `member stop` or `member leave` counts as complete.
    pub(crate) fn release_signature(
        &self,
        signing: Option<Signing>,
        result: ApiResult<Answer>,
    ) -> ApiResult<Answer> {
        let Some(signing) = signing.filter(|_| result.is_ok()) else { return result };
        let until_ms = end_of_day(self.cx.clock.unix().0);
        let is_noted = {
            let today = self.keys_in_use.read();
            today.until_ms == until_ms && today.noted.contains(&signing)
        };
        if !is_noted {
            self.note_key_in_use(signing, until_ms)?;
        }
        if signing.has_hashes { self.check_may_sign().and(result) } else { result }
    }

    fn check_may_sign(&self) -> ApiResult<()> {
        if self.is_leaving() {
            let text = format!("{} is leaving the group", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::Stopping, text));
        }
        self.check_open()
    }

    fn note_key_in_use(&self, signing: Signing, until_ms: u64) -> ApiResult<()> {
        let mut record = self.own(Record::new(KEY_IN_USE).with("audit_uses", signing.has_hashes));
        record.objects.extend(signing.key);
        (record.partition, record.share) =
            (self.shown_partition(signing.partition), Some(share::KEYS.into()));
        self.add_label(&mut record);
        self.add_fingerprint(&mut record);
        let position = self.enqueue_record(Class::Use, record);
        self.check_may_sign()?;
        let mut today = self.keys_in_use.write();
        if today.until_ms != until_ms || today.noted.len() >= limits::AUDIT_KEYS_MAX {
            *today = KeysInUse { until_ms, noted: BTreeSet::new() };
        }
        today.noted.extend(position.map(|_| signing));
        Ok(())
    }

    /// True if the fingerprint of this call's key has yet to be computed by the token.
    pub(crate) fn needs_token_for(&self, request: &SlotRequest) -> bool {
        matches!(used_key(request), Some(KeyRef::Object(key)) if self.fingerprints.needs_token(*key))
    }

    /// The fingerprint of the session object with which a call signs.
    pub(crate) fn session_fingerprint(&self, request: &SlotRequest) -> Result<Option<String>, UnknownKey> {
        match request {
            SlotRequest::Use { key: KeyRef::Session { name, sealed }, kind, mechanism, .. }
                if is_signature(kind, mechanism) =>
            {
                self.fingerprints.of_session(*name, sealed.as_deref())
            }
            _ => Ok(None),
        }
    }

    pub(crate) fn add_fingerprint(&self, record: &mut Record) {
        if record.fingerprint.is_none() {
            record.fingerprint = record.objects.first().and_then(|object| self.fingerprints.get(*object));
        }
    }

    /// The token only does this work for keys whose uses are recorded, and for callers that may use them.
    pub(crate) async fn add_secret_fingerprint(&self, class: Class, record: &mut Record) {
        if let (Some(&key), None, Outcome::Ok) = (record.objects.first(), &record.fingerprint, record.outcome)
            && (class == Class::Use || self.is_recorded_key(&KeyRef::Object(key)))
            && self.fingerprints.needs_token(key)
        {
            Box::pin(self.fingerprints.compute_in_token(key)).await;
            self.add_fingerprint(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptoki_sys::CKF_SIGN;
    use keyraft_core::domain::Mechanism;
    use keyraft_core::domain::{KeyAlgorithm, Parameters, SupportedMechanism};

    #[test]
    fn data_is_hashed_for_all_signatures_and_for_no_mac() {
        for row in SupportedMechanism::all().filter(|row| row.functions & CKF_SIGN != 0) {
            let mut mechanism = Mechanism::plain(row.number);
            if row.name.ends_with("_GENERAL") {
                mechanism.parameters = Parameters::Number(8);
            }
            let is_pair = KeyAlgorithm::of_type(row.key_type).is_some_and(KeyAlgorithm::is_pair);
            assert_eq!(is_signature(&UseKind::Sign, &mechanism), is_pair, "{}", row.name);
        }
    }
}
