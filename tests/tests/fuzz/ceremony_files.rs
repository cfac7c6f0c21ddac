//! The files that people carry to and from the recovery key.

use crate::run::fuzz;
use crate::samples::{bytes, envelope};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    CeremonyId, CeremonyPurpose, Fingerprint, GroupId, LockedSmk, MemberId, ObjectClass, Receiver,
    RecoveryCopy,
};
use keyraft_custody::ceremony_file::{
    AnswerFile, FileContent, FileKind, RequestFile, decode, decode_all, encode, to_block,
};
use keyraft_custody::shares::{Share, combine, split};
use keyraft_protocol::{
    CeremonyAnswer, CeremonyRequest, CopiedObject, CopyAnswer, CopyCeremony, CopyRequest, CopySummary,
};
use keyraft_tests::releases::{recorded, recording};

const SECRET: &[u8] = b"stands for a private key";

fn request() -> CeremonyRequest {
    CeremonyRequest {
        id: CeremonyId([1; 8]),
        group: GroupId([2; 8]),
        label: "production".into(),
        purpose: CeremonyPurpose::Rotate,
        expires: UnixMillis(3),
        recovery: RecoveryCopy { recipient: vec![4], smk: vec![3], envelope_key: vec![5], tag: [6; 32] }
            .into(),
        smks: vec![LockedSmk::new(vec![7], vec![8])],
        receivers: vec![Receiver {
            member: MemberId(2),
            name: "b\n\x1b[2J".into(),
            transport_key: b"abc".into(),
            oaep_sha256: true,
        }],
        tag: [9; 32],
    }
}

fn copy_summary() -> CopySummary {
    let CeremonyRequest { id, group, expires, mut receivers, .. } = request();
    CopySummary {
        source: GroupId([3; 8]),
        target: CopyCeremony { group, is_locked: true, id, expires },
        receiver: receivers.remove(0),
        objects: vec![CopiedObject {
            class: ObjectClass::SecretKey,
            algorithm: "aes:256".parse().ok(),
            label: b"web".into(),
        }],
        partition: "ca".parse().expect("is a name"),
        protected: false,
    }
}

fn requests() -> Vec<RequestFile> {
    let copy =
        CopyRequest { summary: copy_summary(), recovery: request().recovery.copies, objects: envelope() };
    vec![RequestFile::Smk(request().into()), RequestFile::Copy(copy.into())]
}

fn answers() -> Vec<AnswerFile> {
    let new = Some(LockedSmk::new(vec![10], vec![11]));
    let answer =
        CeremonyAnswer { request: request(), new, wrapped: vec![vec![vec![12], vec![13]]], tag: [14; 32] };
    let copy = CopyAnswer { summary: copy_summary(), objects: envelope() };
    vec![AnswerFile::Smk(answer.into()), AnswerFile::Copy(copy.into())]
}

fn shares() -> Vec<Share> {
    let texts = split(SECRET, Fingerprint([1; 32]), 5, 3).expect("splits");
    texts.iter().map(|text| decode(text.as_bytes()).expect("is read")).collect()
}

fn text<T: FileContent>(values: &[T]) -> String {
    values.iter().map(|value| encode(value).expect("encodes").to_string()).collect()
}

/// No changed text has a right checksum, so the values are changed separately.
fn fuzz_values<T: FileContent>(values: &[T]) {
    fuzz(values.iter().map(bytes).collect(), |value| {
        keyraft_core::codec::decode::<T>(value, value.len()).is_ok_and(|value| value.is_well_formed())
    });
}

#[test]
fn requests_answers_and_shares() {
    fuzz(vec![text(&answers()[1..]).into()], |file| decode::<AnswerFile>(file).is_ok());
    fuzz_values(&requests());
    fuzz_values(&answers());
    fuzz_values(&shares()[..1]);
}

#[test]
fn ceremony_files_of_all_releases_are_read() {
    const FILE: &str = "ceremony-files.txt";
    if let Some(path) = recording(FILE) {
        std::fs::write(path, text(&requests()) + &text(&answers()) + &text(&shares())).expect("is written");
    }
    for path in recorded(FILE) {
        let file = std::fs::read(path).expect("is there");
        assert!(
            text(&requests()).starts_with(&text::<RequestFile>(&decode_all(&file).expect("has requests")))
        );
        assert!(text(&answers()).starts_with(&text::<AnswerFile>(&decode_all(&file).expect("has answers"))));
        check_all_subsets(&file);
    }
}

fn check_all_subsets(file: &[u8]) {
    for subset in 0u8..32 {
        let all = decode_all::<Share>(file).expect("has shares").into_iter();
        let some = all.filter(|share| subset & (1 << (share.number() - 1)) != 0);
        let secret = combine(&some.map(|share| (String::new(), share)).collect::<Vec<_>>());
        assert_eq!(secret.ok().as_deref().map(Vec::as_slice), (subset.count_ones() >= 3).then_some(SECRET));
    }
}

#[test]
fn any_three_of_five_shares_give_the_secret_and_a_changed_one_is_noticed() {
    check_all_subsets(text(&shares()).as_bytes());
    let mut changed = bytes(&shares()[0]);
    *changed.last_mut().expect("ends with its point") ^= 1;
    let read = decode::<Share>(to_block(FileKind::Share, 1, &changed).as_bytes());
    assert!(read.is_err_and(|problem| problem.message.contains("has changed its content")));
}

#[test]
fn files_survive_editors_and_mail_and_damage_is_named() {
    let (request, answer) = (text(&requests()[..1]), text(&answers()[..1]));
    let windows = format!("\u{feff}{}", request.replace('\n', "\r\n"));
    for file in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        windows.into(),
        format!("Grüße,\n{answer}\nAnn wrote:\n> {}", request.replace('\n', "\n> ")).into(),
        request.replace('\n', " \n\n\t").repeat(2).into(),
        request.replace('\n', " ").into(),
    ] {
        assert_eq!(text(&[decode::<RequestFile>(&file).expect("is read")]), request);
    }
    for (file, problem) in [
        (request.replace(request.lines().nth(2).expect("has lines"), ""), "checksum is wrong"),
        (request[..100].into(), "cut off"),
        (answer, "it is a ceremony's answer"),
        (text(&shares()), "it is a share"),
        (String::new(), "it is empty"),
        (to_block(FileKind::Request, 2, &bytes(&requests()[0])).to_string(), "this release does not know"),
    ] {
        let message = decode::<RequestFile>(file.as_bytes()).expect_err(problem).message;
        assert!(message.contains(problem), "{message}");
    }
}

#[test]
fn request_is_shown_with_escaped_names_and_the_hash_of_each_key() {
    let shown = keyraft_node::output::ceremony_request(&request(), None).text;
    // SHA-256 of "abc", from FIPS 180-4's example.
    assert!(shown.contains("m2 ('b\\n\\u001b[2J')\n    ba7816bf8f01cfea414140de5dae2223"), "{shown}");
}
