//! The secret keys that C_EncapsulateKey and C_DecapsulateKey create, and what they refuse.

use super::application::{Application, Pair, is_sensitive, read, refusal};
use super::{ML_KEM, outside};
use cryptoki::error::RvError;
use cryptoki::mechanism::Mechanism::{AesEcb, MlKem as KEM};
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass};
use cryptoki::session::Session;
use cryptoki_sys::{
    CK_ATTRIBUTE_TYPE, CK_BBOOL, CK_TRUE, CKA_DECAPSULATE_TEMPLATE, CKA_ENCAPSULATE_TEMPLATE, CKA_SENSITIVE,
    CKM_ML_KEM,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ClientId, KeyAlgorithm, LogIndex, Mechanism, MlKem, ObjectId,
    RequestId,
};
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Answer, Change, ClientRequest, CreateMethod, KeyRef, OperatorCall, Persistence, SlotAnswer, SlotRequest,
};
use keyraft_tests::commands::make_primary;
use keyraft_tests::keys::show;
use keyraft_tests::{Group, STEP_LIMIT};

/// Runs the checks that need only the module.
pub fn check(application: &Application) {
    for set in MlKem::ALL {
        let pair = Pair::generate(&application.session, KeyAlgorithm::MlKem(set));
        for is_token_object in [false, true] {
            check_readable_secret(application, &pair, is_token_object);
            check_sensitive_aes_key(application, &pair, set, is_token_object);
        }
        check_lengths(&application.session, &pair);
    }
    check_usages(&application.session);
    check_required_templates(&application.session);
}

fn check_readable_secret(application: &Application, pair: &Pair, is_token_object: bool) {
    let session = &application.session;
    let template = [Attribute::Token(is_token_object)];
    let (ciphertext, sent) = session.encapsulate_key(&KEM, pair.public, &template).expect("encapsulates");
    let received = session.decapsulate_key(&KEM, pair.private, &template, &ciphertext).expect("decapsulates");
    let value = read(session, sent, AttributeType::Value);
    assert_eq!((value.len(), &value), (32, &read(session, received, AttributeType::Value)));
    assert_ne!(pair.encapsulate(session).1, value, "each secret is random");
    let secret_keys = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::Token(true)];
    for member in application.updated_members() {
        assert_eq!(pair.decapsulate(member, &ciphertext), value);
        let expected = if is_token_object { vec![sent, received] } else { Vec::new() };
        assert_eq!(member.find_objects(&secret_keys).expect("searches"), expected);
    }
    for secret in [sent, received] {
        session.destroy_object(secret).expect("is destroyed");
    }
}

/// The values cannot be read, so each key encrypts a block, and so does a key with the expected value.
fn check_sensitive_aes_key(application: &Application, pair: &Pair, set: MlKem, is_token_object: bool) {
    let session = &application.session;
    let aes = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)];
    let template = [&aes[..], &[Attribute::Token(is_token_object), Attribute::Sensitive(true)]].concat();
    let (own_ciphertext, sent) = session.encapsulate_key(&KEM, pair.public, &template).expect("encapsulates");
    let (ciphertext, value) = outside::encapsulate(set, &pair.public_value);
    let received = session.decapsulate_key(&KEM, pair.private, &template, &ciphertext).expect("decapsulates");
    let users = if is_token_object { application.updated_members() } else { std::slice::from_ref(session) };
    for (key, value) in [(sent, pair.decapsulate(session, &own_ciphertext)), (received, value)] {
        assert!(is_sensitive(session, key, AttributeType::Value));
        let known =
            session.create_object(&[&aes[..], &[Attribute::Value(value)]].concat()).expect("is imported");
        let expected = session.encrypt(&AesEcb, known, &[0; 16]).expect("encrypts");
        for user in users {
            assert_eq!(user.encrypt(&AesEcb, key, &[0; 16]).expect("encrypts"), expected);
        }
        session.destroy_object(key).expect("is destroyed");
    }
}

fn check_lengths(session: &Session, pair: &Pair) {
    let (ciphertext, _) = pair.encapsulate(session);
    for length in [1, ciphertext.len() - 1, ciphertext.len() + 1] {
        let secret = session.decapsulate_key(&KEM, pair.private, &[], &vec![7; length]);
        assert_eq!(refusal(secret), RvError::WrappedKeyLenRange, "{length} bytes");
    }
    let with_length = |bytes: u64| [Attribute::ValueLen(bytes.into())];
    session.decapsulate_key(&KEM, pair.private, &with_length(32), &ciphertext).expect("decapsulates");
    for template in [16, 33].map(with_length) {
        assert_eq!(refusal(session.encapsulate_key(&KEM, pair.public, &template)), RvError::KeySizeRange);
        assert_eq!(
            refusal(session.decapsulate_key(&KEM, pair.private, &template, &ciphertext)),
            RvError::KeySizeRange
        );
    }
}

fn check_usages(session: &Session) {
    let pair = Pair::generate_with(session, ML_KEM, &[Attribute::Encapsulate(false)], &[]);
    assert_eq!(refusal(session.encapsulate_key(&KEM, pair.public, &[])), RvError::KeyFunctionNotPermitted);
    let pair = Pair::generate_with(session, ML_KEM, &[], &[Attribute::Decapsulate(false)]);
    let (ciphertext, _) = pair.encapsulate(session);
    assert_eq!(
        refusal(session.decapsulate_key(&KEM, pair.private, &[], &ciphertext)),
        RvError::KeyFunctionNotPermitted
    );
}

/// A template attribute that requires CKA_SENSITIVE. cryptoki has no type for it, so these are the bytes of one
/// CK_ATTRIBUTE: the type, a pointer and a length.
fn requires_sensitive(template: CK_ATTRIBUTE_TYPE) -> Attribute {
    static TRUE: CK_BBOOL = CK_TRUE;
    let fields = [CKA_SENSITIVE as usize, (&raw const TRUE).expose_provenance(), size_of::<CK_BBOOL>()];
    Attribute::VendorDefined((
        AttributeType::VendorDefined(template),
        fields.map(usize::to_ne_bytes).concat(),
    ))
}

fn check_required_templates(session: &Session) {
    let (public, private) =
        (requires_sensitive(CKA_ENCAPSULATE_TEMPLATE), requires_sensitive(CKA_DECAPSULATE_TEMPLATE));
    let pair = Pair::generate_with(session, ML_KEM, &[public], &[private]);
    let (ciphertext, sent) = session.encapsulate_key(&KEM, pair.public, &[]).expect("encapsulates");
    let received = session.decapsulate_key(&KEM, pair.private, &[], &ciphertext).expect("decapsulates");
    for secret in [sent, received] {
        assert!(is_sensitive(session, secret, AttributeType::Value));
    }
    let readable = [Attribute::Sensitive(false)];
    assert_eq!(refusal(session.encapsulate_key(&KEM, pair.public, &readable)), RvError::TemplateInconsistent);
    assert_eq!(
        refusal(session.decapsulate_key(&KEM, pair.private, &readable, &ciphertext)),
        RvError::TemplateInconsistent
    );
}

/// A client whose answer was lost repeats its request. It must get the ciphertext of the key that was created the
/// first time, also from another primary.
pub async fn check_repeated_request(group: &Group, session: &Session, pair: &Pair) {
    let encapsulate = async |at: usize, sequence: u64| {
        let client = ClientId { born: LogIndex(1), nonce: 7 };
        let change = Change { request: RequestId { client, sequence }, watermark: 1 };
        let by = Box::new(CreateMethod::Encapsulate {
            mechanism: Mechanism::plain(CKM_ML_KEM),
            public: KeyRef::Object(ObjectId(pair.public.handle())),
            template: [(A::TOKEN, V::Bool(true))].into(),
        });
        let create = SlotRequest::Create { change, keep: Persistence::Replicated, by };
        let call =
            Box::new(OperatorCall { at: None.into(), seen: LogIndex(0), request: create, time_left_ms: 0 });
        let answer = request(&group.members[at].socket, STEP_LIMIT, ClientRequest::Operator(call)).await;
        let Ok(Answer::Operator { reply, .. }) = &answer else { panic!("{answer:?}") };
        let SlotAnswer::Created(created) = &reply.answer else { panic!("{reply:?}") };
        let KeyRef::Object(object) = &created[0].key else { panic!("{created:?}") };
        let record = created[0].record.as_ref().expect("the key exists");
        (*object, record.bytes(A::CIPHERTEXT).to_vec(), record.bytes(A::VALUE).to_vec())
    };
    let first = encapsulate(0, 1).await;
    let (object, ciphertext, value) = &first;
    assert_eq!(
        show(&group.members[0].socket, *object).await.bytes(A::CIPHERTEXT),
        None,
        "only its creator gets it"
    );
    assert_eq!(&pair.decapsulate(session, ciphertext), value);
    assert_ne!(&encapsulate(0, 2).await.1, ciphertext);
    make_primary(group, (group.primary(0).await + 1) % 3).await;
    for at in 0..3 {
        assert_eq!(encapsulate(at, 1).await, first);
    }
}
