//! What the scope of a grant leaves of its role.
//!
//! A request about values has their names, so [`authorize`](crate::authorize) decides about it. A request about an object
//! has only a handle, so the rules of [`key_uses`](crate::key_uses) ask here once they have the object's label. The
//! answer is filtered again, by the labels in it. A permit without a scope passes each of these steps at its first line.
//!
//! The operations of a scope must not add up to one that it lacks. So:
//!
//! - A mechanism needs every operation that its caller could compute with it. Encrypting with an IV of the caller's
//!   choice decrypts, and raw RSA signs as well as it decrypts.
//! - Whoever knows a key's value can do everything with it. So reading, wrapping and importing a key need `extract`.
//! - A copy or a renamed key would no longer be under the entry of its original, so neither can be made.
//! - A session object has no entry. It is marked with the last narrowing of its creator's scope, and serves only a caller
//!   with that mark. So a copy from before a narrowing ends with it.

use crate::key_uses::KeyUsage;
use crate::key_values::{has_secret_value, remove_secret_parts};
use crate::names::{Claim, Origin};
use crate::{ObjectFlags, Permit};
use cryptoki_sys::*;
use keyraft_core::domain::ScopeOperation::{self, *};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, CKM_KEYRAFT_AES_GCM, GrantScope,
    LogIndex, Mechanism, ObjectClass, ParameterShape, Parameters, PartitionId, Principal, RING_ID_PREFIX,
    ScopeKind, SupportedMechanism,
};
use keyraft_core::escape;
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, NameRange, Persistence, SlotAnswer, SlotCall, SlotRequest, ValueAnswer,
    ValueCall, ValueEdit,
};
use keyraft_state::State;

/// With a shorter tag, a caller that may only decrypt could forge a ciphertext by trying.
const GCM_TAG_MIN_BITS: u64 = 96;

/// The scope of a caller in one state.
#[derive(Debug)]
pub(crate) struct Scope {
    entries: GrantScope,
    /// What its session objects are marked with.
    mark: LogIndex,
}

/// The entry that an object falls under.
type Subject<'a> = (ScopeKind, &'a str);

fn subject_of(object: &ObjectFlags) -> Subject<'_> {
    match ring_of(&object.label) {
        _ if object.is_value => (ScopeKind::Values, &object.label),
        Some(ring) => (ScopeKind::Ring, ring),
        None => (ScopeKind::Key, &object.label),
    }
}

/// The ring to which a label or an id belongs.
fn ring_of(name: &str) -> Option<&str> {
    name.strip_prefix(RING_ID_PREFIX)?.split('/').next()
}

fn ring_of_id(attributes: &Attributes) -> Option<&str> {
    let V::Bytes(id) = attributes.get(&A::ID)? else { return None };
    ring_of(str::from_utf8(id).ok()?)
}

/// The mark in the CKA_UNIQUE_ID of a session object, which no application can set. 0 if it has none.
pub(crate) fn mark_of(record: &AttributeRecord) -> LogIndex {
    let mark =
        str::from_utf8(record.bytes(A::UNIQUE_ID)).ok().and_then(|id| id.split_once('-')?.1.parse().ok());
    LogIndex(mark.unwrap_or(0))
}

fn refusal(code: u64, who: &Principal, what: impl std::fmt::Display) -> ApiError {
    let text = format!("the grant of {who} does not allow {what}: see 'keyraft client show {who}'");
    ApiError { is_outside_scope: true, ..ApiError::pkcs11(code, escape::line(&text)) }
}

/// The refusal names the entry that would allow the call.
fn lacks(code: u64, who: &Principal, (kind, name): Subject<'_>, operation: ScopeOperation) -> ApiError {
    refusal(code, who, format_args!("'{kind}:{name}={operation}'"))
}

fn hidden() -> ApiError {
    ApiError::pkcs11(CKR_OBJECT_HANDLE_INVALID, "there is no such object")
}

/// Ends a call that was decided before the caller's scope has changed. Its next attempt is decided anew.
pub(crate) fn check_unchanged(
    state: &State,
    (who, partition): (&Principal, PartitionId),
    decided: LogIndex,
) -> ApiResult<()> {
    if state.scoped_grant(who, partition).is_some_and(|grant| grant.changed > decided) {
        return Err(ApiError::new(
            FailureKind::Busy,
            format!("the grant of {who} has just changed: try again"),
        ));
    }
    Ok(())
}

fn operation_of(usage: KeyUsage) -> ScopeOperation {
    match usage {
        KeyUsage::Sign | KeyUsage::SignRecover => Sign,
        KeyUsage::Verify | KeyUsage::VerifyRecover => Verify,
        KeyUsage::Encrypt | KeyUsage::Encapsulate => Encrypt,
        KeyUsage::Decrypt | KeyUsage::Decapsulate => Decrypt,
        KeyUsage::Wrap => Wrap,
        KeyUsage::Unwrap => Unwrap,
        KeyUsage::Derive => Derive,
    }
}

/// What else a caller could compute if it had this operation with this mechanism.
fn implied_by(
    operation: ScopeOperation,
    mechanism: &Mechanism,
    row: &SupportedMechanism,
) -> &'static [ScopeOperation] {
    match (mechanism.number, operation, &mechanism.parameters) {
        (CKM_KEYRAFT_AES_GCM | CKM_AES_CMAC, ..) | (CKM_AES_CMAC_GENERAL, Sign, _) => &[],
        (CKM_AES_GCM, Decrypt, Parameters::Gcm { tag_bits: GCM_TAG_MIN_BITS.., .. }) => &[],
        (_, Wrap | Unwrap, Parameters::None) if row.key_type == CKK_AES => &[],
        // All other uses of AES give the block cipher for inputs of the caller's choice.
        (number, ..) if row.key_type == CKK_AES && number != CKM_AES_CMAC_GENERAL => &[Encrypt, Decrypt],
        // A MAC that can be verified in any length can be guessed byte by byte.
        (_, Verify, _) if matches!(row.parameter, ParameterShape::MacLength(_)) => &[Sign],
        // Whether the padding of PKCS#1 v1.5 is valid says enough to compute raw RSA (Bleichenbacher).
        (CKM_RSA_X_509, Sign | Decrypt, _) | (CKM_RSA_PKCS, Decrypt | Unwrap, _) => &[Sign, Decrypt],
        // The expansion alone is an HMAC with the key.
        (_, _, Parameters::Hkdf { extract: false, .. }) => &[Sign],
        _ => &[],
    }
}

impl Scope {
    pub fn of(state: &State, who: &Principal, partition: PartitionId) -> Option<Self> {
        let grant = state.scoped_grant(who, partition)?;
        Some(Self { entries: grant.scope.clone()?, mark: grant.narrowed })
    }

    fn allows(&self, object: &ObjectFlags, operation: ScopeOperation) -> bool {
        if !object.flags.is_set(A::TOKEN) {
            return object.scope_mark == self.mark;
        }
        let (kind, name) = subject_of(object);
        self.entries.allows(kind, name, operation)
    }

    /// A data object has no use but its content, so it is seen only together with that.
    fn shows(&self, object: &ObjectFlags) -> bool {
        match subject_of(object) {
            _ if !object.flags.is_set(A::TOKEN) => object.scope_mark == self.mark,
            (ScopeKind::Values, name) => self.reads(name),
            _ if object.class == ObjectClass::Data => self.allows(object, Extract),
            (kind, name) => self.entries.names(kind, name),
        }
    }

    fn reads(&self, name: &str) -> bool {
        self.entries.allows(ScopeKind::Values, name, Read)
    }

    /// A folder is also listed if it leads to a prefix that may be read.
    fn lists(&self, name: &str) -> bool {
        self.reads(name)
            || name.ends_with('/') && self.entries.names_with(Read).any(|own| own.starts_with(name))
    }

    /// Refuses what the request alone shows to be outside of the scope. No match has a wildcard, so a new request does not
    /// compile until it is listed here.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn check_call(&self, call: &SlotCall) -> ApiResult<()> {
        use SlotRequest as R;
        let refuse = |what: &str| Err(refusal(CKR_ACTION_PROHIBITED, &call.who, what));
        match &call.request {
            R::Info | R::Login { .. } | R::Renew | R::Partitions | R::Random { .. } => Ok(()),
            // A change there never passes the primary, which guards the names of other clients' objects.
            _ if call.is_to_member_slot() => refuse("the slot of a single member"),
            R::SetPin { .. } | R::InitPin { .. } | R::InitToken { .. } => {
                refuse("changing the PINs or emptying the token, which all clients of the partition share")
            }
            // Otherwise its caller would take the ring for absent, and try to create it.
            R::Find { template, .. } => match ring_of_id(template) {
                Some(ring) if !self.entries.names(ScopeKind::Ring, ring) => {
                    refuse(&format!("the key ring '{ring}'"))
                }
                _ => Ok(()),
            },
            R::Create { keep, .. } if *keep != Persistence::Session && !self.entries.has_changes() => {
                refuse("creating token objects")
            }
            R::Values(values) => self.check_values(&call.who, values),
            R::Create { .. } | R::SetAttributes { .. } | R::Destroy { .. } | R::Manage(_) => Ok(()),
            R::Read(_) | R::ReadValue(_) | R::ReadAhead { .. } | R::Reseal { .. } | R::AwaitMembers => Ok(()),
            R::Use { .. } | R::Stream { .. } | R::Wrap { .. } => Ok(()),
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn check_values(&self, who: &Principal, call: &ValueCall) -> ApiResult<()> {
        use ValueCall as C;
        let require = |is_allowed: bool, name: &str, operation| match is_allowed {
            true => Ok(()),
            false => Err(lacks(CKR_ACTION_PROHIBITED, who, (ScopeKind::Values, name), operation)),
        };
        let writes = |name: &str| self.entries.allows(ScopeKind::Values, name, Write);
        match call {
            // Whether a patch fits shows something of the content.
            C::Edit(_, name, ValueEdit::Patch { .. }) if writes(name) => {
                require(self.reads(name), name, Read)
            }
            C::Write { name, .. } | C::Edit(_, name, _) => require(writes(name), name, Write),
            C::Get { name, .. } | C::Versions { name, .. } | C::AwaitLock { name, .. } => {
                require(self.reads(name), name, Read)
            }
            C::Transact(_, all) => {
                require(self.entries.has(Write), "", Write)?;
                all.writes.iter().try_for_each(|(name, _)| require(writes(name), name, Write))?;
                // A condition shows whether a value exists and when it was written, as a write of it does.
                all.conditions
                    .iter()
                    .try_for_each(|(name, _)| require(self.reads(name) || writes(name), name, Read))
            }
            // A wider prefix shows the part that the caller may read.
            C::List { prefix, .. }
            | C::Changes { prefix, .. }
            | C::Names { prefix, .. }
            | C::Range { names: NameRange::Prefix(prefix), .. } => {
                let has_part = self.entries.names_with(Read).any(|own| own.starts_with(prefix.as_str()));
                require(has_part || self.reads(prefix), prefix, Read)
            }
            C::Range { names, .. } => require(self.entries.has(Read), names.start(), Read),
            // A lease is its creator's own, and ends for it with a narrowing.
            C::GrantLease(..) | C::RenewLease(_) | C::EndLease(..) => {
                require(self.entries.has(Write), "", Write)
            }
        }
    }

    /// Takes the value of a key out of its record. False if the caller may not see the object at all.
    fn withhold(&self, record: &mut AttributeRecord) -> bool {
        let object = ObjectFlags::of(record);
        if record.class.is_resident() && !self.allows(&object, Extract) && has_secret_value(record) {
            remove_secret_parts(record);
            // Programs such as Java cannot use a key whose attributes promise a value that they do not get.
            record.attributes.insert(A::SENSITIVE, V::Bool(true));
        }
        self.shows(&object)
    }

    /// Takes out of an answer what the scope does not show, whichever code has made it.
    pub fn restrict(&self, answer: &mut SlotAnswer) {
        match answer {
            SlotAnswer::Record(record) => {
                let is_shown = self.withhold(record);
                if !is_shown {
                    *answer = SlotAnswer::Done;
                }
            }
            SlotAnswer::Records(records) => records.retain_mut(|(_, record)| self.withhold(record)),
            SlotAnswer::Created(created) => {
                created.iter_mut().for_each(|new| _ = new.record.take_if(|record| !self.withhold(record)));
            }
            SlotAnswer::Values(ValueAnswer::Page(page)) => page.values.retain(|row| self.reads(&row.name)),
            SlotAnswer::Values(ValueAnswer::Names(page)) => page.names.retain(|name| self.lists(name)),
            SlotAnswer::Values(ValueAnswer::Changes(page)) => {
                page.changes.retain(|row| self.reads(&row.name))
            }
            _ => {}
        }
    }
}

impl Permit<'_> {
    /// True if the caller's grant names what it may use.
    pub fn is_scoped(&self) -> bool {
        self.scope.is_some()
    }

    /// False if the object does not exist for the caller.
    pub fn shows(&self, object: &ObjectFlags) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.shows(object))
    }

    /// True if a search may find the object. A match of a key's value would confirm a guess of it.
    pub fn finds(&self, object: &ObjectFlags, template: &Attributes) -> bool {
        let guesses =
            || object.class.is_resident() && template.keys().any(|attribute| attribute.is_secret_part());
        self.shows(object) && (self.allows(object, Extract) || !guesses())
    }

    /// True if a listing or a watch shows the value with this name.
    pub fn reads_value(&self, name: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.reads(name))
    }

    /// The same for a name or a folder in the answer to [`ValueCall::Names`].
    pub fn lists_name(&self, name: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.lists(name))
    }

    /// True unless the caller's scope lacks this operation with the object.
    pub fn allows(&self, object: &ObjectFlags, operation: ScopeOperation) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.allows(object, operation))
    }

    /// The record as a search may compare it. None if the object does not exist for the caller.
    pub fn searched_record(&self, mut record: AttributeRecord) -> Option<AttributeRecord> {
        self.scope.as_ref().is_none_or(|scope| scope.withhold(&mut record)).then_some(record)
    }

    /// The CKA_UNIQUE_ID of a new session object with this random name.
    pub fn marked_id(&self, name: String) -> String {
        match &self.scope {
            Some(scope) => format!("{name}-{}", scope.mark.0),
            None => name,
        }
    }

    /// What the template of a key needs that this key unwraps. Otherwise any ciphertext could be unwrapped and read.
    pub fn demands_of_unwrapping(&self, key: &AttributeRecord) -> Option<V> {
        (self.is_scoped() && !self.allows(&ObjectFlags::of(key), Decrypt))
            .then(|| V::Template([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))].into()))
    }

    /// Refuses an object that the caller cannot see, or with which it lacks the operation.
    pub(crate) fn require(
        &self,
        object: &ObjectFlags,
        operation: ScopeOperation,
        code: u64,
    ) -> ApiResult<()> {
        match self.allows(object, operation) {
            true => Ok(()),
            false if self.shows(object) => Err(lacks(code, self.who(), subject_of(object), operation)),
            false => Err(hidden()),
        }
    }

    pub(crate) fn check_shown(&self, object: &ObjectFlags) -> ApiResult<()> {
        if self.shows(object) { Ok(()) } else { Err(hidden()) }
    }

    /// Checks the use of a key with the call's mechanism.
    pub(crate) fn check_use(
        &self,
        key: &ObjectFlags,
        usage: KeyUsage,
        row: &SupportedMechanism,
    ) -> ApiResult<()> {
        if !self.is_scoped() {
            return Ok(());
        }
        let operation = operation_of(usage);
        self.require(key, operation, CKR_KEY_FUNCTION_NOT_PERMITTED)?;
        let mechanism = self.mechanism.ok_or_else(|| usage.unknown())?;
        let Some(other) = implied_by(operation, mechanism, row).iter().find(|it| !self.allows(key, **it))
        else {
            return Ok(());
        };
        // After this code, the module, the library and the KMIP port leave the IV to the member if they can.
        let (code, how) = match (mechanism.number, operation) {
            (CKM_AES_GCM, Encrypt) => (CKR_MECHANISM_PARAM_INVALID, " with an IV of its own choice"),
            _ => (CKR_MECHANISM_INVALID, ""),
        };
        Err(refusal(code, self.who(), format_args!("{}{how}, with which it could also {other}", row.name)))
    }

    /// Checks a change, a deletion or a copy, for which the object needs the attribute `permission`.
    pub(crate) fn check_touch(&self, object: &ObjectFlags, permission: A) -> ApiResult<()> {
        if self.is_scoped() && permission == A::COPYABLE && object.flags.is_set(A::TOKEN) {
            self.check_shown(object)?;
            return Err(refusal(CKR_ACTION_PROHIBITED, self.who(), "copying token objects"));
        }
        self.require(object, if object.is_value { Write } else { Manage }, CKR_ACTION_PROHIBITED)
    }

    /// Checks the attributes that a new or changed token object is about to have.
    ///
    /// # Errors
    /// ACTION_PROHIBITED.
    pub fn check_claim(&self, claim: Claim<'_>) -> ApiResult<()> {
        let Some(scope) = &self.scope else { return Ok(()) };
        let refuse = |what: &str| Err(refusal(CKR_ACTION_PROHIBITED, self.who(), what));
        let object = ObjectFlags::of(claim.record);
        let subject @ (kind, name) = subject_of(&object);
        let needed: &[ScopeOperation] = match claim.origin {
            Origin::Changed(before) if subject_of(&ObjectFlags::of(before)) != subject => {
                return refuse("renaming token objects");
            }
            _ if object.is_value => &[Write],
            _ if object.class == ObjectClass::Data => &[Manage, Extract],
            _ if object.class == ObjectClass::Certificate => &[Manage],
            Origin::Generated | Origin::WithVersion | Origin::Changed(_) => &[Manage],
            Origin::CopyOf(_) | Origin::Kept | Origin::Transferred | Origin::Elsewhere => &[Manage, Extract],
        };
        if let Some(operation) = needed.iter().find(|it| !scope.entries.allows(kind, name, **it)) {
            return Err(lacks(CKR_ACTION_PROHIBITED, self.who(), subject, *operation));
        }
        match ring_of_id(&claim.record.attributes).filter(|_| claim.takes(A::ID)) {
            Some(ring) if subject != (ScopeKind::Ring, ring) => {
                refuse("the id of a key ring for another object")
            }
            _ => Ok(()),
        }
    }

    /// Refuses an id that `holder` has, unless the caller manages that too. Applications select keys by their ids.
    ///
    /// # Errors
    /// ACTION_PROHIBITED.
    pub fn check_shared_id(&self, claim: Claim<'_>, holder: &ObjectFlags) -> ApiResult<()> {
        if self.allows(holder, Manage) || ring_of_id(&claim.record.attributes).is_some() {
            return Ok(());
        }
        Err(refusal(CKR_ACTION_PROHIBITED, self.who(), "an id that an object outside of that grant has"))
    }
}
