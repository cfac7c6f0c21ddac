//! What the listener of a simulated member checks before a request reaches its handler.

use super::network::{Route, TokenProof};
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::transport::pki::CertSubject;
use keyraft_engine::transport::{Caller, ConnectionId, Handler, LinkError};
use std::collections::BTreeSet;
use std::sync::Arc;

impl TokenProof {
    fn accepts(&self, other: &Self) -> bool {
        let mut accepted = self.keys.iter().filter(|(generation, _)| *generation >= self.oldest);
        accepted.any(|(_, own)| other.keys.iter().any(|(_, key)| key.mac(b"", &[]) == own.mac(b"", &[])))
    }
}

/// The listener of one process.
pub struct Listener {
    keys: Arc<EnvelopeKeys>,
    /// As with TLS, a proof holds for as long as its connection.
    proved: BTreeSet<ConnectionId>,
}

impl Listener {
    /// For a process with these keys.
    pub fn new(keys: Arc<EnvelopeKeys>) -> Self {
        Self { keys, proved: BTreeSet::new() }
    }

    /// The caller of a request.
    pub fn admit(&mut self, handler: &dyn Handler, route: &Route) -> Result<Caller, LinkError> {
        let Some(subject) = route.cert_subject else { return Ok(route.caller.clone()) };
        if !handler.admits(&CertSubject::Member(subject)) {
            return match route.caller {
                // Only comparisons have this caller.
                Caller::Recovering(_) => Ok(Caller::Unproven),
                _ => Err(LinkError::Refused("it is not a member of the group".into())),
            };
        }
        if let Some(theirs) = route.proof.as_ref().filter(|_| !self.proved.contains(&route.connection)) {
            let ours = TokenProof { keys: self.keys.clone(), oldest: handler.oldest_proof(subject.member) };
            if !ours.accepts(theirs) || !theirs.accepts(&ours) {
                return Err(LinkError::Refused("the members have no envelope key in common".into()));
            }
            self.proved.insert(route.connection);
        }
        Ok(route.caller.clone())
    }
}
