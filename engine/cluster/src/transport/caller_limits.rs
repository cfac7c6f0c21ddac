//! How many connections and requests each kind of caller may have.

use super::Caller;
use super::connection_limits::{ConnectionLimits, Shares, open_files_limit};
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::io;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// With fewer file descriptors, a member does not start.
const OPEN_FILES_MIN: u64 = 128;
/// Open connections from members.
const CONNECTIONS_MEMBERS_MAX: usize = 1024;
/// Open connections from applications on each listener. They do not count against any other limit.
const CONNECTIONS_APPLICATIONS_MAX: usize = 1024;
/// Open connections from unauthenticated callers, which may only join. A new connection replaces the oldest
/// one.
const CONNECTIONS_UNAUTHENTICATED_MAX: usize = 32;

/// The limits of connections for each kind of caller.
pub(super) struct CallerLimits {
    /// Callers that have not identified themselves yet.
    pub unidentified: ConnectionLimits,
    /// Callers without a verified identity: joining members, and members with a new token.
    pub unauthenticated: ConnectionLimits,
    pub members: ConnectionLimits,
    pub applications: ConnectionLimits,
    pub operators: ConnectionLimits,
    /// For all of them together, and for those that are being closed.
    pub descriptors: Arc<Semaphore>,
}

/// Where callers connect.
#[derive(Clone, Copy)]
pub(super) enum Ports {
    /// The member's port and the KMIP port.
    Network,
    /// The Unix socket, to which neither members nor joining members connect.
    Socket,
}

impl CallerLimits {
    pub fn new(ports: Ports, open_files: u64) -> Self {
        let limit = |total, each| ConnectionLimits::new(Shares { total, each }.within(open_files));
        let shared_limit = |total| limit(total, total);
        let unidentified = shared_limit(limits::CONNECTIONS_UNIDENTIFIED_MAX);
        let unauthenticated =
            limit(CONNECTIONS_UNAUTHENTICATED_MAX, limits::CONNECTIONS_EACH_UNAUTHENTICATED_MAX);
        let members = shared_limit(CONNECTIONS_MEMBERS_MAX);
        let applications = limit(CONNECTIONS_APPLICATIONS_MAX, limits::CONNECTIONS_EACH_APPLICATION_MAX);
        let operators = shared_limit(limits::CONNECTIONS_OPERATORS_MAX);
        // Each port needs one more, for the connection to which another one gives way.
        let further = match ports {
            Ports::Network => unauthenticated.total() + members.total() + 2,
            Ports::Socket => 1,
        };
        let descriptors = unidentified.total() + applications.total() + operators.total() + further;
        let descriptors = Arc::new(Semaphore::new(descriptors));
        Self { unidentified, unauthenticated, members, applications, operators, descriptors }
    }
}

/// An error if the process has too few file descriptors for a member. Logs if they lower the limits.
pub fn check_open_files() -> io::Result<()> {
    let (open_files, needed, wanted) = (open_files_limit(), OPEN_FILES_MIN, limits::OPEN_FILES);
    if open_files < needed {
        return Err(io::Error::other(format!(
            "this process may open only {open_files} files. A member needs {needed}, and wants {wanted}: raise the \
             limit with 'ulimit -n', or with LimitNOFILE in its unit"
        )));
    }
    if open_files < wanted {
        tracing::info!(
            code = Event::FewFileDescriptors.code(),
            "this member may open only {open_files} files instead of {wanted}, so it accepts fewer connections"
        );
    }
    Ok(())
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
    fn all_ports_together_leave_a_third_of_the_descriptors() {
        for open_files in (OPEN_FILES_MIN..=limits::OPEN_FILES).step_by(64) {
            let of = |ports| CallerLimits::new(ports, open_files).descriptors.available_permits();
            let monitors =
                Shares { total: limits::MONITORS_MAX, each: limits::MONITORS_MAX }.within(open_files);
            let all = of(Ports::Network) + of(Ports::Socket) + monitors.total + 1;
            assert!(all as u64 <= open_files * 2 / 3, "{all} of {open_files}");
        }
        let [wanted, unlimited] =
            [limits::OPEN_FILES, u64::MAX].map(|it| CallerLimits::new(Ports::Network, it));
        assert_eq!(wanted.descriptors.available_permits(), unlimited.descriptors.available_permits());
    }

    #[test]
    fn application_users_have_a_lower_limit_than_operators() {
        let local = |uid| in_flight_max(&Caller::Local { uid, pid: None, is_operator: uid == 0 });
        assert_eq!(local(u32::MAX - 1), limits::IN_FLIGHT_APPLICATION_MAX);
        assert_eq!(local(0), limits::IN_FLIGHT_MAX, "operators");
    }
}
