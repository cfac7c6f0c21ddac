//! The value of an imported sensitive key is never stored or sent unencrypted: not in stores, files of
//! tokens, logs, or network traffic.

use keyraft_core::codec;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, EnvelopeContent, KeyAlgorithm, ObjectClass,
    WrapAlgorithm, WrappedKey,
};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::write_private;
use keyraft_tests::packet_capture::{Capture, Traffic};
use keyraft_tests::search::SecretPatterns;
use keyraft_tests::{Group, root};
use rustix::process::{Resource, getrlimit};
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

#[tokio::test]
async fn imported_value_is_never_stored_or_sent_unencrypted() {
    let mut group = Group::form(&[Embedded, SoftHsm, Embedded]).await;
    let value: [u8; 32] = std::array::from_fn(|i| (i as u8).wrapping_mul(73) ^ 0xA5);
    let patterns = SecretPatterns::of(&value);
    // Tests the search itself with the data that a member would write without encryption.
    let attributes = [(AttributeType::VALUE, AttributeValue::Bytes(value.to_vec()))].into();
    let class = ObjectClass::SecretKey;
    let record = AttributeRecord { class, algorithm: Some(KeyAlgorithm::Aes { bits: 256 }), attributes };
    let unsealed = codec::encode(&EnvelopeContent { record, wrapped: None }).expect("encodes");
    assert_eq!(patterns.find(&unsealed), Some("raw"));

    let capture = root("capturing loopback traffic").then(Capture::begin);
    import(&group, "aes:256", &value, &patterns).await;
    group.wait_in_sync().await;
    if let Some(capture) = capture {
        let traffic = capture.end();
        assert!(traffic.bytes() > 10_000, "the members exchanged data: {} bytes", traffic.bytes());
        assert_eq!(find_in_traffic(&traffic, &patterns), (None, None), "on the wire");
        let control = Capture::begin();
        send_unencrypted(&[&value]);
        let whole = find_in_traffic(&control.end(), &patterns);
        assert_eq!(whole, (Some("raw"), Some("raw")), "the capture contains unencrypted data");
        let control = Capture::begin();
        send_unencrypted(&[&value[..9], &value[9..]]);
        let split = find_in_traffic(&control.end(), &patterns);
        assert_eq!(split, (None, Some("raw")), "a value in two frames is only found in their stream");
    }

    let check_files = |when: &str| {
        let found = patterns.find_in_folder(&group.path(""));
        assert!(found.hits.is_empty(), "{when}: {:?}", found.hits);
        assert!(found.files > 10 && found.bytes > 10_000, "{when}: {found:?}");
    };
    check_files("while the members run");
    for index in 0..group.members.len() {
        group.stop(index).await;
    }
    let found = patterns.find_in_folder(&group.path(""));
    assert!(found.hits.is_empty(), "after the members have stopped: {:?}", found.hits);

    write_private(
        &group.path("a/data/control"),
        &format!("before {} after", data_encoding::BASE64.encode(&value)),
    );
    assert_eq!(
        patterns.find_in_folder(&group.path("")).hits.len(),
        1,
        "the search finds a file with the value"
    );
}

#[tokio::test]
async fn memory_is_locked_or_the_member_says_that_it_is_not() {
    let group = Group::form(&[Embedded]).await;
    let member = &group.members[0];
    let status =
        fs::read_to_string(format!("/proc/{}/status", member.process().expect("runs"))).expect("reads");
    let kib = |name: &str| -> u64 {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
        line.trim_end_matches("kB").trim().parse().expect("a number")
    };
    // Only the few pages that the kernel maps into every process cannot be locked.
    let is_locked = kib("VmLck:") + 1024 > kib("VmSize:");
    assert_eq!(member.log().contains("KR1715"), !is_locked, "{status}");
    assert!(is_locked || !may_lock_memory(), "{}", member.log());
}

/// True if the kernel lets this process and its children lock any amount of memory (mlock(2)).
fn may_lock_memory() -> bool {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    let read = |name| fs::read_to_string(format!("/proc/self/{name}")).expect(name);
    let status = read("status");
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:")).expect("is listed");
    let has_capability = u64::from_str_radix(effective.trim(), 16).expect("is a number") & CAP_IPC_LOCK != 0;
    // The capability counts only in the initial user namespace.
    let is_initial_namespace = read("uid_map").split_whitespace().eq(["0", "0", "4294967295"]);
    (has_capability && is_initial_namespace) || getrlimit(Resource::Memlock).maximum.is_none()
}

/// A key that cannot be unwrapped by SoftHSM is stored by value in its envelope.
#[tokio::test]
async fn value_imported_in_memory_is_never_stored_unencrypted() {
    let mut group = Group::form(&[Embedded, SoftHsm]).await;
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    let secret: [u8; 33] = std::array::from_fn(|i| (i as u8).wrapping_mul(57) ^ 0x3C);
    let seed: [u8; 32] = std::array::from_fn(|i| (i as u8).wrapping_mul(91) ^ 0x69);
    let pkcs8 =
        [&[0x30, 0x2E, 2, 1, 0, 0x30, 5, 6, 3, 0x2B, 0x65, 0x70, 4, 0x22, 4, 0x20][..], &seed].concat();
    let bytes = WrappedKey { algorithm: WrapAlgorithm::InEnvelope, bytes: seed.to_vec() };
    let all = [SecretPatterns::of(&secret), SecretPatterns::of(&seed)];
    assert_eq!(all[1].find(&codec::encode(&bytes).expect("encodes")), Some("raw"));
    let capture = root("capturing loopback traffic").then(Capture::begin);
    import(&group, "secret:33", &secret, &all[0]).await;
    import(&group, "ed25519", &pkcs8, &all[1]).await;
    group.wait_in_sync().await;
    // Read from the log again, used, and shown with all attributes.
    for index in [0, 1] {
        group.stop(index).await;
        group.start(index).await;
    }
    group.wait_in_sync().await;
    let document = group.path("document");
    write_private(&document, "a document");
    let document = document.display().to_string();
    for index in [0, 1] {
        for key in ["ed25519", "secret:33"] {
            let signed = group.run(index, &["key", "sign", key, "--in", &document]).await;
            assert!(signed.code == 0 && !signed.stdout.is_empty(), "{}", signed.text());
        }
    }
    if let Some(capture) = capture {
        let traffic = capture.end();
        assert!(traffic.bytes() > 10_000, "the members exchanged data: {} bytes", traffic.bytes());
        for patterns in &all {
            assert_eq!(find_in_traffic(&traffic, patterns), (None, None), "on the wire");
        }
    }
    for when in ["while the members run", "after they have stopped"] {
        for patterns in &all {
            let found = patterns.find_in_folder(&group.path(""));
            assert!(found.hits.is_empty(), "{when}: {:?}", found.hits);
            assert!(found.files > 10 && found.bytes > 10_000, "{when}: {found:?}");
        }
        for index in 0..group.members.len() {
            if group.members[index].is_running() {
                group.stop(index).await;
            }
        }
    }
}

/// Imports a value from a file, which is deleted immediately. The label is the key type.
async fn import(group: &Group, kind: &str, value: &[u8], patterns: &SecretPatterns) {
    let file = group.path("value");
    let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
    write_private(&file, &hex);
    assert_eq!(
        patterns.find_in_folder(&group.path("")).hits.len(),
        1,
        "the search finds the value's own file"
    );
    let path = file.display().to_string();
    group.json(1, &["key", "import", kind, "--label", kind, "--encoding", "hex", "--in", &path]).await;
    fs::remove_file(&file).expect("is removed");
    let shown = group.json(0, &["key", "show", kind]).await;
    assert_eq!(patterns.find(shown.to_string().as_bytes()), None, "{shown}");
}

/// The encodings in which the value appears in single frames, and in streams.
fn find_in_traffic(
    traffic: &Traffic,
    patterns: &SecretPatterns,
) -> (Option<&'static str>, Option<&'static str>) {
    let streams = traffic.streams();
    let frames = traffic.frames.iter().find_map(|frame| patterns.find(frame));
    (frames, streams.iter().find_map(|stream| patterns.find(stream)))
}

/// Sends several parts, each in its own frame, over an unprotected loopback connection.
fn send_unencrypted(pieces: &[&[u8]]) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("listens");
    let mut sender = TcpStream::connect(listener.local_addr().expect("has an address")).expect("connects");
    sender.set_nodelay(true).expect("sends at once");
    let (mut receiver, _) = listener.accept().expect("accepts");
    for piece in pieces {
        sender.write_all(piece).expect("sends");
        receiver.read_exact(&mut vec![0; piece.len()]).expect("receives");
    }
}
