//! A member refuses certificates that are none, and keys with the check value of another key.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use cryptoki_sys::*;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, KeyAlgorithm, LogIndex, Mechanism,
    Parameters, RequestId,
};
use keyraft_node::encoding::from_pem;
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Change, ClientRequest, CreateMethod, KeyRef, OperatorCall, Persistence, SecretBytes, SlotRequest,
};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::restore;
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{label, list, objects};
use keyraft_tests::{Group, STEP_LIMIT};

/// A backup by a release that did not parse certificates, and its recovery key. Its certificate objects are
/// 'good', and 'pfx' with a PKCS#12 file.
const BACKUP: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/keys/imports/invalid-certificate.backup");
const RECOVERY_KEY: &str = include_str!("imports/recovery.pem");

#[tokio::test]
async fn stored_object_that_is_no_certificate_is_named_and_no_new_one_is_accepted() {
    let mut group = Group::prepare(&[Embedded]);
    write_private(&group.path("recovery.pem"), RECOVERY_KEY);
    group.json(0, &restore(BACKUP, "recovery.pem")).await;
    // The end of the good certificate may need attention.
    let findings =
        |text: String| String::from_iter(text.lines().filter(|line| !line.starts_with("warning: ")));
    let names_it = |text: String| {
        let text = findings(text);
        assert!(text.contains("('pfx') is stored as a certificate") && !text.contains("'good'"), "{text}");
    };
    names_it(group.run(0, &["check"]).await.text());
    group.start(0).await;
    group.wait_in_sync().await;
    let check = group.run(0, &["check"]).await;
    assert_ne!(check.code, 0);
    names_it(check.text());

    let socket = &group.members[0].socket;
    let rows = list(socket).await;
    let value = |name: &str| rows.iter().find(|row| label(row) == name)?.bytes(A::VALUE).map(<[u8]>::to_vec);
    let (good, pfx) = (value("good").expect("is listed"), value("pfx").expect("is listed"));
    let (_, key) = from_pem(RECOVERY_KEY.as_bytes()).expect("is PEM");
    let (client, none) = (objects(socket, STEP_LIMIT), Attributes::new());
    for value in [pfx, [&good[..], &key].concat(), key] {
        let refusal = client.create(&NewObject::Certificate(value), &none).await.expect_err("is refused");
        assert_eq!(refusal.ckr(), CKR_ATTRIBUTE_VALUE_INVALID);
    }
    client.create(&NewObject::Certificate(good), &none).await.expect("is a certificate");
    group.json(0, &["key", "delete", "pfx"]).await;
    assert!(!findings(group.run(0, &["check"]).await.text()).contains("certificate"));
}

/// The CKR_ constant of the creation of a session object.
async fn create(group: &Group, by: CreateMethod) -> u64 {
    let id = RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 };
    let (change, by) = (Change { request: id, watermark: 1 }, Box::new(by));
    let create = SlotRequest::Create { change, keep: Persistence::Session, by };
    let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: create, time_left_ms: 0 };
    let answer = request(&group.members[0].socket, STEP_LIMIT, ClientRequest::Operator(Box::new(call)));
    answer.await.map_or_else(|failure| failure.ckr(), |_| CKR_OK)
}

#[tokio::test]
async fn check_value_must_be_that_of_the_key_however_it_is_created() {
    // The key of zeros, and its encryption of zeros.
    const ZEROS: [u8; 16] = [0; 16];
    const ENCRYPTED: [u8; 16] = 0x66e9_4bd4_ef8a_2c3b_884c_fa59_ca34_2b2e_u128.to_be_bytes();
    let hash = |value: &[u8]| digest(&SHA1_FOR_LEGACY_USE_ONLY, value).as_ref()[..3].to_vec();
    for kind in [Embedded, SoftHsm] {
        let group = Group::form(&[kind]).await;
        let client = objects(&group.members[0].socket, STEP_LIMIT);
        let zeros = NewObject::Key(KeyAlgorithm::Aes { bits: 128 }, SecretBytes(ZEROS.to_vec().into()));
        let flags = [A::EXTRACTABLE, A::DERIVE].map(|flag| (flag, V::Bool(true))).into();
        let key = client.create(&zeros, &flags).await.expect("is imported")[0].object;
        let wrap = Mechanism::plain(CKM_AES_KEY_WRAP);
        let wrapped = client.wrap(key, key, wrap.clone()).await.expect("wraps").0.to_vec();
        let method = |name: &str, key_type, check_value: &[u8]| {
            let mut template = Attributes::from([
                (A::CLASS, V::Number(CKO_SECRET_KEY)),
                (A::KEY_TYPE, V::Number(key_type)),
                (A::SENSITIVE, V::Bool(true)),
                (A::VALUE_LEN, V::Number(16)),
                (A::CHECK_VALUE, V::Bytes(check_value.to_vec())),
            ]);
            let (key, mechanism, wrapped) = (KeyRef::Object(key), wrap.clone(), wrapped.clone());
            match name {
                "create" => {
                    template.insert(A::VALUE, V::Bytes(ZEROS.to_vec()));
                    CreateMethod::Create { template }
                }
                "unwrap" => CreateMethod::Unwrap { mechanism, unwrapping: key, wrapped, template },
                "derive" => {
                    let parameters = Parameters::StringData(ZEROS.to_vec());
                    let mechanism = Mechanism { number: CKM_AES_ECB_ENCRYPT_DATA, parameters };
                    CreateMethod::Derive { mechanism, base: key, template }
                }
                _ => CreateMethod::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template },
            }
        };
        for (name, key_type, right) in [
            ("create", CKK_AES, ENCRYPTED[..3].to_vec()),
            ("create", CKK_GENERIC_SECRET, hash(&ZEROS)),
            ("unwrap", CKK_AES, ENCRYPTED[..3].to_vec()),
            ("unwrap", CKK_GENERIC_SECRET, hash(&ZEROS)),
            ("derive", CKK_GENERIC_SECRET, hash(&ENCRYPTED)),
            ("generate", CKK_AES, Vec::new()),
        ] {
            let invalid = CKR_ATTRIBUTE_VALUE_INVALID;
            for (given, code) in
                [(&right[..], CKR_OK), (&[][..], CKR_OK), (&[1, 2, 3][..], invalid), (&[0x66][..], invalid)]
            {
                let result = create(&group, method(name, key_type, given)).await;
                assert_eq!(result, code, "{kind:?}: {name} of {key_type:#x} with {given:x?}");
            }
        }
    }
}
