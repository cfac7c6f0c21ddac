//! Tests of host configurations, bindings and operators, and their samples for the golden format tests.

use super::*;
use crate::tests::fixtures::{bootstrap, info, invite, request_context};
use crate::{Command, QuotaExceeded};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Cluster, HostConfigEdit, HostSettingsUpdate, InviteId, MemberId, Resource};
use keyraft_core::limits::REMOTE_OPERATORS_MAX;
use std::time::Duration;

const M1: Server = Server::Member(MemberId(1));
const M2: Server = Server::Member(MemberId(2));
const INVITE: InviteId = InviteId([1; 8]);
const TLS: Fingerprint = Fingerprint([5; 32]);

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

pub(crate) fn command(sequence: u64, change: ManagementChange) -> Command {
    Command::Manage { request: request_context(1, 7, sequence, 0), change: Box::new(change) }
}

fn edit(edit: HostConfigEdit) -> ManagementChange {
    ManagementChange::EditHostConfig { name: name("web"), edit }
}

fn create(text: &str, servers: &[Server]) -> ManagementChange {
    let clusters = vec![Cluster { name: name("paris"), servers: servers.to_vec() }];
    let config = HostConfig { servers: servers.to_vec(), clusters, ..HostConfig::default() };
    ManagementChange::CreateHostConfig { name: name(text), config }
}

fn bind(host_config: Option<&str>) -> ManagementChange {
    ManagementChange::BindClient { client: name("shop"), host_config: host_config.map(name) }
}

fn add_client(host_config: &str) -> Command {
    Command::AddClient { name: name("shop"), tls: TLS, host_config: Some(name(host_config)) }
}

fn apply(state: &mut State, command: Command) -> Result<(), Rejection> {
    let before = state.access.clone();
    match state.apply(LogIndex(state.applied().0 + 1), command).outcome {
        CommandResult::Rejected(why) | CommandResult::Request(RequestState::Rejected(why)) => {
            assert_eq!(state.access, before, "a rejected command changes nothing");
            Err(why)
        }
        _ => {
            assert!(state.access == before || state.access.changed() == state.applied());
            Ok(())
        }
    }
}

fn manage(state: &mut State, change: ManagementChange) -> Result<(), Rejection> {
    apply(state, command(state.applied().0, change))
}

/// Two members, which the configuration "web" names as plain servers and in its cluster "paris".
fn group() -> State {
    let mut state = State::default();
    apply(&mut state, bootstrap()).expect("creates a group");
    apply(&mut state, invite(INVITE)).expect("invites");
    apply(&mut state, Command::Admit { invite: INVITE, at: UnixMillis(1), info: Box::new(info("two")) })
        .expect("admits");
    manage(&mut state, create("web", &[M1, M2])).expect("creates it");
    state
}

fn web(state: &State) -> &HostConfig {
    state.access().host_config(&name("web")).expect("exists")
}

#[test]
fn clusters_are_added_at_the_end_and_can_be_moved() {
    let mut state = group();
    let order = |state: &State| web(state).clusters.iter().map(|c| c.name.to_string()).collect::<Vec<_>>();
    for cluster in ["rome", "berlin", "paris"] {
        manage(&mut state, edit(HostConfigEdit::AddCluster(name(cluster)))).expect("adds it");
    }
    assert_eq!(order(&state), ["paris", "rome", "berlin"]);
    let move_to = |position| edit(HostConfigEdit::MoveCluster { cluster: name("paris"), position });
    manage(&mut state, move_to(3)).expect("moves it");
    assert_eq!(order(&state), ["rome", "berlin", "paris"]);
    for position in [0, 4] {
        let expected = invalid(&name("web"), HostConfigError::Position(3));
        assert_eq!(manage(&mut state, move_to(position)), Err(expected.into()));
    }
}

#[test]
fn repeated_request_gets_its_first_result_and_changes_nothing() {
    let mut state = group();
    let remove =
        |sequence| command(sequence, edit(HostConfigEdit::RemoveServer { cluster: None, server: M1 }));
    assert_eq!(apply(&mut state, remove(100)), Ok(()));
    let refused = apply(&mut state, remove(101)).expect_err("it is no longer listed");
    manage(&mut state, edit(HostConfigEdit::AddServer { cluster: None, server: M1 })).expect("adds it again");
    assert_eq!(apply(&mut state, remove(100)), Ok(()));
    assert_eq!(apply(&mut state, remove(101)), Err(refused));
    assert_eq!(web(&state).servers, [M2, M1]);
}

#[test]
fn former_members_leave_every_configuration_and_cannot_be_added() {
    let mut state = group();
    manage(&mut state, create("db", &[M2, M1])).expect("creates it");
    let forced = state.survived_by(MemberId(1), info("one"), LogIndex(500)).expect("is a member");
    apply(&mut state, Command::RemoveMember { member: MemberId(2) }).expect("removes it");
    for mut state in [state, forced] {
        let servers: Vec<_> =
            state.access().host_configs().flat_map(|(_, config)| config.all_servers()).collect();
        assert_eq!(servers, [&M1; 4]);
        assert_eq!(state.access().changed(), state.applied());
        assert_eq!(manage(&mut state, create("new", &[M2])), Err(Rejection::NoSuchMember(MemberId(2))));
    }
}

#[test]
fn bindings_connect_existing_clients_with_existing_configurations() {
    let mut state = group();
    let missing = Err(ManagementRejection::NoSuchHostConfig(name("db")).into());
    assert_eq!(apply(&mut state, add_client("db")), missing);
    assert_eq!(manage(&mut state, bind(Some("web"))), Err(Rejection::NoSuchClient(name("shop"))));
    for _ in 0..2 {
        assert_eq!(apply(&mut state, add_client("web")), Ok(()));
    }
    assert_eq!(manage(&mut state, bind(Some("db"))), missing);
    manage(&mut state, bind(None)).expect("unbinds");
    assert_eq!(apply(&mut state, add_client("web")), Err(Rejection::ClientExists(name("shop"))));
    manage(&mut state, bind(Some("web"))).expect("binds");
    let delete = || ManagementChange::DeleteHostConfig(name("web"));
    let in_use = ManagementRejection::HostConfigInUse(name("web"), name("shop"));
    assert_eq!(manage(&mut state, delete()), Err(in_use.into()));
    apply(&mut state, Command::RemoveClient { name: name("shop") }).expect("removes it");
    assert_eq!(manage(&mut state, delete()), Ok(()));
}

#[test]
fn operator_is_read_only_until_it_is_removed() {
    let mut state = group();
    let read_only = |tls| Command::AddOperator { name: name("ann"), tls, is_read_only: true };
    let full = |tls| Command::AddOperator { name: name("ann"), tls, is_read_only: false };
    let exists = Err(ManagementRejection::OperatorExists(name("ann")).into());
    for _ in 0..2 {
        assert_eq!(apply(&mut state, read_only(TLS)), Ok(()));
    }
    assert_eq!(apply(&mut state, full(TLS)), exists);
    assert!(state.is_read_only_operator(&name("ann")));
    manage(&mut state, ManagementChange::RemoveOperator(name("ann"))).expect("removes it");
    let new_key = Fingerprint([6; 32]);
    assert_eq!(apply(&mut state, full(new_key)), Ok(()));
    assert_eq!(apply(&mut state, read_only(new_key)), exists);
    assert!(!state.is_read_only_operator(&name("ann")));
}

#[test]
fn removing_an_operator_revokes_open_invitations() {
    let mut state = group();
    let add = |tls| Command::AddOperator { name: name("ann"), tls, is_read_only: false };
    for _ in 0..2 {
        assert_eq!(apply(&mut state, add(TLS)), Ok(()));
    }
    let exists = ManagementRejection::OperatorExists(name("ann"));
    assert_eq!(apply(&mut state, add(Fingerprint([6; 32]))), Err(exists.into()));
    apply(&mut state, invite(INVITE)).expect("invites");
    manage(&mut state, ManagementChange::RemoveOperator(name("ann"))).expect("removes it");
    assert!(state.invite(INVITE).is_none() && !state.access().has_operator(&name("ann"), TLS));
}

#[test]
fn numbers_of_configurations_and_operators_are_limited() {
    let mut state = group();
    for number in 1..HOST_CONFIGS_MAX {
        state
            .apply_management_change(state.applied(), create(&format!("c{number}"), &[]))
            .expect("has space");
    }
    assert_eq!(manage(&mut state, create("more", &[])), Err(ManagementRejection::TooManyHostConfigs.into()));
    assert_eq!(manage(&mut state, edit(HostConfigEdit::RemoveServers)), Ok(()));
    for number in 0..REMOTE_OPERATORS_MAX {
        state
            .add_operator(
                name(&format!("o{number}")),
                Fingerprint::of(&number.to_be_bytes()),
                &keyraft_core::domain::OperatorRole::of_group(false),
            )
            .expect("has space");
    }
    assert_eq!(
        state.add_operator(name("more"), TLS, &keyraft_core::domain::OperatorRole::of_group(false)),
        Err(ManagementRejection::TooManyOperators.into())
    );
}

pub(crate) fn every_command() -> Vec<Command> {
    let address = Server::parse_address("lb:1,2,3").expect("an address");
    let update = HostSettingsUpdate {
        description: Some("d".into()),
        failover_threshold: Some(61),
        enable_failover: Some(false),
        request_timeout: Some(Duration::from_secs(1)),
        deadline: Some(Duration::from_secs(2)),
        failback_delay: Some(Duration::from_secs(3)),
        connections_max: Some(6),
        connections_min: Some(5),
        connections_step: Some(4),
    };
    let changes = [
        create("web", &[address]),
        ManagementChange::PutHostConfig { name: name("db"), config: HostConfig::default() },
        edit(HostConfigEdit::Set(update)),
        edit(HostConfigEdit::AddCluster(name("rome"))),
        edit(HostConfigEdit::MoveCluster { cluster: name("rome"), position: 1 }),
        edit(HostConfigEdit::AddServer { cluster: Some(name("rome")), server: M1 }),
        edit(HostConfigEdit::RemoveServer { cluster: None, server: M1 }),
        edit(HostConfigEdit::RemoveCluster(name("rome"))),
        edit(HostConfigEdit::RemoveClusters),
        edit(HostConfigEdit::RemoveServers),
        ManagementChange::DeleteHostConfig(name("db")),
        bind(Some("web")),
        ManagementChange::RemoveOperator(name("ann")),
        ManagementChange::SetLogin { client: name("shop"), method: LoginMethod::Certificate },
        ManagementChange::SetQuotas { client: None, quotas: Resource::ALL.into_iter().zip(1..).collect() },
        ManagementChange::ResetQuotas(Principal::parse_client("uid:33")),
    ];
    let changes = (1..).zip(changes).map(|(sequence, change)| command(sequence, change));
    changes
        .chain([add_client("web"), Command::AddOperator { name: name("ann"), tls: TLS, is_read_only: false }])
        .collect()
}

pub(crate) fn every_outcome() -> Vec<CommandResult> {
    let (request_timeout, deadline) = (Duration::from_secs(2), Duration::from_secs(1));
    let errors = [
        HostConfigError::Description,
        HostConfigError::Threshold,
        HostConfigError::Duration,
        HostConfigError::TimeoutNotBelowDeadline { request_timeout, deadline },
        HostConfigError::Connections,
        HostConfigError::TooLarge,
        HostConfigError::Address,
        HostConfigError::DuplicateCluster(name("rome")),
        HostConfigError::DuplicateServer(M1),
        HostConfigError::NoSuchCluster(name("rome")),
        HostConfigError::NoSuchServer,
        HostConfigError::Position(2),
    ];
    let rejections = [
        ManagementRejection::NoSuchHostConfig(name("web")),
        ManagementRejection::HostConfigExists(name("web")),
        ManagementRejection::TooManyHostConfigs,
        ManagementRejection::HostConfigInUse(name("web"), name("shop")),
        ManagementRejection::NoSuchOperator(name("ann")),
        ManagementRejection::OperatorExists(name("ann")),
        ManagementRejection::TooManyOperators,
    ];
    let rejections = rejections.into_iter().chain(errors.map(|error| invalid(&name("web"), error)));
    let outcomes = rejections.map(|rejection| CommandResult::Rejected(rejection.into()));
    let exceeded = QuotaExceeded { client: Principal("uid:33".into()), resource: Resource::Bytes, quota: 7 };
    outcomes
        .chain([
            CommandResult::Request(RequestState::Applied),
            CommandResult::Rejected(Rejection::Quota(exceeded)),
        ])
        .collect()
}
