//! Requests of KMIP clients: the decoder, and the operations on a slot that has one key.

use crate::run::fuzz;
use futures::FutureExt;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, GroupId, KeyAlgorithm, KeyDefaults, LogIndex,
    LoginMethod, ObjectClass, ObjectId, Principal,
};
use keyraft_kmip::ttlv::{Item, Value, decode, encode};
use keyraft_kmip::{Session, Settings, Slot, Tag};
use keyraft_protocol::{
    Answer, ClientRequest, CreateMethod, CreatedObject, KeyRef, PinState, SecretBytes, SlotAnswer, SlotInfo,
    SlotReply, SlotRequest, Ticket,
};

pub fn answer(request: ClientRequest) -> Answer {
    let ClientRequest::Slot(call) = request else { panic!("KMIP clients are no operators") };
    let pin = PinState { set: true, tries: 0, tries_max: 10 };
    let answer = match call.request {
        SlotRequest::Info => SlotAnswer::Info(Box::new(SlotInfo {
            group: GroupId([1; 8]),
            label: String::new(),
            applied: LogIndex(1),
            mechanisms: Vec::new(),
            fences: false,
            login: LoginMethod::Certificate,
            user_pin: pin,
            so_pin: pin,
            member: None,
        })),
        SlotRequest::Partitions => SlotAnswer::Partitions(vec![keyraft_protocol::GrantedPartition {
            id: keyraft_core::domain::PartitionId::DEFAULT,
            name: "default".parse().expect("a name"),
            role: keyraft_core::domain::ClientRole::Officer,
            token: None,
        }]),
        SlotRequest::Login { role, attempt, .. } => {
            SlotAnswer::Ticket(Ticket { client: attempt.client, who: Principal::default(), role, pin: None })
        }
        SlotRequest::Read(_) | SlotRequest::ReadValue(_) | SlotRequest::ReadAhead { .. } => {
            SlotAnswer::Record(Box::new(AttributeRecord {
                class: ObjectClass::SecretKey,
                algorithm: Some(KeyAlgorithm::Aes { bits: 128 }),
                attributes: [
                    (AttributeType::EXTRACTABLE, AttributeValue::Bool(true)),
                    (
                        AttributeType::KMIP_ATTRIBUTES,
                        AttributeValue::Bytes(
                            encode(&["a", "b"].map(|group| Tag::OBJECT_GROUP.text(group))).to_vec(),
                        ),
                    ),
                ]
                .into(),
            }))
        }
        SlotRequest::Find { .. } => SlotAnswer::Found { objects: vec![ObjectId(1)], more: false },
        SlotRequest::Wrap { .. } => SlotAnswer::Output(SecretBytes(vec![1; 24].into())),
        SlotRequest::Create { by, .. } => {
            let value = if let CreateMethod::Unwrap { wrapped, .. } = *by { wrapped } else { Vec::new() };
            let record = Some(AttributeRecord {
                class: ObjectClass::SecretKey,
                algorithm: Some(KeyAlgorithm::Aes { bits: if value.len() == 32 { 256 } else { 128 } }),
                attributes: [(AttributeType::VALUE, AttributeValue::Bytes(value))].into(),
            });
            let key = KeyRef::Object(ObjectId(1));
            SlotAnswer::Created(vec![CreatedObject { key, record, warnings: Vec::new() }])
        }
        SlotRequest::Use { data, .. } => SlotAnswer::Output(data),
        _ => SlotAnswer::Done,
    };
    Answer::Slot(Box::new(SlotReply::new(LogIndex(1), answer)))
}

fn request(major: i32, operations: Vec<(u32, Vec<Item>)>) -> Vec<u8> {
    let version = [Tag::PROTOCOL_VERSION_MAJOR.integer(major), Tag::PROTOCOL_VERSION_MINOR.integer(1)];
    let header =
        [Tag::PROTOCOL_VERSION.structure(version), Tag::BATCH_COUNT.integer(operations.len() as i32)];
    let items = operations.into_iter().map(|(operation, payload)| {
        Tag::BATCH_ITEM
            .structure([Tag::OPERATION.enumeration(operation), Tag::REQUEST_PAYLOAD.structure(payload)])
    });
    encode(
        &[Tag::REQUEST_MESSAGE.structure([Tag::REQUEST_HEADER.structure(header)].into_iter().chain(items))],
    )
    .to_vec()
}

fn seeds() -> Vec<Vec<u8>> {
    let (symmetric, aes) = (Tag::OBJECT_TYPE.enumeration(2), Tag::CRYPTOGRAPHIC_ALGORITHM.enumeration(3));
    let size = Tag::ATTRIBUTES.structure([aes.clone(), Tag::CRYPTOGRAPHIC_LENGTH.integer(128)]);
    let material = Tag::KEY_VALUE.structure([Tag::KEY_MATERIAL.bytes(&[7; 16])]);
    let block = Tag::KEY_BLOCK.structure([Tag::KEY_FORMAT_TYPE.enumeration(1), material, aes]);
    let named = |name, value: Item| Tag::ATTRIBUTE.structure([Tag::ATTRIBUTE_NAME.text(name), value]);
    let gcm = Tag::CRYPTOGRAPHIC_PARAMETERS
        .structure([Tag::BLOCK_CIPHER_MODE.enumeration(9), Tag::TAG_LENGTH.integer(16)]);
    let (data, iv) = (Tag::DATA.bytes(&[1; 20]), Tag::IV_COUNTER_NONCE.bytes(&[2; 12]));
    let created = vec![
        (0x01, vec![symmetric.clone(), size]),
        (0x1F, vec![gcm.clone(), data.clone()]),
        (0x20, vec![gcm, data.clone(), iv]),
        (0x23, vec![data]),
        (0x13, vec![Tag::REVOCATION_REASON.structure([Tag::REVOCATION_REASON_CODE.enumeration(2)])]),
    ];
    let registered = vec![
        (0x03, vec![symmetric, Tag::SYMMETRIC_KEY.structure([block])]),
        (0x0D, vec![named("x-owner", Tag::ATTRIBUTE_VALUE.text("ann"))]),
        (0x08, vec![named("State", Tag::ATTRIBUTE_VALUE.enumeration(2))]),
        (0x0B, Vec::new()),
        (0x0C, Vec::new()),
        (0x0E, vec![named("Object Group", Tag::ATTRIBUTE_VALUE.text("c"))]),
        (0x0F, vec![Tag::ATTRIBUTE_NAME.text("Object Group"), Tag::ATTRIBUTE_INDEX.integer(0)]),
        (0x0D, vec![named("Deactivation Date", Tag::ATTRIBUTE_VALUE.date(9))]),
        (0x04, vec![Tag::OFFSET.with(Value::Interval(9))]),
        (0x0A, Vec::new()),
    ];
    vec![request(2, created), request(1, registered), request(2, wrapped(1)), request(2, wrapped(2))]
}

/// A wrapped key with this Encoding Option. The slot unwraps it to the same bytes.
fn wrapped(encoding: u32) -> Vec<(u32, Vec<Item>)> {
    let parameters = Tag::CRYPTOGRAPHIC_PARAMETERS.structure([Tag::BLOCK_CIPHER_MODE.enumeration(0x0D)]);
    let wrapping = [
        Tag::WRAPPING_METHOD.enumeration(1),
        Tag::ENCRYPTION_KEY_INFORMATION.structure([Tag::UNIQUE_IDENTIFIER.text("1"), parameters]),
        Tag::ENCODING_OPTION.enumeration(encoding),
    ];
    let encoded = encode(&[Tag::KEY_VALUE.structure([Tag::KEY_MATERIAL.bytes(&[7; 16])])]);
    let block = Tag::KEY_BLOCK.structure([
        Tag::KEY_FORMAT_TYPE.enumeration(1),
        Tag::KEY_VALUE.bytes(if encoding == 1 { &encoded[16..] } else { &encoded[..] }),
        Tag::CRYPTOGRAPHIC_ALGORITHM.enumeration(3),
        Tag::CRYPTOGRAPHIC_LENGTH.integer(128),
        Tag::KEY_WRAPPING_DATA.structure(wrapping.clone()),
    ]);
    vec![
        (0x03, vec![Tag::OBJECT_TYPE.enumeration(2), Tag::SYMMETRIC_KEY.structure([block])]),
        (0x0A, vec![Tag::KEY_WRAPPING_SPECIFICATION.structure(wrapping)]),
    ]
}

#[test]
fn every_request_gets_a_valid_response() {
    fuzz(seeds(), |bytes| {
        if let Ok(items) = decode(bytes) {
            assert_eq!(decode(&encode(&items)), Ok(items));
        }
        let settings = Settings { keys: Some(KeyDefaults::Readable) };
        let slot = Slot::new(|request| async { Ok(answer(request)) }.boxed());
        let mut session = Session::new(slot.with_settings(move |_| async move { Some(settings) }.boxed()));
        let response = session.answer(bytes, UnixMillis(0)).now_or_never().expect("does not wait");
        // It repeats parts of the request, so it can exceed the limits of one.
        let Ok(response) = decode(&response) else { return false };
        let [Item { tag: Tag::RESPONSE_MESSAGE, value: Value::Structure(items) }] = &response[..] else {
            panic!("{response:?}")
        };
        let success = Tag::RESULT_STATUS.enumeration(0);
        items[1..]
            .iter()
            .all(|item| matches!(&item.value, Value::Structure(fields) if fields.contains(&success)))
    });
}
