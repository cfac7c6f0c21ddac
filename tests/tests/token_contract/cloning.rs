//! Keys that are cloned between tokens without an SMK.

use crate::bench::{Bench, G1, GROUP, case, error_cause, key_attributes, name, record, sign, signing};
use keyraft_core::domain::{CloneRecipients, ClonedKey, CloningKey, KeyAlgorithm, ObjectId, Residency};
use keyraft_token::{Token, TokenConfig, TokenError, TokenErrorCause, TransferMode};

const SECRET: KeyAlgorithm = KeyAlgorithm::GenericSecret { bytes: 32 };

async fn open(config: TokenConfig) -> (Token, CloningKey) {
    let token = Token::open(config).expect("the token opens");
    token.set_group(GROUP);
    let key = token.get_or_create_cloning_key().await.expect("a cloning key");
    (token, key)
}

fn clone_for(tokens: &[CloningKey]) -> TransferMode {
    TransferMode {
        cloning: Some(CloneRecipients { tokens: tokens.to_vec(), recovery: Vec::new() }),
        ..G1.into()
    }
}

case!(only_a_recipient_unwraps_a_cloned_key_and_only_an_intact_one, |bench: Bench| async move {
    let configs = [bench.softhsm("soft", Residency::Token), bench.embedded("embedded", Residency::Session)];
    let (attributes, mac) = (key_attributes(SECRET), signing(SECRET).expect("signs"));
    for (object, from, to) in [(1, 0, 1), (2, 1, 0)] {
        let (sender, sender_key) = open(configs[from].clone()).await;
        let (receiver, receiver_key) = open(configs[to].clone()).await;
        let generate = || sender.generate_and_wrap(clone_for(&[sender_key]), SECRET, &attributes);
        let (new_key, other) = (generate().await.expect("a key"), generate().await.expect("a key"));
        let (record, own) = (record(SECRET, &attributes, &new_key), new_key.wrapped.expect("is wrapped"));
        let refused = receiver.import(name(object), &record, Some(&own)).await;
        assert!(matches!(refused, Err(TokenError::NotARecipient)), "{refused:?}");

        let passed_on =
            sender.rewrap(G1, clone_for(&[receiver_key]), &record, &own).await.expect("is passed on");
        let intact = ClonedKey::decode(&passed_on.bytes).expect("decodes");
        let other = ClonedKey::decode(&other.wrapped.expect("is wrapped").bytes).expect("decodes");
        for altered in [
            // No two objects have the same object key, or the same agreed key.
            ClonedKey { wrapped: other.wrapped.clone(), ..intact.clone() },
            ClonedKey { ephemeral: other.ephemeral, ..intact.clone() },
        ] {
            let result =
                receiver.import(name(object), &record, Some(&altered.encode().expect("encodes"))).await;
            assert_eq!(error_cause(result), TokenErrorCause::Refused);
        }
        let off_curve =
            ClonedKey { ephemeral: CloningKey([[1; 32]; 2]), ..intact }.encode().expect("encodes");
        let refused = receiver.import(name(object), &record, Some(&off_curve)).await;
        assert!(matches!(refused, Err(TokenError::BadInput(_))), "{refused:?}");
        assert_eq!(receiver.imported_version(ObjectId(object)), None);

        receiver.close().await;
        let (receiver, _) = open(configs[to].clone()).await;
        receiver.import(name(object), &record, Some(&passed_on)).await.expect("the cloning key has lasted");
        sender.import(name(object), &record, Some(&own)).await.expect("an import");
        let expected = sign(&sender, object, &mac, b"data").await.expect("a MAC");
        assert_eq!(sign(&receiver, object, &mac, b"data").await.expect("a MAC"), expected);
        for token in [sender, receiver] {
            assert_eq!(token.inventory().await.expect("an inventory").smks, []);
            token.close().await;
        }
    }
});

// One in 256 shared secrets begins with a zero byte, which some tokens have cut off.
case!(tokens_agree_on_every_one_of_many_keys, |bench: Bench| async move {
    let (softhsm, softhsm_key) = open(bench.softhsm("soft", Residency::Session)).await;
    let (embedded, embedded_key) = open(bench.embedded("embedded", Residency::Session)).await;
    let attributes = key_attributes(SECRET);
    let new_key =
        softhsm.generate_and_wrap(clone_for(&[softhsm_key]), SECRET, &attributes).await.expect("a key");
    let (record, mut key) = (record(SECRET, &attributes, &new_key), new_key.wrapped.expect("is wrapped"));
    for _ in 0..400 {
        for (token, next) in [(&softhsm, embedded_key), (&embedded, softhsm_key)] {
            key = token.rewrap(G1, clone_for(&[next]), &record, &key).await.expect("is passed on");
        }
    }
    softhsm.import(name(1), &record, Some(&key)).await.expect("an import");
});
