//! Decides which members get a call that a token has refused, and what the caller learns if none executes it. Pure.

use super::fallback::{lacks_retired_smk, needs_second_opinion};
use cryptoki_sys::{CKF_ENCRYPT, CKM_AES_GCM, CKR_MECHANISM_INVALID};
use keyraft_core::domain::{CKM_KEYRAFT_AES_GCM, TokenCapabilities};
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice, SlotRequest};

/// The search for a member that can execute a request.
pub(super) struct Delegates<'a> {
    request: &'a SlotRequest,
    refusal: ApiError,
    /// The request may be wrong, so no token of the same kind as these is asked.
    refused_by: Vec<&'a TokenCapabilities>,
    /// The tokens that could not be asked, and why.
    unavailable: Vec<(Option<&'a TokenCapabilities>, String)>,
    /// An ambiguous error that no second token has confirmed.
    doubtful: Option<ApiError>,
}

impl<'a> Delegates<'a> {
    /// Begins with the refusal of the member that has this token.
    pub fn new(request: &'a SlotRequest, token: Option<&'a TokenCapabilities>, refusal: ApiError) -> Self {
        let refused_by = token.filter(|_| refusal.is_token_limit()).into_iter().collect();
        Self { request, refusal, refused_by, unavailable: Vec::new(), doubtful: None }
    }

    /// False if a token is known to refuse the request.
    pub fn may_execute(&self, token: &TokenCapabilities) -> bool {
        let key_use = self.request.key_use();
        key_use.is_none_or(|(mechanism, function)| token.missing_ability(mechanism, function).is_none())
            && !self.refused_by.iter().any(|refusing| refusing.is_same_kind(token))
            && !(self.refusal.is_token_limit() && token.generates_ivs() && self.encrypts_by(CKM_AES_GCM))
    }

    fn encrypts_by(&self, number: u64) -> bool {
        self.request
            .key_use()
            .is_some_and(|(mechanism, function)| (mechanism.number, function) == (number, CKF_ENCRYPT))
    }

    /// Adds the error of a member. Returns it if it is the final result.
    pub fn add(&mut self, token: Option<&'a TokenCapabilities>, failure: ApiError) -> Option<ApiError> {
        if failure.is_token_limit() {
            self.refused_by.extend(token);
            if !self.refusal.is_token_limit() {
                self.refusal = failure;
            }
        } else if failure.retry_advice() != RetryAdvice::Fail {
            self.unavailable.push((token, failure.message));
        } else if needs_second_opinion(self.request, &failure)
            && (self.doubtful.is_none() || lacks_retired_smk(&failure))
        {
            self.doubtful.get_or_insert(failure);
        } else if failure.kind != FailureKind::Unsupported {
            return Some(failure);
        }
        None
    }

    /// The error if no member has executed the request.
    pub fn end(self) -> ApiError {
        if let Some(failure) = self.doubtful {
            return failure;
        }
        let refusal = &self.refusal;
        match self.unavailable.iter().rfind(|(token, _)| token.is_none_or(|token| self.may_execute(token))) {
            // The caller need not wait, because it can choose the IV itself.
            _ if self.encrypts_by(CKM_KEYRAFT_AES_GCM) => {
                ApiError::pkcs11(CKR_MECHANISM_INVALID, format!("{refusal}. No other member can do this now"))
            }
            // Callers repeat the call after this kind, and do not count it against this member.
            Some((_, why)) => ApiError::new(
                FailureKind::NotPrimary { primary: None },
                format!("{refusal}. No other member can do this now: {why}"),
            ),
            None if refusal.is_token_limit() => self.refusal,
            None => ApiError::new(FailureKind::Refused, format!("{refusal}. No other member can do this")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtual_slot::mechanisms::tests::token;
    use cryptoki_sys::{
        CKM_AES_KEY_WRAP, CKR_ARGUMENTS_BAD, CKR_DEVICE_ERROR, CKR_KEY_SIZE_RANGE,
        CKR_MECHANISM_PARAM_INVALID, CKR_SIGNATURE_INVALID,
    };
    use keyraft_core::domain::{Mechanism, ObjectId};
    use keyraft_protocol::KeyRef;

    #[test]
    fn refused_parameter_is_tried_once_for_each_kind_of_token_and_keeps_its_code() {
        let (one, other, request) = (token(&[], false), token(&[], true), SlotRequest::Info);
        let limit = |code| ApiError::pkcs11(code, "refused").token_limit();
        let mut delegates = Delegates::new(&request, Some(&one), limit(CKR_KEY_SIZE_RANGE));
        assert_eq!(delegates.add(Some(&other), ApiError::new(FailureKind::Busy, "busy")), None);
        assert!(!delegates.may_execute(&one) && delegates.may_execute(&other));
        assert_eq!(delegates.add(Some(&other), limit(CKR_ARGUMENTS_BAD)), None);
        assert!(!delegates.may_execute(&other));
        assert_eq!(delegates.end().ckr(), CKR_KEY_SIZE_RANGE);
    }

    #[test]
    fn unsupported_call_waits_for_a_member_and_ends_with_wrong_data() {
        let request = SlotRequest::Info;
        let begin = || Delegates::new(&request, None, ApiError::new(FailureKind::Unsupported, "it cannot"));
        assert_eq!(begin().end().kind, FailureKind::Refused);
        let mut delegates = begin();
        assert_eq!(delegates.add(None, ApiError::new(FailureKind::NotInSync, "away")), None);
        assert_eq!(delegates.end().retry_advice(), RetryAdvice::RetryElsewhere);
        let wrong = ApiError::pkcs11(CKR_SIGNATURE_INVALID, "wrong");
        assert_eq!(begin().add(None, wrong.clone()), Some(wrong));
    }

    #[test]
    fn ambiguous_error_stands_if_a_second_token_agrees_or_there_is_none() {
        let key = || KeyRef::Object(ObjectId(1));
        let request =
            SlotRequest::Wrap { mechanism: Mechanism::plain(CKM_AES_KEY_WRAP), wrapping: key(), key: key() };
        let mut delegates =
            Delegates::new(&request, None, ApiError::new(FailureKind::Unsupported, "it cannot"));
        let failure = || ApiError::pkcs11(CKR_DEVICE_ERROR, "it failed");
        assert_eq!(delegates.add(None, failure()), None);
        assert_eq!(delegates.add(None, failure()), Some(failure()));
        assert_eq!(delegates.end(), failure());
    }

    #[test]
    fn refused_parameter_waits_only_for_another_kind_of_token() {
        let (older, other, request) = (token(&[], false), token(&[], true), SlotRequest::Info);
        let mut own = older.clone();
        own.record_parameters(&[], false);
        for (away, advice) in
            [(&own, RetryAdvice::Fail), (&older, RetryAdvice::Fail), (&other, RetryAdvice::RetryElsewhere)]
        {
            let refusal = ApiError::pkcs11(CKR_MECHANISM_PARAM_INVALID, "refused").token_limit();
            let mut delegates = Delegates::new(&request, Some(&own), refusal);
            assert_eq!(delegates.add(Some(away), ApiError::new(FailureKind::Busy, "busy")), None);
            assert_eq!(delegates.end().retry_advice(), advice);
        }
    }
}
