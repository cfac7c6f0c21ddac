//! Grants, moves and protection while calls are in progress and members are behind.

use crate::harness::*;
use cryptoki_sys::{CKR_ACTION_PROHIBITED, CKR_OBJECT_HANDLE_INVALID, CKR_TOKEN_NOT_PRESENT};
use keyraft_core::domain::PartitionChange::{Create, Grant, Move, Protect, Revoke, Unprotect};
use keyraft_core::domain::{
    AutoRecovery, ClientRole, DirectChanges, GroupOption, IsolatedService, LoginMethod, ManagementChange,
    Name, PartitionId, PartitionSettings, Principal, Resource,
};
use keyraft_core::limits::{IMPORT, LEASE, MEMBER_HEARTBEAT, REPLACED_PAUSE, RETRY_PAUSE};
use keyraft_engine::transport::pki;
use keyraft_jepsen_lite::sim::parts::PIN;
use keyraft_protocol::{ClientRequest, FailureKind, Role, SlotCall, SlotName, SlotRequest, Ticket, typed};
use std::time::Duration;

const REFUSED: Result<(), FailureKind> = Err(FailureKind::Pkcs11 { code: CKR_TOKEN_NOT_PRESENT });

fn call(group: &mut Group, at: usize, partition: u32) -> Result<(), FailureKind> {
    let call = SlotCall {
        slot: PartitionId(partition).into(),
        ..first_attempt(None, SlotRequest::Random { bytes: 8 })
    };
    group.slot(at, call).map(drop).map_err(|failure| failure.kind)
}

#[test]
fn answered_grants_and_revocations_hold_at_every_member_that_serves() {
    scenario(3, |group| {
        let grant = || Grant(Principal::of_user(0), ClientRole::User);
        group.change_partition("ca", Create(PartitionSettings::default()));
        assert_eq!([0, 1, 2].map(|at| call(group, at, 1)), [REFUSED; 3]);
        group.isolate(2);
        group.change_partition("ca", grant());
        let missed = Err(FailureKind::NotInSync);
        assert_eq!([0, 1, 2].map(|at| call(group, at, 1)), [Ok(()), Ok(()), missed.clone()]);

        group.heal();
        group.wait_in_sync();
        group.set(GroupOption::IsolatedService(IsolatedService::Fence));
        group.wait_until(|group| call(group, 2, 1).is_ok());
        group.isolate(2);
        group.change_partition("ca", Revoke(Principal::of_user(0)));
        assert_eq!([2, 1, 0].map(|at| call(group, at, 1)), [missed, REFUSED, REFUSED]);
    });
}

#[test]
fn revocation_waits_for_the_lease_of_a_member_that_is_readmitted_meanwhile() {
    fenced_scenario(|group| {
        group.set(GroupOption::AutoRecovery(AutoRecovery { retries: 0, interval_seconds: 1 }));
        group.change_partition("ca", Create(PartitionSettings::default()));
        group.change_partition("ca", Grant(Principal::of_user(0), ClientRole::User));

        // It leaves the in-sync set for an overdue key, unaware of that, with a fresh lease and a recent report.
        group.machine(2).token.set_hung(true);
        let creation = group.spawn(group.socket(0).create("overdue".into()));
        group.advance(IMPORT - RETRY_PAUSE);
        group.isolate(2);
        group.machine(2).token.set_hung(false);
        group.finish(creation).expect("is created");

        let (objects, name) = (group.socket(0).objects(), "ca".parse().expect("is a name"));
        let revocation =
            group.spawn(async move { objects.change_partition(&name, Revoke(Principal::of_user(0))).await });
        group.wait_until(|group| call(group, 0, 1) == REFUSED);
        group.advance(2 * REPLACED_PAUSE);
        let admissions = group.logged("EnterInSync");
        let _recovery = group.spawn(group.socket(0).call(ClientRequest::RecoverMember(group.id(2))));
        group.wait_until(|group| group.logged("EnterInSync") > admissions);
        assert_eq!(call(group, 2, 1), Ok(()), "it still has the lease from before it left");
        group.finish(revocation).expect("is revoked");
        assert_eq!(call(group, 2, 1), Err(FailureKind::NotInSync));
    });
}

/// With fencing: `request` is answered with `expected` only when an isolated member has stopped serving. If there is an
/// `earlier` request, that one has made the change, and is still waiting.
#[track_caller]
fn assert_final(
    group: &mut Group,
    earlier: Option<ClientRequest>,
    request: ClientRequest,
    expected: Result<(), FailureKind>,
) {
    group.heal();
    group.wait_in_sync();
    group.wait_until(|group| call(group, 2, 0).is_ok());
    group.isolate(2);
    let _waiting = earlier.map(|earlier| {
        let waiting = group.spawn(group.socket(0).call(earlier));
        group.advance(MEMBER_HEARTBEAT);
        waiting
    });
    assert_eq!(call(group, 2, 0), Ok(()), "it still has its lease");
    assert_eq!(group.call(0, request).map(drop).map_err(|failure| failure.kind), expected);
    assert_eq!(call(group, 2, 0), Err(FailureKind::NotInSync));
}

fn fenced_scenario(script: impl FnOnce(&mut Group) + Send) {
    scenario(3, |group| {
        group.set(GroupOption::IsolatedService(IsolatedService::Fence));
        script(group);
    });
}

fn add_client(group: &mut Group, name: &str) -> Name {
    let name: Name = name.parse().expect("is a name");
    let signing_request = pki::signing_request(&pki::new_tls_key().expect("is made")).expect("is made");
    group.change(ClientRequest::AddClient { name: name.clone(), signing_request, host_config: None });
    name
}

fn manage(sequence: u64, change: ManagementChange) -> ClientRequest {
    typed::manage(change_id(sequence), change).request
}

fn slot_request(ticket: Option<&Ticket>, request: SlotRequest) -> ClientRequest {
    ClientRequest::Slot(Box::new(first_attempt(ticket, request)))
}

#[test]
fn removal_of_a_client_is_final_with_fencing() {
    fenced_scenario(|group| {
        let [web, shop] = ["web", "shop"].map(|name| ClientRequest::RemoveClient(add_client(group, name)));
        assert_final(group, None, web, Ok(()));
        assert_final(group, Some(shop.clone()), shop, Err(FailureKind::NotFound));
    });
}

#[test]
fn removal_of_a_client_succeeds_if_the_primary_is_replaced_while_it_waits_for_a_lease() {
    fenced_scenario(|group| {
        let web = add_client(group, "web");
        // A new primary waits for the leases of its predecessor.
        group.make_primary(1);
        let removal = group.spawn(group.socket(1).call(ClientRequest::RemoveClient(web)));
        group.advance(3 * MEMBER_HEARTBEAT);
        group.make_primary(0);
        let (removed, time) = group.timed(|group| group.finish(removal));
        assert_eq!(removed.map(drop), Ok(()));
        assert_within(time, LEASE / 2..=2 * LEASE);
    });
}

#[test]
fn repeated_revocation_is_final_with_fencing() {
    fenced_scenario(|group| {
        let client = Principal::of_user(7);
        group.change_partition("ca", Create(PartitionSettings::default()));
        group.change_partition("ca", Grant(client.clone(), ClientRole::User));
        let revoke = ManagementChange::Partition("ca".parse().expect("is a name"), Revoke(client));
        assert_final(group, Some(manage(1, revoke.clone())), manage(2, revoke), Err(FailureKind::NotFound));
    });
}

#[test]
fn end_of_logins_by_certificate_is_final_with_fencing() {
    fenced_scenario(|group| {
        let web = add_client(group, "web");
        let set = |method| ManagementChange::SetLogin { client: web.clone(), method };
        group.change(manage(1, set(LoginMethod::Certificate)));
        assert_final(group, None, manage(2, set(LoginMethod::Pin)), Ok(()));
    });
}

#[test]
fn new_pin_is_final_with_fencing() {
    fenced_scenario(|group| {
        let set = SlotRequest::SetPin { change: change_id(1), old: secret(PIN), new: secret("second") };
        assert_final(group, None, slot_request(None, set), Ok(()));
        assert_final(
            group,
            None,
            ClientRequest::set_default_pin(Role::SecurityOfficer, secret("officer")),
            Ok(()),
        );
        let officer = group.run(group.socket(0).login(Role::SecurityOfficer, "officer", 2)).expect("logs in");
        let init = SlotRequest::InitPin { change: change_id(3), pin: secret("third") };
        assert_final(group, None, slot_request(Some(&officer), init), Ok(()));
    });
}

#[test]
fn initialization_of_the_token_waits_for_deletions_in_progress() {
    fenced_scenario(|group| {
        group.set(GroupOption::AllowInitToken(true));
        group.change(ClientRequest::set_default_pin(Role::SecurityOfficer, secret("officer")));
        let destroy = SlotRequest::Destroy { change: change_id(1), object: group.create(0, "key") };
        let init = SlotRequest::InitToken { change: change_id(2), pin: secret("officer") };
        assert_final(group, Some(operator_call(destroy)), slot_request(None, init), Ok(()));
    });
}

#[test]
fn deletion_in_progress_does_not_overtake_a_protection_or_a_move() {
    scenario(3, |group| {
        group.change_partition("ca", Create(PartitionSettings::default()));
        let [protected, moved] = ["protected", "moved"].map(|label| group.create(0, label));
        for (key, rescue, code) in [
            (protected, Protect(vec![protected]), CKR_ACTION_PROHIBITED),
            (moved, Move(vec![moved], "ca".parse().expect("is a name")), CKR_OBJECT_HANDLE_INVALID),
        ] {
            group.hold_at("delete.checked");
            let deletion = group.spawn(group.socket(0).delete(key));
            group.wait_held_at("delete.checked");
            group.change_partition("default", rescue);
            group.release("delete.checked");
            assert_eq!(group.finish(deletion).map_err(|failure| failure.ckr()), Err(code));
        }
        assert_eq!(Vec::from_iter(group.machine(1).token.copies()), [protected, moved]);
    });
}

#[test]
fn quota_of_calls_slows_only_its_partition() {
    scenario(1, |group| {
        let settings = PartitionSettings { quotas: [(Resource::Calls, 5)].into(), ..Default::default() };
        group.change_partition("slow", Create(settings));
        group.change_partition("slow", Grant(Principal::of_user(0), ClientRole::User));
        group.wait_until(|group| call(group, 0, 0).is_ok());
        let [limited, other] = [1, 0].map(|partition| {
            group.timed(|group| (0..21).for_each(|_| call(group, 0, partition).expect("is answered"))).1
        });
        assert_within(limited, Duration::from_secs(3)..);
        assert_within(other, ..=21 * ROUND_TRIP);
    });
}

#[test]
fn protection_and_moves_undo_a_deletion_in_a_members_own_slot() {
    scenario(3, |group| {
        group.set(GroupOption::DirectChanges(DirectChanges::Adopt));
        let keys = ["protected", "moved"].map(|label| group.create(0, label));
        let ticket = group.run(group.socket(1).login(Role::User, PIN, 1)).expect("logs in");
        group.change_partition("ca", Create(PartitionSettings::default()));
        for (sequence, object) in (2..).zip(keys) {
            let destroy =
                first_attempt(Some(&ticket), SlotRequest::Destroy { change: change_id(sequence), object });
            group.slot(1, SlotCall { slot: SlotName::Member, ..destroy }).expect("is deleted there");
            group.use_at(1, object).expect_err("is missing there");
        }
        let move_to = |name: &str| Move(vec![keys[1]], name.parse().expect("is a name"));
        group.change_partition("default", Protect(vec![keys[0]]));
        group.change_partition("default", move_to("ca"));
        group.advance(2 * MEMBER_HEARTBEAT);
        group.change_partition("default", Unprotect(vec![keys[0]]));
        group.change_partition("ca", move_to("default"));
        group.assert_usable(&keys);
        group.call(0, ClientRequest::Synchronize).expect("synchronizes");
        group.assert_usable(&keys);
    });
}
