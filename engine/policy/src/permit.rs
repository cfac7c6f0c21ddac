//! The decision about a call, as a value.
//!
//! The functions that carry out a call to a slot take a [`Permit`], and only [`authorize`] makes one. So no path can
//! skip a check, and a check that is added here holds on the calling thread as well as on the async runtime:
//!
//! ```compile_fail,E0451
//! use keyraft_policy::Permit;
//! fn log_in(permit: Permit<'_>) -> Permit<'_> {
//!     Permit { role: Some(keyraft_core::domain::Role::User), ..permit }
//! }
//! ```
//!
//! All checks read one state, and the permit keeps what they have found. It says nothing about later states: a key can
//! be deleted or a grant revoked while the token works, so the result is checked again before it is returned. A ticket
//! can only be verified with the envelope keys, which this crate must not have. The member passes that check as a
//! function, so that it runs in its place in the order, and not for a caller that is refused before.

use crate::partition_rules::PartitionAccess;
use crate::scopes::Scope;
use crate::senders::check_sender;
use crate::{Caller, ObjectFlags, usages};
use cryptoki_sys::{CKR_MECHANISM_INVALID, CKR_USER_NOT_LOGGED_IN};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, ClientRole, ContentKey, Fingerprint, LogIndex,
    LoginForChanges, LoginMethod, Mechanism, MemberId, ObjectId, PartitionId, Principal, Role,
    ScopeOperation, SupportedMechanism,
};
use keyraft_protocol::{
    ApiError, ApiResult, InDoubt, KeyRef, Senders, SlotAnswer, SlotCall, SlotRequest, Ticket,
};
use keyraft_state::{Author, Authorship, Command, ObjectChange, RequestContext, State};
use std::borrow::Cow;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// What a caller wants to do with objects.
#[derive(Clone, Copy)]
pub enum Action<'a> {
    /// A call to a slot, with the name that [`admit`](crate::admit) has written into it.
    Call(&'a SlotCall),
    /// An operator's adoption, copy, restore or compare-and-set in this partition.
    Manage(PartitionId),
}

/// What a decision needs that is not in the state.
pub struct Facts<'a> {
    /// The member that executes the call.
    pub member: MemberId,
    /// Its time, in seconds since 1970.
    pub now: i64,
    /// True if another member has delegated the call, because its token may not or cannot execute it.
    pub is_delegated: bool,
    /// Refuses a ticket that does not prove a valid PIN for this call.
    pub verify_ticket: &'a dyn Fn(&SlotCall, &Ticket) -> ApiResult<()>,
}

/// Why there is no permit.
#[derive(Debug)]
pub enum Refusal {
    /// The caller has no right to this in the partition. A member that is behind may have missed a grant.
    Partition(ApiError),
    /// It changes a token object without a login, which the member reports in its log.
    ChangeWithoutLogin(ApiError),
    /// Any other reason.
    Call(ApiError),
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let (Refusal::Partition(failure) | Refusal::ChangeWithoutLogin(failure) | Refusal::Call(failure)) =
            refusal;
        failure
    }
}

/// Shows that [`authorize`] has permitted an action.
#[derive(Debug)]
pub struct Permit<'a> {
    caller: &'a Caller,
    who: Cow<'a, Principal>,
    access: PartitionAccess,
    role: Option<Role>,
    certificate: Option<Fingerprint>,
    /// The version of the token object that the call uses, if the state has it.
    key: Option<ContentKey>,
    /// For calls that create or wrap a key: false if the role in the partition lets the caller change no token object.
    may_change: bool,
    /// None if the caller has the whole partition.
    pub(crate) scope: Option<Scope>,
    /// The mechanism with which the call uses a key.
    pub(crate) mechanism: Option<&'a Mechanism>,
    /// The last entry of the state that has decided.
    decided: LogIndex,
    now: i64,
    is_delegated: bool,
}

/// Checks the kind of caller, its role and its scope in the partition, its login and the mechanism, in this order.
///
/// # Errors
/// The first of these that fails.
pub fn authorize<'a>(
    state: &State,
    caller: &'a Caller,
    action: Action<'a>,
    facts: &Facts<'_>,
) -> Result<Permit<'a>, Refusal> {
    let permit = |who, access| Permit {
        caller,
        who,
        access,
        role: None,
        certificate: caller.certificate(state),
        key: None,
        may_change: true,
        scope: None,
        mechanism: None,
        decided: state.applied(),
        now: facts.now,
        is_delegated: facts.is_delegated,
    };
    let call = match action {
        Action::Call(call) => call,
        Action::Manage(partition) => {
            check_sender(state, caller, Senders::FullOperators).map_err(Refusal::Call)?;
            let access = PartitionAccess::of_operator(partition);
            return Ok(Permit {
                role: Some(Role::User),
                ..permit(Cow::Owned(Principal::operator()), access)
            });
        }
    };
    check_sender(state, caller, Senders::SlotClients).map_err(Refusal::Call)?;
    let (partition, is_operator) = (call.partition(), *caller == Caller::AnyOperator);
    let access = PartitionAccess::new(partition, &call.request);
    access.check_form(&call.who, is_operator).map_err(Refusal::Partition)?;
    access.check_permission(state, &call.who).map_err(Refusal::Partition)?;
    let mut permit = permit(Cow::Borrowed(&call.who), access);
    permit.scope = Scope::of(state, &call.who, partition);
    if let Some(scope) = &permit.scope {
        scope.check_call(call).map_err(Refusal::Partition)?;
        permit.mechanism = call.request.key_use().map(|(mechanism, _)| mechanism);
    }
    match &call.request {
        // These need no login, or check a PIN or the ticket themselves. Their permit shows no private object.
        SlotRequest::Info
        | SlotRequest::Partitions
        | SlotRequest::Login { .. }
        | SlotRequest::Renew
        | SlotRequest::SetPin { .. }
        | SlotRequest::InitPin { .. }
        | SlotRequest::InitToken { .. } => return Ok(permit),
        SlotRequest::Use { key: KeyRef::Object(object), .. }
        | SlotRequest::Stream { key: KeyRef::Object(object), .. } => {
            permit.key = state.content_in(partition, *object);
        }
        SlotRequest::Create { .. } | SlotRequest::Wrap { .. } if !access.needs_officer() => {
            permit.may_change = state.role_in(&call.who, partition) == Some(ClientRole::Officer);
        }
        _ => {}
    }
    permit.role = login_role(state, caller, call, facts.verify_ticket).map_err(Refusal::Call)?;
    if permit.role.is_none()
        && call.request.in_doubt() != InDoubt::Nothing
        && state.options().login_for_changes == LoginForChanges::Required
    {
        let text = "only applications that are logged in can create, change and destroy token objects";
        return Err(Refusal::ChangeWithoutLogin(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, text)));
    }
    // An operator may also use a mechanism that no token lists.
    if let Some((&Mechanism { number, .. }, function)) = call.request.key_use().filter(|_| !is_operator) {
        let mut members = state.members().filter(|(id, _)| !call.is_to_member_slot() || *id == facts.member);
        // For a client that may not choose an IV, every token with GCM has the mechanism that generates one.
        let standard =
            Some(Mechanism::standard_number(number)).filter(|it| *it != number && state.has_scope(&call.who));
        if !members.any(|(_, row)| row.info.profile.lists(standard.unwrap_or(number), function))
            || SupportedMechanism::find(number).is_none_or(|row| row.functions & function == 0)
        {
            let text = format!("mechanism {number:#x} is not supported for this function");
            return Err(Refusal::Call(ApiError::pkcs11(CKR_MECHANISM_INVALID, text)));
        }
    }
    Ok(permit)
}

/// The role in which the caller is logged in. Without a ticket None, except for operators.
///
/// # Errors
/// That of `verify_ticket`.
pub fn login_role(
    state: &State,
    caller: &Caller,
    call: &SlotCall,
    verify_ticket: &dyn Fn(&SlotCall, &Ticket) -> ApiResult<()>,
) -> ApiResult<Option<Role>> {
    let Some(ticket) = &call.ticket else {
        return Ok((*caller == Caller::AnyOperator).then_some(Role::User));
    };
    if ticket.pin.is_some() || !logs_in_by_certificate(state, &call.who, ticket.role) {
        verify_ticket(call, ticket)?;
    }
    Ok(Some(ticket.role))
}

/// True if the client's connection is sufficient for this role.
pub fn logs_in_by_certificate(state: &State, who: &Principal, role: Role) -> bool {
    role == Role::User && state.access().login_method(who) == LoginMethod::Certificate
}

impl Permit<'_> {
    pub fn caller(&self) -> &Caller {
        self.caller
    }

    /// The name under which the state keeps its grants and wrong PINs.
    pub fn who(&self) -> &Principal {
        &self.who
    }

    /// The caller as the log records it.
    pub fn author(&self) -> Author {
        Author { who: self.who().clone(), partition: self.partition() }
    }

    /// True for an operator that has asked as one.
    pub fn is_operator(&self) -> bool {
        *self.caller == Caller::AnyOperator
    }

    /// The only partition whose objects exist for the caller.
    pub fn partition(&self) -> PartitionId {
        self.access.partition
    }

    /// The caller's role, if it is logged in.
    pub fn role(&self) -> Option<Role> {
        self.role
    }

    /// Only the logged-in user sees private objects.
    pub fn sees_private(&self) -> bool {
        self.role == Some(Role::User)
    }

    /// See [`Caller::certificate`].
    pub fn certificate(&self) -> Option<Fingerprint> {
        self.certificate
    }

    /// See [`Facts::now`].
    pub fn now(&self) -> i64 {
        self.now
    }

    /// See [`Facts::is_delegated`].
    pub fn is_delegated(&self) -> bool {
        self.is_delegated
    }

    /// The number under which a token shares its threads with the caller. A hash is cheaper to pass than a name.
    pub fn token_share(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self.who())
    }

    /// The version that the used key had at the decision. None for a session object, and if the state lacked the key.
    pub fn version_of(&self, key: &KeyRef) -> Option<ContentKey> {
        self.key.filter(|version| matches!(key, KeyRef::Object(object) if *object == version.object))
    }

    /// The record of a key from which the caller makes another one: see [`usages`]. A session object has no id.
    pub fn source_record(
        &self,
        state: &State,
        id: Option<ObjectId>,
        key: &AttributeRecord,
    ) -> AttributeRecord {
        let mut record = key.clone();
        let lacks = |operation| self.is_scoped() && !self.allows(&ObjectFlags::of(key), operation);
        // The rules let more be made of a key whose value the caller can read anyway.
        if record.class.is_resident() && lacks(ScopeOperation::Extract) {
            record.attributes.insert(A::SENSITIVE, V::Bool(true));
        }
        // The creator of a session object could have chosen any attributes.
        if id.is_some_and(|id| state.partitions().placement(id).protected)
            || key.flag(A::TOKEN) && !(self.may_change && key.flag(A::MODIFIABLE))
            || lacks(ScopeOperation::Manage)
        {
            usages::fix_permissions(&mut record);
        }
        record
    }

    /// Like [`Guard::restrict`](crate::Guard::restrict), for a call that is answered where it arrived.
    ///
    /// # Errors
    /// The grant was revoked, or the key was moved.
    pub fn restrict(&self, state: &State, answer: &mut SlotAnswer) -> ApiResult<()> {
        self.access.restrict(state, (self.who(), self.decided), answer)
    }

    /// The entry of a change that the caller may make. The log rejects it if the role or the scope has been narrowed since.
    pub fn command(&self, request: RequestContext, change: ObjectChange) -> Command {
        let author = match self.scope {
            Some(_) => Authorship::Scoped(self.author(), self.decided),
            None => Authorship::Checked(self.author()),
        };
        Command::ChangeObjects { request, author, change, record: None }
    }
}
