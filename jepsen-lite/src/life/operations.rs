//! All operations of a life. A new feature adds a row here and, if it changes what the model knows, a
//! [`Change`](super::state::Change).

use super::operator::{Checked, Life};
use super::peers::Loss;
use super::site::{Action, MACHINES};
use super::state::{self, Change};
use super::step::Argument::{self, *};
use super::step::Step;
use keyraft_core::domain::ClientRole;
use std::time::Duration;

/// A seed draws only from some topics, so that each of them also gets lives in which it is frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    Keys,
    Access,
    Rotation,
    Locking,
    Backups,
    Members,
    Upgrades,
    Kills,
    /// Faults that only the simulation has.
    SimulatedFaults,
    Rollbacks,
    /// Its steps are drawn between the others, with random numbers of their own.
    Values,
    /// The same for `apply`, `export`, the recovery keys, and the members of a group with peers.
    Declared,
    /// The same in each third simulated life.
    Approvals,
    /// The same in two of five simulated lives, which also begin with a scope.
    Transit,
    /// The same, but only with real members, because the library blocks on real sockets, simulated tokens take no parts,
    /// and `value lock` starts a process.
    Real,
}

pub struct Operation {
    pub name: &'static str,
    pub topic: Topic,
    /// How often it is drawn, relative to the others.
    pub weight: u64,
    pub arguments: &'static [Argument],
    pub run: fn(&mut Life<'_>, &Step) -> Checked,
}

pub fn named(name: &str) -> Option<&'static Operation> {
    OPERATIONS.iter().find(|operation| operation.name == name)
}

macro_rules! operations {
    ($($topic:ident { $($weight:literal $name:literal [$($argument:expr),*] $run:expr;)* })*) => {
        pub static OPERATIONS: &[Operation] = &[$($(
            Operation { name: $name, topic: Topic::$topic, weight: $weight, arguments: &[$($argument),*], run: $run },
        )*)*];
    };
}

const PROTECTION: Argument = OneOf(&["plain", "plain", "protected", "restricted", "protected-restricted"]);
const CLIENT: Argument = OneOf(&["user", "user", "web"]);
/// Imported keys share these labels. A generated key has a label of its own, by which its value is learnt.
const LABEL: Argument = OneOf(&["a", "b", "c"]);
const OPTION: Argument =
    OneOf(&["isolated_service=fence", "isolated_service=serve", "primary_override=true"]);
const RING_VERB: Argument = OneOf(&["rotate", "rotate", "rotate", "retire", "restore", "limit", "use"]);
const TRANSIT_VERB: Argument = OneOf(&[
    "rotate", "rotate", "rotate", "import", "schedule", "limit", "retire", "retire", "restore", "restore",
    "replace", "delete", "use",
]);
const NAME: Argument = OneOf(&["x", "x", "y"]);
const PUT_IF: Argument =
    OneOf(&["always", "always", "always", "if-absent", "if-current", "if-current", "if-earlier"]);
const DELETE_IF: Argument = OneOf(&["always", "always", "if-current", "if-earlier"]);

operations! {
    Keys {
        0 "init" [Below(5), OneOf(&["ordinary", "locked"]), OneOf(&["current", "previous"])]
            |life, s| life.init(s.number(0) as usize, s.word(1) == "locked", s.word(2));
        8 "create" [Running, Partition, Serial, PROTECTION]
            |life, s| life.create(s.machine(0), s.word(1), s.number(2), s.word(3));
        6 "import" [Running, Partition, LABEL, Serial, PROTECTION]
            |life, s| life.import(s.machine(0), s.word(1), s.word(2), s.number(3), s.word(4));
        5 "delete" [Running, Key]
            |life, s| life.change_key(s, "delete", Change::Delete { place: s.place(1), force: false });
        2 "force-delete" [Running, Key]
            |life, s| life.change_key(s, "delete --force", Change::Delete { place: s.place(1), force: true });
        4 "undelete" [Running, DeletedKey] |life, s| life.change_key(s, "restore", Change::Undelete(s.place(1)));
        2 "purge" [Running, DeletedKey] |life, s| life.purge(s);
        2 "protect" [Running, Key] |life, s| life.change_key(s, "protect", Change::Protect(s.place(1), true));
        2 "unprotect" [Running, Key] |life, s| life.change_key(s, "unprotect", Change::Protect(s.place(1), false));
        2 "keep-deleted" [Running, Partition, OneOf(&["30d", "off", "off"])]
            |life, s| life.keep_deleted(s.machine(0), s.word(1), s.word(2));
        1 "synchronize" [Running] |life, s| life.attempt(s.machine(0), "synchronize");
        1 "check-deep" [Running] |life, s| life.attempt(s.machine(0), "check --deep");
        1 "option" [Running, OPTION]
            |life, s| life.attempt(s.machine(0), &format!("option set {}", s.word(1).replace('=', " ")));
        1 "wait" [Below(3000)] |life, s| life.pause(Duration::from_millis(s.number(0).into()));
        1 "repair" [] |life, _| life.repair();
    }
    Access {
        4 "create-partition" [Running, OneOf(&["p1", "p2"])] |life, s| {
            let line = format!("partition create {}", s.word(1));
            life.change(s.machine(0), &line, &Change::CreatePartition(s.word(1).into()))
        };
        2 "delete-partition" [Running, Partition] |life, s| {
            let line = format!("partition delete {}", s.word(1));
            life.change(s.machine(0), &line, &Change::DeletePartition(s.word(1).into()))
        };
        3 "move" [Running, Key, Partition] |life, s| {
            let to = state::Place { partition: s.word(2).into(), ..s.place(1) };
            life.change_key(s, &format!("move --to {}", s.word(2)), Change::Move { from: s.place(1), to })
        };
        2 "add-client" [Running] |life, s| {
            let line = format!("client add web --out {}", life.new_file());
            life.change(s.machine(0), &line, &Change::AddApplication)
        };
        1 "remove-client" [Running]
            |life, s| life.change(s.machine(0), "client remove web", &Change::RemoveApplication);
        4 "grant" [Running, CLIENT, Partition, OneOf(&["user", "officer"])] |life, s| {
            let role = if s.word(3) == "user" { ClientRole::User } else { ClientRole::Officer };
            life.set_role(s.machine(0), s.word(1), s.word(2), Some(role))
        };
        3 "scope" [Running, Partition, Below(3)] |life, s| life.set_scope(s.machine(0), s.word(1), s.number(2) as usize);
        2 "revoke" [Running, CLIENT, Partition] |life, s| life.set_role(s.machine(0), s.word(1), s.word(2), None);
        2 "set-pin" [Running, Partition, Below(3)] |life, s| life.set_pin(s.machine(0), s.word(1), s.number(2));
        1 "user-creates" [Running, Partition, Pin, Serial]
            |life, s| life.create_as_user(s.machine(0), s.word(1), s.number(2), s.number(3));
        1 "user-uses" [Running, Key, Pin] |life, s| life.change_as_user(s, Change::Use(s.place(1)));
        2 "user-copies" [Running, Key, Pin] |life, s| life.change_as_user(s, Change::DecryptWithCopy(s.place(1)));
        2 "user-unwraps" [Running, Key, Pin] |life, s| life.change_as_user(s, Change::DecryptWithUnwrapped(s.place(1)));
        1 "user-deletes" [Running, Key, Pin]
            |life, s| life.change_as_user(s, Change::Delete { place: s.place(1), force: false });
        1 "user-renames" [Running, Key, Pin, LABEL] |life, s| life.rename_as_user(s);
    }
    Rotation {
        6 "rotate" [Running, OneOf(&["wait", "no-wait"])] |life, s| life.rotate(s.machine(0), s.word(1) == "wait");
    }
    Locking {
        5 "ceremony" [Running, OneOf(&["lock", "deliver", "rotate"])]
            |life, s| life.hold_ceremony(s.machine(0), s.word(1));
        1 "request-ceremony" [Running, OneOf(&["lock", "deliver", "rotate"])]
            |life, s| { life.request_ceremony(s.machine(0), s.word(1)); Ok(()) };
        1 "cancel-ceremony" [Running] |life, s| life.attempt(s.machine(0), "ceremony cancel");
        4 "lock-key" [Running, Key] |life, s| life.lock_key(s);
        1 "lock-keys" [Running, Partition]
            |life, s| life.attempt(s.machine(0), &format!("key lock --all --partition {}", s.word(1)));
    }
    Backups {
        6 "backup" [Running, Serial] |life, s| life.back_up(s.machine(0), s.number(1)).map(drop);
        6 "restore-key" [Running, Backup, KeyOfBackup]
            |life, s| life.restore_key(s.machine(0), s.number(1), &s.place(2));
        2 "restore" [Machine, Backup] |life, s| life.restore(s.machine(0), s.number(1)).map(drop);
        1 "resume-client" [Running] |life, s| life.resume_application(s.machine(0));
    }
    Members {
        4 "join" [Empty, Running] |life, s| life.join(s.machine(0), s.machine(1));
        3 "remove" [Member, Running] |life, s| life.remove(s.machine(0), s.machine(1));
        1 "lose" [Member] |life, s| life.lose(s.machine(0));
        2 "replace-token" [Member] |life, s| life.replace_token(s.machine(0));
        2 "force-quorum" [Member] |life, s| life.force(s.machine(0), false).map(drop);
        1 "force-restore" [Member] |life, s| life.force(s.machine(0), true).map(drop);
    }
    Upgrades {
        5 "upgrade" [Members] |life, s| life.upgrade(&s.machines(0));
    }
    Kills {
        3 "kill" [Members] |life, s| life.act_on(&s.machines(0), Action::Kill);
        1 "stop" [Members] |life, s| life.act_on(&s.machines(0), Action::Stop);
        2 "start" [Members] |life, s| life.start(&s.machines(0));
        3 "stop-one" [Running, Serial] |life, s| life.stop_one(s.machine(0), s.number(1));
        3 "can-stop" [Member, Running, Serial] |life, s| life.stop_if_permitted(s.machine(0), s.machine(1), s.number(2));
        2 "step-down" [Running] |life, s| life.attempt(s.machine(0), "step-down");
    }
    SimulatedFaults {
        // Before `init` or `form`. A creation then usually takes one log entry.
        0 "session-keys" [] |life, _| { (0..MACHINES).for_each(|at| life.act(at, Action::UseSessionKeys)); Ok(()) };
        // In the place of `init`.
        0 "form" [OneOf(&["2", "3", "4"]), OneOf(&["ordinary", "locked"])]
            |life, s| life.form(s.number(0) as usize, s.word(1) == "locked");
        // In the place of `restore`. The machines up to this one are the peers.
        0 "restore-peers" [Machine, Backup] |life, s| life.restore_peers(s.machine(0) + 1, s.number(1));
        1 "cut-power" [Members] |life, s| life.act_on(&s.machines(0), Action::CutPower);
        2 "isolate" [Member] |life, s| life.act_on(&[s.machine(0)], Action::Isolate(true));
        1 "reconnect" [Members] |life, s| life.act_on(&s.machines(0), Action::Isolate(false));
        3 "compact" [Members] |life, s| life.act_on(&s.machines(0), Action::Compact);
        // Kills members this many milliseconds after the next step has begun.
        4 "interrupt" [Members, Below(80)]
            |life, s| life.interrupt(s.machines(0), Duration::from_millis(s.number(1).into()));
    }
    Rollbacks {
        4 "snapshot" [Serial] |life, s| life.save(s.number(0));
        2 "roll-back" [Members, Snapshot, OneOf(&["machine", "machine", "machine", "directory"])]
            |life, s| life.roll_back(&s.machines(0), s.number(1), s.word(2) == "machine");
    }
    Values {
        10 "put" [Running, Partition, NAME, Serial, PUT_IF]
            |life, s| life.write_value(s, None, s.word(2), Some(s.number(3)), s.word(4));
        3 "delete-value" [Running, Partition, NAME, DELETE_IF]
            |life, s| life.write_value(s, None, s.word(2), None, s.word(3));
        1 "get" [Running, Partition, NAME] |life, s| life.get_value(s, None, s.word(2));
        2 "get-locally" [Member, Partition, NAME] |life, s| life.get_local_value(s, s.word(2));
        7 "watch" [Running, Partition] |life, s| life.watch(s, None);
        3 "user-puts" [Running, Partition, Pin, NAME, Serial, PUT_IF]
            |life, s| life.write_value(s, Some(s.number(2)), s.word(3), Some(s.number(4)), s.word(5));
        1 "user-deletes-value" [Running, Partition, Pin, NAME, DELETE_IF]
            |life, s| life.write_value(s, Some(s.number(2)), s.word(3), None, s.word(4));
        3 "user-watches" [Running, Partition, Pin] |life, s| life.watch(s, Some(s.number(2)));
        1 "put-too-much" [Running, Partition, NAME] |life, s| life.put_too_much(s, s.word(2));
        2 "protect-value" [Running, Partition, NAME, OneOf(&["protect", "unprotect"])] |life, s| {
            let line = format!("key {} {} --partition {}", s.word(3), s.word(2), s.word(1));
            let place = state::Place { partition: s.word(1).into(), label: s.word(2).into() };
            life.change(s.machine(0), &line, &Change::ProtectValue(place, s.word(3) == "protect"))
        };
        2 "move-value" [Running, Partition, NAME, Partition] |life, s| {
            let line = format!("key move {} --partition {} --to {}", s.word(2), s.word(1), s.word(3));
            let place = state::Place { partition: s.word(1).into(), label: s.word(2).into() };
            life.change(s.machine(0), &line, &Change::MoveValue(place, s.word(3).into()))
        };
        4 "transact" [Running, Partition, OneOf(&["put-both", "put-other", "delete-and-put"]), Serial, PUT_IF]
            |life, s| life.transact(s, s.word(2), s.number(3), s.word(4));
        3 "put-expiring" [Running, Partition, NAME, Serial, OneOf(&["short", "long"])]
            |life, s| life.put_expiring(s, s.word(2), s.number(3), s.word(4) == "short");
        3 "history" [Running, Partition, NAME] |life, s| life.check_history(s, s.word(2));
        1 "purge-value" [Running, Partition, NAME] |life, s| life.purge_value(s, s.word(2));
        2 "undelete-value" [Running, Partition, NAME] |life, s| life.undelete_value(s, s.word(2));
        1 "delete-values" [Running, Partition, OneOf(&["x", "all"])] |life, s| life.delete_values(s, s.word(2));
        1 "copy-values" [Running, Partition, Partition] |life, s| life.copy_values(s, s.word(2));
        5 "user-edits" [Running, Partition, Pin, Serial, OneOf(&["put", "put", "delete", "undelete", "undelete", "destroy"])]
            |life, s| life.edit_secret(s, s.number(3), s.word(4));
        2 "user-leases" [Running, Partition, Pin, Serial] |life, s| life.take_lease(s, false);
        2 "user-locks" [Running, Partition, Pin, Serial] |life, s| life.take_lease(s, true);
        4 "use-lease" [Running, NAME, Serial] |life, s| life.use_lease(s.machine(0), s.word(1), s.number(2));
        1 "end-lease" [Running] |life, s| life.end_lease(s.machine(0));
        2 "user-gets" [Running, Partition, Pin, NAME] |life, s| life.get_value(s, Some(s.number(2)), s.word(3));
        1 "quota" [Running, Partition, OneOf(&["1", "4", "8", "unlimited", "unlimited"])] |life, s| {
            let line = format!("partition set {} --objects {}", s.word(1), s.word(2));
            life.change(s.machine(0), &line, &Change::SetQuota(s.word(1).into(), s.word(2).parse().ok()))
        };
    }
    Declared {
        4 "apply" [Running, OneOf(&["default", "p1", "p2"]), Serial, OneOf(&["plain", "protected"])]
            |life, s| life.apply(s.machine(0), s.word(1), s.number(2), s.word(3) == "protected");
        1 "prune" [Running] |life, s| life.prune(s.machine(0));
        2 "export" [Running] |life, s| life.export(s.machine(0));
        6 "recovery-key" [Running, OneOf(&["add", "replace", "remove"]), Serial]
            |life, s| life.change_recovery_keys(s.machine(0), s.word(1), s.number(2));
        2 "machine-client" [Running, Member, Serial]
            |life, s| life.add_machine_client(s.machine(0), s.machine(1), s.number(2));
        3 "issue-token" [Running, OneOf(&["3", "3600"])] |life, s| life.issue_token(s.machine(0), s.number(1).into());
        2 "bind-jwt" [Running] |life, s| life.bind_jwt(s.machine(0));
        1 "unbind-jwt" [Running] |life, s| life.unbind_jwt(s.machine(0));
        3 "jwt-login" [Running] |life, s| life.log_in_by_jwt(s.machine(0));
        1 "renew-token" [Running] |life, s| life.renew_token(s.machine(0));
        2 "revoke-token" [Running, OneOf(&["one", "all", "holder"])] |life, s| life.revoke_token(s.machine(0), s.word(1));
        4 "calm-ring" [Running, RING_VERB, Serial] |life, s| life.calm_ring_step(s.machine(0), s.word(1), s.number(2));
        1 "leave" [Member, Running] |life, s| life.leave(s.machine(0), s.machine(1));
        2 "replace-by-peers" [Member, Serial] |life, s| life.rejoin(s.machine(0), s.number(1), Loss::Disk);
    }
    Approvals {
        8 "rule" [Running, OneOf(&["group", "default", "p1"]), OneOf(&["set", "set", "reset"])]
            |life, s| life.set_rule(s.machine(0), s.word(1), s.word(2) == "set");
        4 "approver" [Running, OneOf(&["suspend", "resume"])]
            |life, s| life.suspend_approver(s.machine(0), s.word(1) == "suspend");
        4 "restrict" [Running, Key] |life, s| life.restrict_key(s);
        20 "run-later" [Running, OneOf(&["approve", "approve", "cancel"])]
            |life, s| life.run_later(s.machine(0), s.word(1) == "approve");
    }
    Transit {
        50 "transit" [Running, OneOf(&["aes", "ed25519"]), TRANSIT_VERB, Serial]
            |life, s| life.transit_step(s.machine(0), s.word(1), s.word(2), s.number(3));
    }
    Real {
        2 "leave-and-return" [Member, Serial] |life, s| life.rejoin(s.machine(0), s.number(1), Loss::Membership);
        25 "ring" [Running, RING_VERB, Serial] |life, s| life.ring_step(s.machine(0), s.word(1), s.number(2));
        4 "run-locked" [Running, Partition, Serial] |life, s| life.run_locked(s, s.number(2));
        20 "mac" [Running, Key] |life, s| life.next_mac(s.machine(0), &s.place(1));
    }
}
