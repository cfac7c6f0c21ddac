//! How many connections and requests each kind of caller may have.

use super::Caller;
use super::connection_limits::{ConnectionLimits, Shares};
use keyraft_core::limits;

/// The limits of connections for each kind of caller.
pub(super) struct CallerLimits {
    /// Callers that have not identified themselves yet.
    pub unidentified: ConnectionLimits,
    /// Callers without a verified identity: joining members, and members with a new token.
    pub unauthenticated: ConnectionLimits,
    pub members: ConnectionLimits,
    pub applications: ConnectionLimits,
    pub operators: ConnectionLimits,
}

impl CallerLimits {
    pub fn new() -> Self {
        let limit = |total, each| ConnectionLimits::new(Shares { total, each });
        let shared_limit = |total| limit(total, total);
        Self {
            unidentified: shared_limit(limits::CONNECTIONS_UNIDENTIFIED_MAX),
            unauthenticated: limit(
                limits::CONNECTIONS_UNAUTHENTICATED_MAX,
                limits::CONNECTIONS_EACH_UNAUTHENTICATED_MAX,
            ),
            members: shared_limit(limits::CONNECTIONS_MEMBERS_MAX),
            applications: limit(
                limits::CONNECTIONS_APPLICATIONS_MAX,
                limits::CONNECTIONS_EACH_APPLICATION_MAX,
            ),
            operators: shared_limit(limits::CONNECTIONS_OPERATORS_MAX),
        }
    }
}

/// The number of requests that a caller may have in flight on one connection.
pub(super) fn in_flight_max(caller: &Caller) -> usize {
    match caller {
        Caller::Member(_)
        | Caller::Unproven
        | Caller::Recovering(_)
        | Caller::Local { is_operator: true, .. } => limits::IN_FLIGHT_MAX,
        _ => limits::IN_FLIGHT_APPLICATION_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn application_users_have_a_lower_limit_than_operators() {
        let local = |uid| in_flight_max(&Caller::Local { uid, pid: None, is_operator: uid == 0 });
        assert_eq!(local(u32::MAX - 1), limits::IN_FLIGHT_APPLICATION_MAX);
        assert_eq!(local(0), limits::IN_FLIGHT_MAX, "operators");
    }
}
