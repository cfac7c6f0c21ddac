//! Sends every request of the protocol and every KMIP operation as every kind of client, to the primary and to another
//! member. The expected results are written in the tables, and owe nothing to those of the members.

pub(super) mod connection; // without the module
mod kmip; // the table of KMIP's operations
mod request_rows; // the table of all requests
mod rows; // the form of the tables
mod setup; // the group
mod slot_rows; // the table of calls to a slot

use crate::access::audit::wait_for_record;
use connection::Connection;
use cryptoki_sys::*;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, Attributes, ClientRole, GroupOption, ObjectId,
    PartitionId, ServingRole, SessionObjectId,
};
use keyraft_engine::audit::Outcome;
use keyraft_protocol::Persistence::Replicated;
use keyraft_protocol::{
    Answer, BackupAnswer, BackupRequest, ClientRequest, CreateMethod, KeyRef, Request, SlotAnswer, SlotName,
    SlotRequest, Ticket,
};
use keyraft_tests::clients::SO_PIN;
use rows::Expected::{Code, Forbidden, Yes};
use setup::{CA, SOCKET_OF_CA, SOCKET_OF_DEFAULT, Setup, WEB, aes, handle, secret, without_handles};
use slot_rows::{Column, Keys, calls, data_object, encrypt, wrap};

#[tokio::test]
async fn every_request_has_the_listed_result_for_every_role_and_partition() {
    if !keyraft_tests::root("connecting as other users") {
        return;
    }
    let mut setup = Setup::new().await;
    let keys = Keys::create(&setup);
    let at_first = objects_of_ca(&setup);
    // Before the table, whose refusals exceed what a member records in a minute.
    setup.at = 0;
    for request in [
        ClientRequest::Invite { life_seconds: 60, serving_role: ServingRole::Active },
        ClientRequest::Backup(BackupRequest::Begin),
    ] {
        setup.expect(
            "auditor",
            &"an audited request",
            Forbidden,
            &setup.connect("auditor").send(Request::Client(request)),
        );
    }
    check_operator_calls(&setup, "auditor", Column::ReadOnlyOperator, &keys);
    for action in ["invite", "backup create", "destroy"] {
        wait_for_record(&setup.group, "operator:auditor", action, Outcome::Refused).await;
    }
    // First, while all PINs have the same version, so that only their partitions tell tickets apart.
    for at in 0..setup.group.members.len() {
        setup.at = at;
        check_own_objects_with_foreign_ones(&setup, &keys);
    }
    for at in 0..setup.group.members.len() {
        setup.at = at;
        let before = objects_of_ca(&setup);
        check_requests(&setup);
        check_clients_that_may_not_change(&setup, &keys);
        check_operator_calls(&setup, "auditor", Column::ReadOnlyOperator, &keys);
        setup.check(objects_of_ca(&setup) == before, "expected no change in ca", &setup.handles_of_ca());

        check_after_login(&setup, "officer", Column::Officer, CA.into(), &keys.with_new_spares(&setup));
        check_operator_calls(&setup, "ann", Column::Operator, &keys.with_new_spares(&setup));
        kmip::check(&setup, &keys);
    }
    check_values_are_withheld(&setup);
    let before = objects_of_ca(&setup);
    check_init_token_and_status(&setup);
    let is_intact = objects_of_ca(&setup) == before && at_first.iter().all(|object| before.contains(object));
    setup.check(is_intact, "expected the same objects in ca at the end", &setup.handles_of_ca());
    check_read_only_commands(&setup, handle(&keys.aes)).await;
    let mismatches = setup.mismatches.take();
    assert!(mismatches.is_empty(), "{} mismatches:\n{}", mismatches.len(), mismatches.join("\n"));
}

fn objects_of_ca(setup: &Setup) -> Vec<(ObjectId, Box<AttributeRecord>)> {
    let root = setup.connect("uid:0");
    let read = |object| match setup.operator_call(&root, SlotRequest::Read(object)) {
        Ok(SlotAnswer::Record(record)) => (object, record),
        other => panic!("{other:?}"),
    };
    setup.handles_of_ca().into_iter().map(read).collect()
}

fn check_requests(setup: &Setup) {
    let columns: [&[&str]; 5] = [
        &["user", "officer", "web", "revoked"],
        &[SOCKET_OF_DEFAULT, SOCKET_OF_CA],
        &["auditor"],
        &["ann"],
        &["uid:0"],
    ];
    setup.grant("revoked", "ca", Some(ClientRole::Officer));
    for (column, clients) in columns.into_iter().enumerate() {
        for &who in clients {
            let connection = setup.connect(who);
            if who == "revoked" {
                setup.grant(who, "ca", None);
            }
            for (request, row) in request_rows::requests(setup) {
                let (text, result) = (format!("{request:?}"), connection.send(request));
                setup.expect(who, &text, row[column], &result);
                // A member keeps only a few backups open.
                let id = match result {
                    Ok(Answer::Backup(BackupAnswer::Begun(id, _))) => id,
                    Ok(Answer::Backup(BackupAnswer::Opened(opened))) => opened.id,
                    _ => continue,
                };
                setup.manage(ClientRequest::Backup(BackupRequest::End(id)));
            }
        }
    }
}

fn check_clients_that_may_not_change(setup: &Setup, keys: &Keys) {
    for (who, column, slot) in [
        ("user", Column::User, CA.into()),
        (SOCKET_OF_CA, Column::User, CA.into()),
        ("web", Column::Neighbour, WEB.into()),
        (SOCKET_OF_DEFAULT, Column::Neighbour, SlotName::Default),
        ("old", Column::MemberSlot, SlotName::Member),
    ] {
        check_after_login(setup, who, column, slot, keys);
    }
    setup.grant("revoked", "ca", Some(ClientRole::Officer));
    let revoked = setup.connect("revoked");
    let ticket = setup.log_in(&revoked, CA.into());
    setup.grant("revoked", "ca", None);
    check_calls(setup, ("revoked", &revoked, &ticket), Column::Outsider, CA.into(), keys);
    for who in ["web", SOCKET_OF_DEFAULT, "uid:0"] {
        check_calls(setup, (who, &setup.connect(who), &ticket), Column::Outsider, CA.into(), keys);
    }
    let auditor = setup.connect("auditor");
    for (request, _) in calls(setup, keys) {
        setup.expect(
            "auditor as an application",
            &request,
            Forbidden,
            &setup.call(&auditor, SlotName::Default, None, request.clone()),
        );
    }
}

fn check_after_login(setup: &Setup, who: &str, column: Column, slot: SlotName, keys: &Keys) {
    let connection = setup.connect(who);
    check_calls(setup, (who, &connection, &setup.log_in(&connection, slot)), column, slot, keys);
}

fn check_calls(
    setup: &Setup,
    (client, from, ticket): (&str, &Connection, &Ticket),
    column: Column,
    slot: SlotName,
    keys: &Keys,
) {
    let (who, handles) = (format!("{client} as {column:?}"), setup.handles_of_ca());
    // A partition that does not exist, with a session object that claims to be of it.
    let (mut unused, mut unused_slot) = (keys.unused(), slot);
    if let (Column::Outsider, KeyRef::Session { name, .. }) = (column, &mut unused.session) {
        unused_slot = PartitionId(999).into();
        *name = SessionObjectId::new_in(unused_slot.partition(), name.0);
    }
    for ((request, row), (unused, _)) in calls(setup, keys).into_iter().zip(calls(setup, &unused)) {
        if client != "uid:0" {
            setup.expect(
                &format!("{who}, as an operator"),
                &request,
                Forbidden,
                &setup.operator_call(from, request.clone()),
            );
        }
        let result = setup.call(from, slot, Some(ticket), request.clone());
        setup.expect(&who, &request, row[column as usize], &result);
        let has_grant = matches!(column, Column::User | Column::Officer);
        let shows_ca = match &result {
            Ok(SlotAnswer::Found { objects, .. }) => objects.iter().any(|object| handles.contains(object)),
            Ok(SlotAnswer::Partitions(granted)) => granted.iter().any(|partition| partition.id == CA),
            Err(failure) if !has_grant => {
                setup.call(from, unused_slot, Some(ticket), unused).err().is_none_or(|other| {
                    other.kind != failure.kind
                        || without_handles(&other.message, &handles)
                            != without_handles(&failure.message, &handles)
                })
            }
            _ => false,
        };
        setup.check(
            has_grant || !shows_ca,
            format!("{who}, {request:?}: expected the answer of a group without ca"),
            &result,
        );
    }
}

fn check_operator_calls(setup: &Setup, who: &str, column: Column, keys: &Keys) {
    let connection = setup.connect(who);
    for (request, row) in calls(setup, keys) {
        setup.expect(who, &request, row[column as usize], &setup.operator_call(&connection, request.clone()));
    }
}

/// Even a client with both grants cannot bring an object or a ticket from one partition into the other.
fn check_own_objects_with_foreign_ones(setup: &Setup, keys: &Keys) {
    setup.grant("officer", "web", Some(ClientRole::Officer));
    let from = setup.connect("officer");
    let [of_ca, of_web] = [CA, WEB].map(|partition| setup.log_in(&from, partition.into()));
    let send = |slot: SlotName, ticket, request: SlotRequest, expected| {
        let result = setup.call(&from, slot, Some(ticket), request.clone());
        setup.expect(&format!("officer of both in {slot:?}"), &request, expected, &result);
        result
    };
    let create = SlotRequest::Create {
        change: setup.change(),
        keep: Replicated,
        by: aes(Replicated, &[CKA_WRAP]).into(),
    };
    let Ok(SlotAnswer::Created(own)) = send(WEB.into(), &of_web, create, Yes) else { return };
    let read = SlotRequest::ReadAhead { object: handle(&own[0].key), next: vec![handle(&keys.aes)] };
    let read = send(WEB.into(), &of_web, read, Yes);
    setup.check(
        matches!(&read, Ok(SlotAnswer::Records(all)) if all.len() == 1),
        "expected one record",
        &read,
    );

    let mut renamed = keys.session.clone();
    if let KeyRef::Session { name, .. } = &mut renamed {
        *name = SessionObjectId::new_in(WEB, name.0);
    }
    let find = || SlotRequest::Find { template: Attributes::new(), after: None };
    for (slot, ticket, request, code) in [
        (WEB.into(), &of_web, wrap(&own[0].key, &keys.aes), CKR_KEY_HANDLE_INVALID),
        (WEB.into(), &of_web, encrypt(&renamed), CKR_KEY_HANDLE_INVALID),
        (WEB.into(), &of_ca, find(), CKR_USER_NOT_LOGGED_IN),
        (WEB.into(), &of_ca, SlotRequest::Renew, CKR_USER_NOT_LOGGED_IN),
        (CA.into(), &of_web, encrypt(&keys.aes), CKR_USER_NOT_LOGGED_IN),
        (SlotName::Member, &of_ca, encrypt(&keys.aes), CKR_TOKEN_NOT_PRESENT),
        (SlotName::Default, &of_ca, find(), CKR_TOKEN_NOT_PRESENT),
    ] {
        _ = send(slot, ticket, request, Code(code));
    }
    setup.grant("officer", "web", None);
}

fn check_values_are_withheld(setup: &Setup) {
    let mut readable = aes(Replicated, &[CKA_EXTRACTABLE]);
    if let CreateMethod::Generate { template, .. } = &mut readable {
        template.insert(AttributeType::SENSITIVE, AttributeValue::Bool(false));
    }
    for by in [readable, data_object(Replicated)] {
        let object = handle(&setup.create(Replicated, by)[0].key);
        for request in [SlotRequest::Read(object), SlotRequest::ReadAhead { object, next: vec![object] }] {
            let has_value = ["ann", "auditor"].map(|who| {
                match setup.operator_call(&setup.connect(who), request.clone()) {
                    Ok(SlotAnswer::Record(record)) => record.attributes.contains_key(&AttributeType::VALUE),
                    Ok(SlotAnswer::Records(all)) => {
                        all.iter().any(|(_, record)| record.attributes.contains_key(&AttributeType::VALUE))
                    }
                    other => panic!("{other:?}"),
                }
            });
            setup.check(
                has_value == [true, false],
                format!("{request:?}: expected a value only for ann"),
                &has_value,
            );
        }
    }
}

/// Empties the other partitions. Their clients must then see an empty group.
fn check_init_token_and_status(setup: &Setup) {
    setup.manage(ClientRequest::SetOption(GroupOption::AllowInitToken(true)));
    for (who, slot) in [("web", WEB.into()), ("old", SlotName::Default)] {
        let request = SlotRequest::InitToken { change: setup.change(), pin: secret(SO_PIN) };
        setup.expect(who, &request, Yes, &setup.call(&setup.connect(who), slot, None, request.clone()));
    }
    let in_ca = setup.handles_of_ca().len() as u64;
    for (who, objects) in [
        ("web", 0),
        (SOCKET_OF_DEFAULT, 0),
        ("revoked", 0),
        ("user", in_ca),
        ("auditor", in_ca),
        ("ann", in_ca),
    ] {
        let Ok(Answer::Status(status)) = setup.connect(who).send(Request::Client(ClientRequest::Status))
        else {
            panic!("{who} gets no status")
        };
        let got = (status.objects, status.pending, status.so_pin, status.recovery.is_empty());
        let expected = (objects, 0, who != "revoked", who != "ann");
        setup.check(got == expected, format!("status of {who}: expected {expected:?}"), &got);
        // Operators also count the deleted objects that are kept.
        let sealed: u64 = status.smk.generations.iter().map(|live| live.objects).sum();
        setup.check(
            sealed == objects || ["auditor", "ann"].contains(&who),
            format!("generations of {who}: expected {objects}"),
            &sealed,
        );
    }
}

async fn check_read_only_commands(setup: &Setup, key: ObjectId) {
    let show = format!("key show {key} --partition ca");
    for command in [
        "status",
        "member list",
        "client list",
        "partition list",
        "key list --partition ca",
        "key list --deleted --partition ca",
        &show,
        "operator refresh",
    ] {
        let mut program = std::process::Command::new(&setup.group.program);
        program.arg("--operator").arg(setup.group.path("auditor")).args(command.split(' '));
        program.env("XDG_CACHE_HOME", setup.group.path("cache"));
        let output = keyraft_tests::clients::finish(program).expect("ends");
        setup.check(output.code == 0, format!("auditor, '{command}': expected success"), &output.text());
    }
    let list = setup.group.json(0, &["operator", "list"]).await;
    let is_shown = list["operators"][0]["read_only"] == false && list["operators"][1]["read_only"] == true;
    setup.check(is_shown, "expected only the auditor to be read-only", &list);
}
