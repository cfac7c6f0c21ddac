//! Which requests each kind of caller may send.
//!
//! The declaration of a request names its [`Senders`]. One that names none is for full operators, so a new request
//! is closed to all others until somebody opens it. An operator's entry in the list and its restriction are read from
//! one state: with two reads, a read-only operator that is removed in between would pass as a full one. What a client
//! may see of the answer is fixed at the same moment, for the same reason.

use crate::partition_rules::PartitionAccess;
use crate::{Caller, operator_limits};
use keyraft_core::domain::{Certification, KeyIssuer, ManagementChange as C, Name, Principal};
use keyraft_protocol::{
    ApiError, ApiResult, ApprovalCall, Change, ClientRequest, ConflictRequest, FailureKind,
    ManagementRequest, MemberRequest, Request, Senders,
};
use keyraft_state::{OperatorLimit, State};

/// A client that may send its request.
#[derive(Debug)]
pub struct Admitted<'a> {
    pub(crate) caller: &'a Caller,
    pub(crate) who: Principal,
    pub(crate) is_read_only: bool,
    pub(crate) limit: Option<OperatorLimit>,
    /// True for an operator's call in a partition with an approval rule.
    pub(crate) is_guarded: bool,
    id: Option<Change>,
    /// What an operator with a certificate asks of a slot. Only this member knows that operator's name.
    pub(crate) operator_call: Option<PartitionAccess>,
}

impl Admitted<'_> {
    pub fn caller(&self) -> &Caller {
        self.caller
    }

    /// Its name in records.
    pub fn who(&self) -> &Principal {
        &self.who
    }

    /// The id that came with a change that has none of its own.
    pub fn id(&self) -> Option<Change> {
        self.id
    }

    /// The client as the issuer of another client's TLS key.
    pub fn as_issuer(&self) -> KeyIssuer {
        KeyIssuer { who: self.who.clone(), was_limited: self.limit.is_some() }
    }

    /// For what a member does at the request of a peer. Approvers must not take it for a local person's command.
    #[must_use]
    pub fn for_join_secret(self) -> Self {
        Self { who: Principal::join_secret(), ..self }
    }

    /// The same for the last record of the request.
    pub fn into_who(self) -> Principal {
        self.who
    }
}

/// True if the transport may hand a request to the member. Operators and local users are left to [`admit`], whose
/// errors tell them what to do.
pub fn may_send(caller: &Caller, request: &Request) -> bool {
    let is_comparison =
        matches!(request, Request::Member(MemberRequest::Conflict(ConflictRequest::Compare { .. })));
    match caller {
        Caller::Member(_) => true,
        Caller::Unproven => is_comparison || matches!(request, Request::Join(_)),
        Caller::Recovering(_) => {
            is_comparison || matches!(request, Request::Member(MemberRequest::RejoinWithNewToken(_)))
        }
        Caller::Application(_) | Caller::Kmip(_) => {
            matches!(request, Request::Client(request) if is_among(caller, false, request.info().senders))
        }
        Caller::Local { .. } | Caller::Operator(..) => matches!(request, Request::Client(_)),
        Caller::Program(_) | Caller::AnyOperator | Caller::SlotUser => false,
    }
}

/// Checks a client's request against its declaration, and replaces the name that the client has claimed in it.
/// Takes the request out of [`ClientRequest::Once`], so that no later step can overlook it there.
///
/// # Errors
/// [`FailureKind::Forbidden`].
pub fn admit<'a>(state: &State, caller: &'a Caller, request: &mut ClientRequest) -> ApiResult<Admitted<'a>> {
    let id = request.take_id().filter(|_| request.needs_id());
    let is_by_approver = is_suspension_by_approver(state, caller, request);
    let is_open = is_by_approver || replaces_own_key(caller, request);
    let senders = if is_open { Senders::AllOperators } else { request.info().senders };
    let is_read_only = check_sender(state, caller, senders)?;
    check_resumed(state, caller, request)?;
    let who = caller.principal();
    let limit = check_limit(state, caller, request, is_by_approver)?;
    if !is_by_approver {
        check_suspension_without_approver(state, caller, request)?;
    }
    let is_guarded = check_guarded(state, caller, request)?;
    let operator_call = match (caller, &*request) {
        (Caller::Operator(..), ClientRequest::Operator(call)) => {
            Some(PartitionAccess::new(call.at.partition, &call.request))
        }
        _ => None,
    };
    match (caller, request) {
        (_, ClientRequest::Approval(call)) => {
            if let ApprovalCall::Cancel(_, by) = &mut **call {
                by.clone_from(&who);
            }
        }
        (Caller::Program(_), _) => {}
        (_, ClientRequest::Slot(call)) => caller.write_into(&who, call),
        (Caller::Application(name) | Caller::Kmip(name), ClientRequest::Topology { application, .. }) => {
            *application = Some(name.clone());
        }
        _ => {}
    }
    Ok(Admitted { caller, who, is_read_only, limit, is_guarded, id, operator_call })
}

/// True if the caller's certificate is no longer listed after this request.
pub fn ends_own_access(caller: &Caller, request: &Request) -> bool {
    let (Caller::Operator(own, _), Request::Client(request)) = (caller, request) else { return false };
    replaces_own_key(caller, request)
        || matches!(change_of(request), Some(C::RemoveOperator(name) | C::SuspendOperator(name)) if name == own)
}

fn change_of(request: &ClientRequest) -> Option<&C> {
    let ClientRequest::Management(request) = request else { return None };
    if let ManagementRequest::Change { change, .. } = &**request { Some(change) } else { None }
}

/// An approver may suspend an operator, and ask to resume it, even if it is read-only or limited to partitions.
fn is_suspension_by_approver(state: &State, caller: &Caller, request: &ClientRequest) -> bool {
    matches!(
        (caller, change_of(request)),
        (Caller::Operator(own, _), Some(C::SuspendOperator(name) | C::ResumeOperator(name)))
            if state.oversees(own, name)
    )
}

/// Under a rule, the stolen folder of an operator that is no approver must not lock the approvers out. Root on a member
/// may always suspend: it remains when a thief has suspended all approvers.
fn check_suspension_without_approver(
    state: &State,
    caller: &Caller,
    request: &ClientRequest,
) -> ApiResult<()> {
    match (caller, change_of(request)) {
        (Caller::Operator(own, _), Some(C::SuspendOperator(name)))
            if own != name && !state.approvals().rules().active.is_empty() =>
        {
            let text = format!(
                "the group has an approval rule, and the operator '{own}' is no approver: let an approver or root on a \
                 member run 'keyraft operator suspend {name}'"
            );
            Err(ApiError::new(FailureKind::Forbidden, text))
        }
        _ => Ok(()),
    }
}

/// Whoever has added a read-only approver without a certificate request knows its first key.
fn replaces_own_key(caller: &Caller, request: &ClientRequest) -> bool {
    let (Caller::Operator(own, _), ClientRequest::Management(request)) = (caller, request) else {
        return false;
    };
    matches!(&**request, ManagementRequest::Certify { name, purpose: Certification::ReplaceOperator, .. } if name == own)
}

/// Keeps a suspended user of the socket from the slots. A suspended application cannot even connect.
fn check_resumed(state: &State, caller: &Caller, request: &ClientRequest) -> ApiResult<()> {
    match (caller, request) {
        (Caller::Local { uid, is_operator: false, .. }, ClientRequest::Slot(_))
            if state.is_suspended_user(*uid) =>
        {
            Err(suspension_error(&caller.principal()))
        }
        _ => Ok(()),
    }
}

/// The error for a client that has not been resumed since a restore.
pub fn suspension_error(client: &Principal) -> ApiError {
    let name = client.application_name().unwrap_or(&client.0);
    let text = format!(
        "the client '{name}' is suspended, because the group was restored and may have forgotten a revocation: \
         let an operator run 'keyraft client resume {name}'"
    );
    ApiError::new(FailureKind::Forbidden, text)
}

pub fn suspended_operator_error(name: &Name) -> ApiError {
    let text = format!(
        "the operator '{name}' is suspended: let another operator or root on a member run 'keyraft operator resume {name}'"
    );
    ApiError::new(FailureKind::Forbidden, text)
}

/// Refuses what lies beyond an operator's limit, unless it acts as an approver. Returns that limit.
fn check_limit(
    state: &State,
    caller: &Caller,
    request: &ClientRequest,
    is_by_approver: bool,
) -> ApiResult<Option<OperatorLimit>> {
    let Caller::Operator(name, _) = caller else { return Ok(None) };
    let limit = state.operator_limit(name);
    if is_by_approver || limit.is_none_or(|limit| operator_limits::permits(state, name, limit, request)) {
        return Ok(limit.cloned());
    }
    let role = state.operator_role(name).map(|role| role.to_string()).unwrap_or_default();
    let hint = match limit {
        Some(OperatorLimit::Partitions(_)) if operator_limits::names_new_address(state, request) => {
            "only an operator of the whole group names a new address of keys, so give the keys with --keys"
        }
        Some(OperatorLimit::Partitions(_)) => {
            "name one of them if the command has --partition, or else ask an operator of the whole group"
        }
        _ => "ask an operator of the whole group",
    };
    let text = format!(
        "the operator '{name}' has {role}, which does not permit this: {hint}. See 'keyraft operator add --help'"
    );
    Err(ApiError::new(FailureKind::Forbidden, text))
}

/// Refuses what would go around an approval rule. Returns whether the answer must leave out the values of keys.
fn check_guarded(state: &State, caller: &Caller, request: &ClientRequest) -> ApiResult<bool> {
    match (caller, request) {
        // It has the role of an officer in `default`, which no command can revoke.
        (Caller::Operator(..), ClientRequest::Slot(call)) if state.is_guarded(call.partition()) => {
            let text =
                "this partition has an approval rule, so an operator cannot log in: use 'keyraft client add'";
            Err(ApiError::new(FailureKind::Forbidden, text))
        }
        (_, ClientRequest::Operator(call)) => Ok(state.is_guarded(call.at.partition)),
        _ => Ok(false),
    }
}

/// Refuses a caller that is not among the senders. Returns whether it is a read-only operator.
pub(crate) fn check_sender(state: &State, caller: &Caller, senders: Senders) -> ApiResult<bool> {
    let is_read_only = matches!(caller, Caller::Operator(name, _) if state.is_read_only_operator(name));
    let text = match caller {
        Caller::Operator(name, tls) if !state.access().has_operator(name, *tls) => {
            format!("the operator '{name}' was removed with 'keyraft operator remove'")
        }
        Caller::Operator(name, _) if state.is_suspended_operator(name) => {
            return Err(suspended_operator_error(name));
        }
        _ if is_among(caller, is_read_only, senders) => return Ok(is_read_only),
        _ if senders == Senders::Members => "only members send this request".into(),
        Caller::Local { uid, .. } => format!(
            "user {uid} may only use the virtual slot and read the status: run this as root or as the member's user"
        ),
        Caller::Application(name) | Caller::Kmip(name) => {
            format!("the client '{name}' may only use the virtual slot and read the status")
        }
        Caller::Operator(name, _) if is_read_only => format!(
            "the operator '{name}' is read-only, and may only read the status and lists: use the folder of an \
             operator for which 'keyraft operator add' ran without --read-only"
        ),
        Caller::Operator(..) => "recovery keys and cloning domains are changed on the member's machine: \
             run 'keyraft recovery-key' or 'keyraft domain' there, without --operator"
            .into(),
        _ => "this connection may not send this request".into(),
    };
    Err(ApiError::new(FailureKind::Forbidden, text))
}

fn is_among(caller: &Caller, is_read_only: bool, senders: Senders) -> bool {
    use Senders::{All, AllButSocketUsers, AllOperators, LocalOperators, SlotClients};
    match caller {
        _ if senders == Senders::Members => false,
        Caller::Local { is_operator: true, .. } | Caller::Program(_) => true,
        Caller::Operator(..) if is_read_only => matches!(senders, AllOperators | AllButSocketUsers | All),
        Caller::Operator(..) | Caller::AnyOperator => senders != LocalOperators,
        Caller::Application(_) | Caller::Kmip(_) => matches!(senders, SlotClients | AllButSocketUsers | All),
        Caller::Local { .. } | Caller::SlotUser => matches!(senders, SlotClients | All),
        Caller::Member(_) | Caller::Recovering(_) | Caller::Unproven => false,
    }
}
