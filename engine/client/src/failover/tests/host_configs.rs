//! Clients that follow a host configuration, with a group of six members in memory. Their addresses are "m1" to
//! "m6".

use super::*;
use crate::tls::{self, OwnCertificate, Renewed};
use crate::topology::{self, Overrides, ServerList, Subscription, TopologyCache};
use crate::trust::Trust;
use keyraft_core::domain::{Cluster, ClusterEpoch, HostConfig, LogIndex, MemberId, Server};
use keyraft_protocol::{
    ApiError, ListedState, SlotAnswer, SlotReply, Topology, TopologyHint, TopologyMember, TopologyVersion,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Down,
    Silent,
    Refuses,
    /// It has no primary, and finds no object.
    Isolated,
}

struct FakeGroup {
    /// All members have this key.
    signer: Arc<OwnCertificate>,
    topology: Topology,
    /// The version in answers, which a hostile member can choose.
    announced: TopologyVersion,
    faults: BTreeMap<u64, Fault>,
    /// The members that received operations, and whether they executed them.
    attempts: Vec<(u64, bool)>,
    fetches: u32,
    silence_max: Duration,
    /// True if the transport can add listed members.
    reaches_listed: bool,
}

type Shared = Arc<Mutex<FakeGroup>>;

fn new_signer() -> Arc<OwnCertificate> {
    let key = rcgen::KeyPair::generate().expect("generates");
    let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("signs");
    OwnCertificate::new(certificate.der(), &key.serialize_der(), Renewed::default()).expect("belong together")
}

impl FakeGroup {
    fn start(host_config: Option<HostConfig>) -> Shared {
        Clock.advance(Duration::ZERO);
        let signer = new_signer();
        let member = |id| TopologyMember {
            member: MemberId(id),
            name: String::new(),
            address: format!("m{id}"),
            tls: tls::fingerprint(signer.first()).expect("is a certificate"),
            state: ListedState::InSync,
        };
        let version = TopologyVersion { epoch: ClusterEpoch(1), index: LogIndex(10), period: 0 };
        Arc::new(Mutex::new(Self {
            topology: Topology {
                version,
                members: (1..=6).map(member).collect(),
                host_config,
                authority: Vec::new(),
                is_authority_exposed: true,
                certificate: None,
            },
            signer,
            announced: version,
            faults: BTreeMap::new(),
            attempts: Vec::new(),
            fetches: 0,
            silence_max: Duration::ZERO,
            reaches_listed: false,
        }))
    }

    /// The topology, with a new version.
    fn change(&mut self) -> &mut Topology {
        self.topology.version.index.0 += 1;
        self.announced = self.topology.version;
        &mut self.topology
    }

    fn connect(&self, member: u64) -> Result<(), CallError> {
        match self.faults.get(&member) {
            Some(Fault::Down) => Err(CallError::Unreachable(ErrorKind::ConnectionRefused.into())),
            Some(Fault::Silent) => Err(CallError::Lost(ErrorKind::TimedOut.into())),
            Some(Fault::Refuses | Fault::Isolated) | None => Ok(()),
        }
    }

    fn answer(&mut self, member: u64, attempt: &Attempt<'_>) -> Result<Answer, CallError> {
        if let ClientRequest::Topology { .. } = attempt.request {
            self.connect(member)?;
            self.fetches += 1;
            return Ok(Answer::Topology(topology::sign(&self.topology, &self.signer).expect("signs")));
        }
        if let ClientRequest::FixedMember = attempt.request {
            return Ok(Answer::Done);
        }
        self.silence_max = attempt.silence_max;
        self.attempts.push((member, !self.faults.contains_key(&member)));
        self.connect(member)?;
        if self.faults.get(&member) == Some(&Fault::Isolated) {
            let nothing = SlotReply::new(LogIndex(0), SlotAnswer::Found { objects: Vec::new(), more: false });
            return Ok(Answer::Slot(Box::new(SlotReply { may_be_stale: true, ..nothing })));
        }
        if self.faults.contains_key(&member) {
            return Err(ApiError::new(FailureKind::NotInSync, "refused").into());
        }
        let hint = TopologyHint { version: self.announced };
        Ok(Answer::Slot(Box::new(SlotReply {
            topology: Some(hint),
            ..SlotReply::new(LogIndex(1), SlotAnswer::Done)
        })))
    }
}

struct FakeIo {
    group: Shared,
    members: Vec<u64>,
}

impl Io for FakeIo {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        AttemptResult::done(self.group.lock().answer(self.members[attempt.member], &attempt))
    }

    async fn probe(&self, member: usize, _: Duration, _: bool) -> Result<bool, CallError> {
        self.group.lock().connect(self.members[member]).map(|()| true)
    }

    async fn sleep(&self, time: Duration) {
        Clock.advance(time);
    }

    fn with_listed(&self, addresses: &[&str], _: &Self) -> Option<Self> {
        let listed = addresses.iter().map(|address| address[1..].parse::<u64>().expect("is a member"));
        let members = self.members.iter().copied().chain(listed).collect();
        self.group.lock().reaches_listed.then(|| Self { group: self.group.clone(), members })
    }

    fn for_servers(&self, servers: &ServerList) -> Option<Self> {
        let members = servers.endpoints.iter().map(|endpoint| endpoint.az[1..].parse().expect("is a member"));
        Some(Self { group: self.group.clone(), members: members.collect() })
    }
}

/// A client that knows only m6. Members take turns, so that the tests do not depend on response times.
fn client_with(group: &Shared, adjust: impl FnOnce(&mut Subscription)) -> GroupClient<FakeIo> {
    let mut subscription = Subscription::new(Trust::new((&group.lock().topology).into()), vec!["m6".into()]);
    subscription.overrides.ranking = Some(Ranking::RoundRobin);
    adjust(&mut subscription);
    let options =
        ClientOptions { subscription: Some(subscription), ..ClientOptions::new(1, limits::OVERALL) };
    GroupClient::new(FakeIo { group: group.clone(), members: vec![6] }, options)
}

fn start(config: HostConfig) -> (Shared, GroupClient<FakeIo>) {
    let group = FakeGroup::start(Some(config));
    let client = client_with(&group, |_| {});
    (group, client)
}

fn servers(members: &[u64]) -> Vec<Server> {
    members.iter().map(|id| Server::Member(MemberId(*id))).collect()
}

fn clusters(clusters: &[&[u64]]) -> HostConfig {
    let cluster = |(number, members): (usize, &&[u64])| Cluster {
        name: format!("site{number}").parse().expect("is a name"),
        servers: servers(members),
    };
    HostConfig { clusters: clusters.iter().enumerate().map(cluster).collect(), ..HostConfig::default() }
}

/// The attempts of this number of calls.
fn attempts(client: &GroupClient<FakeIo>, calls: usize) -> Vec<(u64, bool)> {
    for _ in 0..calls {
        run(client.call(signature_request(1), CallClass::Heavy)).answer.expect("is answered");
    }
    std::mem::take(&mut client.io().group.lock().attempts)
}

fn executed_by(attempts: Vec<(u64, bool)>) -> Vec<u64> {
    let members = attempts.into_iter().filter_map(|(member, executed)| executed.then_some(member));
    members.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The members that serve once the client has noticed the last change.
fn serving(client: &GroupClient<FakeIo>) -> Vec<u64> {
    attempts(client, 10);
    executed_by(attempts(client, 30))
}

#[test]
fn topology_is_fetched_once_for_each_change() {
    let group = FakeGroup::start(None);
    let client = client_with(&group, |_| {});
    for (config, expected, fetches) in [
        (None, vec![6], 1),
        (Some(clusters(&[&[1, 2], &[3]])), vec![1, 2], 2),
        (Some(clusters(&[&[3], &[1, 2]])), vec![3], 3),
        (None, vec![6], 4),
        (None, vec![6], 5),
    ] {
        group.lock().change().host_config = config;
        assert_eq!(serving(&client), expected);
        assert_eq!(group.lock().fetches, fetches);
    }
}

#[test]
fn clusters_come_before_plain_servers_and_these_before_the_whole_group() {
    for (config, expected) in [
        (HostConfig { servers: servers(&[5]), ..clusters(&[&[], &[2, 3]]) }, vec![2, 3]),
        (HostConfig { servers: servers(&[5]), ..clusters(&[&[]]) }, vec![5]),
        (HostConfig::default(), vec![1, 2, 3, 4, 5, 6]),
    ] {
        assert_eq!(serving(&start(config).1), expected);
    }
}

#[test]
fn plain_servers_serve_in_order_or_share_the_calls() {
    let mut config = HostConfig { servers: servers(&[3, 1, 2]), ..HostConfig::default() };
    let (group, client) = start(config.clone());
    assert_eq!(serving(&client), [3]);
    group.lock().faults.insert(3, Fault::Down);
    assert_eq!(serving(&client), [1]);
    group.lock().faults.clear();
    Clock.advance(limits::DOWN_PAUSE_MAX);
    assert_eq!(serving(&client), [3]);
    config.settings.enable_failover = false;
    assert_eq!(serving(&start(config).1), [1, 2, 3]);
}

#[test]
fn request_timeout_moves_the_same_call_to_the_next_cluster() {
    let mut config = clusters(&[&[1, 2], &[3]]);
    config.settings.request_timeout = Duration::from_secs(7);
    let (group, client) = start(config);
    assert_eq!(serving(&client), [1, 2]);
    group.lock().faults.insert(1, Fault::Silent);
    let attempts = attempts(&client, 2);
    assert!(attempts.windows(2).any(|pair| pair == [(1, false), (3, true)]), "{attempts:?}");
    assert_eq!(group.lock().silence_max, Duration::from_secs(7));
}

#[test]
fn refusing_member_does_not_count_until_it_serves_again() {
    let (group, client) = start(clusters(&[&[1, 2], &[3]]));
    group.lock().faults.insert(1, Fault::Refuses);
    assert_eq!(serving(&client), [3]);
    group.lock().change();
    Clock.advance(limits::NOT_SERVING_PAUSE_MAX);
    assert_eq!(executed_by(attempts(&client, 30)), [3], "neither time nor a new version makes it available");
    group.lock().faults.clear();
    Clock.advance(limits::NOT_SERVING_PAUSE_MAX);
    assert_eq!(serving(&client), [1, 2]);
}

#[test]
fn untried_member_counts_only_if_the_group_lists_it_in_sync() {
    for state in [ListedState::OutOfSync, ListedState::Standby] {
        let (group, client) = start(clusters(&[&[1, 2], &[3]]));
        group.lock().change().members[0].state = state;
        assert_eq!(serving(&client), [3]);
        group.lock().change().members[0].state = ListedState::InSync;
        assert_eq!(serving(&client), [1, 2]);
        group.lock().change().members[0].state = ListedState::OutOfSync;
        assert_eq!(serving(&client), [1, 2], "it is connected");
    }
}

#[test]
fn other_members_are_asked_for_the_topology_if_no_server_answers() {
    let (group, client) = start(clusters(&[&[1]]));
    assert_eq!(serving(&client), [1]);
    group.lock().faults.extend([(1, Fault::Down), (6, Fault::Down)]);
    group.lock().change().host_config = Some(clusters(&[&[2]]));
    assert_eq!(attempts(&client, 1), [(1, false), (2, true)]);
}

#[test]
fn client_without_a_host_configuration_asks_other_members_only_about_an_unknown_server() {
    let (group, mut trust) = (FakeGroup::start(None), None);
    let client = client_with(&group, |subscription| trust = Some(subscription.trust.clone()));
    let (trust, new) = (trust.expect("was set"), new_signer());
    assert_eq!(serving(&client), [6]);
    group.lock().faults.insert(6, Fault::Down);
    group.lock().change().members[5].tls = tls::fingerprint(new.first()).expect("is a certificate");
    for is_known in [false, true] {
        run(client.call_once(signature_request(1), CallClass::Heavy)).expect_err("is down");
        assert_eq!(trust.accepts(&[new.first()]), is_known);
    }
}

#[test]
fn forged_older_and_invalid_topologies_are_ignored() {
    let attacks: [fn(&mut FakeGroup); 4] = [
        |group| group.signer = new_signer(),
        |group| group.topology.version.index = LogIndex(9),
        |group| group.topology.version.epoch = ClusterEpoch(0),
        |group| group.topology.members.clear(),
    ];
    for attack in attacks {
        let (group, client) = start(clusters(&[&[1]]));
        assert_eq!(serving(&client), [1]);
        group.lock().change().host_config = Some(clusters(&[&[2]]));
        attack(&mut group.lock());
        assert_eq!(serving(&client), [1]);
        assert!((2..5).contains(&group.lock().fetches), "it is not fetched for each call");
    }
}

#[test]
fn own_configuration_takes_precedence() {
    let group = FakeGroup::start(Some(clusters(&[&[1, 2], &[3]])));
    group.lock().faults.insert(1, Fault::Down);
    let timeout = Duration::from_secs(33);
    let none =
        || Overrides { timeout: Some(timeout), ranking: Some(Ranking::RoundRobin), ..Overrides::default() };
    for (overrides, expected) in [
        (none(), 3),
        (Overrides { failover_threshold: Some(50), ..none() }, 2),
        (Overrides { clusters: Some(vec![0]), ..none() }, 6),
    ] {
        let client = client_with(&group, |subscription| subscription.overrides = overrides);
        assert_eq!(serving(&client), [expected]);
        assert_eq!(client.servers.get().timeout, timeout);
    }
}

#[test]
fn topology_is_kept_in_the_cache_directory_or_else_in_memory() {
    let group = FakeGroup::start(Some(clusters(&[&[1]])));
    let first_attempt = |cache: &TopologyCache| {
        attempts(&client_with(&group, |subscription| subscription.cache = Some(cache.clone())), 1)[0].0
    };
    let dir = tempfile::tempdir().expect("creates a directory");
    let on_disk = TopologyCache::new(Some(dir.path().into()), b"on disk", None);
    assert_eq!(first_attempt(&on_disk), 6);
    on_disk.clear_memory();
    assert_eq!(first_attempt(&on_disk), 1);
    on_disk.clear_memory();
    for file in std::fs::read_dir(dir.path()).expect("lists") {
        std::fs::write(file.expect("exists").path(), "damaged").expect("writes");
    }
    assert_eq!(first_attempt(&on_disk), 6);
    let in_memory = TopologyCache::new(Some("/dev/null/cache".into()), b"in memory", None);
    assert_eq!([first_attempt(&in_memory), first_attempt(&in_memory)], [6, 1]);
}

#[test]
fn listed_members_get_calls_only_if_they_are_reached() {
    let group = FakeGroup::start(None);
    group.lock().reaches_listed = true;
    group.lock().faults.extend([1, 2, 3].map(|member| (member, Fault::Silent)));
    let attempts = attempts(&client_with(&group, |_| {}), 30);
    assert!(attempts.iter().all(|(_, executed)| *executed), "{attempts:?}");
    assert_eq!(executed_by(attempts), [4, 5, 6]);
    let fixed = client_with(&group, |subscription| subscription.overrides.clusters = Some(vec![0]));
    assert_eq!(serving(&fixed), [6]);
}

#[test]
fn listed_members_are_reserves_behind_a_load_balancer() {
    let group = FakeGroup::start(None);
    group.lock().reaches_listed = true;
    // Now m6 is an address that no member has.
    group.lock().change().members.pop();
    let client = client_with(&group, |_| {});
    assert_eq!(serving(&client), [6]);
    assert!(!client.servers.get().selector.has_alternative(0), "members still distribute its calls");
    group.lock().faults.extend([(6, Fault::Down), (1, Fault::Silent), (2, Fault::Silent)]);
    let attempts = attempts(&client, 30);
    assert!(attempts.iter().all(|(member, executed)| *executed || *member == 6), "{attempts:?}");
    group.lock().faults.clear();
    Clock.advance(limits::DOWN_PAUSE_MAX);
    assert_eq!(serving(&client), [6]);
}

/// Files that have learned of m2.
#[derive(Debug)]
struct UpdatedFiles(Arc<Trust>);

impl topology::ClientFiles for UpdatedFiles {
    fn read_members(&self) -> Option<(Vec<String>, Arc<crate::trust::KnownMembers>)> {
        Some((vec!["m6".into(), "m2".into()], self.0.known()))
    }
}

#[test]
fn idle_client_finds_new_members_in_its_files() {
    let group = FakeGroup::start(None);
    group.lock().reaches_listed = true;
    let joined: Vec<_> = group.lock().change().members.drain(..5).collect();
    let client = client_with(&group, |subscription| {
        subscription.files = Some(Arc::new(UpdatedFiles(subscription.trust.clone())));
    });
    assert_eq!(serving(&client), [6]);
    group.lock().change().members.extend(joined);
    group.lock().faults.insert(6, Fault::Down);
    assert_eq!(attempts(&client, 1), [(6, false), (2, true)]);
}

#[test]
fn unconfirmed_empty_search_leaves_a_host_configuration_but_no_fixed_list() {
    let (group, client) = start(clusters(&[&[1, 2]]));
    let fixed = client_with(&group, |subscription| subscription.overrides.clusters = Some(vec![0]));
    assert_eq!([serving(&client), serving(&fixed)], [vec![1, 2], vec![6]]);
    group.lock().faults.extend([1, 2, 3, 6].map(|member| (member, Fault::Isolated)));
    group.lock().faults.insert(4, Fault::Down);
    let is_confirmed =
        |client: &GroupClient<FakeIo>| match run(client.call(signature_request(1), CallClass::Search)).answer
        {
            Ok(Answer::Slot(reply)) => !reply.may_be_stale,
            other => panic!("{other:?}"),
        };
    assert_eq!([is_confirmed(&client), is_confirmed(&fixed)], [true, false]);
    group.lock().faults.insert(5, Fault::Down);
    assert!(!is_confirmed(&client));
}
