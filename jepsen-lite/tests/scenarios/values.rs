//! Values and their watches: through failovers, restarts, rotations, restores, and changes by other means.

use crate::harness::*;
use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_DEVICE_MEMORY, CKR_TOKEN_NOT_PRESENT, CKR_TOKEN_WRITE_PROTECTED,
    CKR_USER_NOT_LOGGED_IN,
};
use keyraft_client::objects::{NewObject, ObjectClient, ValueError};
use keyraft_core::domain::PartitionChange::{self, Create, Grant, Move, Protect, Purge, Revoke, Unprotect};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientRole, ContentKey, Generation, GroupOption,
    IsolatedService, ObjectId, PartitionId, PartitionSettings, Principal, Resource, Revision, Role, Version,
};
use keyraft_core::limits::*;
use keyraft_core::mutant::Mutant;
use keyraft_jepsen_lite::sim::parts::{ClientConfig, PIN};
use keyraft_protocol::Consistency::{self, Linearizable, Local};
use keyraft_protocol::ValueCondition::{self, Always, IfAbsent, IfRevision};
use keyraft_protocol::{
    Answer, ChangePage, ClientRequest, Condition, FailureKind, InvalidValue, MetadataChange, Position,
    SlotAnswer, SlotRequest, Value, ValueAnswer, ValueCall, ValueChange, ValueEdit,
};
use std::sync::Arc;
use std::time::Duration;

fn put_if(
    group: &mut Group,
    member: usize,
    name: &'static str,
    text: &'static str,
    condition: ValueCondition,
) -> Result<Revision, ValueError> {
    at!(group, member, |objects| objects.put_value(name, secret(text), condition))
}

pub fn put(group: &mut Group, name: &'static str, text: &'static str) -> Revision {
    put_if(group, 0, name, text, Always).expect("is stored")
}

fn text_of(value: &Value) -> String {
    String::from_utf8_lossy(&value.data.0).into()
}

fn kind_of(error: ValueError) -> FailureKind {
    let ValueError::Failed(failure) = error else { panic!("{error:?}") };
    failure.kind
}

fn refusal<T>(code: u64) -> Result<T, FailureKind> {
    Err(FailureKind::Pkcs11 { code })
}

pub fn read(
    group: &mut Group,
    member: usize,
    name: &'static str,
    consistency: Consistency,
) -> Result<Option<(String, Revision)>, FailureKind> {
    let value = at!(group, member, |objects| objects.get_value(name, consistency)).map_err(kind_of)?;
    Ok(value.map(|value| (text_of(&value), value.revision)))
}

/// Asserts what all running members answer.
#[track_caller]
fn assert_value(group: &mut Group, name: &'static str, expected: Option<(&str, Revision)>) {
    let expected = expected.map(|(text, revision)| (text.to_string(), revision));
    for member in group.running() {
        assert_eq!(read(group, member, name, Linearizable), Ok(expected.clone()), "wrong value at {member}");
    }
}

fn changes(
    group: &mut Group,
    member: usize,
    prefix: &'static str,
    after: Position,
) -> Result<ChangePage, ValueError> {
    at!(group, member, |objects| objects.value_changes(prefix, Some(after), Duration::ZERO))
}

/// All changes after a revision, with each page from the next member.
#[track_caller]
pub fn watch(group: &mut Group, prefix: &'static str, after: Revision) -> Vec<ValueChange> {
    let (mut all, mut position) = (Vec::new(), Position::from(after));
    for member in group.running().into_iter().cycle().take(5) {
        let page = changes(group, member, prefix, position).expect("are kept");
        all.extend(page.changes);
        position = page.next;
    }
    all
}

pub fn shown(changes: &[ValueChange]) -> Vec<String> {
    let text = |change: &ValueChange| change.value.as_ref().map_or("deleted".into(), text_of);
    changes.iter().map(|change| format!("{} {}", change.name, text(change))).collect()
}

fn data_object(name: &str, text: &str) -> (NewObject, Attributes) {
    let mut attributes = labelled(name);
    attributes.insert(A::PRIVATE, V::Bool(true));
    (NewObject::Data(secret(text)), attributes)
}

/// Like C_CreateObject.
fn create(group: &mut Group, (object, attributes): (NewObject, Attributes)) -> ObjectId {
    at!(group, 0, |objects| objects.create(&object, &attributes)).expect("is created")[0].object
}

fn object_of(group: &mut Group, name: &'static str) -> ObjectId {
    at!(group, 0, |objects| objects.get_value(name, Linearizable)).expect("reads").expect("exists").object
}

/// Restarts members from a checkpoint, so that they have no history.
pub fn restart_without_history(group: &mut Group, members: &[usize]) {
    members.iter().for_each(|member| group.act(*member, Action::Compact));
    group.advance(KEPT_CHECK_INTERVAL);
    members.iter().for_each(|member| group.kill(*member));
    members.iter().for_each(|member| group.restart(*member));
    group.wait_in_sync();
}

#[test]
fn conditions_hold_at_every_member() {
    let script = |group: &mut Group| {
        let first = put_if(group, 1, "a", "one", IfAbsent).expect("is stored");
        let second = put_if(group, 2, "a", "two", IfRevision(first)).expect("is stored");
        let stale = ValueError::ConditionFailed { current: Some(second) };
        for condition in [IfAbsent, IfRevision(first)] {
            assert_eq!(put_if(group, 0, "a", "three", condition), Err(stale.clone()), "stale put");
        }
        assert_eq!(
            at!(group, 1, |objects| objects.delete_value("a", Some(first))),
            Err(stale),
            "stale delete"
        );
        assert_value(group, "a", Some(("two", second)));
        let deleted = at!(group, 2, |objects| objects.delete_value("a", Some(second))).expect("is deleted");
        assert!(first < second && Some(second) < deleted);
        assert_value(group, "a", None);
        assert_eq!(at!(group, 1, |objects| objects.delete_value("a", None)), Ok(None));
        assert_eq!(
            put_if(group, 0, "a", "", IfRevision(second)),
            Err(ValueError::ConditionFailed { current: None })
        );
        assert_eq!(shown(&watch(group, "", first)), ["a two", "a deleted"]);
    };
    let defects = [
        (Mutant::IgnorePutCondition, "stale put"),
        (Mutant::IgnoreDeleteCondition, "stale delete"),
        (Mutant::KeepDeletedValue, "wrong value"),
    ];
    regression(3, &defects, script);
}

#[test]
fn sizes_are_limited_by_the_client_and_by_the_member() {
    scenario(1, |group| {
        let mut put = |name: usize, bytes: usize| {
            let (name, data) = ("n".repeat(name), secret(&"v".repeat(bytes)));
            at!(group, 0, |objects| objects.put_value(&name, data, Always)).map(drop)
        };
        let (name_max, max) = (VALUE_NAME_MAX_BYTES, VALUE_MAX_BYTES);
        assert_eq!(put(0, 1), Err(InvalidValue::EmptyName.into()));
        assert_eq!(put(name_max + 1, 1), Err(InvalidValue::NameTooLong(name_max + 1).into()));
        assert_eq!(put(1, max + 1), Err(InvalidValue::TooLarge(max + 1).into()));
        (0..9).for_each(|shorter| assert_eq!(put(name_max - shorter, max), Ok(())));
        let page = at!(group, 0, |objects| objects.list_values("", None, true, Local)).expect("lists");
        assert_eq!((page.values.len(), page.next.is_some()), (VALUE_PAGE_MAX_BYTES / (name_max + max), true));

        let get = ValueCall::Get { name: "n".repeat(name_max + 1), consistency: Local };
        let refused = group.call(0, operator_call(SlotRequest::Values(get.into())));
        assert_eq!(refused.expect_err("is refused").kind, FailureKind::BadRequest);
    });
}

#[test]
fn isolated_member_answers_only_local_reads_and_with_fencing_none() {
    let script = |group: &mut Group| {
        create(group, data_object("a", "old"));
        let (_, old) = read(group, 0, "a", Linearizable).expect("reads").expect("exists");
        group.isolate(0);
        assert!(put_if(group, 0, "a", "lost", Always).is_err(), "acknowledged without a quorum");
        put_if(group, 1, "a", "new", IfRevision(old)).expect("is stored");
        assert_eq!(read(group, 0, "a", Linearizable), Err(FailureKind::NoQuorum), "stale get");
        let listed = at!(group, 0, |objects| objects.list_values("", None, false, Linearizable));
        assert_eq!(listed.map_err(kind_of), Err(FailureKind::NoQuorum), "stale listing");
        assert_eq!(changes(group, 0, "", old.into()).map_err(kind_of), Err(FailureKind::NoQuorum));
        assert_eq!(read(group, 0, "a", Local), Ok(Some(("old".into(), old))));
        let user = group.socket(0).objects().with_pin(secret(PIN));
        assert!(matches!(group.run(async move { user.get_value("a", Local).await }), Ok(Some(_))));

        group.heal();
        group.wait_in_sync();
        group.set(GroupOption::IsolatedService(IsolatedService::Fence));
        group.wait_until(|group| read(group, 0, "a", Local).is_ok());
        group.isolate(0);
        group.advance(LEASE + MEMBER_DEAD);
        assert_eq!(read(group, 0, "a", Local), Err(FailureKind::NotInSync));
    };
    let defects = [
        (Mutant::AcknowledgePutEarly, "acknowledged without a quorum"),
        (Mutant::GetWithoutReadIndex, "stale get"),
        (Mutant::ListWithoutReadIndex, "stale listing"),
    ];
    regression(3, &defects, script);
}

#[test]
fn pages_of_listings_and_watches_end_within_an_entry() {
    let script = |group: &mut Group| {
        let start = put(group, "other", "");
        put(group, "n/first", "v");
        let mut names = Vec::from_iter((0..VALUE_PAGE_MAX).map(|number| format!("n/{number:03}")));
        let batch = Vec::from_iter(names.iter().rev().map(|name| data_object(name, "v")));
        at!(group, 0, |objects| objects.create_together(&batch, &Condition::default())).expect("are created");
        names.insert(0, "n/first".into());
        let watched = Vec::from_iter(watch(group, "n/", start).into_iter().map(|change| change.name));
        assert_eq!(watched, names, "wrong changes");

        let first =
            at!(group, 1, |objects| objects.list_values("n/", None, true, Linearizable)).expect("lists");
        put(group, "n/000", "between the pages");
        let after = first.next.clone();
        let last =
            at!(group, 2, |objects| objects.list_values("n/", after, false, Linearizable)).expect("lists");
        names.sort();
        assert!(first.values.iter().chain(&last.values).map(|row| &row.name).eq(&names), "wrong listing");
        assert_eq!(
            (&first.values[0].data, &last.values[0].data, last.next),
            (&Some(secret("v")), &None, None)
        );
        assert_eq!(shown(&watch(group, "n/", last.revision)), ["n/000 between the pages"]);
    };
    let defects = [
        (Mutant::SkipWatchedChange, "wrong changes"),
        (Mutant::RepeatWatchedChange, "wrong changes"),
        (Mutant::OmitListedValue, "wrong listing"),
    ];
    regression(3, &defects, script);
}

#[test]
fn changes_of_data_objects_are_changes_of_values() {
    scenario(3, |group| {
        group.keep_deleted(Duration::from_secs(3600));
        group.change_partition("ca", Create(PartitionSettings::default()));
        let start = put(group, "a", "put");
        let object = object_of(group, "a");
        assert_eq!(group.find(1, labelled("a")), Ok(vec![object]));
        for attributes in [[(A::VALUE, V::Bytes("set".into()))].into(), labelled("b")] {
            at!(group, 0, |objects| objects.set_attributes(object, &attributes)).expect("is changed");
        }
        let twin = create(group, data_object("b", "twin"));
        at!(group, 0, |objects| objects.delete_value("b", None)).expect_err("another object has the name");
        at!(group, 0, |objects| objects.delete(object)).expect("deletes the hidden one");
        at!(group, 0, |objects| objects.delete_value("b", None)).expect("deletes the value");
        assert_eq!(group.find(1, labelled("b")), Ok(Vec::new()));
        let restored = at!(group, 0, |objects| objects.restore(&[twin])).expect("is restored")[0];

        group.change_partition("default", Protect(vec![restored]));
        let (data, mut attributes) = data_object("b", "fixed");
        attributes.extend([(A::MODIFIABLE, V::Bool(false)), (A::DESTROYABLE, V::Bool(false))]);
        create(group, (data, attributes));
        let assert_prohibited = |group: &mut Group| {
            assert_eq!(put_if(group, 1, "b", "", Always).map_err(kind_of), refusal(CKR_ACTION_PROHIBITED));
            let deleted = at!(group, 1, |objects| objects.delete_value("b", None));
            assert_eq!(deleted.map_err(kind_of), refusal(CKR_ACTION_PROHIBITED));
        };
        assert_prohibited(group);
        group.change_partition("default", Unprotect(vec![restored]));
        assert_prohibited(group);
        let seen = watch(group, "", start);
        assert_eq!(shown(&seen), ["a set", "a deleted", "b set", "b twin", "b deleted", "b twin", "b fixed"]);

        let before_move = put(group, "moved", "m");
        let moved = object_of(group, "moved");
        group.change_partition("default", Move(vec![moved], "ca".parse().expect("is a name")));
        let left = watch(group, "", before_move);
        assert_eq!(shown(&left), ["moved deleted"]);
        let ca = group.socket(1).objects().in_partition(PartitionId(1));
        let arrived = group.run(async move { ca.get_value("moved", Linearizable).await }).expect("reads");
        assert_eq!(arrived.map(|value| value.revision), Some(left[0].revision));

        group.change_partition("default", Purge(vec![object]));
        assert_eq!(changes(group, 1, "", start.into()), Err(ValueError::TooOld(start)));
        assert_eq!(shown(&watch(group, "", seen[2].revision)).len(), 6);
    });
}

#[test]
fn rotation_changes_no_revision_and_ends_no_watch() {
    scenario(3, |group| {
        let (first, second) = (put(group, "a", "one"), put(group, "a", "two"));
        group.rotate(0);
        group.wait_until(|group| group.status(0).smk.generations.len() == 1);
        assert_eq!(shown(&watch(group, "", first)), ["a two"]);
        restart_without_history(group, &[2]);
        assert_value(group, "a", Some(("two", second)));
        put_if(group, 2, "a", "three", IfRevision(second)).expect("is stored");
    });
}

#[test]
fn watch_outlives_restarts_unless_it_has_missed_a_change() {
    scenario(3, |group| {
        let (first, last) = (put(group, "a/1", "one"), put(group, "a/1", "two"));
        restart_without_history(group, &[2]);
        assert_eq!(
            shown(&changes(group, 2, "a/", first.into()).expect("others have it").changes),
            ["a/1 two"]
        );

        put(group, "b", "another name");
        group.create(0, "a key");
        restart_without_history(group, &[0, 1, 2]);
        assert_eq!(changes(group, 1, "a/", first.into()), Err(ValueError::TooOld(first)));
        let idle = changes(group, 1, "a/", last.into()).expect("has missed nothing");
        assert!(idle.changes.is_empty() && idle.next.complete_up_to() > last);
        let future = Revision(last.0 + 1000);
        assert_eq!(changes(group, 1, "a/", future.into()), Err(ValueError::ForeignRevision(future)));
    });
}

#[test]
fn revisions_from_before_a_forced_quorum_are_refused() {
    scenario(3, |group| {
        let old = put(group, "a", "one");
        assert_value(group, "a", Some(("one", old)));
        group.act_on(0..3, Action::Kill);
        group.force_quorum(0);
        group.restart(0);
        group.wait_until(|group| read(group, 0, "a", Linearizable).is_ok());
        let (_, new) = read(group, 0, "a", Linearizable).expect("reads").expect("has survived");
        assert!(new > old);
        assert_eq!(changes(group, 0, "", old.into()), Err(ValueError::ForeignRevision(old)));
        assert_eq!(
            put_if(group, 0, "a", "", IfRevision(old)),
            Err(ValueError::ConditionFailed { current: Some(new) })
        );
        put_if(group, 0, "a", "two", IfRevision(new)).expect("is stored");
        assert_eq!(shown(&watch(group, "", new)), ["a two"]);
    });
}

#[test]
fn repeated_put_of_a_secret_answers_with_its_custom_metadata() {
    scenario(3, |group| {
        let mut edit = |sequence, edit| {
            let call = ValueCall::Edit(change_id(sequence), "a".into(), edit);
            let answer = group.call(1, operator_call(SlotRequest::Values(call.into())));
            let Ok(Answer::Operator { reply, .. }) = answer else { panic!("{answer:?}") };
            match reply.answer {
                SlotAnswer::Values(ValueAnswer::Edited(_, custom)) => Vec::from_iter(custom),
                other => panic!("{other:?}"),
            }
        };
        let custom = [("owner".into(), Some("ann".into()))].into();
        edit(1, ValueEdit::Configure(MetadataChange { may_create: true, custom, ..Default::default() }));
        for attempt in ["first", "repeated"] {
            let custom = edit(2, ValueEdit::Put { data: secret("{}"), cas: None });
            assert_eq!(custom, [("owner".to_string(), "ann".to_string())], "{attempt}");
        }
    });
}

#[test]
fn repeated_writes_get_their_first_results_at_a_new_primary() {
    scenario(3, |group| {
        let write = |group: &mut Group, sequence| {
            let (change, data) = (change_id(sequence), Some(secret("v")));
            let call = ValueCall::Write { change, name: "a".into(), data, condition: IfAbsent };
            match group.call(1, operator_call(SlotRequest::Values(call.into()))) {
                Ok(Answer::Operator { reply, .. }) if matches!(reply.answer, SlotAnswer::Values(_)) => {
                    format!("{:?}", reply.answer)
                }
                other => panic!("{other:?}"),
            }
        };
        let first = [1, 2].map(|sequence| write(group, sequence));
        assert!(first[0].contains("Changed") && first[1].contains("ConditionFailed"), "{first:?}");
        at!(group, 0, |objects| objects.delete_value("a", None)).expect("is deleted");
        group.make_primary(2);
        assert_eq!([1, 2].map(|sequence| write(group, sequence)), first);
        assert_value(group, "a", None);
    });
}

#[test]
fn counter_and_its_watch_lose_and_repeat_nothing_while_primaries_are_killed() {
    const WRITERS: usize = 4;
    const EACH: usize = 10;
    scenario(3, |group| {
        let start = put(group, "other", "");
        let client = ClientConfig::local(&group.simulation).client(OVERALL);
        let user = Arc::new(ObjectClient::new(client, random()).with_pin(secret(PIN)));
        let watcher = user.clone();
        let watched = group.spawn(async move {
            let (mut all, mut position) = (Vec::new(), Position::from(start));
            while all.len() < WRITERS * EACH {
                let page =
                    watcher.value_changes("count", Some(position), VALUE_WAIT_MAX).await.expect("goes on");
                all.extend(page.changes);
                position = page.next;
            }
            all
        });
        let increment = |user: Arc<ObjectClient<_>>| async move {
            let mut done = 0;
            while done < EACH {
                let old = user.get_value("count", Linearizable).await.expect("reads");
                let count = old.as_ref().map_or(0, |old| text_of(old).parse::<usize>().expect("is a number"));
                let condition = old.map_or(IfAbsent, |old| IfRevision(old.revision));
                match user.put_value("count", secret(&(count + 1).to_string()), condition).await {
                    Ok(_) => done += 1,
                    Err(error) => assert!(matches!(error, ValueError::ConditionFailed { .. }), "{error}"),
                }
            }
        };
        let writers = [(); WRITERS].map(|()| group.spawn(increment(user.clone())));
        for reached in [1, EACH] {
            let count = |group: &mut Group| read(group, 2, "count", Local).ok()??.0.parse::<usize>().ok();
            group.wait_until(|group| count(group) >= Some(reached));
            let primary = group.primary(2).expect("has one");
            group.kill(primary);
            group.advance(RETRY_PAUSE);
            group.restart(primary);
            group.wait_in_sync();
        }
        writers.into_iter().for_each(|writer| group.finish(writer));
        let expected = Vec::from_iter((1..=WRITERS * EACH).map(|count| format!("count {count}")));
        assert_eq!(shown(&group.finish(watched)), expected);
        assert_eq!(group.find(0, labelled("count")).map(|objects| objects.len()), Ok(1));
    });
}

#[test]
fn concurrent_first_puts_give_one_object() {
    scenario(3, |group| {
        let puts = [0, 1, 2, 0, 1, 2].map(|member| {
            let objects = group.socket(member).objects();
            group.spawn(async move { objects.put_value("a", secret("v"), Always).await })
        });
        let mut revisions = puts.map(|put| group.finish(put).expect("is stored"));
        revisions.sort();
        assert_value(group, "a", Some(("v", revisions[5])));
        assert_eq!(watch(group, "", revisions[0]).len(), 5);
        assert_eq!(group.find(0, labelled("a")).map(|objects| objects.len()), Ok(1));
    });
}

#[test]
fn logins_roles_and_quotas_apply_and_a_revoked_watcher_sees_nothing_more() {
    scenario(3, |group| {
        let get = ValueCall::Get { name: "a".into(), consistency: Linearizable };
        let anonymous = group.slot(0, first_attempt(None, SlotRequest::Values(get.into())));
        assert_eq!(anonymous.map(drop).map_err(|failure| failure.kind), refusal(CKR_USER_NOT_LOGGED_IN));

        let quotas = [(Resource::Objects, 1)].into();
        group.change_partition(
            "default",
            PartitionChange::Set(PartitionSettings { quotas, ..Default::default() }),
        );
        let start = put(group, "a", "one");
        assert_eq!(put_if(group, 1, "b", "", Always).map_err(kind_of), refusal(CKR_DEVICE_MEMORY));

        group.change_partition("default", Grant(Principal::of_user(0), ClientRole::User));
        let user = Arc::new(group.socket(1).objects().with_pin(secret(PIN)));
        let writer = user.clone();
        let refused = group.run(async move { writer.put_value("a", secret(""), Always).await });
        assert_eq!(refused.map_err(kind_of), refusal(CKR_TOKEN_WRITE_PROTECTED));

        let wait = |group: &mut Group, after: Revision| {
            let user = user.clone();
            let page =
                group.spawn(async move { user.value_changes("", Some(after.into()), VALUE_WAIT_MAX).await });
            group.advance(SILENCE_MAX);
            assert!(page.is_empty(), "it waits");
            page
        };
        let waiting = wait(group, start);
        let second = put(group, "a", "two");
        let (page, time) = group.timed(|group| group.finish(waiting).expect("is answered"));
        assert_eq!(shown(&page.changes), ["a two"]);
        assert_within(time, ..=COMMIT);

        let waiting = wait(group, second);
        group.change_partition("default", Revoke(Principal::of_user(0)));
        put(group, "a", "three");
        assert_eq!(group.finish(waiting).map_err(kind_of), refusal(CKR_TOKEN_NOT_PRESENT));
    });
}

#[test]
fn damaged_envelope_stops_only_the_values_of_its_partition_until_it_is_repaired() {
    scenario(1, |group| {
        group.change_partition("ca", Create(PartitionSettings::default()));
        let (revision, object) = (put(group, "a", "one"), object_of(group, "a"));
        group.act(0, Action::Compact);
        group.advance(KEPT_CHECK_INTERVAL);
        let key = ContentKey { object, version: Version(1), generation: Generation(1) };
        let store = group.machine(0).disk.store();
        let original = store.content(key).expect("reads").expect("exists");
        let mut altered = original.clone();
        altered.sealed[20] ^= 1;
        store.put_contents(&[(key, altered)]).expect("writes");
        store.sync().expect("syncs");
        group.kill(0);
        group.start(0);
        group.wait_until(|group| {
            let ca = group.socket(0).objects().in_partition(PartitionId(1));
            group.run(async move { ca.get_value("a", Linearizable).await }) == Ok(None)
        });
        assert!(read(group, 0, "a", Linearizable).is_err());
        assert!(put_if(group, 0, "a", "twin", IfAbsent).is_err());

        group.machine(0).disk.store().put_contents(&[(key, original)]).expect("writes");
        assert_value(group, "a", Some(("one", revision)));
    });
}

#[test]
fn member_that_is_behind_gives_no_new_value_to_a_login_that_has_ended() {
    scenario(3, |group| {
        let ticket = group.run(group.socket(2).login(Role::User, PIN, 1)).expect("logs in");
        let get = ValueCall::Get { name: "a".into(), consistency: Linearizable };
        let call = first_attempt(Some(&ticket), SlotRequest::Values(get.into()));
        group.slot(2, call.clone()).expect("is logged in");
        group.isolate(2);
        group.call(0, ClientRequest::set_default_pin(Role::User, secret("another"))).expect("is set");
        put(group, "a", "new");
        group.heal();
        assert!(group.slot(2, call).is_err());
    });
}
