//! The copies of a key are compared with its envelope by use. To a token, the envelope of another key under the same name
//! looks like a copy that was swapped.

use crate::bench::{Bench, G1, case, group, key_attributes, name, record, sign, signing, with_each};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Curve, EnvelopeContent, Generation, KeyAlgorithm, ObjectId,
    Residency,
};
use keyraft_token::{CopyVerdict, KeySource, Token};
use std::sync::Arc;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// With its usual usages, or only with one.
async fn new_content(token: &Token, kind: KeyAlgorithm, usage: Option<A>) -> EnvelopeContent {
    let mut attributes = key_attributes(kind);
    if let Some(usage) = usage {
        attributes.retain(|attribute, _| [A::SENSITIVE, A::EXTRACTABLE].contains(attribute));
        attributes.insert(usage, V::Bool(true));
    }
    let key = token.generate_and_wrap(G1, kind, &attributes).await.expect("a key");
    EnvelopeContent { record: record(kind, &attributes, &key), wrapped: key.wrapped }
}

async fn import(token: &Token, object: u64, content: &EnvelopeContent) {
    token.import(name(object), &content.record, content.wrapped.as_ref()).await.expect("an import");
}

async fn verdict(token: &Token, object: u64, content: &EnvelopeContent) -> CopyVerdict {
    token.compare_copies(name(object), content).await.expect("compares")
}

case!(swapped_key_is_found_by_any_use_that_it_permits_and_replaced, |bench: Bench| async move {
    let cases = [
        (AES, None),
        (AES, Some(A::DECRYPT)),
        (AES, Some(A::SIGN)),
        (AES, Some(A::WRAP)),
        (KeyAlgorithm::GenericSecret { bytes: 32 }, None),
        (P256, None),
        (P256, Some(A::DERIVE)),
        (KeyAlgorithm::Rsa { bits: 2048 }, Some(A::DECRYPT)),
    ];
    let configs = [bench.softhsm("soft", Residency::Token), bench.embedded("embedded", Residency::Session)];
    with_each(configs, async |token| {
        for (object, (kind, usage)) in (1..).zip(cases) {
            let (wrong, right) =
                (new_content(token, kind, usage).await, new_content(token, kind, usage).await);
            import(token, object, &wrong).await;
            assert_eq!(verdict(token, object, &wrong).await, CopyVerdict::Same, "{kind} {usage:?}");
            assert!(
                matches!(verdict(token, object, &right).await, CopyVerdict::Different(_)),
                "{kind} {usage:?}"
            );
            token.replace_copies(name(object), &right).await.expect("replaces");
            assert_eq!(verdict(token, object, &right).await, CopyVerdict::Same, "{kind} {usage:?}");
        }
        let unwraps = new_content(token, AES, Some(A::UNWRAP)).await;
        import(token, 9, &unwraps).await;
        assert_eq!(verdict(token, 9, &unwraps).await, CopyVerdict::Incomparable);
        token.replace_copies(name(9), &unwraps).await.expect("replaces");
        assert_eq!(token.inventory().await.expect("an inventory").ours, Vec::from_iter((1..=9).map(name)));
    })
    .await;
});

case!(copy_survives_an_unusable_envelope_and_a_deleted_one_does_not_return, |bench: Bench| async move {
    with_each(bench.all(), async |token| {
        let right = new_content(token, P256, None).await;
        import(token, 1, &right).await;
        let (mut unusable, mut mismatched) = (right.clone(), new_content(token, P256, None).await);
        unusable.wrapped.as_mut().expect("is wrapped").bytes[20] ^= 1;
        mismatched.record = right.record.clone();
        for content in [unusable, mismatched] {
            token.replace_copies(name(1), &content).await.expect_err("is refused");
            assert_eq!(verdict(token, 1, &right).await, CopyVerdict::Same);
        }
        token.drop_object(ObjectId(1)).await.expect("deletes");
        token.replace_copies(name(1), &right).await.expect("does nothing");
        assert!(token.inventory().await.expect("an inventory").ours.is_empty());
    })
    .await;
});

struct OneKey(EnvelopeContent);

impl KeySource for OneKey {
    fn is_being_created(&self, _: ObjectId) -> bool {
        false
    }

    fn load(&self, _: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        Some((G1, self.0.clone()))
    }
}

case!(key_on_demand_is_compared_only_while_the_token_has_it, |bench: Bench| async move {
    let token = group(vec![bench.softhsm("soft", Residency::OnDemand { keys: 8 })]).await.tokens.remove(0);
    let (wrong, right) = (new_content(&token, P256, None).await, new_content(&token, P256, None).await);
    let ecdsa = signing(P256).expect("signs");
    token.import_on_demand_from(Arc::new(OneKey(wrong)));
    import(&token, 1, &right).await;
    assert_eq!(verdict(&token, 1, &right).await, CopyVerdict::NoCopy);
    sign(&token, 1, &ecdsa, &[7; 32]).await.expect("signs");
    assert!(matches!(verdict(&token, 1, &right).await, CopyVerdict::Different(_)));
    token.import_on_demand_from(Arc::new(OneKey(right.clone())));
    token.replace_copies(name(1), &right).await.expect("replaces");
    sign(&token, 1, &ecdsa, &[7; 32]).await.expect("signs");
    assert_eq!(verdict(&token, 1, &right).await, CopyVerdict::Same);
});
