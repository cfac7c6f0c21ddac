//! What an auditor asks: which uses are recorded, whether the group has made a signature, and what the logs lack.

use super::partition_table::connection::{Connection, with_certificate};
use cryptoki_sys::CKM_ECDSA;
use keyraft_core::domain::{
    AttributeType, AttributeValue, ClientId, Curve, KeyAlgorithm, LogIndex, Mechanism, MemberId, ObjectId,
    PartitionId, RequestId, UseKind,
};
use keyraft_engine::audit::{self, Record};
use keyraft_node::exit::Exit;
use keyraft_protocol::{
    Answer, Change, ClientRequest, CreateMethod, KeyRef, OperatorCall, Persistence, SecretBytes, SlotAnswer,
    SlotRequest,
};
use keyraft_protocol::{AuditRequest, AuditSearch, FailureKind, Hello, Request};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::commands::{make_primary, remove_member, run, run_json, shell};
use keyraft_tests::keys::{create_at, sign_once};
use keyraft_tests::logs::wait_audit_confirmed;
use keyraft_tests::{Group, STEP_LIMIT, eventually, root};
use serde_json::{Value, json};
use std::fs;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
const FOREIGN: &str = "openssl req -x509 -newkey ec -pkeyopt group:P-256 -noenc -keyout foreign.key -subj /CN=root -out foreign.pem";

/// A new group whose members hold each other's heads, and a foreign certificate. A copy of a formed group could begin with
/// gaps.
async fn form(members: usize) -> Group {
    let mut group = Group::prepare(&vec![Embedded; members]);
    group.create_group().await;
    shell(&group, FOREIGN).await;
    for index in (0..members).filter(|_| members > 1) {
        wait_audit_confirmed(&group, index, members - 1).await;
    }
    group
}

async fn find(group: &Group, arguments: &str, verdict: &str) -> Value {
    let output = group
        .run(0, &Vec::from_iter(["--json", "audit", "find"].into_iter().chain(arguments.split(' '))))
        .await;
    let found: Value =
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{arguments}: {}", output.text()));
    let code = match verdict {
        "made" => 0,
        "not-made" => 5,
        _ => 9,
    };
    assert_eq!((found["verdict"].as_str(), output.code), (Some(verdict), code), "{arguments}: {found:#}");
    found
}

/// The only gap because of which the foreign certificate could be the group's.
async fn only_gap(group: &Group, arguments: &str, kind: &str) -> Value {
    let gaps = find(group, &format!("foreign.pem {arguments}"), "unknown").await["gaps"].take();
    assert_eq!(json!([gaps[0]["kind"], gaps[1]]), json!([kind, null]), "{gaps:#}");
    gaps[0].clone()
}

async fn all_records(group: &Group) -> Vec<Record> {
    let output = group.run(0, &["audit", "export", "--all"]).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
    output.stdout.lines().map(|line| Record::parse(line.as_bytes()).expect(line)).collect()
}

#[tokio::test]
async fn certificates_crls_and_signatures_of_real_programs_are_found() {
    let group = form(1).await;
    set_user_pin(&group).await;
    let script = r#"
        printf '[ca]\ndefault_ca=a\n[a]\ndatabase=index\ndefault_md=sha512\n' > ca.cnf; touch index
        head -c 3000000 /dev/urandom > long
        for key in ec:p384 rsa:2048; do
            name=${key%:*}; with="-engine pkcs11 -keyform engine"; uri="pkcs11:object=$name;pin-value=$PIN"
            id=$(printf $name | od -An -tx1 | tr -d ' ')
            $K key create $key --label $name --id $id --protect
            openssl req -x509 $with -key "$uri" -subj /CN=root -out $name.pem
            openssl x509 -in $name.pem -outform der -out $name.der
            openssl ca -config ca.cnf -gencrl -crldays 1 $with -keyfile "$uri" -cert $name.pem -out $name.crl
        done
        pkcs11-tool --module $PKCS11_MODULE_PATH -p $PIN --sign --id $id -m SHA384-RSA-PKCS-PSS -i long -o parts.sig
        LC_ALL=C sed s/root/evil/ ec.der > forged.der
        $K key create ed25519 --label ed --protect; $K key csr ed --subject /CN=ed --out ed.csr
        $K key create hmac-sha256 --label mac --protect
        $K key sign mac --in long --out long.mac; $K key sign mac --in ca.cnf --out short.mac
        head -c 256 long > random.sig; $K operator add auditor --read-only --out auditor"#;
    shell(&group, script).await;
    for (key, files) in [
        ("ec", &["ec.pem", "ec.der", "ec.crl --operator auditor --key ec"][..]),
        ("rsa", &["rsa.pem", "rsa.der", "rsa.crl", "parts.sig", "parts.sig --data long"]),
        ("ed", &["ed.csr"]),
        ("mac", &["long.mac", "short.mac"]),
    ] {
        let fingerprint = run_json(&group, &format!("key show {key}")).await["fingerprint"].take();
        for file in files {
            let record = find(&group, file, "made").await["records"][0].take();
            assert!(fingerprint.is_string() && record["fingerprint"] == fingerprint, "{record}");
            assert_eq!(
                (record["label"].as_str(), record["data_sha256"].is_null()),
                (Some(key), key == "mac")
            );
        }
    }
    for doubtful in [
        "ec.pem --key rsa",
        "forged.der",
        "parts.sig --data ca.cnf",
        "random.sig",
        "random.sig --key ec",
        "random.sig --key mac",
    ] {
        find(&group, doubtful, "unknown").await;
    }
    find(&group, "foreign.pem", "not-made").await;
    find(&group, "random.sig --key rsa", "not-made").await;
    for wrong in [
        "foreign.key",
        "missing",
        "ec.pem --key missing",
        "ec.pem --key ec --partition none",
        "ec.pem --copy m9=missing",
        "ec.pem --since 2999-01-01",
    ] {
        run(&group, 0, &format!("audit find {wrong}"), Exit::Usage).await;
    }
}

#[tokio::test]
async fn no_signature_is_denied_while_a_gap_could_hide_it() {
    let mut group = form(3).await;
    make_primary(&group, 0).await;
    shell(&group, "$K key create ec:p256 --label root --protect; $K key create ec:p256 --label web").await;
    run(&group, 2, "key csr root --subject /CN=a --out root.csr", Exit::Done).await;
    run(&group, 1, "key csr web --subject /CN=a --out web.csr", Exit::Done).await;
    assert_eq!(find(&group, "root.csr", "made").await["records"][0]["member"], "m3");
    find(&group, "web.csr", "unknown").await;
    run_json(&group, "key protect web").await;
    only_gap(&group, "--key web", "not-recorded").await;
    find(&group, "foreign.pem --key root", "not-made").await;
    let (all, id) = (all_records(&group).await, group.status(0).await.group.to_string());
    for member in ["m1", "m2", "m3"] {
        let numbers =
            Vec::from_iter(all.iter().filter(|record| record.member == member).map(|record| record.seq));
        assert!(!numbers.is_empty() && numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
    }
    assert!(all.iter().all(|record| record.group.as_ref() == Some(&id)));
    assert!(
        all.iter()
            .filter(|record| record.action == "key in use")
            .map(|record| &record.member)
            .eq(["m3", "m2"])
    );

    group.stop(2).await;
    only_gap(&group, "--key root", "unavailable").await;
    assert!(run(&group, 0, "audit export --all", Exit::TryAgain).await.contains("gap: m3 has not sent"));
    remove_member(&group, "m3").await;
    only_gap(&group, "--key root", "removed").await;
    find(&group, "root.csr --copy m3=c/data/audit", "made").await;
    find(&group, "foreign.pem --key root --copy m3=c/data/audit", "not-made").await;
    shell(&group, "cp -r c/data/audit edited; sed -i /signature_sha256/s/uid:/client:/ edited/*").await;
    find(&group, "root.csr --copy m3=edited", "unknown").await;
    run(&group, 0, "audit verify --all --copy m3=edited", Exit::CheckFailed).await;
    assert!(
        run(&group, 0, "audit verify --all --copy m9=c/data/audit", Exit::CheckFailed)
            .await
            .contains("gap: the log of m9 may have been cut")
    );

    group.kill(1);
    group.start(1).await;
    group.wait_members_report(&[0, 1], 2).await;
    let crash = only_gap(&group, "--key root --copy m3=c/data/audit", "crash").await;
    find(
        &group,
        &format!("foreign.pem --key root --since {}", crash["until"].as_str().expect("has ended")),
        "not-made",
    )
    .await;
}

#[tokio::test]
async fn busy_partition_displaces_only_its_own_records() {
    let group = form(1).await;
    let script = "$K partition create ca; $K key create ec:p256 --label root --partition ca --protect
        $K key csr root --partition ca --subject /CN=a --out root.csr
        $K option set audit_keep_mib 1 --yes; $K audit set --uses true";
    shell(&group, script).await;
    let (socket, dir) = (&group.members[0].socket, audit::directory(&group.members[0].data()));
    // JSON needs two bytes for each of these characters, so few records fill the files.
    let key = create_at(socket, &"\"".repeat(250), P256).await.expect("creates");
    for _ in 0..3000 {
        sign_once(socket, &key, None, STEP_LIMIT).await.expect("signs");
    }
    eventually(async || match audit::list_files(&dir).expect("lists")[0].first {
        500.. => Ok(()),
        first => Err(format!("the chain still begins with {first}")),
    })
    .await;
    find(&group, "root.csr", "made").await;
    find(&group, "foreign.pem --key root --partition ca", "not-made").await;
    assert_eq!(
        only_gap(&group, &format!("--key id:{}", key.token_object()), "deleted").await["share"],
        "default"
    );
    assert!(run(&group, 0, "audit export", Exit::Done).await.contains("partition create"));
}

async fn call(group: &Group, request: SlotRequest) -> SlotAnswer {
    let call = OperatorCall { at: None.into(), seen: LogIndex(0), request, time_left_ms: 0 };
    match group.members[0].socket.call(ClientRequest::Operator(call.into()), STEP_LIMIT).await {
        Ok(Answer::Operator { reply, .. }) => reply.answer,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn copies_of_a_recorded_key_are_recorded() {
    let group = form(1).await;
    let mut key = KeyRef::Object(
        create_at(&group.members[0].socket, "root", P256).await.expect("creates").token_object(),
    );
    run_json(&group, "audit set --key root --uses true").await;
    let client = ClientId { born: group.status(0).await.applied, nonce: 7 };
    let steps =
        [Some(Persistence::Replicated), Some(Persistence::Session), None, Some(Persistence::Replicated)];
    for (sequence, keep) in (1..).zip(steps) {
        let change = Change { request: RequestId { client, sequence }, watermark: 1 };
        let template = [(AttributeType::LABEL, AttributeValue::Bytes(b"copy".to_vec()))].into();
        let request = match keep {
            Some(keep) => {
                SlotRequest::Create { change, keep, by: CreateMethod::Copy { of: key, template }.into() }
            }
            None => SlotRequest::SetAttributes { change, key, attributes: template },
        };
        let SlotAnswer::Created(mut created) = call(&group, request).await else { panic!("no object") };
        key = created.remove(0).key;
        let (mechanism, data) = (Mechanism::plain(CKM_ECDSA), SecretBytes(vec![sequence as u8; 32].into()));
        if let KeyRef::Session { name, .. } = key {
            // The token has this key already, but the record could not name it.
            let key = KeyRef::Session { name, sealed: None };
            let request = SlotRequest::Use {
                key,
                kind: UseKind::Sign,
                mechanism: mechanism.clone(),
                data: data.clone(),
            };
            assert!(matches!(call(&group, request).await, SlotAnswer::SendSealed(_)));
        }
        let signed =
            call(&group, SlotRequest::Use { key: key.clone(), kind: UseKind::Sign, mechanism, data }).await;
        let SlotAnswer::Output(signature) = signed else { panic!("no signature") };
        fs::write(group.path("copy.sig"), &*signature.0).expect("writes");
        find(&group, "copy.sig --key root", "made").await;
    }
    find(&group, "foreign.pem", "not-made").await;
}

#[tokio::test]
async fn local_commands_name_the_person_and_have_named_details() {
    let group = form(1).await;
    let logs_in = root("setting a login uid");
    let login = if logs_in { "printf 4242 > /proc/self/loginuid" } else { "" };
    shell(&group, &format!("{login}\nSUDO_USER=ann $K option set audit_uses true; unset SUDO_USER; $K client add web --out web")).await;
    // This command creates its key through the library, on a second connection.
    shell(&group, "SUDO_USER=bob $K key-ring create orders").await;
    let all = all_records(&group).await;
    let ring = all.iter().find(|it| json!(it)["label"].to_string().contains("orders")).expect("is recorded");
    assert_eq!(ring.sudo_user.as_deref(), Some("bob"));
    let [option, client] =
        ["option set", "client add"].map(|action| all.iter().find(|it| it.action == action).expect(action));
    assert_eq!([&option.sudo_user, &client.sudo_user].map(Option::as_deref), [Some("ann"), None]);
    assert!(!logs_in || [option.login_uid, client.login_uid] == [Some(4242); 2], "{option:?}");
    assert_eq!(json!(option.details), json!({"option": "audit_uses", "value": "true"}));
    assert_eq!(client.details["client"], "web");
    let syslog = run(&group, 0, "audit export --all --format syslog", Exit::Done).await;
    let id = group.status(0).await.group;
    assert!(
        syslog.contains(&format!(" ad.group={id} "))
            && syslog.contains(" ad.details.option=audit_uses ")
            && !syslog.contains('{'),
        "{syslog}"
    );
}

#[tokio::test]
async fn restored_group_finds_earlier_signatures_only_in_a_copy_of_the_old_log() {
    let mut group = Group::form_recoverable(&[Embedded; 2]).await;
    let script = "$K key create ec:p256 --label root --protect; $K backup create keys.backup
        $K key csr root --subject /CN=a --out old.csr";
    shell(&group, script).await;
    group.stop(0).await;
    group.stop(1).await;
    fs::rename(group.members[0].data(), group.path("old")).expect("moves");
    fs::rename(group.members.remove(1).data(), group.path("other")).expect("moves");
    run_json(
        &group,
        "backup restore keys.backup --recovery-key recovery.key --create-token --token-so-pin-file so-pin",
    )
    .await;
    group.start(0).await;
    group.wait_in_sync().await;
    run_json(&group, "key csr root --subject /CN=b --out new.csr").await;
    assert_eq!(find(&group, "old.csr", "unknown").await["gaps"][0]["kind"], "epoch");
    for file in ["old.csr", "new.csr"] {
        find(&group, &format!("{file} --key root --copy m1=old/audit"), "made").await;
    }
    let report =
        run(&group, 0, "audit verify --all --copy m1=old/audit --copy m2=other/audit", Exit::Done).await;
    assert!(report.contains("m1 before the restore: records 1 to") && !report.contains("OK"), "{report}");
}

#[tokio::test]
async fn long_file_is_signed_under_a_rule_and_its_signature_is_found() {
    let mut group = Group::prepare(&[Embedded]);
    run_json(&group, "recovery-key create --out vault").await;
    group.create_group_with(&["--recovery-key", "vault/recovery.pem"]).await;
    let script = r#"
        $K key create ec:p384 --label ec; $K key create rsa:2048 --label rsa; $K key create aes:256 --label aes
        $K operator add ann --out ann; $K operator add bob --out bob; $K approval set --required 2 --approvers ann,bob
        head -c 3000000 /dev/urandom >long; (cat long; echo) >longer
        for name in ec rsa pss; do
            case $name in pss) key="rsa --mechanism rsa-pss-sha512" ;; *) key=$name ;; esac
            id=$($K --json key sign $key --in long --out $name.sig | python3 -c 'import json,sys; print(json.load(sys.stdin)["request"])')
            for who in ann bob; do env -u KEYRAFT_SOCKET $K --operator $who approval approve $id; done
            if $K key sign $key --in longer --out $name.sig; then exit 1; fi
            $K key sign $key --in long --out $name.sig
        done
        $K key encrypt aes --mechanism aes-cbc-pad --in long 2>&1 | grep 'cannot be approved'"#;
    shell(&group, script).await;
    for name in ["ec", "rsa", "pss"] {
        let found = find(&group, &format!("{name}.sig --data long"), "made").await;
        assert_eq!(found["records"][0]["details"]["approvers"], "ann bob");
        find(&group, &format!("{name}.sig --data longer"), "unknown").await;
    }
}

#[tokio::test]
async fn imported_key_may_have_signed_before_its_import() {
    let group = form(1).await;
    let script = r#"
        $K key create ec:p256 --label own --protect; $K key create ec:p256 --label loose --extractable
        $K key import foreign.key --label root --protect; $K operator add team --partition default --out team
        $K key csr root --subject /CN=a --out made.csr
        openssl req -new -key foreign.key -subj /CN=outside -out outside.csr"#;
    shell(&group, script).await;
    let since = only_gap(&group, "--key root", "imported").await["until"].take();
    let since = since.as_str().expect("has ended");
    only_gap(&group, "--key root --operator team", "imported").await;
    let without_key = find(&group, "foreign.pem", "unknown").await;
    assert_eq!(without_key["gaps"][0]["until"], since);
    // The certificate says that it is older than the import.
    only_gap(&group, &format!("--key root --since {since}"), "imported").await;
    let later = find(&group, &format!("outside.csr --key root --since {since}"), "not-made").await;
    assert!(later["notes"].to_string().contains("the key was imported"), "{later}");
    find(&group, "made.csr --key root", "made").await;
    for (key, is_noted) in [("own", false), ("loose", true)] {
        let found = find(&group, &format!("foreign.pem --key {key}"), "not-made").await;
        assert_eq!(found["notes"].to_string().contains("outside of the group"), is_noted, "{found}");
    }
    run_json(&group, "key delete root --force").await;
    only_gap(&group, "--key root", "imported").await;
}

#[tokio::test]
async fn member_that_leaves_by_itself_hands_its_log_over() {
    let mut group = form(2).await;
    make_primary(&group, 1).await;
    run(&group, 1, "key create ec:p256 --label root --protect", Exit::Done).await;
    run(&group, 1, "key csr root --subject /CN=a --out root.csr", Exit::Done).await;
    assert!(!run(&group, 1, "member leave", Exit::Done).await.contains("audit log"));
    group.kill(1);
    eventually(async || {
        let output = group.run(0, &["audit", "verify", "--all"]).await;
        if output.stdout.contains("OK: the logs have no gaps") { Ok(()) } else { Err(output.text()) }
    })
    .await;
    assert_eq!(find(&group, "root.csr --key root", "made").await["records"][0]["member"], "m2");
    find(&group, "foreign.pem --key root", "not-made").await;
}

/// The command never sends these requests, so the member has to refuse them.
#[tokio::test]
async fn member_searches_only_for_keys_of_a_limited_operators_partitions() {
    let group = form(1).await;
    shell(&group, "$K partition create ca; $K operator add team --partition default --out team").await;
    let mut keys = Vec::new();
    for partition in ["default", "ca"] {
        run_json(&group, &format!("key create ec:p256 --label root --partition {partition}")).await;
        let shown = run_json(&group, &format!("key show root --partition {partition}")).await;
        keys.push(ObjectId(shown["object"].as_u64().expect("has an id")));
    }
    let (holder, address) = (MemberId(1), group.status(0).await.members.remove(0).address);
    let team = Connection::open(with_certificate(&group.path("team"), &address), Hello::anonymous());
    let refusal =
        |request| team.send(Request::Client(ClientRequest::Audit(request))).err().map(|error| error.kind);
    let search = |partition, key| {
        let signatures = Default::default();
        AuditRequest::Search(
            AuditSearch { nonce: 1, holder, of: holder, partition, key, signatures, data: None }.into(),
        )
    };
    assert_eq!(refusal(search(PartitionId::DEFAULT, keys[0])), None);
    // The public key follows its private key.
    for key in [keys[1], ObjectId(keys[0].0 + 1), ObjectId(99)] {
        assert_eq!(refusal(search(PartitionId::DEFAULT, key)), Some(FailureKind::Refused));
    }
    for request in [
        search(PartitionId(PartitionId::DEFAULT.0 + 1), keys[1]),
        AuditRequest::Files(holder),
        AuditRequest::Former(holder),
        AuditRequest::FormerFiles(holder, holder),
        AuditRequest::HandOver(holder),
        AuditRequest::Close,
        AuditRequest::Taken,
    ] {
        assert_eq!(refusal(request), Some(FailureKind::Forbidden));
    }
}
