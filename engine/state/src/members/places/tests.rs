use super::*;
use crate::access::management::tests::command;
use crate::members::addresses::tests::address;
use crate::tests::fixtures::{RELEASE, apply, group_of_one_at, info};
use crate::{Command, CommandResult, Rejection, RequestState};
use keyraft_core::codec;
use keyraft_core::domain::{
    AddressChange, Cluster, FeatureLevel, HostConfig, HostConfigEdit, LogIndex, ManagementChange, Name,
    Server,
};
use keyraft_core::limits::{FORMER_MEMBERS_MAX, HOST_SERVERS_MAX};

const IP: &str = "192.0.2.10";
const COMPLETE: &str = "one: c a b, two: d, plain: b c, order: b c a, weights: c=40";

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

fn servers(ids: &[u64]) -> Vec<Server> {
    ids.iter().map(|id| Server::Member(MemberId(*id))).collect()
}

fn manage(state: &mut State, change: ManagementChange) -> Result<(), Rejection> {
    match apply(state, command(state.applied().0, change)) {
        CommandResult::Request(RequestState::Applied) => Ok(()),
        CommandResult::Request(RequestState::Rejected(why)) => Err(why),
        other => panic!("{other:?}"),
    }
}

fn edit(state: &mut State, edit: HostConfigEdit) -> Result<(), Rejection> {
    manage(state, ManagementChange::EditHostConfig { name: name("site"), edit })
}

fn set_order(state: &mut State, order: &[u64]) {
    assert_eq!(
        apply(state, Command::ChangeAddress(AddressChange::Add(address(IP, order)))),
        CommandResult::Applied
    );
}

fn admit(state: &mut State, name: &str) -> MemberId {
    match crate::tests::fixtures::admit(state, info(name)) {
        CommandResult::Admitted(member) => member,
        other => panic!("{other:?}"),
    }
}

fn catch_up(state: &mut State, member: MemberId) {
    apply(state, Command::EnterInSync { member });
    assert_eq!(
        apply(state, Command::ReachInSync { member, reached: state.applied() }),
        CommandResult::Applied
    );
}

/// The state passes through a checkpoint first.
pub(crate) fn join(state: &mut State, name: &str) -> MemberId {
    let bytes = codec::encode(state).expect("encodes");
    assert_eq!(codec::decode(&bytes, bytes.len()).as_ref(), Ok(&*state));
    let member = admit(state, name);
    catch_up(state, member);
    member
}

pub(crate) fn remove(state: &mut State, member: u64) {
    assert_eq!(apply(state, Command::RemoveMember { member: MemberId(member) }), CommandResult::Applied);
}

/// The members a to d with the places of [`COMPLETE`].
pub(crate) fn group_with_places(level: FeatureLevel) -> State {
    let mut state = group_of_one_at(level);
    apply(&mut state, Command::Announce { member: MemberId(1), info: Box::new(info("a")) });
    for name in ["b", "c", "d"] {
        join(&mut state, name);
    }
    let cluster = |text, ids| Cluster { name: name(text), servers: servers(ids) };
    let clusters = vec![cluster("one", &[3, 1, 2]), cluster("two", &[4])];
    let config = HostConfig { servers: servers(&[2, 3]), clusters, ..HostConfig::default() };
    manage(&mut state, ManagementChange::CreateHostConfig { name: name("site"), config })
        .expect("creates it");
    set_order(&mut state, &[2, 3, 1]);
    apply(&mut state, Command::SetWeight { member: MemberId(3), weight: 40 });
    assert_eq!(shown(&state), COMPLETE);
    state
}

fn group() -> State {
    group_with_places(RELEASE.newest_level)
}

/// What applications and members use, with the names of the members.
pub(crate) fn shown(state: &State) -> String {
    let named = |member: &MemberId| state.member(*member).expect("is a current member").info.name.clone();
    let list = |servers: &[Server]| -> String {
        let server =
            |server: &Server| if let Server::Member(id) = server { named(id) } else { server.to_string() };
        servers.iter().map(|listed| format!(" {}", server(listed))).collect()
    };
    let mut parts = Vec::new();
    for (_, config) in state.access.host_configs() {
        parts.extend(
            config.clusters.iter().map(|cluster| format!("{}:{}", cluster.name, list(&cluster.servers))),
        );
        parts.push(format!("plain:{}", list(&config.servers)));
    }
    for address in state.access.addresses() {
        parts.push(format!(
            "order:{}",
            list(&address.order.iter().copied().map(Server::Member).collect::<Vec<_>>())
        ));
    }
    let weights = state.access.weights.iter().map(|(member, weight)| format!(" {}={weight}", named(member)));
    parts.push(format!("weights:{}", weights.collect::<String>()));
    parts.join(", ")
}

#[test]
fn replacements_take_the_same_places_in_any_order() {
    for names in [["b", "c", "d"], ["d", "c", "b"], ["c", "d", "b"]] {
        let mut removed = group();
        let forced = removed.survived_by(MemberId(1), info("a"), LogIndex(500)).expect("is a member");
        [3, 2, 4].into_iter().for_each(|member| remove(&mut removed, member));
        for mut state in [removed, forced] {
            join(&mut state, "other");
            assert_eq!(shown(&state), "one: a, two:, plain:, order: a, weights:");
            for name in names {
                join(&mut state, name);
                assert_eq!(state.access.changed(), state.applied());
            }
            assert_eq!(shown(&state), COMPLETE);
            assert_eq!(*state.vacancies, Places::default());
        }
    }
}

#[test]
fn places_wait_for_a_replacement_that_gets_in_sync() {
    let mut state = group();
    remove(&mut state, 3);
    let vacant = shown(&state);
    let failed = admit(&mut state, "c");
    assert_eq!(shown(&state), vacant);
    remove(&mut state, failed.0);
    assert_eq!(state.vacancies.former.len(), 1);
    join(&mut state, "c");
    assert_eq!(shown(&state), COMPLETE);
}

#[test]
fn replacement_keeps_the_places_that_an_operator_has_given_it() {
    let mut state = group();
    remove(&mut state, 3);
    let member = admit(&mut state, "c");
    let add = HostConfigEdit::AddServer { cluster: Some(name("two")), server: Server::Member(member) };
    edit(&mut state, add).expect("adds it");
    apply(&mut state, Command::SetWeight { member, weight: 7 });
    catch_up(&mut state, member);
    assert_eq!(shown(&state), "one: a b, two: d c, plain: b c, order: b c a, weights: c=7");
}

#[test]
fn vacant_places_follow_changes() {
    fn overwrite(state: &mut State, change: fn(&mut HostConfig)) {
        let mut config = state.access.host_config(&name("site")).expect("exists").clone();
        change(&mut config);
        manage(state, ManagementChange::PutHostConfig { name: name("site"), config }).expect("overwrites it");
    }
    fn remove_plain(state: &mut State, member: u64) {
        let server = Server::Member(MemberId(member));
        edit(state, HostConfigEdit::RemoveServer { cluster: None, server }).expect("removes it");
    }
    type Change = fn(&mut State);
    let cases: [(Change, &str); 12] = [
        (|s| remove_plain(s, 2), "one: c a b, two: d, plain: c, order: b c a, weights: c=40"),
        (|s| remove_plain(s, 3), "one: c a b, two: d, plain: b, order: b c a, weights: c=40"),
        (
            |s| edit(s, HostConfigEdit::MoveCluster { cluster: name("one"), position: 2 }).expect("moves it"),
            "two: d, one: c a b, plain: b c, order: b c a, weights: c=40",
        ),
        (
            |s| {
                edit(s, HostConfigEdit::RemoveCluster(name("one"))).expect("removes it");
                edit(s, HostConfigEdit::AddCluster(name("one"))).expect("adds it");
            },
            "two: d, one:, plain: b c, order: b c a, weights: c=40",
        ),
        (|s| overwrite(s, |config| config.settings.failover_threshold = 1), COMPLETE),
        (
            |s| overwrite(s, |config| config.servers.clear()),
            "one: a b, two: d, plain:, order: b c a, weights: c=40",
        ),
        (
            |s| manage(s, ManagementChange::DeleteHostConfig(name("site"))).expect("deletes it"),
            "order: b c a, weights: c=40",
        ),
        (|s| set_order(s, &[2, 1]), COMPLETE),
        (|s| set_order(s, &[1, 2]), "one: c a b, two: d, plain: b c, order: a b, weights: c=40"),
        (|s| set_order(s, &[]), "one: c a b, two: d, plain: b c, order:, weights: c=40"),
        (
            |s| {
                apply(s, Command::ChangeAddress(AddressChange::Remove(IP.parse().expect("an address"))));
                set_order(s, &[2, 1]);
            },
            "one: c a b, two: d, plain: b c, order: b a, weights: c=40",
        ),
        (
            |s| manage(s, ManagementChange::ForgetMember(MemberId(3))).expect("forgets it"),
            "one: a b, two: d, plain: b, order: b a, weights:",
        ),
    ];
    for (change, expected) in cases {
        let mut state = group();
        remove(&mut state, 3);
        change(&mut state);
        join(&mut state, "c");
        assert_eq!(shown(&state), expected);
    }
}

#[test]
fn former_member_cannot_be_added_and_current_one_cannot_be_forgotten() {
    let mut state = group();
    remove(&mut state, 4);
    let add = HostConfigEdit::AddServer { cluster: None, server: Server::Member(MemberId(4)) };
    assert_eq!(edit(&mut state, add), Err(Rejection::NoSuchMember(MemberId(4))));
    let forget = ManagementChange::ForgetMember(MemberId(1));
    assert_eq!(manage(&mut state, forget), Err(Rejection::NoSuchMember(MemberId(1))));
}

#[test]
fn restored_member_takes_the_places_of_its_name() {
    check_restored_places(&group());
}

pub(crate) fn check_restored_places(before: &State) {
    let mut state = before.survived_by(MemberId(1), info("c"), LogIndex(500)).expect("is a member");
    assert_eq!(shown(&state), "one: c, two:, plain: c, order: c, weights: c=40");
    for name in ["d", "a", "b"] {
        join(&mut state, name);
    }
    assert_eq!(shown(&state), COMPLETE);
    let renamed = before.survived_by(MemberId(1), info("new"), LogIndex(500)).expect("is a member");
    assert_eq!(shown(&renamed), "one: new, two:, plain:, order: new, weights:");
}

#[test]
fn oldest_vacant_places_are_dropped_at_the_limits() {
    let mut state = group();
    remove(&mut state, 3);
    for port in 1..HOST_SERVERS_MAX {
        let server = Server::parse_address(&format!("lb:{port}")).expect("an address");
        edit(&mut state, HostConfigEdit::AddServer { cluster: None, server })
            .expect("a vacant place takes no space");
    }
    let mut filled = state.clone();
    join(&mut filled, "c");
    assert_eq!(filled.access.host_config(&name("site")).expect("exists").check(), Ok(()));
    for number in 0..FORMER_MEMBERS_MAX {
        assert!(state.vacancies.is_former(MemberId(3)));
        let member = admit(&mut state, &format!("n{number}"));
        apply(&mut state, Command::SetWeight { member, weight: 2 });
        remove(&mut state, member.0);
    }
    assert_eq!((state.vacancies.former.len(), state.places().of(MemberId(3))), (FORMER_MEMBERS_MAX, vec![]));
}
