//! The names of members that cannot be looked up.

use super::Processes;
use crate::context::calls;
use keyraft_core::limits;
use keyraft_protocol::{Answer, FailedLookup};

impl Processes {
    /// Those that keep this member from connecting.
    pub fn failed_lookups(&self) -> Vec<FailedLookup> {
        let failure = |member| {
            let (reason, address) = (self.cx.links.lookup_problem(member)?, self.address_of(member)?);
            Some(FailedLookup { by: self.cx.me, member, address, reason })
        };
        self.known_members().into_iter().filter(|member| *member != self.cx.me).filter_map(failure).collect()
    }

    /// Those of all members that answer, because a member that nobody can look up sees nothing wrong itself.
    pub async fn failed_lookups_of_all(&self) -> Answer {
        let mut all = Vec::new();
        for (by, failures) in self.cx.ask_all(calls::failed_lookups, Vec::new).await {
            let failures = failures.into_iter().flatten().take(limits::MEMBERS_MAX);
            all.extend(failures.map(|failure| FailedLookup { by, ..failure }));
        }
        Answer::FailedLookups([self.failed_lookups(), all].concat())
    }
}
