//! The SMK and the member's keys: generation, delivery and verification. No extractable object remains.

use crate::bench::{
    Bench, G1, GROUP, Group, PIN, SOFTHSM, case, error_cause, group, key_attributes, name, record,
};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::object::{Attribute, AttributeType, ObjectClass};
use cryptoki::session::UserType;
use keyraft_core::domain::{Curve, Generation, GroupId, KeyAlgorithm, Residency};
use keyraft_token::{ModuleSource, Pin, SlotChoice, SmkPresence, Token, TokenError, TokenErrorCause};
use rsa_oaep::{decrypt, recovery_pair};

/// The recovery key, outside of the tokens.
pub mod rsa_oaep {
    use aws_lc_rs::encoding::AsDer;
    use aws_lc_rs::rsa::{KeySize, OAEP_SHA1_MGF1SHA1, OaepPrivateDecryptingKey, PrivateDecryptingKey};

    pub fn recovery_pair() -> (PrivateDecryptingKey, Vec<u8>) {
        let private = PrivateDecryptingKey::generate(KeySize::Rsa3072).expect("an RSA pair");
        let public = private.public_key().as_der().expect("DER").as_ref().to_vec();
        (private, public)
    }

    pub fn decrypt(private: PrivateDecryptingKey, sealed: &[u8]) -> Option<Vec<u8>> {
        let key = OaepPrivateDecryptingKey::new(private).expect("OAEP");
        let mut out = vec![0; key.min_output_size()];
        key.decrypt(&OAEP_SHA1_MGF1SHA1, sealed, &mut out, None).ok().map(|clear| clear.to_vec())
    }
}

case!(smk_is_created_delivered_and_verified, |bench: Bench| async move {
    let configs = bench.all();
    for first in 0..configs.len() {
        let mut configs = configs.clone();
        configs.swap(0, first);
        let generation = Generation(u32::try_from(first).expect("small") + 1);
        let tokens: Vec<Token> =
            configs.into_iter().map(|c| Token::open(c).expect("the token opens")).collect();
        tokens.iter().for_each(|token| token.set_group(GROUP));
        let (recovery, recovery_public) = recovery_pair();
        let new_smk = tokens[0].create_smk(generation, Some(&recovery_public)).await.expect("an SMK");
        assert_eq!(new_smk.self_blob.len(), 40);
        let value = decrypt(recovery, &new_smk.recovery.expect("a recovery copy")).expect("it is decrypted");
        assert_eq!(value.len(), 32);
        assert_eq!(
            tokens[0].has_smk(generation, &new_smk.self_blob).await.expect("an answer"),
            SmkPresence::Present
        );
        let repeated = tokens[0].create_smk(generation, None).await;
        assert!(matches!(repeated, Err(TokenError::ForeignSmk(_))), "an SMK is never overwritten");
        for pair in tokens.windows(2) {
            let (source, target) = (&pair[0], &pair[1]);
            assert_ne!(
                target.has_smk(generation, &new_smk.self_blob).await.expect("an answer"),
                SmkPresence::Present
            );
            let recipient = target.get_or_create_member_keys().await.expect("member keys").transport_key;
            let wrapped =
                source.wrap_smk_for(generation, &new_smk.self_blob, &recipient).await.expect("a delivery");
            // If it is for another token, or has another blob, it is refused and removed.
            let mut other_blob = new_smk.self_blob.clone();
            other_blob[9] ^= 1;
            assert!(target.import_smk(generation, &wrapped, &other_blob).await.is_err());
            let mut damaged = wrapped.clone();
            damaged[100] ^= 1;
            let refused = target.import_smk(generation, &damaged, &new_smk.self_blob).await;
            assert_eq!(error_cause(refused), TokenErrorCause::Refused);
            for _ in 0..2 {
                target
                    .import_smk(generation, &wrapped, &new_smk.self_blob)
                    .await
                    .expect("accepted, also twice");
            }
            let smks = target.inventory().await.expect("an inventory").smks;
            assert_eq!(smks.iter().filter(|g| **g == generation).count(), 1);
            assert_eq!(
                target.has_smk(generation, &other_blob).await.expect("an answer"),
                SmkPresence::Foreign
            );
        }
        for token in tokens {
            token.close().await;
        }
    }
});

case!(smk_of_another_group_is_not_changed, |bench: Bench| async move {
    for config in bench.all() {
        let Group { tokens, self_blob } = group(vec![config.clone()]).await;
        for token in tokens {
            token.close().await;
        }
        let token = Token::open(config.clone()).expect("the token opens");
        let other = GroupId([0xB2; 8]);
        token.set_group(other);
        assert_eq!(token.has_smk(G1, &self_blob).await.expect("an answer"), SmkPresence::Foreign);
        let found = token.inventory().await.expect("an inventory");
        assert_eq!(found.other_groups, [(GROUP, 1)]);
        token.create_smk(G1, None).await.expect("the token can have the SMKs of two groups");
        token.close().await;
        let token = Token::open(config).expect("the token opens");
        token.set_group(GROUP);
        assert_eq!(token.has_smk(G1, &self_blob).await.expect("an answer"), SmkPresence::Present);
        token.close().await;
    }
});

case!(data_encrypted_by_one_token_cannot_be_decrypted_by_another, |bench: Bench| async move {
    let tokens: Vec<Token> =
        bench.all().into_iter().map(|c| Token::open(c).expect("the token opens")).collect();
    for (number, token) in tokens.iter().enumerate() {
        let ciphertext = token.encrypt_to_self(&[number as u8; 190]).await.expect("it encrypts");
        assert_eq!(token.decrypt(&ciphertext).await.expect("it decrypts").as_slice(), [number as u8; 190]);
        let other = &tokens[(number + 1) % tokens.len()];
        other.get_or_create_member_keys().await.expect("member keys");
        assert_eq!(error_cause(other.decrypt(&ciphertext).await), TokenErrorCause::Refused);
        assert_eq!(error_cause(token.encrypt_to_self(&[0; 191]).await), TokenErrorCause::Limit);
        let keys = token.get_or_create_member_keys().await.expect("member keys");
        assert_eq!(keys, token.get_or_create_member_keys().await.expect("the same again"));
        // The transport key can unwrap, but not decrypt.
        let ciphertext = token.encrypt_to(&keys.transport_key, b"an SMK").expect("OAEP");
        assert!(token.decrypt(&ciphertext).await.is_err());
    }
});

case!(tokens_contain_no_extractable_keys, |bench: Bench| async move {
    if !bench.dir.join("second").exists() {
        let configs = vec![bench.softhsm("one", Residency::Token), bench.softhsm("two", Residency::Session)];
        let Group { tokens, self_blob } = group(configs).await;
        for (object, kind) in (1..).zip([KeyAlgorithm::Aes { bits: 256 }, KeyAlgorithm::Ec(Curve::P256)]) {
            let new_key = tokens[1].generate_and_wrap(G1, kind, &key_attributes(kind)).await.expect("a key");
            for token in &tokens {
                let record = record(kind, &key_attributes(kind), &new_key);
                token.import(name(object), &record, new_key.wrapped.as_ref()).await.expect("an import");
            }
        }
        let recipient = tokens[0].get_or_create_member_keys().await.expect("member keys").transport_key;
        tokens[1].wrap_smk_for(G1, &self_blob, &recipient).await.expect("a delivery back");
        std::fs::write(bench.dir.join("second"), "").expect("a note");
        let name = "smk::tokens_contain_no_extractable_keys";
        assert!(crate::bench::spawn(name, &bench.dir).wait().expect("a second process").success());
        return;
    }
    let library = Pkcs11::new(SOFTHSM).expect("SoftHSM");
    library.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).expect("C_Initialize");
    let mut keys = 0;
    for slot in library.get_slots_with_initialized_token().expect("slots") {
        let session = library.open_rw_session(slot).expect("a session");
        session.login(UserType::User, Some(&PIN.into())).expect("a login");
        for object in session.find_objects(&[]).expect("objects") {
            let read = |kind| session.get_attributes(object, &[kind]).expect("an attribute").pop();
            let class = read(AttributeType::Class);
            if matches!(class, Some(Attribute::Class(ObjectClass::SECRET_KEY | ObjectClass::PRIVATE_KEY))) {
                keys += 1;
                assert_eq!(read(AttributeType::Sensitive), Some(Attribute::Sensitive(true)));
                assert_eq!(read(AttributeType::Extractable), Some(Attribute::Extractable(false)));
            }
        }
    }
    // Each token has an SMK, a transport key and a key for health checks, and one of them also both keys. The
    // unlock keys are generated together with the transport keys.
    assert_eq!(keys, 2 * 3 + 2 + 2);
});

case!(second_handle_wrong_pin_and_wrong_label_are_refused, |bench: Bench| async move {
    for config in bench.all() {
        let token = Token::open(config.clone()).expect("the token opens");
        assert!(matches!(Token::open(config.clone()), Err(TokenError::InUse)));
        token.close().await;
        let wrong = keyraft_token::TokenConfig { pin: Some(Pin::new("wrong-pin".into())), ..config.clone() };
        assert!(matches!(Token::open(wrong), Err(TokenError::WrongPin)));
        let slot = SlotChoice::Label("nowhere".into());
        let wrong = keyraft_token::TokenConfig { slot, ..config.clone() };
        assert!(matches!(Token::open(wrong), Err(TokenError::NoSlot { .. })));
        let token = Token::open(config).expect("it can be opened again");
        token.check_health().await.expect("the token is healthy");
        token.close().await;
    }
    let source = ModuleSource::Library { path: bench.dir.join("missing.so") };
    let pin = Pin::new(PIN.into());
    let missing = keyraft_token::initialize(&source, "x", &pin, &pin);
    assert!(matches!(missing, Err(TokenError::Module { .. })));
    let existing_token = ModuleSource::Embedded { dir: bench.dir.join("embedded-token") };
    let existing = keyraft_token::initialize(&existing_token, "x", &pin, &pin);
    assert!(matches!(existing, Err(TokenError::Exists { .. })), "a token is never overwritten");
});
