//! Recorded messages keep their meaning: they decode to the same values, and encode to the same bytes. Of the releases
//! before 0.3.0, only hellos and log entries are still read.

use crate::samples::bytes;
use crate::wire::{hellos, requests, responses};
use data_encoding::HEXLOWER;
use keyraft_core::codec;
use keyraft_protocol::compat::Codec;
use keyraft_protocol::{Hello, Request, Response};
use keyraft_tests::releases::{recorded, recording};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::path::Path;

/// The names of the enum variants and structs in a value. They show a variant that has moved, even if the one in
/// its place has the same fields.
fn names(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    let words = text.split(|c: char| !c.is_alphanumeric());
    words.filter(|word| word.starts_with(char::is_uppercase)).take(4).collect::<Vec<_>>().join("/")
}

fn line<T: Serialize + Debug>(value: &T) -> String {
    format!("{} {}\n", names(value), HEXLOWER.encode(&bytes(value)))
}

/// The codec for the release whose recording this is.
fn codec_of(recording: &Path) -> Codec {
    Codec::new(hellos_beside(recording)[0].release.newest_level)
}

fn hellos_beside(recording: &Path) -> Vec<Hello> {
    let hellos = std::fs::read_to_string(recording.with_file_name("hellos.txt")).expect("is there");
    let decode = |line: &str| {
        let bytes = HEXLOWER.decode(line.split_once(' ')?.1.as_bytes()).ok()?;
        codec::decode(&bytes, bytes.len()).ok()
    };
    hellos.lines().map(|line| decode(line).expect("is a hello")).collect()
}

/// `pass_on` receives a value from the release of a recording, and sends it to the same one.
fn check<T: Serialize + DeserializeOwned + Debug>(file: &str, samples: &[T], pass_on: fn(&Path, T) -> T) {
    if let Some(path) = recording(file) {
        std::fs::write(path, samples.iter().map(line).collect::<String>()).expect("is written");
    }
    for path in recorded(file) {
        for recorded in std::fs::read_to_string(&path).expect("is there").lines() {
            let (names, hex) = recorded.split_once(' ').expect("names and bytes");
            let bytes = HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal");
            let value: T = codec::decode(&bytes, bytes.len())
                .unwrap_or_else(|error| panic!("{names} of {}: {error}", path.display()));
            let expected = format!("{names} {hex}\n");
            assert_eq!(line(&value), expected, "{}", path.display());
            assert_eq!(line(&pass_on(&path, value)), expected, "{}", path.display());
        }
    }
}

fn pass_on_request(recording: &Path, request: Request) -> Request {
    let peer = codec_of(recording);
    match request {
        Request::Client(request) => {
            peer.write_client_request(&request).map(|sent| Request::Client(sent.clone()))
        }
        request => peer.write_request(request),
    }
    .expect("the release has this request")
}

#[test]
fn messages_of_all_releases_are_understood() {
    check("hellos.txt", &hellos(), |_, hello| hello);
    check("requests.txt", &requests(), pass_on_request);
    check::<Response>("responses.txt", &responses(), |recording, response| {
        codec_of(recording).write_response(response)
    });
    check("log-commands.txt", &crate::partitions::commands(), |_, command| command);
    check("log-outcomes.txt", &crate::partitions::outcomes(), |_, outcome| outcome);
}

#[test]
fn hellos_are_accepted_from_0_3_0_on() {
    let ours = Hello::anonymous();
    for path in recorded("hellos.txt") {
        for theirs in hellos_beside(&path) {
            let is_accepted = theirs.release.version >= [0, 3, 0];
            assert_eq!(ours.check_peer(&theirs).is_ok(), is_accepted, "{}", path.display());
            // This is the check that release 0.3.0 makes.
            assert!(!is_accepted || theirs.release.common_level(ours.release).is_ok(), "{}", path.display());
        }
    }
}
