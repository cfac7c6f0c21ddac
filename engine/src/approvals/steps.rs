//! What a request asks for. The same command gives the same step each time that it is run, unless something has changed
//! that its approvers have relied on. Pure.

use crate::transport::{client_certificate, pki};
use data_encoding::HEXLOWER;
use keyraft_core::domain::{
    ApprovalStep, AttributeType, AttributeValue, Attributes, Certification, ClientId, Expiry, Fingerprint,
    GuardedAction as A, Mechanism, Name, ObjectClass, ObjectId, PartitionChange, PartitionId, Principal,
    RequestId, RingChange, UseKind, listed, pkcs11_names,
};
use keyraft_core::{codec, duration};
use keyraft_policy::key_owner;
use keyraft_protocol::{
    ApiError, ApiResult, CertificateSource, ClientRequest, CreateMethod, Enrollment, EnrollmentPurpose,
    FailureKind, Guarded, GuardedCall, KeyManagement, KeyRef, ManagementRequest, Persistence, SlotRequest,
    Transaction, ValuePut,
};
use keyraft_state::State;
use serde::Serialize;
use std::collections::BTreeSet;

/// A DigestInfo with SHA-512. Up to this length, what a private key signs is probably a hash, and is shown.
const SHOWN_INPUT_MAX_BYTES: usize = 83;

/// A digest with which no guess can be tested.
type KeyedDigest<'a> = &'a (dyn Fn(&[u8]) -> ApiResult<Fingerprint> + Sync);

/// None if it needs no approval in this state. `values` are the objects that a call about values affects, one for each
/// write of a transaction.
pub(super) fn step_of(
    state: &State,
    guarded: Guarded<'_>,
    values: &[Option<ObjectId>],
    keyed: KeyedDigest<'_>,
) -> ApiResult<Option<ApprovalStep>> {
    let is_stream = matches!(guarded, Guarded::Call(.., GuardedCall::Stream));
    let step = match guarded {
        Guarded::Action(action, detail) => {
            let detail = detail.or_else(|| circumstances(state, &action));
            ApprovalStep { action, detail, parameters: None }
        }
        Guarded::Certification(name, signing_request, purpose) => {
            let keeps_old = purpose == Certification::ReplaceClient { keep_old: true };
            let key = pki::request_fingerprint(signing_request).map_err(bad_request)?;
            let detail = keeps_old.then(|| "its earlier keys stay valid".into());
            ApprovalStep { action: A::of_certification(name.clone(), key, purpose), detail, parameters: None }
        }
        Guarded::Enrollment(enrollment) => of_enrollment(enrollment)?,
        Guarded::CompareAndSet(request) => {
            let (object, attributes) = (request.object, [(request.attribute, request.value.clone())].into());
            of_call(
                state,
                state.partitions().placement(object).partition,
                vec![object],
                GuardedCall::Modify(&attributes),
                keyed,
            )?
        }
        Guarded::Call(partition, objects, call) => of_call(state, partition, objects, call, keyed)?,
        Guarded::Value(..) if values.iter().all(Option::is_none) => return Ok(None),
        Guarded::Value(partition, _, call) => {
            let writes =
                if let GuardedCall::Transact(all) = call { Some(describe_writes(all, values)) } else { None };
            let step = of_call(state, partition, values.iter().flatten().copied().collect(), call, keyed)?;
            ApprovalStep { detail: writes.or(step.detail), ..step }
        }
        Guarded::AnyValues(partition) if state.is_guarded(partition) => {
            let text = "the partition has an approval rule, so an operator can neither watch its values nor list their \
                        contents: get them one by one, or use a client";
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        Guarded::AnyValues(_) => return Ok(None),
    };
    match state.needs_approval(&step.action) {
        true if is_stream => Err(ApiError::new(
            FailureKind::Refused,
            "this key needs approval, and data that is sent in parts cannot be approved: use less data, or a client",
        )),
        needs_approval => Ok(needs_approval.then_some(step)),
    }
}

/// What a name stands for now.
fn circumstances(state: &State, action: &A) -> Option<String> {
    match action {
        A::Partition(_, PartitionChange::Grant(client, _) | PartitionChange::GrantScope(client, ..)) => {
            describe_client(state, &client.application()?)
        }
        A::ResumeOperator(name) => {
            let (_, key) = state.access().operators().find(|(listed, _)| *listed == name)?;
            Some(format!("its TLS key is {key}"))
        }
        A::RemoveMember(member) => {
            state.member(*member).map(|row| format!("its name is '{}'", row.info.name))
        }
        A::SetRecoveryKeys(after) => {
            let before = state.recovery_fingerprints();
            let added =
                after.difference(&before).map(|key| match state.former_recovery_keys().contains(key) {
                    true => format!("{key} was REMOVED earlier, and gets all keys again"),
                    false => format!("{key} is new, and gets all keys"),
                });
            let removed = before.difference(after).map(|key| format!("{key} is removed"));
            Some(Vec::from_iter(added.chain(removed)).join("; "))
        }
        _ => None,
    }
}

/// One operator may be able to replace a client while others approve its grant.
fn describe_client(state: &State, name: &Name) -> Option<String> {
    let (key, login) = match state.requested_client(name) {
        Some((key, new)) => (key, new.login),
        None => (
            state.applications().key_of(name)?,
            state.access().login_method(&Principal::of_application(name)),
        ),
    };
    let keys = listed([key].iter().chain(state.clients().old_keys_of(name)));
    let mut text = match key.is_placeholder() {
        true => "the client has no TLS key".into(),
        false => format!("the client logs in by {login}, with the TLS key {keys}"),
    };
    let issuers = BTreeSet::from_iter(state.login_issuers(name).map(|issuer| &issuer.who));
    if !issuers.is_empty() {
        text += &format!(", and has access tokens or JWT bindings from {}", listed(issuers));
    }
    Some(text)
}

fn of_enrollment(Enrollment { name, purpose, source, used_by }: &Enrollment) -> ApiResult<ApprovalStep> {
    let key = match source {
        CertificateSource::Issue { public_key, .. } => Fingerprint::of(public_key),
        CertificateSource::Existing(der) => {
            client_certificate::describe(der, *used_by).map_err(bad_request)?.tls
        }
    };
    let (action, detail) = match purpose {
        EnrollmentPurpose::Add(new) => (A::AddClient(name.clone(), key, new.clone()), None),
        EnrollmentPurpose::Renew { overlap_seconds } => {
            let overlap = duration::format_seconds((*overlap_seconds).into());
            (A::ReplaceClient(name.clone(), key), Some(format!("its earlier keys stay valid for {overlap}")))
        }
    };
    Ok(ApprovalStep { action, detail, parameters: None })
}

fn of_call(
    state: &State,
    partition: PartitionId,
    objects: Vec<ObjectId>,
    call: GuardedCall<'_>,
    keyed: KeyedDigest<'_>,
) -> ApiResult<ApprovalStep> {
    let gone =
        || ApiError::new(FailureKind::NotFound, "the partition does not exist: see 'keyraft partition list'");
    let partition = state.partitions().get(partition).ok_or_else(gone)?;
    let (name, first) = (partition.name.clone(), objects.first().copied().unwrap_or_default());
    let kept = match partition.keep_deleted_seconds {
        0 => "only a backup can restore it".into(),
        seconds => format!("it can be restored for {}", duration::format_seconds(seconds)),
    };
    let (action, detail, parameters) = match call {
        GuardedCall::Delete => (A::Delete(name, objects), kept, None),
        GuardedCall::ForceDelete => (A::ForceDelete(name, objects), kept, None),
        GuardedCall::Stream => (A::Use(name, objects), String::new(), None),
        GuardedCall::Reveal => (A::Use(name, objects), "read its content".into(), None),
        GuardedCall::RevealVersion(version) => {
            (A::Use(name, objects), format!("read its version {version}"), None)
        }
        GuardedCall::Transact(all) => {
            (A::ChangeValues(name, objects), String::new(), Some(keyed(&encode(all)?)?))
        }
        GuardedCall::Edit(edit) => {
            let detail = format!("{} {}", edit.verb(), listed(edit.versions()));
            let detail = if edit.versions().is_empty() { edit.verb().into() } else { detail };
            (A::ChangeValues(name, objects), detail, Some(keyed(&encode(edit)?)?))
        }
        GuardedCall::EndLease => {
            (A::ChangeValues(name, objects), "end the lease, and keep no content".into(), None)
        }
        GuardedCall::Replace(data) => {
            let detail = format!("replace its content by {} bytes", data.len());
            (A::Modify(name, first), detail, Some(keyed(data)?))
        }
        GuardedCall::Modify(attributes) => match key_owner::released_to(attributes) {
            Some(client) => {
                (A::Modify(name, first), format!("release its value to the client '{client}'"), None)
            }
            None => (
                A::Modify(name, first),
                format!("set {}", describe_attributes(attributes)),
                Some(keyed(&encode(attributes)?)?),
            ),
        },
        GuardedCall::Use(kind, mechanism, data) => {
            let is_private = state.object(first).is_some_and(|row| row.class == ObjectClass::PrivateKey);
            let (detail, parameters) = describe_use(kind, mechanism, data, is_private, keyed)?;
            (A::Use(name, objects), detail, Some(parameters))
        }
        GuardedCall::Wrap(mechanism, key, wrapping) => {
            let [key_text, wrapping_text] = [key, wrapping].map(|key| match key {
                KeyRef::Object(object) => format!("object {object}"),
                KeyRef::Session { .. } => "a key of the requester's choice".into(),
            });
            let sessions = [key, wrapping]
                .map(|key| if let KeyRef::Session { name, .. } = key { Some(name) } else { None });
            let detail = format!("export {key_text}, wrapped with {wrapping_text}");
            (A::Use(name, objects), detail, Some(Fingerprint::of(&encode(&(mechanism, sessions))?)))
        }
        GuardedCall::Create(keep, by) => {
            (A::Use(name, objects), describe_creation(keep, by), Some(keyed(&encode(&(keep, by))?)?))
        }
    };
    Ok(ApprovalStep { action, detail: Some(detail), parameters })
}

fn describe_writes(transaction: &Transaction, objects: &[Option<ObjectId>]) -> String {
    listed(transaction.writes.iter().zip(objects).filter_map(|((_, put), object)| {
        let Some(ValuePut { data, expiry }) = put else {
            return object.map(|object| format!("delete object {object}"));
        };
        let until = match expiry {
            Expiry::Never => String::new(),
            Expiry::After(life_ms) => {
                format!(" that expire after {}", duration::format_seconds(life_ms / 1000))
            }
            Expiry::With(lease) => format!(" that end with the lease {lease}"),
        };
        let verb =
            object.map_or_else(|| "create a value of".into(), |object| format!("replace object {object} by"));
        Some(format!("{verb} {} bytes{until}", data.0.len()))
    }))
}

fn describe_use(
    kind: &UseKind,
    mechanism: &Mechanism,
    data: &[u8],
    is_private: bool,
    keyed: KeyedDigest<'_>,
) -> ApiResult<(String, Fingerprint)> {
    let input = format!("{} bytes with {}", data.len(), pkcs11_names::mechanism(mechanism.number));
    let (all, hash) = (encode(&(kind, mechanism, data))?, Fingerprint::of(data));
    Ok(match kind {
        // Each run has a new IV, so the mechanism's parameters are left out.
        UseKind::Encrypt => {
            (format!("encrypt {input} and any IV, which can also reveal an earlier plaintext"), keyed(data)?)
        }
        UseKind::Verify(_) | UseKind::VerifyRecover => (format!("verify {input}"), keyed(&all)?),
        UseKind::Decrypt => (format!("decrypt {input}. Their SHA-256 is {hash}"), Fingerprint::of(&all)),
        _ if is_private && data.len() <= SHOWN_INPUT_MAX_BYTES => {
            (format!("sign {input}. They are {}", HEXLOWER.encode(data)), Fingerprint::of(&all))
        }
        _ => (format!("sign {input}. Their SHA-256 is {hash}"), Fingerprint::of(&all)),
    })
}

fn describe_creation(keep: Persistence, by: &CreateMethod) -> String {
    let (verb, template) = match by {
        CreateMethod::Copy { template, .. } => ("copy it to", template),
        CreateMethod::Unwrap { template, .. } => ("unwrap", template),
        CreateMethod::Derive { template, .. } => ("derive", template),
        CreateMethod::Decapsulate { template, .. } => ("decapsulate", template),
        _ => ("create", &Attributes::new()),
    };
    let key =
        if keep == Persistence::Session { "a key that the requester can use freely" } else { "a new key" };
    format!("{verb} {key}, with {}", describe_attributes(template))
}

/// Other bytes than a label and an id may be secret.
fn describe_attributes(attributes: &Attributes) -> String {
    if let Some(change) = RingChange::of(attributes) {
        return format!("{change} for its whole key ring");
    }
    listed(attributes.iter().map(|(attribute, value)| match (*attribute, value) {
        (_, AttributeValue::Bool(flag)) => format!("{attribute}={flag}"),
        (_, AttributeValue::Number(number)) => format!("{attribute}={number}"),
        (AttributeType::LABEL, AttributeValue::Bytes(label)) => {
            format!("{attribute}='{}'", label.escape_ascii())
        }
        (AttributeType::ID, AttributeValue::Bytes(id)) => format!("{attribute}={}", HEXLOWER.encode(id)),
        _ => attribute.to_string(),
    }))
}

/// The id under which the log applies a guarded request at most once.
pub(super) fn id_of(request: &ClientRequest) -> Option<RequestId> {
    use {KeyManagement as K, ManagementRequest as M, SlotRequest as R};
    match request {
        ClientRequest::CompareAndSet(request) => Some(request.request),
        ClientRequest::Management(request) => match &**request {
            M::Change { id, .. } | M::Certify { id, .. } | M::Enroll(id, _) => Some(id.request),
            _ => None,
        },
        ClientRequest::Operator(call) => match &call.request {
            R::Destroy { change, .. }
            | R::SetAttributes { change, .. }
            | R::Create { change, keep: Persistence::Replicated | Persistence::Protected, .. }
            | R::Manage(K::Destroy(change, _) | K::ForceDestroy(change, _)) => Some(change.request),
            R::Values(call) => call.change().map(|change| change.request),
            _ => None,
        },
        _ => None,
    }
}

/// The deletion of a key has one request for each of its objects.
pub(super) fn command_of(request: &ClientRequest) -> Option<ClientId> {
    let ClientRequest::Operator(call) = request else { return None };
    id_of(request)
        .filter(|_| matches!(call.request, SlotRequest::Manage(_) | SlotRequest::Destroy { .. }))
        .map(|id| id.client)
}

fn encode(parameters: &impl Serialize) -> ApiResult<zeroize::Zeroizing<Vec<u8>>> {
    codec::encode_secret(parameters).map_err(bad_request)
}

fn bad_request(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::BadRequest, error)
}
