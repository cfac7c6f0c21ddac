//! The locked SMK: its delivery, its rotation, and what a restart finds.

use crate::bench::{
    Bench, G1, GROUP, PIN, SOFTHSM, case, error_cause, key_attributes, name, record, sign, signing,
};
use crate::smk::rsa_oaep::{decrypt, recovery_pair};
use keyraft_core::domain::{AttributeType as A, Curve, KeyAlgorithm, LockedSmk, Residency, WrapAlgorithm};
use keyraft_token::{Adaptation, Tag, Token, TokenConfig, TokenError, TokenErrorCause, TransferMode};

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

fn open(config: &TokenConfig) -> Token {
    let token = Token::open(config.clone()).expect("the token opens");
    token.set_group(GROUP);
    token
}

fn under(smk: &LockedSmk) -> TransferMode {
    TransferMode { locked: Some(smk.id()), ..G1.into() }
}

/// A new locked SMK, and its value.
async fn create(token: &Token) -> (LockedSmk, Vec<u8>) {
    let (private, public) = recovery_pair();
    let smk = token.create_locked_smk(&public).await.expect("an SMK");
    let value = decrypt(private, &smk.recovery).expect("it is decrypted");
    (smk, value)
}

case!(locked_key_changes_its_smk_only_while_that_is_opened, |bench: Bench| async move {
    let source = open(&bench.softhsm("source", Residency::Session));
    let ((old, old_value), (new, new_value)) = (create(&source).await, create(&source).await);
    let mut attributes = key_attributes(P256);
    attributes.remove(&A::DERIVE);
    let key = source.generate_and_wrap(under(&old), P256, &attributes).await.expect("a key");
    let (record, blob) = (record(P256, &attributes, &key), key.wrapped.expect("a blob"));
    for mut config in bench.all() {
        let token = open(&config);
        assert_eq!(error_cause(token.import(name(1), &record, Some(&blob)).await), TokenErrorCause::Missing);
        let delivery = token.begin_delivery().await.expect("a transport key");
        let of_old = token.encrypt_to(delivery.public(), &old_value).expect("OAEP");
        let of_new = token.encrypt_to(delivery.public(), &new_value).expect("OAEP");
        assert!(matches!(
            token.import_locked_smk(&delivery, &new, &of_old).await,
            Err(TokenError::Differs(_))
        ));
        for (smk, wrapped) in [(&old, &of_old), (&new, &of_new), (&new, &of_new)] {
            token.import_locked_smk(&delivery, smk, wrapped).await.expect("accepted, also twice");
        }
        let is_closed =
            async |to| matches!(token.rewrap(G1, to, &record, &blob).await, Err(TokenError::NotOpened(_)));
        assert!(is_closed(under(&new)).await);
        token.open_locked_smk(&delivery, &old, &of_old, new.id()).await.expect("is opened");
        assert!(is_closed(G1.into()).await);
        let moved = token.rewrap(G1, under(&new), &record, &blob).await.expect("is rewrapped");
        assert_eq!(moved.algorithm, WrapAlgorithm::Locked { smk: new.id(), was_unlocked: false });
        delivery.end().await.expect("is destroyed");
        token.close_locked_smks().await.expect("is closed");
        assert!(token.open_locked_smk(&delivery, &old, &of_old, new.id()).await.is_err());
        assert!(is_closed(under(&new)).await);
        token.retire_locked_smk(old.id()).await.expect("is retired");
        token.import(name(1), &record, Some(&blob)).await.expect("a session copy remains");
        token.close().await;

        // The SMK still demands what this dialect does not send.
        config.settings.dialect.always.insert(Adaptation::Omit(A::COPYABLE));
        let token = open(&config);
        assert_eq!(token.inventory().await.expect("an inventory").locked_smks, [new.id()]);
        token.import(name(1), &record, Some(&moved)).await.expect("the SMK is usable at once");
        sign(&token, 1, &signing(P256).expect("signs"), &[1; 32]).await.expect("a signature");
    }
});

case!(delivery_replaces_an_object_that_has_only_the_tag, |bench: Bench| async move {
    let (smk, value) = create(&open(&bench.embedded("source", Residency::Session))).await;
    let config = bench.softhsm("target", Residency::Token);
    let id = data_encoding::HEXLOWER.encode(Tag::LockedSmk(GROUP, smk.id()).text().as_bytes());
    let mut tool = std::process::Command::new("pkcs11-tool");
    tool.args(["--module", SOFTHSM, "--token-label", "target", "--login", "--pin", PIN]);
    tool.args(["--keygen", "--key-type", "AES:32", "--usage-wrap", "--id", &id]);
    assert!(tool.status().expect("runs pkcs11-tool: apt-get install opensc").success());
    let token = open(&config);
    assert_eq!(token.locked_smks(), [smk.id()]);
    assert!(!token.verify_locked_smk(&smk).await.expect("an answer"));
    assert_eq!(token.locked_smks(), []);
    let delivery = token.begin_delivery().await.expect("a transport key");
    let wrapped = token.encrypt_to(delivery.public(), &value).expect("OAEP");
    token.import_locked_smk(&delivery, &smk, &wrapped).await.expect("is imported");
    assert!(token.verify_locked_smk(&smk).await.expect("an answer"));
    assert_eq!(token.inventory().await.expect("an inventory").locked_smks, [smk.id()]);
});
