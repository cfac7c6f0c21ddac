//! Programs from before 0.3.0 are refused at the hello, in a form that they can show.

use data_encoding::HEXLOWER;
use keyraft_core::codec::decode;
use keyraft_protocol::Hello;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::releases::recorded;
use keyraft_tests::{Group, STEP_LIMIT};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The body of the frame that answers a hello: its id, its kind, and what follows.
fn answer_to(hello: &[u8], socket: &Path) -> Vec<u8> {
    let mut stream = UnixStream::connect(socket).expect("connects");
    stream.set_read_timeout(Some(STEP_LIMIT)).expect("sets the timeout");
    // The version of the encoding, the id 0, the kind of a hello, and the hello without its own version.
    let body = [&hello[..1], &[0, 0], &hello[1..]].concat();
    stream.write_all(&[&(body.len() as u32).to_be_bytes(), &body[..]].concat()).expect("sends");
    let mut header = [0; 4];
    stream.read_exact(&mut header).expect("receives a header");
    let mut answer = vec![0; u32::from_be_bytes(header) as usize];
    stream.read_exact(&mut answer).expect("receives the answer");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn member_refuses_the_hellos_from_before_0_3_0_and_names_the_way() {
    const WELCOME: u32 = 0;
    const REFUSED: u32 = 1;
    const FORBIDDEN: u32 = 1;
    let group = Group::form(&[Embedded]).await;
    for path in recorded("hellos.txt") {
        for line in std::fs::read_to_string(&path).expect("is there").lines() {
            let hex = line.split_once(' ').expect("names and bytes").1;
            let bytes = HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal");
            let theirs = decode::<Hello>(&bytes, bytes.len()).expect("is a hello").release;
            let answer = answer_to(&bytes, &group.members[0].dir.join("sock"));
            if theirs.version >= [0, 3, 0] {
                let (_, kind, ours): (u64, u32, Hello) = decode(&answer, answer.len()).expect("is a hello");
                assert_eq!((kind, theirs.common_level(ours.release)), (WELCOME, Ok(theirs.newest_level)));
                continue;
            }
            let (_, kind, failure, text): (u64, u32, u32, String) =
                decode(&answer, answer.len()).expect("is an error without numbered fields");
            assert_eq!((kind, failure), (REFUSED, FORBIDDEN), "{text}");
            assert!(text.starts_with(&format!("keyraft {theirs} is too old")), "{text}");
            assert!(text.contains("0.3.0") && text.to_lowercase().contains("upgrade"), "{text}");
        }
    }
}
