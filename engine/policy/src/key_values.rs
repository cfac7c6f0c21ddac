//! The values of keys in an answer of the virtual slot: which of them its caller gets, and which need an audit record.
//!
//! The member that the caller is connected to applies this to every answer, whichever member has made it. It looks at
//! the records in the answer, and not at the request that should have caused them, so a new request cannot
//! return a value unnoticed. Whether a caller is a KMIP client comes from its connection. A value that is removed is
//! also wiped, because the answer's memory is used again.

use crate::{Caller, Permit, key_owner};
use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Fingerprint, HmacHash, ObjectClass,
    ObjectId,
};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, InDoubt, KeyRef, Persistence, SlotAnswer, SlotRequest,
};
use zeroize::Zeroize;

/// What a request has to do with the values in its answer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// They are sent to the caller with the other attributes.
    Attributes,
    /// The caller has sent them itself.
    Import,
    /// KMIP's Get.
    Get,
    /// Another operation of KMIP, which does not pass them on to its client.
    Unused,
}

/// What is remembered of a request until its answer is there.
#[derive(Clone, Copy)]
pub struct ValueRequest {
    purpose: Purpose,
    /// The object that is read or changed.
    object: Option<ObjectId>,
    by_operator: bool,
    is_change: bool,
}

impl ValueRequest {
    /// None for a request that is no call to a slot.
    pub fn of(caller: &Caller, request: &ClientRequest) -> Option<Self> {
        let (request, by_operator, by_kmip) = match request {
            ClientRequest::Slot(call) => (&call.request, false, matches!(caller, Caller::Kmip(_))),
            ClientRequest::Operator(call) => (&call.request, true, false),
            _ => return None,
        };
        let purpose = match request {
            SlotRequest::ReadValue(_) if by_kmip => Purpose::Get,
            // A key with TTLV Encoding is unwrapped into a session object, which the port has to read.
            SlotRequest::Create { keep: Persistence::Session, by, .. } if by_kmip && !by.is_import() => {
                Purpose::Get
            }
            _ if by_kmip => Purpose::Unused,
            SlotRequest::Create { by, .. } if by.is_import() => Purpose::Import,
            _ => Purpose::Attributes,
        };
        let object = match request {
            SlotRequest::Read(object)
            | SlotRequest::ReadValue(object)
            | SlotRequest::ReadAhead { object, .. }
            | SlotRequest::SetAttributes { key: KeyRef::Object(object), .. } => Some(*object),
            _ => None,
        };
        Some(Self { purpose, object, by_operator, is_change: request.in_doubt() != InDoubt::Nothing })
    }

    /// The object that is read or changed.
    pub fn key(self) -> Option<KeyRef> {
        self.object.map(KeyRef::Object)
    }

    /// Removes the values that a caller with this certificate may not have, or does not need. Returns the keys whose
    /// values it learns from the rest. `add_digest` adds KMIP's Digest of a value that is about to be removed.
    ///
    /// # Errors
    /// It is a Get of another client's key.
    pub fn withhold(
        self,
        answer: &mut Answer,
        certificate: Option<Fingerprint>,
        add_digest: fn(&mut AttributeRecord),
    ) -> ApiResult<Vec<KeyRef>> {
        let mut released = Vec::new();
        for (key, record) in self.records(answer) {
            if self.withhold_in(record, certificate, add_digest)? {
                released.push(key);
            }
        }
        Ok(released)
    }

    /// The same for one record. True if the caller learns a value from it.
    fn withhold_in(
        self,
        record: &mut AttributeRecord,
        certificate: Option<Fingerprint>,
        add_digest: fn(&mut AttributeRecord),
    ) -> ApiResult<bool> {
        let permitted = key_owner::check_caller(record, certificate, CKR_ACTION_PROHIBITED);
        // A digest that is as good as the key comes from a Get, which is recorded.
        let is_as_key = record.algorithm.is_some_and(|kind| kind.equals_its_digest(HmacHash::Sha256));
        if permitted.is_ok() && self.purpose == Purpose::Unused && has_secret_value(record) && !is_as_key {
            add_digest(record);
        }
        if permitted.is_err() || self.purpose == Purpose::Unused {
            remove_secret_value(record);
        }
        match permitted {
            Err(refusal) if self.purpose == Purpose::Get => Err(refusal),
            // Programs such as Java cannot use a key whose attributes promise a value that they do not get.
            Err(_) if !self.by_operator => {
                record.attributes.extend([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))]);
                Ok(false)
            }
            _ => Ok(self.purpose != Purpose::Import && has_secret_value(record)),
        }
    }

    /// Keeps the values from the caller, because they cannot be recorded. A change has happened, so it is answered
    /// without them.
    ///
    /// # Errors
    /// `failure` for every other request, which another member can execute.
    pub fn without_record(self, answer: &mut Answer, failure: ApiError) -> ApiResult<()> {
        self.records(answer).into_iter().for_each(|(_, record)| remove_secret_value(record));
        if self.is_change { Ok(()) } else { Err(failure) }
    }

    /// The match has no wildcard, so a new kind of answer does not compile until it is listed here.
    fn records(self, answer: &mut Answer) -> Vec<(KeyRef, &mut AttributeRecord)> {
        let (Answer::Slot(reply) | Answer::Operator { reply, .. }) = answer else { return Vec::new() };
        match &mut reply.answer {
            // No object has the id 0.
            SlotAnswer::Record(record) => {
                vec![(KeyRef::Object(self.object.unwrap_or(ObjectId(0))), &mut **record)]
            }
            SlotAnswer::Records(records) => {
                records.iter_mut().map(|(object, record)| (KeyRef::Object(*object), record)).collect()
            }
            SlotAnswer::Created(created) => {
                created.iter_mut().filter_map(|new| Some((new.key.clone(), new.record.as_mut()?))).collect()
            }
            SlotAnswer::Done
            | SlotAnswer::Info(_)
            | SlotAnswer::Ticket(_)
            | SlotAnswer::Found { .. }
            | SlotAnswer::Output(_)
            | SlotAnswer::Stream(_)
            | SlotAnswer::Partitions(_)
            | SlotAnswer::Locks(_)
            | SlotAnswer::Fingerprints(_)
            | SlotAnswer::Deleted { .. }
            | SlotAnswer::Values(_)
            | SlotAnswer::SendSealed(_)
            | SlotAnswer::Resealed(_) => Vec::new(),
        }
    }
}

/// Makes a record what the KMIP port reads for a client with this certificate. A search that compared more would confirm
/// a guess of another client's key.
pub fn withhold_from_search(
    record: &mut AttributeRecord,
    certificate: Option<Fingerprint>,
    add_digest: fn(&mut AttributeRecord),
) {
    let read = ValueRequest { purpose: Purpose::Unused, object: None, by_operator: false, is_change: false };
    // Only a Get is refused.
    let _ = read.withhold_in(record, certificate, add_digest);
}

/// True if a record contains the value of a secret or private key, or of a private data object: KMIP's Secret Data.
pub fn has_secret_value(record: &AttributeRecord) -> bool {
    let is_secret =
        record.class.is_resident() || record.class == ObjectClass::Data && record.flag(A::PRIVATE);
    is_secret && record.attributes.keys().any(|a| a.is_secret_part() && !record.bytes(*a).is_empty())
}

/// False if a match would confirm an operator's guess of a secret, which a rule or its role may keep from it.
pub fn may_match(template: &Attributes, class: ObjectClass, permit: &Permit<'_>) -> bool {
    matches!(class, ObjectClass::Certificate | ObjectClass::PublicKey)
        || !permit.is_operator()
        || !template.keys().any(|attribute| attribute.is_secret_part())
}

/// Removes and wipes such a value.
pub fn remove_secret_value(record: &mut AttributeRecord) {
    if has_secret_value(record) {
        remove_secret_parts(record);
    }
}

pub(crate) fn remove_secret_parts(record: &mut AttributeRecord) {
    record.attributes.retain(|attribute, value| {
        if let (true, V::Bytes(bytes)) = (attribute.is_secret_part(), value) {
            bytes.zeroize();
        }
        !attribute.is_secret_part()
    });
}
