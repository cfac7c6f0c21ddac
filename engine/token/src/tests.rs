//! Tests that need access to all objects of an embedded token, through a separate session.

use crate::backend::Operation;
use crate::checks::known_answers;
use crate::device::slot;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::embedded::shards::{COPY_AFTER_USES, PREPARE_AFTER_SIGNATURES};
use crate::objects::key_wrap;
use crate::wrapping_keys::known_key::KnownKey;
use crate::wrapping_keys::smk::Purpose;
use crate::{
    ModuleSource, OaepHash, Pin, PrivateKey, SlotChoice, TokenConfig, TokenError, TokenErrorCause,
    TransferMode, UsedKey, initialize, task,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, CloneRecipients, ContentKey,
    EnvelopeContent, Generation, GroupId, KeyAlgorithm, Mechanism, ObjectClass, ObjectId, Residency,
    SessionObjectId, UseKind, Version, WrapAlgorithm, WrappedKey,
};
use std::sync::Arc;

fn config(dir: &std::path::Path) -> TokenConfig {
    let source = ModuleSource::Embedded { dir: dir.join("token") };
    let pin = Pin::new("12345678".into());
    initialize(&source, "unit", &pin, &pin).unwrap();
    TokenConfig {
        source,
        slot: SlotChoice::Only,
        pin: Some(pin),
        residency: None,
        fips: None,
        settings: Default::default(),
    }
}

fn open(residency: Option<Residency>) -> (tempfile::TempDir, crate::token_state::TokenInner) {
    let dir = tempfile::tempdir().unwrap();
    let inner = slot::open(&TokenConfig { residency, ..config(dir.path()) }, None).unwrap();
    inner.state.index.lock().set_group(GroupId([1; 8]));
    (dir, inner)
}

impl crate::token_state::TokenInner {
    fn generate_and_wrap(
        &self,
        session: &crate::device::session::Session,
        transfer: &TransferMode,
        kind: KeyAlgorithm,
        requested: &Attributes,
    ) -> Result<crate::WrappedNewKey, TokenError> {
        let mut delivered = None;
        self.generate_key(session, transfer, kind, requested, |key| delivered = Some(key))?;
        Ok(delivered.unwrap())
    }
}

#[test]
fn smk_and_member_keys_work_only_for_their_purpose() {
    let (_dir, inner) = open(None);
    let session = inner.open_session().unwrap();
    let generation = Generation(1);
    let smk_blobs = inner.create_smk(&session, generation, None).unwrap();
    inner.member_key(Purpose::Unlock).unwrap();
    let kind = KeyAlgorithm::Aes { bits: 256 };
    let new_key = inner.generate_and_wrap(&session, &generation.into(), kind, &Attributes::new()).unwrap();
    let transport = inner.member_key(Purpose::Transport).unwrap();
    let delivered =
        inner.wrap_smk_for(&session, generation, &smk_blobs.self_blob, transport.public.spki()).unwrap();

    let mut secrets = 0;
    for object in session.find(&Template::default()).unwrap() {
        let class = session.read_number(object, A::CLASS);
        if class == Some(ObjectClass::SecretKey.number()) || class == Some(ObjectClass::PrivateKey.number()) {
            secrets += 1;
            assert_eq!(session.read_flag(object, A::SENSITIVE), Some(true));
            assert_eq!(session.read_flag(object, A::EXTRACTABLE), Some(false));
            assert!(session.set_flag(object, A::EXTRACTABLE, true).is_err());
        }
    }
    // The SMK and its session copy, transport key, unlock key, and the two keys for health checks. No
    // temporary object is left.
    assert_eq!(secrets, 6);

    let smk = inner.smk(generation).unwrap();
    let token_smk = inner.state.index.lock().smks[&generation].token;
    assert_ne!(smk, token_smk, "the working copy is in use");
    let readable_template = template::key(kind, false, false, true).usages(ObjectClass::SecretKey, |_| false);
    let blob = new_key.wrapped.unwrap().bytes.clone();
    let rfc5649 = &session.rfc5649();
    for key in [smk, token_smk] {
        assert!(
            session.unwrap(rfc5649, key, &blob, &readable_template).is_err(),
            "an unwrapped key must not be readable"
        );
        assert!(
            session.unwrap(rfc5649, key, &smk_blobs.self_blob, &readable_template).is_err(),
            "the SMK must not be readable"
        );
        assert!(session.wrap(rfc5649, smk, key).is_err(), "the SMK must not be wrapped");
        assert!(session.set_flag(key, A::DECRYPT, true).is_err());
    }
    let oaep = session.oaep_hash().mechanism();
    let other_session = inner.open_session().unwrap();
    assert!(other_session.run(Operation::Decrypt, &oaep, transport.handle, &delivered).is_err());
    assert!(session.unwrap(&oaep, transport.handle, &delivered, &readable_template).is_err());
    let unlock = inner.member_key(Purpose::Unlock).unwrap();
    let protected_template =
        template::key(kind, false, true, false).usages(ObjectClass::SecretKey, |_| false);
    assert!(session.unwrap(&oaep, unlock.handle, &delivered, &protected_template).is_err());
}

#[test]
fn key_of_a_request_is_compared_with_the_record_that_is_shown() {
    let (_dir, inner) = open(None);
    let session = inner.open_session().unwrap();
    let generation = Generation(1);
    inner.create_smk(&session, generation, None).unwrap();
    let smk = inner.smk(generation).unwrap();
    let kinds = ["aes:128", "aes:256", "ec:p256", "ed25519", "rsa:2048"].into_iter();
    let mut keys = Vec::from_iter(kinds.flat_map(|kind| [kind; 2]).map(|kind| {
        let kind: KeyAlgorithm = kind.parse().unwrap();
        let key = inner.generate_and_wrap(&session, &generation.into(), kind, &Attributes::new()).unwrap();
        let class =
            if kind.secret_bytes().is_some() { ObjectClass::SecretKey } else { ObjectClass::PrivateKey };
        (
            AttributeRecord { class, algorithm: Some(kind), attributes: key.public_attributes },
            key.wrapped.unwrap(),
        )
    }));
    // This token lacks the curve, so it wraps the encoded key as a secret.
    for _ in 0..2 {
        let curve = openssl::ec::EcGroup::from_curve_name(openssl::nid::Nid::SECP256K1).unwrap();
        let pair = openssl::pkey::PKey::from_ec_key(openssl::ec::EcKey::generate(&curve).unwrap()).unwrap();
        let pkcs8 = pair.private_key_to_pkcs8().unwrap();
        let (mut temporary, secret) =
            (TempObjects::new(&session), KeyAlgorithm::GenericSecret { bytes: pkcs8.len() as u16 });
        let key = key_wrap::from_value(&session, &mut temporary, secret, &pkcs8, true).unwrap().key;
        let bytes = session.wrap(&session.rfc5649(), smk, key).unwrap();
        let attributes = [(A::PUBLIC_KEY_INFO, V::Bytes(pair.public_key_to_der().unwrap()))].into();
        let record = AttributeRecord {
            class: ObjectClass::PrivateKey,
            algorithm: "ec:secp256k1".parse().ok(),
            attributes,
        };
        keys.push((record, WrappedKey { algorithm: keys[0].1.algorithm, bytes }));
    }
    for (shown, (record, _)) in keys.iter().enumerate() {
        for (sent, (_, wrapped)) in keys.iter().enumerate() {
            let checked = crate::wrapping_keys::recovery_session::check_against_record(
                &session,
                smk,
                record,
                &wrapped.bytes,
                true,
            );
            assert_eq!(checked.is_ok(), shown == sent, "{shown} {sent}: {checked:?}");
        }
    }
}

#[test]
fn only_nss_gets_the_advice_for_nss() {
    let advises = |path: &str| {
        TokenError::NotInitialized { path: path.into(), code: cryptoki_sys::CKR_GENERAL_ERROR }
            .to_string()
            .contains("NSS")
    };
    assert_eq!(["/lib/libsoftokn3.so", "/lib/libsofthsm2.so"].map(advises), [true, false]);
}

#[test]
fn key_counts_as_imported_while_it_is_imported_again() {
    let (_dir, inner) = open(None);
    let record = AttributeRecord {
        class: ObjectClass::SecretKey,
        algorithm: Some(KeyAlgorithm::Aes { bits: 256 }),
        attributes: [(A::VALUE, V::Bytes(vec![7; 32]))].into(),
    };
    let object = ObjectId(1);
    let import = |version| {
        let name = ContentKey { object, version: Version(version), generation: Generation(1) };
        inner.import(name, &record, None).unwrap();
    };
    import(1);
    std::thread::scope(|scope| {
        let imports = scope.spawn(|| (2..200).for_each(import));
        while !imports.is_finished() {
            assert!(inner.state.index.lock().imported_version(object).is_some());
        }
    });
    inner.drop_object(object).unwrap();
    assert_eq!(inner.state.index.lock().imported_version(object), None);
}

#[test]
fn keys_imported_by_value_leave_no_readable_copy() {
    let (_dir, inner) = open(Some(Residency::Token));
    let session = inner.open_session().unwrap();
    let generation = Generation(1);
    inner.create_smk(&session, generation, None).unwrap();
    let kinds = [KeyAlgorithm::Ed25519, KeyAlgorithm::ODD_SECRET];
    let transfer = TransferMode { generation, in_memory: kinds.into(), cloning: None, locked: None };
    for (object, kind) in (1..).map(ObjectId).zip(kinds) {
        let requested = Attributes::from([(A::SIGN, V::Bool(true))]);
        let new_key = inner.generate_and_wrap(&session, &transfer, kind, &requested).unwrap();
        let attributes = requested.into_iter().chain(new_key.public_attributes).collect();
        let record = AttributeRecord { class: kind.resident_class(), algorithm: Some(kind), attributes };
        let name = ContentKey { object, version: Version(1), generation };
        inner.import(name, &record, new_key.wrapped.as_ref()).unwrap();
        let mut truncated = new_key.wrapped.unwrap();
        truncated.bytes.pop();
        let second = ContentKey { version: Version(2), ..name };
        assert!(inner.import(second, &record, Some(&truncated)).is_err(), "a value of another length");
        assert_eq!(inner.state.index.lock().keys[&object].verified, Some(name));
    }
    let mut keys = 0;
    for object in session.find(&Template::default()).unwrap() {
        let class = session.read_number(object, A::CLASS);
        let resident = [ObjectClass::SecretKey, ObjectClass::PrivateKey].map(|class| Some(class.number()));
        if resident.contains(&class) {
            keys += 1;
            assert_eq!(session.read_flag(object, A::SENSITIVE), Some(true));
            assert_eq!(session.read_flag(object, A::EXTRACTABLE), Some(false));
            assert!(session.read(object, A::VALUE).is_err());
        }
    }
    // The two keys and the SMK with their session copies, the transport key, and the two keys for health
    // checks.
    assert_eq!(keys, 9);
}

#[test]
fn only_leftovers_of_an_interrupted_creation_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let create_dir = |name: &str, files: &[&str]| {
        let path = dir.path().join(name);
        std::fs::create_dir(&path).unwrap();
        files.iter().for_each(|file| std::fs::write(path.join(file), "x").unwrap());
        path
    };
    let unfinished_token = |name| create_dir(name, &["token.sql", "token.sql-journal"]);
    let unfinished =
        [unfinished_token(".token.0123456789abcdef"), create_dir(".token.0000000000000000", &[])];
    let others = [
        unfinished_token(".token.0123456789ABCDEF"),
        unfinished_token(".token.0123"),
        unfinished_token(".other.0123456789abcdef"),
        create_dir(".token.1111111111111111", &["token.sql", "letter"]),
    ];
    let config = config(dir.path());
    assert!(unfinished.iter().all(|path| !path.exists()) && others.iter().all(|path| path.exists()));
    let again = unfinished_token(".token.0123456789abcdef");
    slot::open(&config, None).unwrap();
    assert!(!again.exists() && others.iter().all(|path| path.exists()));
}

#[tokio::test]
async fn closed_token_and_full_queue_return_their_own_errors() {
    let dir = tempfile::tempdir().unwrap();
    let token = task::Token::open(config(dir.path())).unwrap();
    let other = token.clone();
    token.close().await;
    assert!(matches!(other.check_health().await, Err(TokenError::Closed)));
    assert_eq!(TokenError::Busy(1024).cause(), TokenErrorCause::Limit);
    assert_eq!(format!("{:?}", Pin::new("1234".into())), "Pin(..)");
}

#[test]
fn health_check_classifies_errors() {
    use TokenErrorCause::{Caller, Failed, Refused};
    use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_OBJECT_HANDLE_INVALID, CKR_TEMPLATE_INCONSISTENT};
    let (dir, inner) = open(None);
    let error = |code, cause| TokenError::Call { call: "C_DeriveKey", code, cause };
    let causes = || {
        [
            error(CKR_DEVICE_ERROR, Failed),
            error(CKR_OBJECT_HANDLE_INVALID, Refused),
            error(CKR_TEMPLATE_INCONSISTENT, Refused),
            TokenError::ProtectionNotEnforced,
        ]
        .map(|error| inner.classify(error).cause())
    };
    assert_eq!(causes(), [Refused; 4]);
    std::fs::remove_dir_all(dir.path().join("token")).unwrap();
    assert_eq!(causes(), [Failed; 4]);
    let by_caller = Caller(CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(inner.classify(error(CKR_TEMPLATE_INCONSISTENT, by_caller)).cause(), by_caller);
}

#[test]
fn broken_token_does_not_refuse_keys_of_an_operation() {
    let (dir, inner) = open(None);
    let record =
        AttributeRecord { class: ObjectClass::PublicKey, algorithm: None, attributes: Attributes::new() };
    let key = UsedKey::Public(Arc::new(record));
    let code = cryptoki_sys::CKR_TEMPLATE_INCONSISTENT;
    let causes = || {
        let refusal = TokenError::Call { call: "C_UnwrapKey", code, cause: TokenErrorCause::Refused };
        let imported = inner.with_keys([&key], |_| Ok(()));
        let created = inner.with_keys_exclusively([], |[]| Err(refusal.clone()));
        [imported, created].map(|result| result.unwrap_err().cause())
    };
    assert_eq!(causes(), [cryptoki_sys::CKR_ARGUMENTS_BAD, code].map(TokenErrorCause::Caller));
    std::fs::remove_dir_all(dir.path().join("token")).unwrap();
    assert_eq!(causes(), [TokenErrorCause::Failed; 2]);
}

#[test]
fn token_without_its_cloning_key_fails_the_health_check() {
    let (_dir, inner) = open(None);
    inner.get_or_create_cloning_key().unwrap();
    inner.run_health_check(&inner.owner_session).unwrap();
    let (private, _) = inner.state.index.lock().cloning_key.unwrap();
    assert!(inner.destroy(private).unwrap());
    assert_eq!(inner.run_health_check(&inner.owner_session).unwrap_err().cause(), TokenErrorCause::Failed);
}

#[test]
fn lost_session_copy_is_created_again() {
    let (_dir, inner) = open(None);
    let session = inner.open_session().unwrap();
    let generation = Generation(1);
    inner.create_smk(&session, generation, None).unwrap();
    let kind = KeyAlgorithm::Aes { bits: 256 };
    let requested = Attributes::from([(A::ENCRYPT, V::Bool(true))]);
    let new_key = inner.generate_and_wrap(&session, &generation.into(), kind, &requested).unwrap();
    let attributes = requested.into_iter().chain(new_key.public_attributes).collect();
    let record = AttributeRecord { class: ObjectClass::SecretKey, algorithm: Some(kind), attributes };
    let content = Arc::new(EnvelopeContent { record, wrapped: new_key.wrapped });
    let name = SessionObjectId([7; 16]);
    let with_content = UsedKey::Session { name, content: Some((generation, content)) };
    let by_name = UsedKey::Session { name, content: None };
    let ecb = Mechanism::plain(0x1081);
    let encrypt = |key| inner.operate(&session, key, &UseKind::Encrypt, &ecb, &[5; 16], crate::Pace::Quick);
    let destroy_copy = || {
        let handle = inner.with_keys([&by_name], |[handle]| Ok(handle)).unwrap();
        assert!(inner.destroy(handle).unwrap());
    };
    let first = encrypt(&with_content).unwrap();
    destroy_copy();
    assert_eq!(encrypt(&with_content).unwrap(), first);
    destroy_copy();
    assert!(matches!(encrypt(&by_name), Err(TokenError::UnknownSession)));
    assert!(!inner.state.index.lock().cached_objects.contains(name));
    assert_eq!(encrypt(&with_content).unwrap(), first);
}

/// Imports a new key as a session object, and returns it with its record.
fn session_key(
    inner: &crate::token_state::TokenInner,
    transfer: &TransferMode,
    (number, kind): (u8, KeyAlgorithm),
) -> (UsedKey, AttributeRecord) {
    let requested = Attributes::from([A::SIGN, A::VERIFY].map(|usage| (usage, V::Bool(true))));
    let new_key =
        inner.generate_and_wrap(&inner.open_session().unwrap(), transfer, kind, &requested).unwrap();
    let attributes = requested.into_iter().chain(new_key.public_attributes).collect();
    let record = AttributeRecord { class: kind.resident_class(), algorithm: Some(kind), attributes };
    let content = Arc::new(EnvelopeContent { record: record.clone(), wrapped: new_key.wrapped });
    let name = SessionObjectId([number; 16]);
    (UsedKey::Session { name, content: Some((transfer.generation, content)) }, record)
}

#[test]
fn shards_get_the_keys_that_are_used_often_and_lose_them_with_their_originals() {
    use cryptoki_sys::{CKM_ECDSA, CKM_EDDSA, CKM_SHA256_HMAC, CKR_SIGNATURE_INVALID};
    let (_dir, inner) = open(None);
    let (session, generation) = (inner.open_session().unwrap(), Generation(1));
    inner.create_smk(&session, generation, None).unwrap();
    let own =
        CloneRecipients { tokens: vec![inner.get_or_create_cloning_key().unwrap()], recovery: Vec::new() };
    let (secret, pair) = (KeyAlgorithm::GenericSecret { bytes: 32 }, "ec:p256".parse().unwrap());
    let cases = [
        (secret, CKM_SHA256_HMAC, TransferMode::from(generation)),
        (pair, CKM_ECDSA, generation.into()),
        (pair, CKM_ECDSA, TransferMode { cloning: Some(own), ..generation.into() }),
        (
            KeyAlgorithm::Ed25519,
            CKM_EDDSA,
            TransferMode { in_memory: [KeyAlgorithm::Ed25519].into(), ..generation.into() },
        ),
    ];
    for (number, (kind, mechanism, transfer)) in (0..).zip(cases) {
        let (private, record) = session_key(&inner, &transfer, (number, kind));
        let public = if kind.is_pair() { UsedKey::Public(Arc::new(record)) } else { private.clone() };
        let run = |key: &UsedKey, kind: UseKind, data: u8| {
            inner.operate(&session, key, &kind, &Mechanism::plain(mechanism), &[data; 32], crate::Pace::Quick)
        };
        let by_original = run(&private, UseKind::Sign, 1).unwrap().to_vec();
        assert!(inner.shards.copies().is_empty(), "{kind:?}");
        for _ in 0..COPY_AFTER_USES {
            run(&private, UseKind::Sign, 1).unwrap();
            run(&public, UseKind::Verify(by_original.clone()), 1).unwrap();
        }
        let copies = inner.shards.copies();
        assert_eq!(copies.len(), 1 + usize::from(kind.is_pair()), "{kind:?}");
        let wrong = run(&public, UseKind::Verify(by_original.clone()), 2).unwrap_err();
        assert_eq!(wrong.cause(), TokenErrorCause::Caller(CKR_SIGNATURE_INVALID));

        // Only the copies can answer from now on.
        let originals = [&private, &public].map(|key| inner.handle_in_token(key).unwrap());
        originals.iter().for_each(|original| _ = inner.owner_session.destroy(*original));
        run(&public, UseKind::Verify(by_original), 1).unwrap();
        run(&public, UseKind::Verify(run(&private, UseKind::Sign, 3).unwrap().to_vec()), 3).unwrap();
        assert_eq!([&private, &public].map(|key| inner.handle_in_token(key).unwrap()), originals);
        assert!(copies.iter().all(|copy| inner.shards.first_has(*copy)));
        assert!(originals.iter().all(|original| inner.destroy(*original).unwrap()));
        assert!(!copies.iter().any(|copy| inner.shards.first_has(*copy)));
    }
}

#[test]
fn signature_that_is_begun_in_advance_serves_only_its_key_and_mechanism_and_ends_with_that_key() {
    use cryptoki_sys::{CKM_SHA256_HMAC, CKM_SHA512_HMAC};
    let (_dir, inner) = open(None);
    let (session, generation) = (inner.open_session().unwrap(), Generation(1));
    inner.create_smk(&session, generation, None).unwrap();
    let secret = KeyAlgorithm::GenericSecret { bytes: 64 };
    let keys = [0, 1].map(|number| session_key(&inner, &generation.into(), (number, secret)).0);
    let calls = [(0, CKM_SHA256_HMAC), (0, CKM_SHA512_HMAC), (1, CKM_SHA256_HMAC)];
    let sign = |(key, mechanism): (usize, u64)| {
        let mechanism = Mechanism::plain(mechanism);
        inner.operate(&session, &keys[key], &UseKind::Sign, &mechanism, b"data", crate::Pace::Quick).unwrap()
    };
    let expected = calls.map(sign);
    (0..COPY_AFTER_USES).for_each(|_| _ = calls.map(sign));
    assert!(!inner.shards.prepare_next(), "the calls take turns");
    let prepare = || {
        (0..PREPARE_AFTER_SIGNATURES).for_each(|_| assert_eq!(sign(calls[0]), expected[0]));
        assert!(inner.shards.prepare_next());
    };
    for (call, expected) in calls.into_iter().zip(&expected) {
        prepare();
        assert_eq!(sign(call), *expected);
    }
    prepare();
    assert!(inner.destroy(inner.handle_in_token(&keys[0]).unwrap()).unwrap());
    assert!(!inner.shards.first_signs() && !inner.shards.prepare_next());
}

#[test]
fn ec_scalars_are_wrapped_at_full_length_and_a_rotation_repairs_short_ones() {
    let (_dir, inner) = open(None);
    let (session, generation, kind) =
        (inner.open_session().unwrap(), Generation(1), "ec:p521".parse().unwrap());
    inner.create_smk(&session, generation, None).unwrap();
    let record =
        |attributes| AttributeRecord { class: ObjectClass::PrivateKey, algorithm: Some(kind), attributes };
    let scalar_bytes = |record: &AttributeRecord, wrapped: &WrappedKey| {
        let mut temporary = TempObjects::new(&session);
        let (_, pair) =
            inner.unwrap_extractable(&session, &mut temporary, generation, record, wrapped).unwrap();
        let pkcs8 = KnownKey::one_time(&session, |known| known.export(&session, pair.key)).unwrap();
        PrivateKey::parse(&pkcs8).unwrap().values[0].len()
    };
    // Half of all scalars begin with a zero.
    for _ in 0..24 {
        let key = inner.generate_and_wrap(&session, &generation.into(), kind, &Attributes::new()).unwrap();
        assert_eq!(scalar_bytes(&record(key.public_attributes), &key.wrapped.unwrap()), 66);
    }

    let pkcs8 = known_answers::private_key(kind).unwrap();
    let short = key_wrap::checkable(kind, true, true)
        .extend(kind.parameters_attribute())
        .bytes(A::VALUE, &PrivateKey::parse(pkcs8).unwrap().values[0][1..]);
    let public = key_wrap::public_of(kind, pkcs8).unwrap();
    let record = record(public.attributes());
    let short = key_wrap::GeneratedKey { key: session.create(&short).unwrap(), public: Some(public) };
    let own =
        CloneRecipients { tokens: vec![inner.get_or_create_cloning_key().unwrap()], recovery: Vec::new() };
    let bytes = session.wrap(&session.rfc5649(), inner.smk(generation).unwrap(), short.key).unwrap();
    for (stored, cloning) in [
        (WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes }, None),
        (inner.clone_key(&session, &own, kind, &Attributes::new(), &short).unwrap(), Some(own)),
    ] {
        let to = TransferMode { cloning, ..generation.into() };
        let rotated = inner.rewrap(&session, generation, &to, &record, &stored).unwrap();
        assert_eq!([scalar_bytes(&record, &stored), scalar_bytes(&record, &rotated)], [65, 66]);
    }
}

#[test]
fn without_session_copies_a_key_is_one_object_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = TokenConfig { residency: Some(Residency::Token), ..config(dir.path()) };
    config.settings.session_copies = false;
    let attributes = [(A::VALUE, V::Bytes(vec![7; 32])), (A::SIGN, V::Bool(true))].into();
    let kind = KeyAlgorithm::GenericSecret { bytes: 32 };
    let record = AttributeRecord { class: ObjectClass::SecretKey, algorithm: Some(kind), attributes };
    let name = ContentKey { object: ObjectId(1), version: Version(1), generation: Generation(1) };
    for _ in 0..2 {
        let inner = slot::open(&config, None).unwrap();
        inner.state.index.lock().set_group(GroupId([1; 8]));
        inner.import(name, &record, None).unwrap();
        let used = inner.with_keys([&UsedKey::Replicated(name.object)], |[handle]| Ok(handle)).unwrap();
        let secrets = Template::default().number(A::KEY_TYPE, kind.key_type());
        assert_eq!(inner.owner_session.find(&secrets).unwrap(), [used]);
        assert_eq!(inner.owner_session.read_flag(used, A::TOKEN), Some(true));
    }
}

#[tokio::test]
async fn tokens_read_oaep_with_the_hash_of_the_sender() {
    let (dirs, generation) = ([0, 1].map(|_| tempfile::tempdir().unwrap()), Generation(1));
    let [sender, receiver] = [(0, Some(OaepHash::Sha256)), (1, None)].map(|(index, hash)| {
        let mut config = config(dirs[index].path());
        config.settings.dialect.oaep_hash = hash;
        task::Token::open(config).inspect(|token| token.set_group(GroupId([1; 8]))).unwrap()
    });
    assert_eq!(
        [&sender, &receiver].map(|token| token.findings()[0].detail.clone()),
        ["with SHA-256", "with SHA-1"]
    );
    let keys = receiver.get_or_create_member_keys().await.unwrap();
    let smk = sender.create_smk(generation, None).await.unwrap().self_blob;
    let delivered = sender.wrap_smk_for(generation, &smk, &keys.transport_key).await.unwrap();
    receiver.import_smk(generation, &delivered, &smk).await.unwrap();
    let ciphertext = sender.encrypt_to(&keys.unlock_key, b"secret").unwrap();
    assert_eq!(*receiver.decrypt(&ciphertext).await.unwrap(), b"secret");
}
