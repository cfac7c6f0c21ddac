//! The messages of all releases keep their meaning: they decode to the same values, and encode to the same bytes.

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

/// The recorded names that differ from today's, which follow them. Twins have become one variant, and errors have a
/// caveat.
const RENAMED: [(&str, &str); 11] = [
    ("Client/SetPartitionPin/User/SecretBytes", "Client/SetPin/User/SecretBytes"),
    ("Client/AdoptInto/Adoption/RequestId", "Client/Adopt/Adoption/RequestId"),
    ("Client/KeyAdoption/AdoptInto/ForeignObject", "Client/KeyAdoption/Adopt/ForeignObject"),
    ("Client/KeyCopy/ImportInto/CopyTarget", "Client/KeyCopy/Import/CopyTarget"),
    ("Client/Management/AddReadOnlyOperator", "Client/Management/AddOperator"),
    ("Member/CommitLockedJoin/ProvenJoin/NewToken", "Member/CommitJoin/ProvenJoin/NewToken"),
    ("Join/Prove", "Join/Prove/None"),
    ("Join/ProveLocked/TokenReport/Copy", "Join/Prove/Some/TokenReport"),
    ("Join/LockedChallenge", "Join/Challenge"),
    ("Join/AdmittedWithNotice/Delivery/Roster", "Join/Admitted/Delivery/Roster"),
    ("Failed/ApiError/Refused", "Failed/ApiError/Refused/None"),
];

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
    let hellos = std::fs::read_to_string(recording.with_file_name("hellos.txt")).expect("is there");
    let bytes =
        HEXLOWER.decode(hellos.split_whitespace().nth(1).expect("bytes").as_bytes()).expect("hexadecimal");
    Codec::new(codec::decode::<Hello>(&bytes, bytes.len()).expect("a hello").release.newest_level)
}

/// `pass_on` receives a value from a release, and sends it to the same one.
fn check<T: Serialize + DeserializeOwned + Debug>(file: &str, samples: &[T], pass_on: fn(Codec, T) -> T) {
    if let Some(path) = recording(file) {
        std::fs::write(path, samples.iter().map(line).collect::<String>()).expect("is written");
    }
    for path in recorded(file) {
        let peer = codec_of(&path);
        for recorded in std::fs::read_to_string(&path).expect("is there").lines() {
            let (names, hex) = recorded.split_once(' ').expect("names and bytes");
            let bytes = HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal");
            let value: T = codec::decode(&bytes, bytes.len())
                .unwrap_or_else(|error| panic!("{names} of {}: {error}", path.display()));
            let names = RENAMED.iter().find(|(old, _)| *old == names).map_or(names, |(_, new)| new);
            let expected = format!("{names} {hex}\n");
            assert_eq!(line(&value), expected, "{}", path.display());
            assert_eq!(line(&pass_on(peer, value)), expected, "{}", path.display());
        }
    }
}

fn pass_on_request(peer: Codec, request: Request) -> Request {
    match request {
        Request::Client(request) => {
            peer.write_client_request(&request).map(|sent| Request::Client(sent.into_owned()))
        }
        request => peer.write_request(request),
    }
    .expect("the release has this request")
}

#[test]
fn messages_of_all_releases_are_understood() {
    check("hellos.txt", &hellos(), |_, hello| hello);
    check("requests.txt", &requests(), pass_on_request);
    check::<Response>("responses.txt", &responses(), |peer, response| {
        peer.write_response(peer.read_response(response))
    });
    check("log-commands.txt", &crate::partitions::commands(), |_, command| command);
    check("log-outcomes.txt", &crate::partitions::outcomes(), |_, outcome| outcome);
}
