//! What holds for all changes by operators: each is executed once, and one that takes access away has to become final.

use crate::{
    Change, ClientRequest, EnrollmentPurpose, KeyManagement, KmipAuthorityRequest, LockRequest,
    ManagementRequest, SlotRequest, unextractable,
};
use keyraft_core::domain::{
    Certification, ClientChange, ClientId, ClientRole, KeyIssuer, LogIndex, LoginMethod, ManagementChange,
    PartitionChange, RequestId,
};

impl ClientRequest {
    /// True for a change that has no id of its own, and is therefore sent within [`ClientRequest::Once`].
    pub fn needs_id(&self) -> bool {
        match self {
            Self::RemoveMember(_) | Self::RecoverMember(_) | Self::SetServingRole { .. } => true,
            Self::SetPriority { .. }
            | Self::SetWeight { .. }
            | Self::ChangeAddress(_)
            | Self::SetOption(_) => true,
            Self::SetPin { .. } | Self::AddClient { .. } | Self::RemoveClient(_) => true,
            Self::Management(request) => matches!(**request, ManagementRequest::AddOperator { .. }),
            // The other steps of a ceremony name what they follow.
            Self::Lock(request) => matches!(request, LockRequest::Cancel | LockRequest::AcceptToken(_)),
            Self::KmipAuthority(request) => !matches!(request, KmipAuthorityRequest::Show),
            _ => false,
        }
    }

    /// This request with an id, if there is one.
    #[must_use]
    pub fn with_id(self, id: Option<Change>) -> Self {
        match id {
            Some(id) => Self::Once(id, Box::new(self)),
            None => self,
        }
    }

    /// The same with a new id. `born` is an entry that was applied, and `nonce` is random.
    #[must_use]
    pub fn with_new_id(self, born: LogIndex, nonce: u64) -> Self {
        self.with_id(Some(Change {
            request: RequestId { client: ClientId { born, nonce }, sequence: 1 },
            watermark: 0,
        }))
    }

    /// Takes the id off. Members call it before they look at a request.
    pub fn take_id(&mut self) -> Option<Change> {
        let Self::Once(id, request) = self else { return None };
        let id = *id;
        *self = std::mem::replace(request, Self::Status);
        Some(id)
    }

    /// True if it lists a TLS key for a client.
    pub fn issues_client_key(&self) -> bool {
        use {ManagementChange as C, ManagementRequest as M};
        match self {
            Self::Management(request) => match &**request {
                M::Certify { purpose, .. } | M::Change { change: C::Certify(.., purpose), .. } => {
                    matches!(purpose, Certification::AddClient { .. } | Certification::ReplaceClient { .. })
                }
                M::Change { change: C::Client(_, change), .. } => {
                    matches!(change, ClientChange::Add(..) | ClientChange::Renew(..))
                }
                other => matches!(other, M::Enroll(..)),
            },
            other => matches!(other, Self::AddClient { .. }),
        }
    }

    /// Takes the issuer off, and leaves the request as it was sent.
    pub fn take_issuer(&mut self) -> Option<KeyIssuer> {
        let Self::Issued(issuer, id, request) = self else { return None };
        let issuer = issuer.clone();
        *self = std::mem::replace(&mut **request, Self::Status).with_id(*id);
        Some(issuer)
    }

    /// For a request that may take access away: an entry that was applied before it was sent, for
    /// [`ClientRequest::AwaitFinality`]. The group decides whether it has.
    pub fn may_revoke_after(&self) -> Option<LogIndex> {
        use {ManagementChange as C, ManagementRequest as M, PartitionChange as P};
        let id = match self {
            Self::Once(id, request) if matches!(**request, Self::SetPin { .. } | Self::RemoveClient(_)) => id,
            Self::Operator(call) => match &call.request {
                SlotRequest::Manage(KeyManagement::Destroy(id, _) | KeyManagement::ForceDestroy(id, _)) => id,
                SlotRequest::SetAttributes { change, attributes, .. } if *attributes == unextractable() => {
                    change
                }
                _ => return None,
            },
            Self::Management(request) => match &**request {
                M::Change {
                    id,
                    change:
                        C::Partition(
                            _,
                            P::Purge(_)
                            | P::Move(..)
                            | P::Delete
                            | P::Revoke(_)
                            | P::Grant(_, ClientRole::User),
                        )
                        | C::SetLogin { method: LoginMethod::Pin, .. }
                        | C::RevokeOldKeys(_)
                        | C::RemoveOperator(_)
                        | C::SuspendOperator(_)
                        | C::SetOperatorScope(..),
                }
                | M::Certify {
                    id,
                    purpose: Certification::ReplaceClient { keep_old: false } | Certification::ReplaceOperator,
                    ..
                } => id,
                M::Enroll(id, new)
                    if matches!(new.purpose, EnrollmentPurpose::Renew { overlap_seconds: 0 }) =>
                {
                    id
                }
                _ => return None,
            },
            _ => return None,
        };
        Some(id.request.client.born)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::codec::{decode, encode};
    use keyraft_core::domain::MemberId;

    #[test]
    fn request_has_at_most_one_id() {
        let client = ClientId { born: LogIndex(1), nonce: 2 };
        let id = Some(Change { request: RequestId { client, sequence: 1 }, watermark: 0 });
        let read = |request: &ClientRequest| decode::<ClientRequest>(&encode(request).expect("encodes"), 999);
        let once = ClientRequest::RemoveMember(MemberId(2)).with_id(id);
        assert!(read(&once.clone().with_id(id)).is_err());
        let mut request = read(&once).expect("decodes");
        assert_eq!(request.take_id(), id);
        assert!(matches!(request, ClientRequest::RemoveMember(MemberId(2))));
    }
}
