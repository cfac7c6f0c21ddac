//! The messages of all releases keep their meaning: they decode to the same values, and encode to the same bytes.

use crate::samples::bytes;
use crate::wire::{hellos, requests, responses};
use data_encoding::HEXLOWER;
use keyraft_core::codec;
use keyraft_protocol::{Hello, Request, Response};
use keyraft_tests::releases::{recorded, recording};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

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

fn check<T: Serialize + DeserializeOwned + Debug>(file: &str, samples: &[T]) {
    if let Some(path) = recording(file) {
        std::fs::write(path, samples.iter().map(line).collect::<String>()).expect("is written");
    }
    for path in recorded(file) {
        for recorded in std::fs::read_to_string(&path).expect("is there").lines() {
            let (names, hex) = recorded.split_once(' ').expect("names and bytes");
            let bytes = HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal");
            let value: T = codec::decode(&bytes, bytes.len())
                .unwrap_or_else(|error| panic!("{names} of {}: {error}", path.display()));
            assert_eq!(line(&value).trim_end(), recorded, "{}", path.display());
        }
    }
}

#[test]
fn messages_of_all_releases_are_understood() {
    check::<Hello>("hellos.txt", &hellos());
    check::<Request>("requests.txt", &requests());
    check::<Response>("responses.txt", &responses());
    check("log-commands.txt", &crate::partitions::commands());
    check("log-outcomes.txt", &crate::partitions::outcomes());
}
