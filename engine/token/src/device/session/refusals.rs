//! Finds out why a token has refused a call, and in which form it accepts it. Calls are repeated only with test keys.

use super::{Call, Device, Session};
use crate::checks::finding::{Finding, RefusedCall, Verdict};
use crate::device::dialect::{Adaptation, Form, adapt_mechanism, search};
use crate::error::Fault;
use crate::{TokenError, TokenErrorCause};
use cryptoki_sys::{CKR_FUNCTION_NOT_SUPPORTED, CKR_MECHANISM_INVALID};
use keyraft_core::domain::{AttributeType as A, Mechanism};

impl Device {
    /// A failed step, with all that is known about the refused call.
    pub fn explain(&self, step: &str, error: &TokenError, remedy: &str) -> Finding {
        let call = match *error {
            TokenError::Unsuitable(ref finding) => return (**finding).clone(),
            TokenError::Call { call: function, code, .. } => {
                let last =
                    self.last_refusal.lock().filter(|last| (last.function, last.code) == (function, code));
                last.or(Some(RefusedCall { function, mechanism: None, attribute: None, code }))
            }
            _ => None,
        };
        let detail = match (call, error) {
            (Some(call), _) => call.to_string(),
            (None, TokenError::Differs(how)) => (*how).to_string(),
            (None, _) => error.to_string(),
        };
        Finding { step: step.into(), verdict: Verdict::Failed, detail, call, remedy: remedy.into() }
    }
}

impl Session {
    pub(super) fn note(
        &self,
        Fault { call, code }: Fault,
        mechanism: Option<&Mechanism>,
        attribute: Option<A>,
    ) {
        let mechanism = mechanism.map(|mechanism| mechanism.number);
        *self.device.last_refusal.lock() = Some(RefusedCall { function: call, mechanism, attribute, code });
    }
}

impl<const N: usize> Call<'_, N> {
    /// Looks for a form in which the token accepts this call, and adds it to the dialect. False if there is none.
    pub(super) fn learn(&self, error: &TokenError) -> bool {
        let is_unprotected = |error: &TokenError| matches!(error, TokenError::ProtectionNotEnforced);
        let may_depend_on_form = match error {
            TokenError::Call { code: CKR_MECHANISM_INVALID | CKR_FUNCTION_NOT_SUPPORTED, .. } => false,
            TokenError::Call { cause, .. } => *cause == TokenErrorCause::Refused,
            _ => is_unprotected(error),
        };
        let (known, dialect) = (self.form(), &self.session.device.dialect);
        let sent = |form: &Form| (self.adapted(form), self.mechanism.map(|m| adapt_mechanism(form, m)));
        let is_candidate = |adaptation: &Adaptation| match adaptation {
            _ if !may_depend_on_form || !dialect.read().allows(*adaptation) => false,
            Adaptation::ProtectAndCopy => self.scope.is_unwrap() && is_unprotected(error),
            // A key that lacks the usage that it is made for would be accepted, and useless.
            Adaptation::Omit(usage @ (A::WRAP | A::UNWRAP | A::DECRYPT | A::SIGN | A::DERIVE))
                if self.templates[N - 1].get_flag(*usage) == Some(true) =>
            {
                false
            }
            Adaptation::Omit(_) if !error.is_about_template() && !is_unprotected(error) => false,
            _ => sent(&(&known | &[*adaptation].into())) != sent(&known),
        };
        let candidates: Vec<_> = Adaptation::all().filter(is_candidate).collect();
        let found = search(&candidates, |added| match self.attempt(&(&known | added)) {
            Ok(objects) => self.session.discard(&objects).is_ok(),
            Err(_) => false,
        });
        found.iter().flatten().for_each(|adaptation| dialect.write().learn(Some(self.scope), *adaptation));
        found.is_some()
    }

    /// The attribute without which the token accepts the call. The label stays, so that a stored object is found.
    pub(super) fn refused_attribute(&self) -> Option<A> {
        let mut attributes =
            self.templates.iter().flat_map(|t| t.attributes()).map(|(attribute, _)| *attribute);
        attributes.find(|attribute| {
            let form = &self.form() | &[Adaptation::Omit(*attribute)].into();
            ![A::CLASS, A::KEY_TYPE, A::LABEL].contains(attribute)
                && (self.function)(&form, &self.adapted(&form))
                    .is_ok_and(|objects| self.session.discard(&objects).is_ok())
        })
    }
}
