//! The failover's [`Io`] over blocking sockets, for programs in which keyraft runs no threads.

use super::MemberAddress;
use super::pool::{ConnectionPool, UNLIMITED};
use crate::CallError;
use crate::failover::{Attempt, AttemptResult, Io};
use crate::topology::{Endpoint, ServerList};
use keyraft_core::clock::Clock;
use keyraft_protocol::ClientRequest;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Blocking connections to the members of a group. Its futures block the thread: use [`super::run_blocking`].
pub struct Sockets {
    members: Vec<Member>,
    log: fn(&dyn fmt::Display),
}

struct Member {
    /// One for each of its ports. The first is for work with objects, and for probes.
    pools: Vec<Arc<ConnectionPool>>,
    /// Its addresses, if it comes from a host configuration.
    endpoint: Option<Endpoint>,
    /// The last message about this member, since its last answer.
    last_problem: Mutex<Option<String>>,
}

impl Member {
    fn pool_at(&self, address: &str) -> Option<&Arc<ConnectionPool>> {
        self.pools
            .iter()
            .find(|pool| matches!(&pool.address, MemberAddress::HostPort(own, _) if own == address))
    }

    fn pool_for(&self, request: &ClientRequest) -> &ConnectionPool {
        let address = self.endpoint.as_ref().map(|endpoint| endpoint.address_for(request));
        address.and_then(|address| self.pool_at(address)).unwrap_or(&self.pools[0])
    }
}

impl Sockets {
    /// Does not connect yet. `log` receives messages about members that cannot be used, without repetitions.
    pub fn new(members: impl IntoIterator<Item = MemberAddress>, log: fn(&dyn fmt::Display)) -> Self {
        let member = |address| Member {
            pools: vec![Arc::new(ConnectionPool::new(address, UNLIMITED))],
            endpoint: None,
            last_problem: Mutex::default(),
        };
        Self { members: members.into_iter().map(member).collect(), log }
    }

    /// Closes the idle connections that a forked child has inherited.
    pub fn close_idle_in_child(&self) {
        self.members.iter().flat_map(|member| &member.pools).for_each(|pool| pool.close_idle_in_child());
    }
}

impl Io for Sockets {
    async fn attempt(&self, mut attempt: Attempt<'_>) -> AttemptResult {
        self.members[attempt.member].pool_for(attempt.request).call(&mut attempt)
    }

    async fn probe(&self, member: usize, limit: Duration, may_wait: bool) -> Result<bool, CallError> {
        let pool = &self.members[member].pools[0];
        let connection = if may_wait {
            pool.connect(Clock.now() + limit, true).map(Some)?
        } else {
            pool.poll_connect(limit)?
        };
        let Some(connection) = connection else { return Ok(false) };
        pool.cancel_connect();
        pool.keep_idle(connection);
        Ok(true)
    }

    async fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn for_servers(&self, servers: &ServerList) -> Option<Self> {
        let MemberAddress::HostPort(_, credentials) = &self.members.first()?.pools[0].address else {
            return None;
        };
        // A host configuration must not replace the members on this machine.
        if self.members.iter().any(|member| matches!(member.pools[0].address, MemberAddress::Socket(_))) {
            return None;
        }
        let pool = |address: &String| {
            let old = self.members.iter().find_map(|member| member.pool_at(address));
            old.filter(|old| old.size == servers.connections).cloned().unwrap_or_else(|| {
                let address = MemberAddress::HostPort(address.clone(), credentials.clone());
                Arc::new(ConnectionPool::new(address, servers.connections))
            })
        };
        let member = |endpoint: &Endpoint| {
            let mut addresses = vec![&endpoint.az, &endpoint.auth, &endpoint.acct];
            addresses.dedup();
            let pools = addresses.into_iter().map(pool).collect();
            Member { pools, endpoint: Some(endpoint.clone()), last_problem: Mutex::default() }
        };
        Some(Self { members: servers.endpoints.iter().map(member).collect(), log: self.log })
    }

    fn with_listed(&self, addresses: &[&str], current: &Self) -> Option<Self> {
        let credentials = self.members.iter().find_map(|member| match &member.pools[0].address {
            MemberAddress::HostPort(_, credentials) => Some(credentials),
            MemberAddress::Socket(_) => None,
        })?;
        let listed = addresses.iter().map(|address| {
            let old = current.members.iter().find_map(|member| member.pool_at(address));
            old.filter(|old| old.size == UNLIMITED).cloned().unwrap_or_else(|| {
                let address = MemberAddress::HostPort(address.to_string(), credentials.clone());
                Arc::new(ConnectionPool::new(address, UNLIMITED))
            })
        });
        let pools = self.members.iter().map(|member| member.pools[0].clone()).chain(listed);
        let member = |pool| Member { pools: vec![pool], endpoint: None, last_problem: Mutex::default() };
        Some(Self { members: pools.map(member).collect(), log: self.log })
    }

    fn close(&self, member: usize) {
        for pool in &self.members[member].pools {
            pool.close_idle();
            pool.cancel_connect();
        }
    }

    fn report_problem(&self, member: usize, problem: &dyn fmt::Display) {
        let member = &self.members[member];
        let text = format!("{}: {problem}", member.pools[0].address);
        let mut last = member.last_problem.lock();
        if last.as_ref() != Some(&text) {
            (self.log)(&text);
            *last = Some(text);
        }
    }

    fn problems(&self) -> Option<String> {
        let problems: Vec<String> =
            self.members.iter().filter_map(|member| member.last_problem.lock().clone()).collect();
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    fn clear_problem(&self, member: usize) {
        *self.members[member].last_problem.lock() = None;
    }
}

#[cfg(test)]
impl Sockets {
    /// For tests: makes the idle connections to a member look old.
    pub fn backdate_idle(&self, member: usize) {
        self.members[member].pools[0].backdate_idle();
    }
}
