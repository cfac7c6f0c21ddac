//! The one rule for the connections of every port. Each kind of caller has its own limit, and within it each origin (an
//! address, a user, a client) has a share, so that no caller can use up the connections of others. At a limit, an idle
//! connection gives way to a new one. All limits together stay well below the file descriptors of the process.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_core::clock::Clock;
use keyraft_core::domain::{ApplicationName, MemberId, Name};
use keyraft_core::events::Event;
use keyraft_core::limits;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Notify, Semaphore};

use super::Caller;

/// The origin that a connection is counted for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Origin {
    /// A machine, or an IPv6 network of 64 bits, because a machine can use all addresses in it.
    Address(IpAddr),
    /// A user of this machine.
    #[display("user {_0}")]
    User(u32),
    /// An application with a certificate.
    #[display("client '{_0}'")]
    Application(ApplicationName),
    /// A member.
    Member(MemberId),
    /// An operator with a certificate.
    #[display("operator '{_0}'")]
    Operator(Name),
}

impl Origin {
    /// The origin of a TCP connection.
    pub(super) fn of(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V4(address) => IpAddr::V4(address),
            IpAddr::V6(address) => {
                let network = u128::from(address) & !u128::from(u64::MAX);
                IpAddr::V6(Ipv6Addr::from(network))
            }
        })
    }
}

/// The limits for one kind of caller.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shares {
    /// For all origins together.
    pub(super) total: usize,
    /// For each origin.
    pub(super) each: usize,
}

impl Shares {
    /// Lowers the limits for a process with few descriptors. A member has three large kinds of caller, of which each gets
    /// a ninth, and six small ones, of which each gets a 24th. That leaves two fifths to its store and its token.
    pub(super) fn within(self, open_files: u64) -> Self {
        let parts = if self.total as u64 > limits::OPEN_FILES / 24 { 9 } else { 24 };
        let total = (open_files / parts).clamp(1, self.total as u64) as usize;
        let each = if self.each < self.total { self.each.min(total.div_ceil(2)) } else { total };
        Self { total, each }
    }
}

/// The number of file descriptors that this process may have.
pub fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The connections of one kind of caller.
#[derive(Clone, derive_new::new)]
pub(super) struct ConnectionLimits {
    shares: Shares,
    #[new(default)]
    open: Arc<Mutex<Open>>,
}

#[derive(Default)]
struct Open {
    next: u64,
    /// By age, oldest first.
    connections: BTreeMap<u64, (Origin, Arc<Usage>)>,
}

/// What a connection shares with its limits.
#[derive(Default)]
struct Usage {
    activity: Mutex<Activity>,
    evicted: Notify,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Activity {
    /// It has a call in progress, or its caller would not connect again.
    #[default]
    Busy,
    /// It has this many [`CallInProgress`].
    Calls(usize),
    /// From this time on it gives way to a new one.
    Idle(Instant),
    Evicted,
}

/// A counted connection, until this is dropped.
pub struct ConnectionSlot {
    number: u64,
    usage: Arc<Usage>,
    open: Arc<Mutex<Open>>,
}

/// Keeps a connection from giving way, until this is dropped.
pub struct CallInProgress {
    usage: Arc<Usage>,
    idle_after: Duration,
}

impl ConnectionLimits {
    /// The limit for all origins together.
    pub(super) fn total(&self) -> usize {
        self.shares.total
    }

    /// Counts a new connection, if the limits allow it or an idle one gives way. The error is a message with the
    /// limit that was reached.
    pub(super) fn take(&self, origin: Origin) -> Result<ConnectionSlot, String> {
        self.take_within(origin, None)
    }

    /// The same for an origin whose quota may be lower than its share.
    pub(super) fn take_within(&self, origin: Origin, quota: Option<usize>) -> Result<ConnectionSlot, String> {
        let mut open = self.open.lock();
        let Shares { total, each } = self.shares;
        let each = quota.map_or(each, |quota| quota.min(each));
        while open.count_of(&origin) >= each {
            if !open.evict_idle(|other| *other == origin) {
                return Err(format!(
                    "{each} connections of {origin} are open already: close some, or try again later"
                ));
            }
        }
        if open.connections.len() >= total && !open.evict_idle(|_| true) {
            return Err(format!("{total} connections are open already: try again later"));
        }
        Ok(self.add(&mut open, origin))
    }

    /// Counts a new connection in any case. If a limit is reached, the origin with the most connections loses an idle one,
    /// or else its oldest one. The second value is that origin.
    pub(super) fn take_from_oldest(&self, origin: Origin) -> (ConnectionSlot, Option<Origin>) {
        let mut open = self.open.lock();
        let evicted_origin = open.excess(&origin, self.shares).map(|oldest| {
            let (busiest, usage) = open.connections[&oldest].clone();
            if !open.evict_idle(|other| *other == busiest) {
                open.connections.remove(&oldest);
                usage.evicted.notify_one();
            }
            busiest
        });
        (self.add(&mut open, origin), evicted_origin)
    }

    fn add(&self, open: &mut Open, origin: Origin) -> ConnectionSlot {
        let (number, usage) = (open.next, Arc::<Usage>::default());
        open.next += 1;
        open.connections.insert(number, (origin, usage.clone()));
        ConnectionSlot { number, usage, open: self.open.clone() }
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.open.lock().connections.len()
    }
}

impl Open {
    fn count_of(&self, origin: &Origin) -> usize {
        self.connections.values().filter(|(other, _)| other == origin).count()
    }

    /// Closes the longest idle connection of the origin that has the most, among the chosen origins. False if none of
    /// them has an idle one.
    fn evict_idle(&mut self, is_chosen: impl Fn(&Origin) -> bool) -> bool {
        let now = Clock.now();
        let mut counts: BTreeMap<&Origin, usize> = BTreeMap::new();
        let mut idle = Vec::new();
        for (number, (origin, usage)) in self.connections.iter().filter(|(_, (origin, _))| is_chosen(origin))
        {
            *counts.entry(origin).or_default() += 1;
            if let Activity::Idle(since) = *usage.activity.lock()
                && since <= now
            {
                idle.push((*number, origin, usage, since));
            }
        }
        idle.sort_by_key(|(_, origin, _, since)| (Reverse(counts[origin]), *since));
        // A call may have begun on it in the meantime.
        let evicted =
            idle.into_iter().find(|(_, _, usage, _)| usage.evict_if_idle()).map(|(number, ..)| number);
        evicted.and_then(|number| self.connections.remove(&number)).is_some()
    }

    /// The connection that is closed for a new one of this origin. None if no limit is reached.
    fn excess(&self, new_origin: &Origin, shares: Shares) -> Option<u64> {
        let oldest =
            |origin: &Origin| self.connections.iter().find(|(_, (o, _))| o == origin).map(|(n, _)| *n);
        if self.count_of(new_origin) >= shares.each {
            return oldest(new_origin);
        }
        if self.connections.len() < shares.total {
            return None;
        }
        // Ordered by the number of excess connections of an origin, then by the age of its oldest one.
        let mut ranks: BTreeMap<&Origin, (usize, Reverse<u64>)> = BTreeMap::new();
        for (number, (origin, _)) in &self.connections {
            ranks.entry(origin).or_insert((0, Reverse(*number))).0 += 1;
        }
        ranks.into_values().max().map(|(_, Reverse(number))| number)
    }
}

impl Usage {
    fn evict_if_idle(&self) -> bool {
        let mut activity = self.activity.lock();
        let is_idle = matches!(*activity, Activity::Idle(_));
        if is_idle {
            *activity = Activity::Evicted;
            self.evicted.notify_one();
        }
        is_idle
    }

    /// False if the connection was evicted.
    fn set(&self, next: Activity) -> bool {
        let mut activity = self.activity.lock();
        if *activity != Activity::Evicted {
            *activity = next;
        }
        *activity == next
    }
}

impl ConnectionSlot {
    /// After `delay`, and until its next call, the connection gives way to a new one.
    pub(super) fn set_idle(&self, delay: Duration) {
        self.usage.set(Activity::Idle(Clock.now() + delay));
    }

    /// False if it has given way. The call must not be executed then, because its caller is told so.
    pub(super) fn begin_call(&self) -> bool {
        self.usage.set(Activity::Busy)
    }

    /// The same for a connection with several calls at once. It is idle again this long after the last one has ended.
    pub fn count_call(&self, idle_after: Duration) -> Option<CallInProgress> {
        let mut activity = self.usage.activity.lock();
        *activity = match *activity {
            Activity::Evicted => return None,
            Activity::Calls(count) => Activity::Calls(count + 1),
            Activity::Busy | Activity::Idle(_) => Activity::Calls(1),
        };
        Some(CallInProgress { usage: self.usage.clone(), idle_after })
    }

    /// True if it has given way while it was idle.
    pub(super) fn has_given_way(&self) -> bool {
        *self.usage.activity.lock() == Activity::Evicted
    }

    /// Resolves when this connection has to be closed for another one.
    pub(super) fn evicted(&self) -> impl Future<Output = ()> + use<> {
        let usage = self.usage.clone();
        async move { usage.evicted.notified().await }
    }

    /// Gives up its place for that of a new slot. Its activity stays, and so do those who wait for its eviction.
    pub(super) fn move_to(&mut self, mut new: Self) {
        new.usage = self.usage.clone();
        new.open.lock().connections.entry(new.number).and_modify(|(_, usage)| *usage = self.usage.clone());
        *self = new;
    }
}

impl Drop for CallInProgress {
    fn drop(&mut self) {
        let mut activity = self.usage.activity.lock();
        *activity = match *activity {
            Activity::Calls(count @ 2..) => Activity::Calls(count - 1),
            _ => Activity::Idle(Clock.now() + self.idle_after),
        };
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.open.lock().connections.remove(&self.number);
    }
}

// How many connections and requests each kind of caller may have.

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
    /// The member's port, the KMIP port and the HTTP port.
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
            Ports::Network => unauthenticated.total() + members.total() + 3,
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
    use futures::FutureExt;

    use super::*;

    fn address(text: &str) -> Origin {
        Origin::of(text.parse().expect("an address"))
    }

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        slot.evicted().now_or_never().is_some()
    }

    #[test]
    fn connections_per_origin_are_limited() {
        let connections = ConnectionLimits::new(Shares { total: 3, each: 2 });
        let (web, db) = (Origin::User(33), Origin::User(70));
        let slots =
            [connections.take(web.clone()).expect("free"), connections.take(web.clone()).expect("free")];
        assert!(connections.take(web.clone()).err().expect("its share is used").contains("of user 33"));
        let other = connections.take(db.clone()).expect("free for others");
        assert!(connections.take(db).err().expect("all are used").contains("3 connections"));
        drop((slots, other));
        assert_eq!(connections.count(), 0);
        connections.take(web).expect("free again");
    }

    #[test]
    fn longest_idle_connection_gives_way_and_executes_nothing_more() {
        let connections = ConnectionLimits::new(Shares { total: 4, each: 3 });
        let take = |user| connections.take(Origin::User(user));
        let [other, busy, older, newer] = [70, 33, 33, 33].map(|user| take(user).expect("free"));
        [&other, &busy, &older, &newer].iter().for_each(|slot| slot.set_idle(Duration::ZERO));
        assert!(busy.begin_call());
        let added = take(33).expect("an idle one gives way");
        assert!(is_evicted(&older) && !older.begin_call() && !newer.has_given_way());
        let _third = take(80).expect("the origin with the most connections gives way");
        assert!(newer.has_given_way() && !other.has_given_way());
        added.set_idle(Duration::from_secs(600));
        assert!(other.begin_call());
        assert!(take(33).is_err(), "each has a call, or time for its first one");
    }

    #[test]
    fn oldest_connection_of_the_busiest_origin_is_closed() {
        let connections = ConnectionLimits::new(Shares { total: 4, each: 3 });
        let (busy, quiet) = (address("10.0.0.1"), address("10.0.0.2"));
        let first = connections.take_from_oldest(quiet.clone()).0;
        let busy_slots: Vec<ConnectionSlot> =
            (0..3).map(|_| connections.take_from_oldest(busy.clone()).0).collect();
        // The origin has used up its share: it loses one of its own connections.
        let (added, evicted_origin) = connections.take_from_oldest(busy.clone());
        assert_eq!(evicted_origin.as_ref(), Some(&busy));
        assert!(is_evicted(&busy_slots[0]) && !is_evicted(&busy_slots[1]) && !is_evicted(&first));
        // The total limit is reached: the origin with the most connections loses one.
        let (other, evicted_origin) = connections.take_from_oldest(address("10.0.0.3"));
        assert_eq!(evicted_origin, Some(busy));
        assert!(
            is_evicted(&busy_slots[1]) && !is_evicted(&first) && !is_evicted(&added) && !is_evicted(&other)
        );
        assert_eq!(connections.count(), 4);
        drop(busy_slots);
        assert_eq!(connections.count(), 3, "an evicted connection is not subtracted twice");
    }

    #[test]
    fn idle_connection_gives_way_before_an_older_one_with_a_call() {
        let connections = ConnectionLimits::new(Shares { total: 2, each: 2 });
        let take = || connections.take_from_oldest(Origin::User(0)).0;
        let (older, newer) = (take(), take());
        let (first, last) = (older.count_call(Duration::ZERO), older.count_call(Duration::ZERO));
        drop((first, newer.count_call(Duration::ZERO)));
        let _third = take();
        assert!(newer.has_given_way() && newer.count_call(Duration::ZERO).is_none() && !is_evicted(&older));
        drop(last);
        let _fourth = take();
        assert!(older.has_given_way());
    }

    #[test]
    fn moved_connection_counts_only_at_its_new_place() {
        let [strangers, clients] = [(); 2].map(|()| ConnectionLimits::new(Shares { total: 1, each: 1 }));
        let mut slot = strangers.take_from_oldest(address("10.0.0.1")).0;
        let evicted = slot.evicted();
        slot.move_to(clients.take(Origin::User(33)).expect("is free"));
        assert_eq!((strangers.count(), clients.count()), (0, 1));
        slot.set_idle(Duration::ZERO);
        let _next = clients.take(Origin::User(70)).expect("the idle one gives way");
        assert!(evicted.now_or_never().is_some());
    }

    #[test]
    fn all_addresses_of_one_machine_are_one_origin() {
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:1"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:0:1::1"));
        assert_eq!(address("::ffff:10.0.0.1"), address("10.0.0.1"));
        assert_ne!(address("10.0.0.1"), address("10.0.0.2"));
    }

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
