//! The table of KMIP's operations.

use super::connection::{Stream, with_certificate};
use super::setup::{Setup, UNUSED_HANDLE, handle, without_handles};
use super::slot_rows::Keys;
use keyraft_core::domain::{ClientRole, ObjectId, PartitionChange};
use keyraft_kmip::ttlv::{self, Item, Value};
use keyraft_kmip::{OPERATION_COUNT, Tag};
use keyraft_tests::clients::PIN;
use std::io;

/// The Result Reasons for a user, an officer, an officer whose spare key is protected, an officer of another partition,
/// and a client whose grant was revoked.
type Row = [Option<u32>; 5];

const YES: Option<u32> = None;
const NOT_FOUND: Option<u32> = Some(0x37);
const DENIED: Option<u32> = Some(0x0C);
const CREATES: Row = [DENIED, YES, YES, YES, DENIED];
const USES: Row = [YES, YES, YES, NOT_FOUND, DENIED];
const CHANGES: Row = [DENIED, YES, DENIED, NOT_FOUND, DENIED];
const CREATE: u32 = 0x01;
const QUERY: u32 = 0x18;

fn algorithm(number: u32) -> [Item; 2] {
    [Tag::CRYPTOGRAPHIC_ALGORITHM.enumeration(number), Tag::CRYPTOGRAPHIC_LENGTH.integer(256)]
}

fn new_aes_key() -> Vec<Item> {
    vec![
        Tag::OBJECT_TYPE.enumeration(2),
        Tag::ATTRIBUTES.structure(algorithm(3).into_iter().chain([Tag::DESCRIPTION.text("old")])),
    ]
}

/// `spare` is a key in the state Pre-Active.
fn operations(keys: &Keys, spare: ObjectId) -> [(&'static str, u32, Vec<Item>, Row); OPERATION_COUNT] {
    let on = |object: ObjectId, fields: &[Item]| {
        [&[Tag::UNIQUE_IDENTIFIER.text(&object.0.to_string())], fields].concat()
    };
    let (aes, [public, private]) = (handle(&keys.aes), keys.ec.each_ref().map(handle));
    let with = |parameter: Item| {
        vec![Tag::CRYPTOGRAPHIC_PARAMETERS.structure([parameter]), Tag::DATA.bytes(&[1; 16])]
    };
    let (ecb, sha256) =
        (with(Tag::BLOCK_CIPHER_MODE.enumeration(2)), with(Tag::HASHING_ALGORITHM.enumeration(6)));
    let signed = [&sha256[..], &[Tag::SIGNATURE_DATA.bytes(&[0x30, 6, 2, 1, 1, 2, 1, 1])]].concat();
    let material = Tag::KEY_VALUE.structure([Tag::KEY_MATERIAL.bytes(&[7; 32])]);
    let block =
        Tag::KEY_BLOCK.structure([[Tag::KEY_FORMAT_TYPE.enumeration(1), material], algorithm(3)].concat());
    let described = [Tag::NEW_ATTRIBUTE.structure([Tag::DESCRIPTION.text("new")])];
    let compromise = Tag::REVOCATION_REASON.structure([Tag::REVOCATION_REASON_CODE.enumeration(2)]);
    [
        ("Query", QUERY, vec![Tag::QUERY_FUNCTION.enumeration(1)], [YES; 5]),
        ("DiscoverVersions", 0x1E, vec![], [YES; 5]),
        ("Create", CREATE, new_aes_key(), CREATES),
        ("CreateKeyPair", 0x02, vec![Tag::COMMON_ATTRIBUTES.structure(algorithm(6))], CREATES),
        (
            "Register",
            0x03,
            vec![Tag::OBJECT_TYPE.enumeration(2), Tag::SYMMETRIC_KEY.structure([block])],
            CREATES,
        ),
        ("Locate", 0x08, vec![], [YES, YES, YES, YES, DENIED]),
        ("Get", 0x0A, on(public, &[]), USES),
        ("GetAttributes", 0x0B, on(aes, &[]), USES),
        ("Encrypt", 0x1F, on(aes, &ecb), USES),
        ("Decrypt", 0x20, on(aes, &ecb), USES),
        ("Sign", 0x21, on(private, &sha256), USES),
        ("SignatureVerify", 0x22, on(public, &signed), USES),
        ("MAC", 0x23, on(aes, &[Tag::DATA.bytes(&[1])]), USES),
        ("MACVerify", 0x24, on(aes, &[Tag::DATA.bytes(&[1]), Tag::MAC_DATA.bytes(&[1; 16])]), USES),
        ("RNGRetrieve", 0x25, vec![Tag::DATA_LENGTH.integer(8)], [YES, YES, YES, YES, DENIED]),
        ("Log", 0x2C, vec![Tag::LOG_MESSAGE.text("hello")], [YES, YES, YES, YES, DENIED]),
        ("Hash", 0x27, sha256.clone(), [YES, YES, YES, YES, DENIED]),
        (
            "AddAttribute",
            0x0D,
            on(spare, &[Tag::NEW_ATTRIBUTE.structure([Tag::COMMENT.text("new")])]),
            CHANGES,
        ),
        ("ModifyAttribute", 0x0E, on(spare, &described), CHANGES),
        ("SetAttribute", 0x31, on(spare, &described), CHANGES),
        (
            "DeleteAttribute",
            0x0F,
            on(spare, &[Tag::ATTRIBUTE_REFERENCE.enumeration(Tag::DESCRIPTION.0)]),
            CHANGES,
        ),
        ("GetAttributeList", 0x0C, on(aes, &[]), USES),
        ("Check", 0x09, on(aes, &[]), USES),
        ("ObtainLease", 0x10, on(aes, &[]), USES),
        ("ReKey", 0x04, on(spare, &[]), CHANGES),
        ("Activate", 0x12, on(spare, &[]), CHANGES),
        ("Revoke", 0x13, on(spare, &[compromise]), CHANGES),
        ("Destroy", 0x14, on(spare, &[]), CHANGES),
    ]
}

/// Returns the response's Batch Item.
fn send(stream: &mut dyn Stream, operation: u32, payload: Vec<Item>) -> io::Result<Item> {
    let version = [Tag::PROTOCOL_VERSION_MAJOR.integer(2), Tag::PROTOCOL_VERSION_MINOR.integer(0)];
    let credential = Tag::CREDENTIAL.structure([Tag::CREDENTIAL_VALUE.structure([Tag::PASSWORD.text(PIN)])]);
    let header = [
        Tag::PROTOCOL_VERSION.structure(version),
        Tag::AUTHENTICATION.structure([credential]),
        Tag::BATCH_COUNT.integer(1),
    ];
    let item = Tag::BATCH_ITEM
        .structure([Tag::OPERATION.enumeration(operation), Tag::REQUEST_PAYLOAD.structure(payload)]);
    stream.write_all(&ttlv::encode(&[
        Tag::REQUEST_MESSAGE.structure([Tag::REQUEST_HEADER.structure(header), item])
    ]))?;
    let mut header = [0; 8];
    stream.read_exact(&mut header)?;
    let mut body = vec![0; u32::from_be_bytes(header[4..].try_into().expect("four bytes")) as usize];
    stream.read_exact(&mut body)?;
    Ok(ttlv::decode(&body).expect("is TTLV").remove(1))
}

/// The values with this tag, at any depth.
fn values(item: &Item, tag: Tag) -> Vec<Value> {
    match &item.value {
        Value::Structure(fields) => fields.iter().flat_map(|field| values(field, tag)).collect(),
        value => Vec::from_iter((item.tag == tag).then(|| value.clone())),
    }
}

fn texts(item: &Item, tag: Tag) -> Vec<String> {
    let text = |value: &Value| match value {
        Value::Text(text) => String::from_utf8_lossy(&text.0).into_owned(),
        other => panic!("{other:?}"),
    };
    values(item, tag).iter().map(text).collect()
}

fn identifiers(item: &Item) -> Vec<ObjectId> {
    texts(item, Tag::UNIQUE_IDENTIFIER).iter().map(|id| ObjectId(id.parse().expect("a handle"))).collect()
}

pub fn check(setup: &Setup, keys: &Keys) {
    let connect = |client| {
        with_certificate(&setup.group.path(client), &format!("127.0.0.1:{}", setup.kmip_ports[setup.at]))
    };
    for operator in ["ann", "auditor"] {
        let result = send(&mut connect(operator), QUERY, Vec::new());
        setup.check(result.is_err(), format!("KMIP, {operator}: expected no connection"), &result);
    }
    // The open connection must not continue in the partition of the newer grant.
    setup.grant("revoked", "ca", Some(ClientRole::Officer));
    setup.grant("revoked", "web", Some(ClientRole::Officer));
    let mut revoked = connect("revoked");
    let [spare, protected] =
        [(); 2].map(|()| identifiers(&send(&mut revoked, CREATE, new_aes_key()).expect("answers"))[0]);
    setup.change_partition("ca", PartitionChange::Protect(vec![protected]));
    setup.grant("revoked", "ca", None);

    let handles = setup.handles_of_ca();
    let run = |who: &str, column: usize, mut stream: Box<dyn Stream>, spare| {
        let unused = operations(&keys.unused(), UNUSED_HANDLE);
        let numbers = unused.each_ref().map(|row| Value::Enumeration(row.1));
        for ((name, number, payload, row), (_, _, unused, _)) in
            operations(keys, spare).into_iter().zip(unused)
        {
            let answer = send(&mut stream, number, payload).expect("answers");
            let told = |answer: &Item| {
                (
                    values(answer, Tag::RESULT_REASON),
                    without_handles(&texts(answer, Tag::RESULT_MESSAGE), &handles),
                )
            };
            let check = |holds, what: &str| {
                setup.check(holds, format!("KMIP, {who}, {name}: expected {what}"), &told(&answer))
            };
            check(
                told(&answer).0 == Vec::from_iter(row[column].map(Value::Enumeration)),
                &format!("{:?}", row[column]),
            );
            if number == QUERY {
                check(
                    values(&answer, Tag::OPERATION).iter().all(|listed| numbers.contains(listed)),
                    "a row for each operation",
                );
            }
            if column >= 3 {
                check(!identifiers(&answer).iter().any(|id| handles.contains(id)), "no handle of ca");
                check(
                    told(&answer) == told(&send(&mut stream, number, unused).expect("answers")),
                    "the answer for an unused handle",
                );
            }
        }
    };
    run("revoked while connected", 4, revoked, spare);
    run("with its next grant", 3, connect("revoked"), spare);
    setup.grant("revoked", "web", None);
    run("without a grant", 4, connect("revoked"), spare);
    run("client of default", 3, connect("old"), spare);
    run("user", 0, connect("user"), spare);
    run("officer, protected key", 2, connect("officer"), protected);
    run("officer", 1, connect("officer"), spare);
}
