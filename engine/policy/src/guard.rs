//! Surrounds a request at the member that receives it from its client, and again at each member that it is passed to.
//!
//! The first member may be behind, and the last one may answer long after the check. So no member relies on another's
//! check, and each filters the answer with its own newest state. The guard grants nothing: it refuses early, before a
//! request is forwarded or a PIN is tried, by the same rules that [`authorize`](crate::authorize) applies.

use crate::Caller;
use crate::partition_rules::PartitionAccess;
use crate::scopes::check_unchanged;
use keyraft_core::domain::{Feature, LogIndex, Principal};
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest, FailureKind, SlotCall};
use keyraft_state::State;

/// What is remembered of a request until its answer is there.
pub struct Guard {
    /// None for requests of operators that are no calls to a slot.
    call: Option<(Principal, PartitionAccess)>,
    is_by_operator: bool,
    /// In a group without this feature, it may reach a member that cannot decode it.
    feature: Option<Feature>,
}

impl Guard {
    /// For a request that a member has admitted.
    pub fn of(request: &ClientRequest) -> Self {
        let by_operator = |call| Self { call, is_by_operator: true, feature: None };
        let guard = match request {
            ClientRequest::Slot(call) => Self::of_call(call),
            ClientRequest::Operator(call) => {
                let access = PartitionAccess::new(call.at.partition, &call.request);
                by_operator(Some((Caller::AnyOperator.principal(), access)))
            }
            _ => by_operator(None),
        };
        Self { feature: request.info().group_feature(), ..guard }
    }

    /// For a call that another member has relayed or delegated.
    pub fn of_call(call: &SlotCall) -> Self {
        let access = PartitionAccess::new(call.partition(), &call.request);
        Self {
            call: Some((call.who.clone(), access)),
            is_by_operator: Caller::is_operator_of(call),
            feature: None,
        }
    }

    /// False for a call that needs a grant.
    pub fn is_by_operator(&self) -> bool {
        self.is_by_operator
    }

    /// Refuses a call that no grant can permit.
    ///
    /// # Errors
    /// It is only for operators, or names a session object of another partition.
    pub fn check_form(&self) -> ApiResult<()> {
        self.call.iter().try_for_each(|(who, access)| access.check_form(who, self.is_by_operator))
    }

    /// Refuses a request that this state does not permit.
    ///
    /// # Errors
    /// The group is too old for it, the caller lacks the role, or the object is protected.
    pub fn check(&self, state: &State) -> ApiResult<()> {
        if let Some(Err(missing)) = self.feature.map(|feature| state.require(feature)) {
            let text = format!("this request needs {missing}: upgrade all members");
            return Err(ApiError::new(FailureKind::Unsupported, text));
        }
        self.call.iter().try_for_each(|(who, access)| access.check_permission(state, who))
    }

    /// Ends a call whose caller has got another scope after the entry `begun`.
    ///
    /// # Errors
    /// [`FailureKind::Busy`], so that the next attempt is decided anew.
    pub fn check_unchanged(&self, state: &State, begun: LogIndex) -> ApiResult<()> {
        self.call.iter().try_for_each(|(who, access)| check_unchanged(state, (who, access.partition), begun))
    }

    /// Takes out of an answer whatever belongs to another partition, or is outside of the caller's scope.
    ///
    /// # Errors
    /// The grant was revoked, or the key was moved, during a call that changes nothing.
    pub fn restrict(&self, state: &State, begun: LogIndex, mut answer: Answer) -> ApiResult<Answer> {
        if let (Some((who, access)), Answer::Slot(reply) | Answer::Operator { reply, .. }) =
            (&self.call, &mut answer)
        {
            access.restrict(state, (who, begun), &mut reply.answer)?;
        }
        Ok(answer)
    }
}
