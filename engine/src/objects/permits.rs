//! Asks for the [`Permit`] that a call to a slot needs, with the facts that only a member knows.

use crate::context::Context;
use crate::logins::Logins;
use crate::quotas::Quotas;
use keyraft_core::domain::PartitionId;
use keyraft_core::events::Event;
use keyraft_policy::{Action, Caller, Facts, Permit, Refusal, authorize};
use keyraft_protocol::{ApiResult, SlotCall};
use keyraft_state::State;
use std::sync::Arc;

/// Issues the permits of the calls that this member executes.
#[derive(derive_new::new)]
pub(crate) struct Permits {
    cx: Arc<Context>,
    quotas: Arc<Quotas>,
    logins: Arc<Logins>,
}

impl Permits {
    pub(super) fn authorize<'a>(
        &self,
        state: &State,
        caller: &'a Caller,
        action: Action<'a>,
        is_delegated: bool,
    ) -> Result<Permit<'a>, Refusal> {
        let facts = Facts {
            member: self.cx.me,
            now: (self.cx.clock.unix().0 / 1000).cast_signed(),
            is_delegated,
            verify_ticket: &|call, ticket| self.logins.verify_ticket(state, call, ticket),
        };
        authorize(state, caller, action, &facts)
    }

    /// The permit of a call that this member executes.
    pub fn of_call<'a>(
        &self,
        caller: &'a Caller,
        call: &'a SlotCall,
        is_delegated: bool,
    ) -> ApiResult<Permit<'a>> {
        let result =
            self.cx.state.read(|state| self.authorize(state, caller, Action::Call(call), is_delegated));
        if let Err(Refusal::ChangeWithoutLogin(failure)) = &result {
            self.quotas.warn_about_client(Event::ChangeWithoutLogin, &call.who, &failure.message);
        }
        Ok(result?)
    }

    /// The permit of a request that is declared only for operators.
    pub fn of_operator(&self, partition: PartitionId) -> ApiResult<Permit<'static>> {
        Ok(self
            .cx
            .state
            .read(|state| self.authorize(state, &Caller::AnyOperator, Action::Manage(partition), false))?)
    }
}
