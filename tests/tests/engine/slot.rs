//! Requests to the virtual slot of complete members in this process.

use crate::support::Group;
use cryptoki_sys::{
    CKM_AES_ECB, CKM_AES_KEY_GEN, CKM_EC_KEY_PAIR_GEN, CKM_ECDSA, CKM_GENERIC_SECRET_KEY_GEN, CKM_RSA_PKCS,
    CKR_KEY_SIZE_RANGE,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, GroupOption, KeyAlgorithm, LogIndex,
    Mechanism, ObjectId, Parameters, RequestId, UseKind, WeakKeys,
};
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CreateMethod, CreatedObject, FailureKind, KeyRef, Persistence,
    Principal, Role, SecretBytes, SlotAnswer, SlotCall, SlotReply, SlotRequest, Ticket,
};
use std::cell::Cell;
use zeroize::Zeroizing;

const CKM_RSA_PKCS_KEY_PAIR_GEN: u64 = 0;
const P256: [u8; 10] = [6, 8, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 3, 1, 7];

/// An application with its login, the index that it has seen, and its next change.
struct Application<'a> {
    group: &'a Group,
    ticket: Option<Ticket>,
    seen: Cell<LogIndex>,
    sequence: Cell<u64>,
    /// How long it waits for an answer. 0 if unspecified.
    time_left_ms: Cell<u32>,
}

impl<'a> Application<'a> {
    fn new(group: &'a Group) -> Self {
        let (seen, sequence, time_left_ms) = (Cell::default(), Cell::default(), Cell::default());
        Self { group, ticket: None, seen, sequence, time_left_ms }
    }

    /// Sets the user's PIN, and logs in with it.
    async fn logged_in(group: &'a Group) -> Self {
        let pin = SecretBytes(Zeroizing::new(b"a user's PIN".to_vec()));
        let set = ClientRequest::set_default_pin(Role::User, pin.clone());
        group.call(1, set).await.expect("sets the PIN");
        let mut app = Self::new(group);
        let login = SlotRequest::Login { role: Role::User, pin, attempt: app.change().request };
        let SlotAnswer::Ticket(ticket) = app.call(1, login).await.expect("logs in") else {
            panic!("no ticket")
        };
        app.ticket = Some(ticket);
        app
    }

    async fn call(&self, at: u64, request: SlotRequest) -> Result<SlotAnswer, ApiError> {
        let call = SlotCall {
            who: Principal("uid:5".into()),
            ticket: self.ticket.clone(),
            seen: self.seen.get(),
            tries: 1,
            time_left_ms: self.time_left_ms.get(),
            ..SlotCall::new(request)
        };
        match self.group.call(at, ClientRequest::Slot(Box::new(call))).await? {
            Answer::Slot(reply) => {
                let SlotReply { index, answer, .. } = *reply;
                self.seen.set(index.max(self.seen.get()));
                Ok(answer)
            }
            other => panic!("{other:?}"),
        }
    }

    fn change(&self) -> Change {
        self.sequence.set(self.sequence.get() + 1);
        let client = ClientId { born: LogIndex(1), nonce: 70 };
        Change { request: RequestId { client, sequence: self.sequence.get() }, watermark: 1 }
    }

    async fn create(
        &self,
        at: u64,
        persistence: Persistence,
        method: CreateMethod,
    ) -> Result<Vec<CreatedObject>, ApiError> {
        let request = SlotRequest::Create { change: self.change(), keep: persistence, by: Box::new(method) };
        match self.call(at, request).await? {
            SlotAnswer::Created(created) => Ok(created),
            other => panic!("{other:?}"),
        }
    }

    async fn find(&self, at: u64, template: Attributes) -> Vec<ObjectId> {
        match self.call(at, SlotRequest::Find { template, after: None }).await.expect("finds") {
            SlotAnswer::Found { objects, more: false } => objects,
            other => panic!("{other:?}"),
        }
    }

    async fn operate(
        &self,
        at: u64,
        key: &KeyRef,
        kind: UseKind,
        mechanism: u64,
        data: &[u8],
    ) -> Result<SlotAnswer, ApiError> {
        let data = SecretBytes(Zeroizing::new(data.to_vec()));
        let mechanism = Mechanism::plain(mechanism);
        self.call(at, SlotRequest::Use { key: key.clone(), kind, mechanism, data }).await
    }
}

fn output(answer: Result<SlotAnswer, ApiError>) -> Vec<u8> {
    match answer.expect("works") {
        SlotAnswer::Output(output) => output.0.to_vec(),
        other => panic!("{other:?}"),
    }
}

fn code<T: std::fmt::Debug>(result: Result<T, ApiError>) -> u64 {
    match result.expect_err("is refused").kind {
        FailureKind::Pkcs11 { code } => code,
        other => panic!("{other:?}"),
    }
}

/// A template for an object that does not require a login.
fn public_template(label: &str, more: &[(A, V)]) -> Attributes {
    let mut template =
        Attributes::from([(A::PRIVATE, V::Bool(false)), (A::LABEL, V::Bytes(label.as_bytes().to_vec()))]);
    template.extend(more.iter().cloned());
    template
}

fn pair(label: &str) -> CreateMethod {
    CreateMethod::GeneratePair {
        mechanism: Mechanism::plain(CKM_EC_KEY_PAIR_GEN),
        public: public_template(label, &[(A::EC_PARAMS, V::Bytes(P256.to_vec()))]),
        private: public_template(label, &[]),
    }
}

fn aes(label: &str) -> CreateMethod {
    let template = public_template(label, &[(A::VALUE_LEN, V::Number(32))]);
    CreateMethod::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template }
}

/// A token needs at least 100 ms to generate a 4,096-bit RSA key.
#[tokio::test(flavor = "multi_thread")]
async fn key_is_not_created_after_its_caller_timed_out() {
    let mut group = Group::new();
    group.form(2).await;
    let app = Application::logged_in(&group).await;
    let rsa = |bits| CreateMethod::GeneratePair {
        mechanism: Mechanism::plain(CKM_RSA_PKCS_KEY_PAIR_GEN),
        public: public_template("late", &[(A::MODULUS_BITS, V::Number(bits))]),
        private: public_template("late", &[]),
    };
    app.time_left_ms.set(20);
    for at in [1, 2] {
        let failure =
            app.create(at, Persistence::Replicated, rsa(4096)).await.expect_err("the caller has timed out");
        assert_eq!(failure.kind, FailureKind::Deadline, "{failure}");
    }
    app.time_left_ms.set(0);
    // All earlier requests have ended before this key is created, because the token generates one key at a
    // time. The key is short, because the time of the earlier ones counts against its timeout.
    app.create(1, Persistence::Replicated, rsa(2048)).await.expect("creates");
    assert_eq!(app.find(1, public_template("late", &[])).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_objects_are_created_changed_and_deleted_everywhere() {
    let mut group = Group::new();
    group.form(3).await;
    let app = Application::logged_in(&group).await;
    let created = app.create(2, Persistence::Replicated, pair("web")).await.expect("creates");
    let [public, private] = &created[..] else { panic!("{created:?}") };
    let record = |created: &CreatedObject| created.record.clone().expect("has a record");
    assert_eq!(record(public).attributes.get(&A::CLASS), Some(&V::Number(2)));
    assert!(record(private).flag(A::TOKEN) && record(private).flag(A::NEVER_EXTRACTABLE));
    for at in 1..=3 {
        let found = app.find(at, Attributes::from([(A::LABEL, V::Bytes(b"web".to_vec()))])).await;
        assert_eq!(found.len(), 2);
        let signature = output(app.operate(at, &private.key, UseKind::Sign, CKM_ECDSA, &[9; 32]).await);
        let verify = UseKind::Verify(signature);
        app.operate(at % 3 + 1, &public.key, verify, CKM_ECDSA, &[9; 32]).await.expect("is good");
        let invalid = UseKind::Verify(vec![1; 64]);
        assert_eq!(code(app.operate(at, &public.key, invalid, CKM_ECDSA, &[9; 32]).await), 0xC0);
    }

    // A usage is removed, and no member signs any more.
    let attributes = Attributes::from([(A::SIGN, V::Bool(false)), (A::LABEL, V::Bytes(b"old".to_vec()))]);
    let set_attributes =
        SlotRequest::SetAttributes { change: app.change(), key: private.key.clone(), attributes };
    let SlotAnswer::Record(record) = app.call(3, set_attributes).await.expect("changes") else {
        panic!("no record")
    };
    assert_eq!(record.label(), "old");
    for at in 1..=3 {
        assert_eq!(code(app.operate(at, &private.key, UseKind::Sign, CKM_ECDSA, &[9; 32]).await), 0x68);
        assert_eq!(app.find(at, public_template("old", &[])).await.len(), 1);
    }

    check_read_ahead(&app, &created).await;

    // The key is deleted on every member, and can only be deleted once.
    let KeyRef::Object(object) = private.key else { panic!("no handle") };
    let destroy = SlotRequest::Destroy { change: app.change(), object };
    for _ in 0..2 {
        assert!(matches!(app.call(1, destroy.clone()).await, Ok(SlotAnswer::Done)));
    }
    for at in 1..=3 {
        assert_eq!(code(app.call(at, SlotRequest::Read(object)).await), 0x82);
        assert_eq!(app.find(at, public_template("old", &[])).await, []);
    }
}

/// A read returns the next objects as well, but not those that only a logged-in user may see.
async fn check_read_ahead(app: &Application<'_>, pair: &[CreatedObject]) {
    let id = |created: &CreatedObject| match created.key {
        KeyRef::Object(id) => id,
        KeyRef::Session { .. } => panic!("no handle"),
    };
    let (public, private) = (id(&pair[0]), id(&pair[1]));
    let hidden =
        app.group.create(1, KeyAlgorithm::Aes { bits: 256 }, "hidden").await.expect("creates")[0].object;
    let missing = ObjectId(4711);
    let unauthenticated = Application::new(app.group);
    unauthenticated.seen.set(app.seen.get());
    for at in 1..=3 {
        let request = SlotRequest::ReadAhead { object: public, next: vec![hidden, missing, private] };
        let Ok(SlotAnswer::Records(records)) = unauthenticated.call(at, request).await else {
            panic!("no records")
        };
        let labels: Vec<_> = records.iter().map(|(id, record)| (*id, record.label())).collect();
        assert_eq!(labels, [(public, "web".into()), (private, "old".into())]);
        let read = |object| SlotRequest::ReadAhead { object, next: vec![private] };
        assert_eq!(code(unauthenticated.call(at, read(missing)).await), 0x82);
        assert_eq!(code(unauthenticated.call(at, read(hidden)).await), 0x101);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_returns_its_result_after_a_deletion() {
    let mut group = Group::new();
    group.form(2).await;
    let app = Application::logged_in(&group).await;
    let create = SlotRequest::Create {
        change: app.change(),
        keep: Persistence::Replicated,
        by: Box::new(aes("gone")),
    };
    let created = |answer| match answer {
        Ok(SlotAnswer::Created(mut created)) => created.remove(0),
        other => panic!("{other:?}"),
    };
    let first = created(app.call(1, create.clone()).await);
    let KeyRef::Object(object) = first.key else { panic!("no handle") };
    let attributes = Attributes::from([(A::LABEL, V::Bytes(b"new".to_vec()))]);
    let set_attributes =
        SlotRequest::SetAttributes { change: app.change(), key: first.key.clone(), attributes };
    app.call(2, set_attributes.clone()).await.expect("changes");
    let destroy = SlotRequest::Destroy { change: app.change(), object };
    app.call(2, destroy).await.expect("destroys");
    for at in 1..=2 {
        // As if the first answers had been lost.
        let repeated = created(app.call(at, create.clone()).await);
        assert_eq!((repeated.key, repeated.record), (first.key.clone(), None));
        assert!(matches!(app.call(at, set_attributes.clone()).await, Ok(SlotAnswer::Done)));
        assert_eq!(code(app.operate(at, &first.key, UseKind::Encrypt, CKM_AES_ECB, &[3; 16]).await), 0x60);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn session_objects_work_at_every_member_and_leave_no_trace() {
    let mut group = Group::new();
    group.form(3).await;
    let app = Application::logged_in(&group).await;
    let created = app.create(1, Persistence::Session, aes("temporary")).await.expect("creates");
    let KeyRef::Session { name, .. } = created[0].key else { panic!("no session object") };
    let by_name = KeyRef::Session { name, sealed: None };
    let first = output(app.operate(1, &by_name, UseKind::Encrypt, CKM_AES_ECB, &[3; 16]).await);
    for at in 2..=3 {
        let unknown = app.operate(at, &by_name, UseKind::Encrypt, CKM_AES_ECB, &[3; 16]).await;
        assert!(matches!(unknown, Ok(SlotAnswer::SendSealed(requested)) if requested == name));
        let ciphertext =
            output(app.operate(at, &created[0].key, UseKind::Encrypt, CKM_AES_ECB, &[3; 16]).await);
        assert_eq!(ciphertext, first);
        let known = output(app.operate(at, &by_name, UseKind::Decrypt, CKM_AES_ECB, &first).await);
        assert_eq!(known, [3; 16]);
    }
    assert_eq!(app.find(2, Attributes::new()).await, []);

    // A copy as a token object contains the same key.
    let by = CreateMethod::Copy {
        of: created[0].key.clone(),
        template: public_template("kept", &[(A::TOKEN, V::Bool(true))]),
    };
    let copied = app.create(3, Persistence::Replicated, by).await.expect("copies");
    let ciphertext = output(app.operate(2, &copied[0].key, UseKind::Encrypt, CKM_AES_ECB, &[3; 16]).await);
    assert_eq!(ciphertext, first);

    // Without a login, private objects cannot be created, and token objects cannot be created, changed or
    // deleted.
    let private = Attributes::from([(A::VALUE_LEN, V::Number(16))]);
    let by = CreateMethod::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template: private };
    let unauthenticated = Application::new(&group);
    assert_eq!(code(unauthenticated.create(1, Persistence::Session, by).await), 0x101);
    unauthenticated
        .create(1, Persistence::Session, aes("open"))
        .await
        .expect("creates a public session object");
    assert_eq!(code(unauthenticated.create(1, Persistence::Replicated, aes("open")).await), 0x101);
    let attributes = Attributes::from([(A::LABEL, V::Bytes(b"theirs".to_vec()))]);
    let (change, key) = (unauthenticated.change(), copied[0].key.clone());
    let KeyRef::Object(object) = key else { panic!("no handle") };
    let set_attributes = SlotRequest::SetAttributes { change, key, attributes };
    assert_eq!(code(unauthenticated.call(2, set_attributes).await), 0x101);
    let destroy = SlotRequest::Destroy { change: unauthenticated.change(), object };
    assert_eq!(code(unauthenticated.call(3, destroy).await), 0x101);
    check_invalid_calls(&app, &unauthenticated).await;
}

/// Invalid calls that bypass the module. The members' tokens are in this process, so a crash ends the test.
async fn check_invalid_calls(app: &Application<'_>, unauthenticated: &Application<'_>) {
    const HUGE: u64 = 1 << 62;
    let derive = |base: &CreatedObject, number, parameters, more: &[(A, V)]| CreateMethod::Derive {
        mechanism: Mechanism { number, parameters },
        base: base.key.clone(),
        template: public_template("derived", more),
    };
    let length = |bytes| [(A::VALUE_LEN, V::Number(bytes))];
    let pair = unauthenticated.create(1, Persistence::Session, pair("mine")).await.expect("a pair");
    let point = pair[0].record.as_ref().expect("has a record").bytes(A::EC_POINT).to_vec();
    let ecdh = |kdf| Parameters::Ecdh { kdf, shared: Vec::new(), public: point.clone() };
    let template = public_template("secret", &[(A::VALUE_LEN, V::Number(32)), (A::DERIVE, V::Bool(true))]);
    let by = CreateMethod::Generate { mechanism: Mechanism::plain(CKM_GENERIC_SECRET_KEY_GEN), template };
    let secret = unauthenticated.create(1, Persistence::Session, by).await.expect("a secret").remove(0);
    let raw = Parameters::Bytes([0x4141_4141_4141_4000u64.to_le_bytes(); 6].concat());
    let refused = [
        // A huge length, and a one-byte key that would reveal a byte of the derived secret.
        (derive(&pair[1], 0x1050, ecdh(6), &length(HUGE)), 0x62),
        (
            derive(&pair[1], 0x1050, ecdh(6), &[&length(1)[..], &[(A::SENSITIVE, V::Bool(true))]].concat()),
            0x62,
        ),
        // The structure of a vendor, that of another mechanism, and a derivation that would reveal a part of
        // the key.
        (derive(&secret, 0x8007_678C, raw.clone(), &length(32)), 0x70),
        (derive(&secret, 0x402A, raw, &length(32)), 0x71),
        (derive(&secret, 0x365, Parameters::Number(8), &length(1)), 0x70),
        (derive(&secret, 0x362, Parameters::StringData(vec![0; 31]), &length(32)), 0x70),
    ];
    for (by, expected) in refused {
        let text = format!("{by:?}");
        for at in 1..=3 {
            assert_eq!(
                code(unauthenticated.create(at, Persistence::Session, by.clone()).await),
                expected,
                "{text}"
            );
        }
    }
    let long_mac = Mechanism { number: 0x252, parameters: Parameters::Number(HUGE) };
    let data = SecretBytes(Zeroizing::new(vec![1]));
    let sign = SlotRequest::Use { key: secret.key.clone(), kind: UseKind::Sign, mechanism: long_mac, data };
    assert_eq!(code(unauthenticated.call(2, sign).await), 0x71);
    for at in 1..=3 {
        let by = derive(&pair[1], 0x1050, ecdh(1), &length(32));
        app.create(at, Persistence::Session, by).await.expect("every member still works");
    }
}

/// 1,024-bit RSA keys can only be generated, imported and unwrapped while the group allows them. Existing
/// ones can always be used.
#[tokio::test(flavor = "multi_thread")]
async fn weak_keys_are_created_only_if_the_group_allows_them() {
    let mut group = Group::new();
    group.form(2).await;
    let app = Application::logged_in(&group).await;
    let weak = || CreateMethod::GeneratePair {
        mechanism: Mechanism::plain(CKM_RSA_PKCS_KEY_PAIR_GEN),
        public: public_template("zone", &[(A::MODULUS_BITS, V::Number(1024))]),
        private: public_template("zone", &[(A::SENSITIVE, V::Bool(false))]),
    };
    let set_weak_keys = async |value| {
        let option = GroupOption::WeakKeys(value);
        group.call(1, ClientRequest::SetOption(option)).await.expect("sets the option");
    };
    let min_key_size = async || {
        let SlotAnswer::Info(info) = app.call(2, SlotRequest::Info).await.expect("answers") else { panic!() };
        info.mechanisms
            .iter()
            .find(|info| info.number == CKM_RSA_PKCS_KEY_PAIR_GEN)
            .expect("is offered")
            .min_key
    };
    assert_eq!(
        (code(app.create(1, Persistence::Replicated, weak()).await), min_key_size().await),
        (CKR_KEY_SIZE_RANGE, 2048)
    );
    set_weak_keys(WeakKeys::Allow).await;
    let created = app.create(1, Persistence::Replicated, weak()).await.expect("creates");
    assert_eq!(min_key_size().await, 1024);
    let key = created[1].record.clone().expect("has a record");
    let parts =
        key.attributes.iter().filter(|(a, _)| (0x120..=0x128).contains(&a.0) && **a != A::MODULUS_BITS);
    let mut template =
        public_template("in by value", &[(A::CLASS, V::Number(3)), (A::KEY_TYPE, V::Number(0))]);
    template.extend(parts.map(|(a, v)| (*a, v.clone())));
    let create = || CreateMethod::Create { template: template.clone() };
    let imported = app.create(2, Persistence::Replicated, create()).await.expect("is imported");

    set_weak_keys(WeakKeys::Refuse).await;
    assert_eq!(code(app.create(1, Persistence::Session, weak()).await), CKR_KEY_SIZE_RANGE);
    assert_eq!(code(app.create(1, Persistence::Replicated, create()).await), CKR_KEY_SIZE_RANGE);
    for at in 1..=2 {
        let sign = async |key| output(app.operate(at, key, UseKind::Sign, CKM_RSA_PKCS, &[9; 32]).await);
        let signature = sign(&created[1].key).await;
        assert_eq!((signature.len(), &signature), (128, &sign(&imported[0].key).await));
    }
}
