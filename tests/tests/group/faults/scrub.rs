//! `check --deep` with damaged files and tokens of running members.

use keyraft_core::domain::{Curve, KeyAlgorithm, ObjectId};
use keyraft_core::events::Event;
use keyraft_custody::envelope::{self, EnvelopeKey};
use keyraft_engine::member::data_dir;
use keyraft_node::exit::Exit;
use keyraft_state::store::Store;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::{PIN, SOFTHSM};
use keyraft_tests::keys::{CreatedKey, check_keys, check_usable, create_at};
use keyraft_tests::logs::wait_for_event;
use keyraft_tests::monitoring::{group_with_monitoring, scrape};
use keyraft_tests::stores::{open_store, write_checkpoints};
use keyraft_tests::token::{list_softhsm, open_embedded};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

async fn create(group: &Group, label: &str) -> CreatedKey {
    create_at(&group.members[0].socket, label, KeyAlgorithm::Ec(Curve::P256)).await.expect("is created")
}

/// Flips a bit of an envelope in the files of a running member. A record begins with the object's id and version.
fn flip_bit(group: &Group, member: usize, object: ObjectId) {
    let key = [&object.0.to_be_bytes()[..], &1u32.to_be_bytes()].concat();
    let mut flipped = 0;
    for file in fs::read_dir(group.members[member].data().join("envelopes")).expect("lists") {
        let path = file.expect("lists").path();
        let bytes = fs::read(&path).expect("reads");
        if let Some(at) = bytes.windows(key.len()).rposition(|window| window == key) {
            let file = fs::File::options().write(true).open(path).expect("opens");
            file.write_all_at(&[bytes[at + 60] ^ 4], at as u64 + 60).expect("writes");
            flipped += 1;
        }
    }
    assert_eq!(flipped, 1, "object {object}");
}

/// The field `deep` of `check --deep`, which has to end with this code.
async fn check_deep(group: &Group, member: usize, exit: Exit) -> Value {
    let output = group.run(member, &["--json", "check", "--deep"]).await;
    assert_eq!(output.code, i32::from(exit.code()), "{}", output.text());
    serde_json::from_str::<Value>(&output.stdout).expect("is JSON")["deep"].take()
}

fn parts(list: &Value) -> Vec<Value> {
    list.as_array().expect("is a list").iter().map(|row| json!([row["part"], row["object"]])).collect()
}

fn pkcs11_tool(group: &Group, member: usize, arguments: &[&str]) {
    let mut command = Command::new("pkcs11-tool");
    command.env("SOFTHSM2_CONF", group.members[member].dir.join("softhsm2.conf"));
    let output = command.args(["--module", SOFTHSM, "--login", "--pin", PIN]).args(arguments).output();
    let output = output.expect("runs pkcs11-tool: apt-get install opensc");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn damaged_envelopes_and_swapped_keys_are_repaired_for_good() {
    let (mut group, ports) = group_with_monitoring(&[Embedded, SoftHsm]).await;
    group.json(0, &["partition", "set", "default", "--keep-deleted", "1d"]).await;
    let keys =
        [create(&group, "flipped").await, create(&group, "swapped").await, create(&group, "removed").await];
    let [flipped, swapped, removed] = keys.each_ref().map(CreatedKey::token_object);
    let kept = create(&group, "kept").await.token_object();
    group.json(0, &["key", "delete", "kept"]).await;
    write_checkpoints(&group).await;
    let clean = check_deep(&group, 1, Exit::Done).await;
    assert_eq!((&clean["envelopes"], &clean["keys_compared"]), (&json!(8), &json!(3)), "{clean}");
    assert_eq!(clean["repaired"], json!([]));

    [flipped, kept].into_iter().for_each(|object| flip_bit(&group, 1, object));
    let tags_of = |group: &Group, object: ObjectId| {
        let all = list_softhsm(&group.members[1]).into_iter().map(|stored| stored.id);
        Vec::from_iter(all.filter(|id| id.contains(&format!(":{}.1.", object.0))))
    };
    for object in [swapped, removed] {
        let id = data_encoding::HEXLOWER.encode(tags_of(&group, object)[0].as_bytes());
        pkcs11_tool(&group, 1, &["--delete-object", "--type", "privkey", "--id", &id]);
        if object == swapped {
            pkcs11_tool(&group, 1, &["--keypairgen", "--key-type", "EC:prime256v1", "--id", &id]);
        }
    }
    let report = check_deep(&group, 1, Exit::Done).await;
    let expected = [("envelope", flipped), ("envelope", kept), ("token", swapped), ("token", removed)];
    assert_eq!(
        parts(&report["repaired"]),
        expected.map(|(part, object)| json!([part, object.0])),
        "{report}"
    );
    assert_eq!([swapped, removed].map(|object| tags_of(&group, object).len()), [1, 1]);
    wait_for_event(&group, 1, Event::DamageRepaired, "It was repaired from m1").await;
    assert_eq!(scrape(ports[1])["keyraft_scrub_repairs_total"], 4.0);
    let status = group.json(0, &["status"]).await;
    let scrub = &status["members"][1]["scrub"];
    assert!(status["verdict"] == "ok" && scrub["repaired"] == 4 && scrub["finished"].is_string(), "{status}");

    group.kill(1);
    assert!(group.run(1, &["check", "--deep"]).await.stdout.contains("--deep needs a running member"));
    group.start(1).await;
    group.wait_in_sync().await;
    assert_eq!(group.json(0, &["status"]).await["members"][1]["scrub"]["finished"], scrub["finished"]);
    check_keys(&group, &keys).await;
    group.json(1, &["key", "restore", "kept"]).await;
    assert_eq!(check_deep(&group, 1, Exit::Done).await["repaired"], json!([]));
}

#[tokio::test]
async fn only_member_reports_damage_and_keeps_the_copy_in_its_token() {
    let (group, ports) = group_with_monitoring(&[Embedded]).await;
    let key = create(&group, "ca").await;
    check_deep(&group, 0, Exit::Done).await;
    flip_bit(&group, 0, key.token_object());
    let report = check_deep(&group, 0, Exit::CheckFailed).await;
    assert_eq!(parts(&report["unrepaired"]), [json!(["envelope", key.token_object().0])]);
    for (command, exit) in [("status", Exit::Degraded), ("check", Exit::CheckFailed)] {
        let output = group.run(0, &[command]).await;
        assert_eq!(output.code, i32::from(exit.code()), "{}", output.text());
        assert!(
            output.stdout.contains("('ca')") && output.stdout.contains("no other member"),
            "{}",
            output.stdout
        );
    }
    wait_for_event(&group, 0, Event::DamageNotRepaired, "keyraft backup restore").await;
    assert_eq!(scrape(ports[0])["keyraft_scrub_unrepaired"], 1.0);
    check_usable(&group.members[0].socket, &key, group.members[0].id, &[]).await;

    // The damage is gone, as after a passing error of the disk.
    flip_bit(&group, 0, key.token_object());
    check_deep(&group, 0, Exit::Done).await;
    group.run(0, &["status"]).await.assert_success();
}

#[tokio::test]
async fn authentic_envelope_of_another_history_is_refused() {
    let mut group = Group::form(&[Embedded; 2]).await;
    let keys = [create(&group, "mine").await, create(&group, "other").await];
    write_checkpoints(&group).await;
    group.stop(1).await;
    {
        let identity = data_dir::load(&group.members[1].data()).expect("is read");
        let token = open_embedded(&group.members[1], identity.group).await;
        let key = token.decrypt(&identity.generations.last().expect("has one").locked_envelope_key).await;
        let key =
            EnvelopeKey::from_bytes(key.expect("is its own").as_slice().try_into().expect("has 32 bytes"));
        token.close().await;
        let (storage, checkpoint) = open_store(&group, 1);
        let [mine, other] =
            keys.each_ref().map(|key| checkpoint.state.object(key.token_object()).expect("exists").content);
        let stored = storage.store.content(other).expect("reads").expect("exists");
        let content = envelope::open(&key, identity.group, other, &stored).expect("opens");
        let sealed = envelope::seal(&key, identity.group, mine, &content, [7; 12]).expect("seals");
        storage.store.put_contents(&[(mine, sealed)]).and_then(|()| storage.store.sync()).expect("writes");
    }
    group.start(1).await;
    group.wait_in_sync().await;
    flip_bit(&group, 0, keys[0].token_object());
    let report = check_deep(&group, 0, Exit::CheckFailed).await;
    assert!(report["unrepaired"][0]["outcome"].to_string().contains("m2 has another object"), "{report}");
    check_usable(&group.members[0].socket, &keys[0], group.members[0].id, &[]).await;
    assert_eq!(group.json(1, &["status"]).await["verdict"], "degraded");
}
