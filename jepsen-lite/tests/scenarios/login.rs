//! The PINs of the group: wrong ones are counted for each client, the next primary knows the counters, and a
//! client with a ticket does not need the PIN.

use crate::harness::*;
use cryptoki_sys::{
    CKR_FUNCTION_REJECTED, CKR_PIN_INCORRECT, CKR_PIN_LOCKED, CKR_USER_NOT_LOGGED_IN,
    CKR_USER_PIN_NOT_INITIALIZED,
};
use keyraft_core::domain::{
    ClientRole, GroupOption, ManagementChange, PartitionChange, PartitionId, PartitionSettings,
};
use keyraft_core::limits::*;
use keyraft_engine::member::InitGroup;
use keyraft_jepsen_lite::sim::parts::PIN;
use keyraft_protocol::{
    ClientRequest, FailureKind, Principal, Role, SlotAnswer, SlotCall, SlotRequest, Ticket, typed,
};
use std::time::Duration;

fn login(group: &mut Group, at: usize, pin: &'static str, attempt: u32) -> Result<Ticket, u64> {
    group.run(group.socket(at).login(Role::User, pin, attempt.into()))
}

fn login_call(pin: &str, attempt: u64) -> SlotCall {
    first_attempt(
        None,
        SlotRequest::Login { role: Role::User, pin: secret(pin), attempt: change_id(attempt).request },
    )
}

/// The result of a call to the second member.
fn send(group: &mut Group, ticket: Option<&Ticket>, request: SlotRequest) -> Result<(), u64> {
    group.slot(1, first_attempt(ticket, request)).map(drop).map_err(|failure| failure.ckr())
}

fn wrong_pins(group: &mut Group) -> u32 {
    match group.slot(0, first_attempt(None, SlotRequest::Info)) {
        Ok(SlotAnswer::Info(info)) => info.user_pin.tries,
        other => panic!("{other:?}"),
    }
}

#[test]
fn login_attempts_and_logins_survive_the_loss_of_the_primary() {
    scenario(3, |group| {
        let answer = group.slot(1, SlotCall { who: Principal("a wrong name".into()), ..login_call(PIN, 1) });
        let Ok(SlotAnswer::Ticket(ticket)) = answer else { panic!("{answer:?}") };
        assert_eq!(ticket.who.0, "uid:0");
        assert_eq!((PIN_TRIES_MAX, PIN_TRIES_ISOLATED_MAX), (10, 3), "as documented");
        for earlier in 0..PIN_TRIES_MAX {
            let (answer, time) = group.timed(|group| login(group, 1, "wrong", 2 + earlier));
            let delay = (PIN_DELAY_MIN * (1 << earlier)).min(PIN_DELAY_MAX);
            assert_eq!(answer, Err(CKR_PIN_INCORRECT));
            assert_within(time, delay..=delay + COMMIT + 5 * ROUND_TRIP);
        }
        group.kill(0);
        assert_eq!(login(group, 1, PIN, 99), Err(CKR_PIN_LOCKED));
        assert_eq!(send(group, Some(&ticket), SlotRequest::Renew), Ok(()));
    });
}

#[test]
fn repeated_and_expired_attempts_are_not_counted() {
    scenario(3, |group| {
        (0..3).for_each(|at| assert_eq!(login(group, at, "wrong", 1), Err(CKR_PIN_INCORRECT)));
        // The module may move a slow login to another member and back.
        let before = group.status(0).applied;
        let repetitions = (0..30).map(|_| group.socket(0).login(Role::User, "wrong", 1));
        let repetitions = group.spawn(futures::future::join_all(repetitions));
        group.advance(PIN_DELAY_MIN / 2);
        let expired = group.slot(0, SlotCall { time_left_ms: 1, ..login_call("wrong", 2) });
        assert_eq!(expired.expect_err("has waited for the others").kind, FailureKind::Deadline);
        assert_eq!(group.finish(repetitions), vec![Err(CKR_PIN_INCORRECT); 30]);
        group.advance(PIN_DELAY_MIN);
        assert_eq!((wrong_pins(group), group.status(0).applied.0), (1, before.0 + 1));
    });
}

#[test]
fn login_is_not_renewed_after_its_pin_has_changed() {
    scenario(3, |group| {
        let ticket = login(group, 0, PIN, 1).expect("logs in");
        // The follower reads the request before the change.
        group.pause(1);
        let renewal = group.spawn(group.socket(1).slot(first_attempt(Some(&ticket), SlotRequest::Renew)));
        group.change(ClientRequest::set_default_pin(Role::User, secret("second")));
        group.resume(1);
        assert_eq!(group.finish(renewal).expect_err("is refused").ckr(), CKR_USER_NOT_LOGGED_IN);
    });
}

#[test]
fn member_without_quorum_allows_few_login_attempts() {
    scenario(3, |group| {
        group.kill(1);
        group.kill(2);
        let (_, time) = group.timed(|group| login(group, 0, PIN, 1).expect("logs in"));
        // The wait begins with the first check that finds no contact.
        let wait = MEMBER_DEAD + QUORUM_WAIT;
        assert_within(time, wait - RAFT_TICK..=wait + SELF_CHECK_INTERVAL + RETRY_PAUSE + ROUND_TRIP);
        for earlier in 0..PIN_TRIES_ISOLATED_MAX {
            assert_eq!(login(group, 0, "wrong", 2 + earlier), Err(CKR_PIN_INCORRECT));
        }
        assert_eq!(login(group, 0, PIN, 99), Err(CKR_PIN_LOCKED));
    });
}

#[test]
fn pins_are_changed_and_the_token_is_reinitialized() {
    scenario_with(2, InitGroup { user_pin: None, ..default_group() }, |group| {
        assert_eq!(login(group, 1, PIN, 1), Err(CKR_USER_PIN_NOT_INITIALIZED));
        group.change(ClientRequest::set_default_pin(Role::SecurityOfficer, secret("officer")));
        let officer = group.run(group.socket(1).login(Role::SecurityOfficer, "officer", 1)).expect("logs in");
        let init = SlotRequest::InitPin { change: change_id(2), pin: secret("first") };
        assert_eq!(send(group, None, init.clone()), Err(CKR_USER_NOT_LOGGED_IN));
        assert_eq!(send(group, Some(&officer), init), Ok(()));
        let user = login(group, 1, "first", 3).expect("logs in");
        assert!(group.status(1).user_pin);
        // Repeating the request after a lost answer is the same change, and the login continues.
        for _ in 0..2 {
            let change =
                SlotRequest::SetPin { change: change_id(4), old: secret("first"), new: secret("second") };
            let answer = group.slot(1, first_attempt(Some(&user), change));
            let Ok(SlotAnswer::Ticket(new)) = answer else { panic!("{answer:?}") };
            assert_eq!(send(group, Some(&new), SlotRequest::Renew), Ok(()));
        }
        assert_eq!(send(group, Some(&user), SlotRequest::Renew), Err(CKR_USER_NOT_LOGGED_IN));
        assert_eq!(login(group, 1, "first", 5), Err(CKR_PIN_INCORRECT));

        let keys = ["one", "two"].map(|label| group.create(0, label));
        let empty = |sequence| SlotRequest::InitToken { change: change_id(sequence), pin: secret("officer") };
        assert_eq!(send(group, None, empty(6)), Err(CKR_FUNCTION_REJECTED));
        group.assert_keys(&keys);
        group.set(GroupOption::AllowInitToken(true));
        assert_eq!(send(group, None, empty(7)), Ok(()));
        group.assert_keys(&[]);
        let after = group.status(0);
        assert_eq!((after.user_pin, after.so_pin), (false, true));
    });
}

fn set_pin(partition: &str, role: Role, pin: &str, keep_old_seconds: u64) -> ClientRequest {
    let partition = partition.parse().expect("is a name");
    ClientRequest::SetPin { partition, role, pin: secret(pin), keep_old_seconds }
}

fn retire_generation(group: &mut Group) {
    let after = group.rotate(0);
    group.wait_until(|group| group.status(0).smk.generations.iter().all(|row| row.generation > after));
}

#[test]
fn each_partition_has_its_own_pins_counters_and_logins() {
    scenario(3, |group| {
        let grant = PartitionChange::Grant(Principal::of_user(0), ClientRole::Officer);
        for (sequence, change) in [(1, PartitionChange::Create(PartitionSettings::default())), (2, grant)] {
            let change = ManagementChange::Partition(name("ca"), change);
            group.call(0, typed::manage(change_id(sequence), change).request).expect("is changed");
        }
        let in_ca = |group: &mut Group, call| {
            group.slot(0, SlotCall { slot: PartitionId(1).into(), ..call }).map_err(|failure| failure.ckr())
        };
        let renew = |ticket| first_attempt(Some(ticket), SlotRequest::Renew);
        let of_default = login(group, 0, PIN, 3).expect("logs in");
        assert_eq!(in_ca(group, login_call(PIN, 4)).err(), Some(CKR_USER_PIN_NOT_INITIALIZED));
        group.change(set_pin("ca", Role::User, PIN, 0));
        let Ok(SlotAnswer::Ticket(of_ca)) = in_ca(group, login_call(PIN, 5)) else { panic!("no login") };
        assert_eq!(in_ca(group, renew(&of_default)).err(), Some(CKR_USER_NOT_LOGGED_IN));
        assert_eq!(send(group, Some(&of_ca), SlotRequest::Renew), Err(CKR_USER_NOT_LOGGED_IN));

        assert_eq!(in_ca(group, login_call("wrong", 6)).err(), Some(CKR_PIN_INCORRECT));
        let Ok(SlotAnswer::Info(info)) = in_ca(group, first_attempt(None, SlotRequest::Info)) else {
            panic!("no info")
        };
        assert_eq!((info.user_pin.tries, wrong_pins(group)), (1, 0));

        group.change(set_pin("ca", Role::User, "second", KEEP_OLD_PIN_MAX_SECONDS));
        retire_generation(group);
        in_ca(group, renew(&of_ca)).expect("the old hash has survived");
        let change =
            SlotRequest::SetPin { change: change_id(7), old: secret("second"), new: secret("third") };
        in_ca(group, first_attempt(None, change)).expect("is set");
        assert_eq!(in_ca(group, renew(&of_ca)).err(), Some(CKR_USER_NOT_LOGGED_IN));
        assert_eq!(send(group, Some(&of_default), SlotRequest::Renew), Ok(()));
    });
}

#[test]
fn old_pin_logs_in_until_its_time_ends_and_sets_no_pin() {
    scenario(3, |group| {
        let before = login(group, 0, PIN, 1).expect("logs in");
        group.change(set_pin("default", Role::SecurityOfficer, "officer", 0));
        group.change(set_pin("default", Role::SecurityOfficer, "successor", 40));
        (0..2).for_each(|_| group.change(set_pin("default", Role::User, "second", 40)));
        let end = group.now() + Duration::from_secs(40);
        let third = group.call(0, set_pin("default", Role::User, "third", 40));
        assert_eq!(third.expect_err("would end the first").kind, FailureKind::BadRequest);

        let change = SlotRequest::SetPin { change: change_id(2), old: secret(PIN), new: secret("third") };
        assert_eq!(send(group, Some(&before), change), Err(CKR_PIN_INCORRECT));
        assert_eq!(login(group, 1, "wrong", 3), Err(CKR_PIN_INCORRECT));
        let during = login(group, 1, PIN, 4).expect("logs in");
        assert_eq!(wrong_pins(group), 2, "each counts once, and the old PIN resets nothing");
        let new = login(group, 1, "second", 5).expect("logs in");

        let officer = group.run(group.socket(1).login(Role::SecurityOfficer, "officer", 6)).expect("logs in");
        let init = SlotRequest::InitPin { change: change_id(7), pin: secret("third") };
        assert_eq!(send(group, Some(&officer), init), Err(CKR_USER_NOT_LOGGED_IN));
        assert_eq!(send(group, Some(&officer), SlotRequest::Renew), Ok(()));
        group.change(ClientRequest::set_default_pin(Role::SecurityOfficer, secret("last")));
        assert_eq!(send(group, Some(&officer), SlotRequest::Renew), Err(CKR_USER_NOT_LOGGED_IN));

        group.advance(Duration::from_secs(10));
        group.kill(0);
        let renewals = |group: &mut Group| {
            [&before, &during, &new].map(|ticket| send(group, Some(ticket), SlotRequest::Renew).err())
        };
        group.advance(end.saturating_sub(group.now() + Duration::from_secs(2)));
        assert_eq!(renewals(group), [None; 3]);
        group.advance(Duration::from_secs(4));
        assert_eq!(renewals(group), [Some(CKR_USER_NOT_LOGGED_IN), Some(CKR_USER_NOT_LOGGED_IN), None]);
        assert_eq!(login(group, 1, PIN, 8), Err(CKR_PIN_INCORRECT));
    });
}

#[test]
fn old_pin_gives_no_further_attempts_without_a_quorum() {
    scenario(3, |group| {
        group.change(set_pin("default", Role::User, "second", 3600));
        group.isolate(0);
        for attempt in 1..=PIN_TRIES_ISOLATED_MAX {
            assert_eq!(login(group, 0, "wrong", attempt), Err(CKR_PIN_INCORRECT));
        }
        for (pin, attempt, refusal) in [(PIN, 10, CKR_PIN_LOCKED), ("second", 20, CKR_PIN_INCORRECT)] {
            group.heal();
            group.advance(Duration::from_secs(10));
            group.wait_in_sync();
            login(group, 0, pin, attempt).expect("logs in");
            group.isolate(0);
            // Until then, a follower still forwards the attempt.
            group.advance(Duration::from_secs(10));
            assert_eq!(login(group, 0, "wrong", attempt + 1), Err(refusal));
        }
    });
}
