//! Key rings lose no data, and their ciphertexts keep the documented format.

use super::ciphers::{assert_invalid, assert_refused, hex, known_key};
use super::examples::recovery_key;
use super::{one_member, options, sockets, three_members};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use keyraft::blocking::{Group, KeyRing};
use keyraft::operations::request;
use keyraft::{ConnectOptions, Error, KeySpec, KeyVersion};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeType, AttributeValue, PartitionChange, PartitionSettings};
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::ObjectClient;
use keyraft_client::protocol::{ClientRequest, typed};
use keyraft_client::{MemberAddress, Sockets, run_blocking};
use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

/// The example of docs/reference/formats.md, which was made with Python's `cryptography`.
const RECORDED: &str = "4b524301 00000003 5f0c9a1e7b2d4c68 a0a1a2a3a4a5a6a7a8a9aaab d4381d5d35a767cc 3a24bf4868a0de0b8543ab0fc80eda03";

/// A handle that shares nothing with the others, like that of another program.
fn orders(group: &Group) -> KeyRing {
    group.key_ring("orders", KeySpec::aes(256)).expect("opens the ring")
}

fn version_of_new_ciphertext(ring: &KeyRing) -> KeyVersion {
    KeyVersion::of(&ring.encrypt(b"", b"").expect("encrypts")).expect("has a header")
}

/// An operator at the member "a", for what the library has no function for.
pub fn operator(dir: &Path) -> ObjectClient<GroupClient<Sockets>> {
    let socket = Sockets::new(vec![MemberAddress::Socket(dir.join("a/keyraft.sock"))], |_| {});
    ObjectClient::new(GroupClient::new(socket, ClientOptions::new(1, Duration::from_secs(20))), 1)
}

#[track_caller]
fn assert_missing(ring: &KeyRing, ciphertext: &[u8]) {
    let command =
        format!("keyraft key restore key-ring/orders/{}", KeyVersion::of(ciphertext).expect("has a header"));
    let result = ring.decrypt(ciphertext, b"");
    assert!(matches!(&result, Err(Error::NotFound(why)) if why.contains(&command)), "{result:?}");
}

#[tokio::test]
async fn ciphertexts_have_the_documented_format_and_every_change_is_noticed() {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    let spec = KeySpec::aes(256).label("key-ring/orders/v3-5f0c9a1e7b2d4c68").id("key-ring/orders");
    group.import(spec, &known_key()).expect("imports");
    let (ring, recorded) = (orders(group), hex(RECORDED));
    assert_eq!(*ring.decrypt(&recorded, b"order 1").expect("decrypts"), b"2 apples");
    assert_eq!(KeyVersion::of(&recorded).expect("has a header").to_string(), "v3-5f0c9a1e7b2d4c68");

    let mut fresh = ring.encrypt(b"3 pears", b"order 2").expect("encrypts");
    let (header, rest) = fresh.split_at_mut(16);
    let (nonce, rest) = rest.split_at_mut(12);
    assert_eq!(header[..], recorded[..16]);
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &known_key()).expect("is a key"));
    let nonce = Nonce::try_assume_unique_for_key(nonce).expect("has 12 bytes");
    let opened = cipher.open_in_place(nonce, Aad::from([&header[..], b"order 2"].concat()), rest);
    assert_eq!(opened.expect("decrypts").to_vec(), b"3 pears");

    for place in 0..recorded.len() {
        assert_invalid(ring.decrypt(&recorded[..place], b"order 1"));
        for mask in [1, 0x80, 0xff] {
            let mut changed = recorded.clone();
            changed[place] ^= mask;
            match place {
                4..16 => assert_missing(&ring, &changed),
                _ => assert_invalid(ring.decrypt(&changed, b"order 1")),
            }
        }
    }
    assert_invalid(ring.decrypt(&[&recorded[..], &[0]].concat(), b"order 1"));
    assert_invalid(ring.rewrap(&recorded, b"order 2"));

    // The header is authenticated, even if it names a key with the same value.
    let spec = KeySpec::aes(256).label("key-ring/orders/v2-5f0c9a1e7b2d4c68").id("key-ring/orders");
    group.import(spec, &known_key()).expect("imports");
    assert_invalid(ring.decrypt(&[&recorded[..7], &[2], &recorded[8..]].concat(), b"order 1"));

    for (data, context) in [(vec![], vec![1; 65_520]), (vec![7; 2 << 20], vec![1])] {
        let ciphertext = ring.encrypt(&data, &context).expect("encrypts");
        assert!(*ring.decrypt(&ciphertext, &context).expect("decrypts") == data);
    }
    assert_refused(ring.encrypt(b"", &[1; 65_521]), "65520 bytes");
}

#[tokio::test]
async fn programs_that_create_and_rotate_together_agree_on_each_version() {
    const PROGRAMS: usize = 6;
    let dir = tempfile::tempdir().expect("creates a directory");
    let _members = three_members(dir.path()).await;
    let connect = || Group::connect(sockets(dir.path())).expect("has members");
    let start = Barrier::new(PROGRAMS);
    let program = || {
        let group = connect();
        start.wait();
        let ring = orders(&group);
        let mut made = vec![ring.data_key(b"").expect("encrypts")];
        for _ in 0..3 {
            let before = ring.current().expect("has a version");
            let rotated = ring.rotate().expect("rotates");
            assert!(rotated.number() > before.number() && version_of_new_ciphertext(&ring) >= rotated);
            made.push(ring.data_key(b"").expect("encrypts"));
        }
        made
    };
    let made = std::thread::scope(|scope| {
        [(); PROGRAMS].map(|()| scope.spawn(program)).map(|thread| thread.join().expect("succeeds")).concat()
    });
    let ring = connect().find_key_ring("orders").expect("exists");
    let numbers: Vec<u32> = ring.versions().expect("lists").iter().map(|version| version.number()).collect();
    assert_eq!(numbers, Vec::from_iter(1..=numbers.len() as u32));
    assert_eq!(connect().keys().expect("lists").len(), numbers.len());
    for (data_key, wrapped) in made {
        assert_eq!(ring.decrypt(&wrapped, b"").expect("decrypts"), data_key);
    }
}

#[tokio::test]
async fn stale_handles_follow_rotations_retirements_and_restores() {
    let (dir, member) = one_member().await;
    let (group, operator) = (member.group().blocking(), operator(dir.path()));
    let keep = PartitionSettings { keep_deleted_seconds: Some(3600), ..Default::default() };
    let default = "default".parse().expect("is a name");
    let ring = orders(group);
    run_blocking(operator.change_partition(&default, PartitionChange::Set(keep))).expect("sets it");
    let [writer, reader, idle, rotator] = [(); 4].map(|()| orders(group));
    let old = ring.encrypt(b"2 apples", b"").expect("encrypts");
    assert_refused(ring.retire_below(2), "rotate first");
    assert_eq!(ring.retire_below(1).expect("has nothing to do"), []);

    let second = ring.rotate().expect("rotates");
    let new = rotator.rewrap(&old, b"").expect("rewraps");
    assert_eq!(KeyVersion::of(&new).expect("has a header"), second);
    assert_eq!(*orders(group).decrypt(&new, b"").expect("decrypts"), b"2 apples");
    let began = Clock.now();
    assert_eq!(ring.retire_below(2).expect("retires"), [KeyVersion::of(&old).expect("has a header")]);
    assert!(Clock.now() >= began + KeyRing::REFRESH, "other programs may still take it for the newest");
    assert_eq!(version_of_new_ciphertext(&writer), second);
    assert_missing(&reader, &old);

    let kept = run_blocking(operator.deleted()).expect("lists");
    run_blocking(operator.restore(&[kept[0].object])).expect("restores");
    for handle in [&ring, &reader, &idle] {
        assert_eq!(*handle.decrypt(&old, b"").expect("decrypts again"), b"2 apples");
    }
    let third = rotator.rotate().expect("rotates");
    assert_eq!(third.number(), 3);
    reader
        .decrypt(&rotator.encrypt(b"", b"").expect("encrypts"), b"")
        .expect("finds the new version at once");
    std::thread::sleep(KeyRing::REFRESH);
    assert_eq!(version_of_new_ciphertext(&idle), third);
}

#[tokio::test]
async fn another_key_with_the_same_number_is_not_taken_for_a_lost_one() {
    let (dir, member) = one_member().await;
    let group = member.group().blocking();
    let ring = orders(group);
    let lost = ring.rotate().expect("rotates");
    let ciphertext = ring.encrypt(b"2 apples", b"").expect("encrypts");
    group.find(&format!("key-ring/orders/{lost}")).expect("is an ordinary key").delete().expect("deletes");
    let spec = KeySpec::aes(256).label("key-ring/orders/v2-0000000000000000").id("key-ring/orders");
    group.generate(spec).expect("generates");
    let successor = orders(group).current().expect("has a version");
    assert!(successor.number() == lost.number() && successor != lost);
    assert_missing(&ring, &ciphertext);
    assert_eq!(version_of_new_ciphertext(&ring), successor);
    let operator = operator(dir.path());
    let kept = run_blocking(operator.deleted()).expect("lists");
    run_blocking(operator.restore(&[kept[0].object])).expect("restores");
    assert_eq!(*ring.decrypt(&ciphertext, b"").expect("decrypts again"), b"2 apples");
    assert!(matches!(ring.current(), Err(Error::NotFound(_))), "it was replaced, and may have leaked");

    group.keys().expect("lists").into_iter().for_each(|key| key.delete().expect("deletes"));
    assert!(matches!(ring.encrypt(b"", b""), Err(Error::NotFound(_))));
    assert!(matches!(ring.rotate(), Err(Error::NotFound(_))));
}

#[tokio::test]
async fn earlier_version_never_encrypts_because_the_newest_is_gone() {
    let (dir, member) = one_member().await;
    let (group, operator) = (member.group().blocking(), operator(dir.path()));
    let keep =
        PartitionChange::Set(PartitionSettings { keep_deleted_seconds: Some(3600), ..Default::default() });
    run_blocking(operator.change_partition(&"default".parse().expect("is a name"), keep)).expect("sets it");
    let object_of = |version: KeyVersion| {
        let label = AttributeValue::Bytes(format!("key-ring/orders/{version}").into());
        run_blocking(operator.find(&[(AttributeType::LABEL, label)].into(), None)).expect("searches").0[0]
    };
    let assert_only_decrypts = |ring: &KeyRing| {
        let result = ring.encrypt(b"", b"");
        assert!(matches!(&result, Err(Error::NotFound(why)) if why.contains("only decrypts")), "{result:?}");
    };
    let (ring, stale) = (orders(group), orders(group));
    let old = stale.encrypt(b"2 apples", b"").expect("encrypts");
    let first = object_of(ring.current().expect("has a version"));
    run_blocking(operator.delete(object_of(ring.rotate().expect("rotates")))).expect("deletes");
    for handle in [&ring, &stale, &orders(group)] {
        assert_only_decrypts(handle);
        assert_eq!(*handle.decrypt(&old, b"").expect("decrypts"), b"2 apples");
    }

    let third = ring.rotate().expect("rotates");
    assert_eq!((third.number(), version_of_new_ciphertext(&stale)), (3, third));
    let renamed = [(AttributeType::LABEL, AttributeValue::Bytes(b"other".into()))].into();
    run_blocking(operator.set_attributes(object_of(ring.rotate().expect("rotates")), &renamed))
        .expect("renames");
    assert_only_decrypts(&orders(group));

    let [earlier, newest] = [(); 2].map(|()| object_of(ring.rotate().expect("rotates")));
    for object in [first, object_of(third), earlier, newest] {
        run_blocking(operator.delete(object)).expect("deletes");
    }
    run_blocking(operator.restore(&[earlier])).expect("restores");
    assert_only_decrypts(&ring);
    run_blocking(operator.restore(&[newest])).expect("restores");
    assert_eq!(version_of_new_ciphertext(&ring).number(), 6);
}

#[tokio::test]
async fn no_version_is_retired_while_a_member_could_still_encrypt_with_it() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    members[0].group().blocking().admin().set_user_pin("default", "1234-user").expect("sets the PIN");
    let operator =
        ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).timeout(Duration::from_secs(8));
    let rings = [operator.clone().pin("1234-user"), operator]
        .map(|options| orders(&Group::connect_with(options).expect("has a member")));
    members.pop().expect("has three").stop().await;
    let newest = rings[0].rotate().expect("rotates");
    for ring in &rings {
        let result = ring.retire_below(newest.number());
        assert!(matches!(&result, Err(Error::Unavailable(why)) if why.contains("'c'")), "{result:?}");
        assert_eq!(ring.versions().expect("lists").len(), 2);
    }
}

fn rotate_smk(dir: &Path) {
    let operator = operator(dir);
    let smk = || run_blocking(request(&operator, typed::status())).expect("answers").smk;
    let after = smk().current;
    run_blocking(request(&operator, typed::change(ClientRequest::RotateSmk { after }))).expect("rotates");
    while smk().current == after || smk().is_rotating() {
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[tokio::test]
async fn running_program_follows_rotations_of_the_smk_and_the_restore_of_an_older_backup() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let public = recovery_key(dir.path());
    let options = options(dir.path(), "a").recovery_key(public);
    let member = options.create_group("test").await.expect("creates a group");
    let connect = || Group::connect([dir.path().join("a/keyraft.sock")]).expect("has a member");
    let (running, idle) = (orders(&connect()), orders(&connect()));
    let first = running.data_key(b"").expect("encrypts");
    rotate_smk(dir.path());
    running.rotate().expect("rotates");
    let second = running.data_key(b"").expect("encrypts");
    member.group().admin().backup_to_file(dir.path().join("backup")).await.expect("is written");
    let lost = running.rotate().expect("rotates");
    let after_backup = running.encrypt(b"2 apples", b"").expect("encrypts");
    idle.decrypt(&after_backup, b"").expect("knows the version");

    member.stop().await;
    std::fs::remove_dir_all(dir.path().join("a")).expect("deletes");
    let key = std::fs::read(dir.path().join("recovery.key")).expect("exists");
    let (member, _) = options.restore_group(dir.path().join("backup"), key).await.expect("restores");
    let fresh = orders(member.group().blocking());
    let successor = fresh.rotate().expect("rotates");
    assert!(successor.number() == lost.number() && successor != lost);
    // Each of them still takes the lost version for the newest.
    assert_missing(&idle, &after_backup);
    let third = running.data_key(b"").expect("encrypts");
    assert_eq!(KeyVersion::of(&third.1).expect("has a header"), successor);
    rotate_smk(dir.path());
    for (data_key, wrapped) in [first, second, third] {
        for ring in [&running, &idle, &fresh] {
            assert_eq!(ring.decrypt(&wrapped, b"").expect("decrypts"), data_key);
        }
    }
}

#[tokio::test]
async fn running_program_takes_no_key_of_a_new_group_for_that_of_the_old_one() {
    let (dir, member) = one_member().await;
    let running = orders(&Group::connect([dir.path().join("a/keyraft.sock")]).expect("has a member"));
    let old = running.encrypt(b"2 apples", b"").expect("encrypts");

    member.stop().await;
    std::fs::remove_dir_all(dir.path().join("a")).expect("deletes");
    let member = options(dir.path(), "a").create_group("test").await.expect("creates a group");
    let fresh = orders(member.group().blocking());
    // Its log must be longer than the old one, or the member would wait for what the program has seen.
    for number in 0..20 {
        member.group().values().put(&number.to_string(), "").await.expect("puts");
    }
    tokio::time::sleep(KeyRing::REFRESH).await;
    let new = running.encrypt(b"3 pears", b"").expect("encrypts");
    assert_eq!(*fresh.decrypt(&new, b"").expect("decrypts"), b"3 pears");
    assert_missing(&running, &old);
}

#[tokio::test]
async fn client_with_a_pin_rotates_only_an_unprotected_ring() {
    let (dir, member) = one_member().await;
    let group = member.group().blocking();
    group.admin().set_user_pin("default", "1234-user").expect("sets the PIN");
    let login = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).pin("1234-user");
    let client = Group::connect_with(login).expect("has a member");
    let ring = orders(&client);
    let old = ring.encrypt(b"2 apples", b"").expect("encrypts");
    let second = ring.rotate().expect("rotates");
    assert_eq!(second.number(), 2);
    assert_eq!(*ring.decrypt(&old, b"").expect("decrypts"), b"2 apples");
    client.find(&format!("key-ring/orders/{second}")).and_then(|key| key.delete()).expect("deletes");
    assert_eq!(ring.rotate().expect("rotates").number(), 3, "the deleted version may be restored");

    let protected = group.key_ring("cards", KeySpec::aes(256).protected()).expect("creates it");
    assert_refused(client.find_key_ring("cards").expect("exists").rotate(), "only an operator rotates");
    assert_eq!(protected.versions().expect("lists").len(), 1);
}

#[tokio::test]
async fn other_keys_are_neither_used_nor_retired() {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    let (aes, id) = (|label: &str| KeySpec::aes(256).label(label), "key-ring/orders");
    let foreign = [
        aes("orders"),
        aes("key-ring/orders/v1-0000000000000000"),
        aes("key-ring/orders/v9-0000000000000000"),
        aes("key-ring/orders/v01-0000000000000000").id(id),
        aes("key-ring/orders/v1-0").id(id),
        aes("key-ring/orders/v99999999999-0000000000000000").id(id),
        KeySpec::hmac(32).label("key-ring/orders/v0-0000000000000000").id(id),
    ];
    let count = foreign.map(|spec| group.generate(spec).expect("generates")).len();
    group.key_ring("orders-2", KeySpec::aes(128)).expect("creates another ring");
    let ring = orders(group);
    let (first, second) = (ring.current().expect("exists"), ring.rotate().expect("rotates"));
    assert_eq!((first.number(), ring.versions().expect("lists")), (1, vec![first, second]));
    assert_eq!(ring.retire_below(2).expect("retires"), [first]);
    assert_eq!(group.keys().expect("lists").len(), count + 2);
    group.find("orders").expect("is not ambiguous");
}

#[tokio::test]
async fn versions_are_what_the_specification_says() {
    let (_dir, member) = one_member().await;
    let (group, aes) = (member.group().blocking(), || KeySpec::aes(128));
    for spec in [
        KeySpec::ml_kem_768(),
        KeySpec::ed25519().encrypt_only(),
        aes().label("a"),
        aes().id([1]),
        aes().sign_only(),
        aes().derives(),
    ] {
        assert_refused(group.key_ring("orders", spec), "KeySpec::aes");
    }
    for name in ["", "orders/v1", "..", &"a".repeat(129)] {
        assert_refused(group.key_ring(name, aes()), "name is invalid");
    }
    group.key_ring("orders", aes().protected()).expect("creates it");
    assert_refused(group.key_ring("orders", KeySpec::aes(256)), "its type is aes:128");
    let found = group.find_key_ring("orders").expect("exists");
    found.rotate().expect("rotates");
    group.key_ring("orders", aes().encrypt_only().protected()).expect("the new version is like the first");
    assert_refused(found.retire_below(2), "protected");
    assert_eq!(found.versions().expect("lists").len(), 2);
}

#[tokio::test]
async fn known_versions_work_without_a_quorum() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let ring = orders(&Group::connect(sockets(dir.path())).expect("has members"));
    let old = ring.encrypt(b"2 apples", b"").expect("encrypts");
    let newest = ring.rotate().expect("rotates");
    drop(members.split_off(1));
    std::thread::sleep(KeyRing::REFRESH);

    let options =
        ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).timeout(Duration::from_secs(5));
    let late = orders(&Group::connect_with(options).expect("has a member"));
    for ring in [&ring, &late, &orders(members[0].group().blocking())] {
        assert_eq!(*ring.decrypt(&old, b"").expect("decrypts"), b"2 apples");
        assert_eq!(version_of_new_ciphertext(ring), newest);
    }
    let unknown = late.decrypt(&hex(RECORDED), b"");
    assert!(matches!(unknown, Err(Error::Unavailable(_))), "the others may have it: {unknown:?}");
    assert!(matches!(late.rewrap(&old, b""), Err(Error::Unavailable(_))));
    assert!(matches!(late.retire_below(2), Err(Error::Unavailable(_))));
    assert!(matches!(late.rotate(), Err(Error::Unavailable(_) | Error::Undecided(_))));
}

#[tokio::test]
async fn example_opens_what_it_sealed_before_a_rotation() {
    let (dir, _member) = one_member().await;
    let run = |command: &[&str], input: &[u8]| {
        let file = dir.path().join("input");
        std::fs::write(&file, input).expect("writes");
        let mut program = super::example("envelope");
        program.arg(dir.path().join("a/keyraft.sock")).args(command);
        let output = program.stdin(std::fs::File::open(file).expect("exists")).output().expect("runs");
        output.status.success().then_some(output.stdout)
    };
    let sealed = run(&["seal", "order 1"], b"2 apples").expect("seals");
    assert_eq!(run(&["rotate"], b"").expect("rotates"), b"version 2\n");
    assert_eq!(run(&["open", "order 1"], &sealed).expect("opens"), b"2 apples");
    assert_eq!(run(&["open", "order 2"], &sealed), None);
}
