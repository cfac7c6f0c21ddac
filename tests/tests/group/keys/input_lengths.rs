//! Inputs of right and wrong lengths for every mechanism of both tokens. A wrong length gets the code for wrong
//! lengths and ends no process, and every result can be reversed.

use cryptoki_sys::*;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, Curve, KeyAlgorithm, LogIndex, Mechanism,
    MlDsa, MlKem, ObjectId, ParameterShape as Shape, Parameters, RequestId, SupportedMechanism, UseKind,
};
use keyraft_core::limits::{OPERATION_DATA_MAX_BYTES, PARAMETER_MAX_BYTES, SECRET_MAX_BYTES};
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Answer, Change, ClientRequest, CreateMethod, KeyRef, OperatorCall, Persistence, SecretBytes, SlotAnswer,
    SlotRequest,
};
use keyraft_tests::TokenKind::{self, Embedded, SoftHsm};
use keyraft_tests::clients::{PIN, finish_within, module, set_user_pin, tool};
use keyraft_tests::group::{free_port, write_private};
use keyraft_tests::keys::objects;
use keyraft_tests::{Group, STEP_LIMIT};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

/// Around the blocks of AES, the hashes, and what fits into the RSA key with each padding.
const LENGTHS: [usize; 22] =
    [0, 1, 7, 8, 9, 15, 16, 17, 20, 24, 31, 32, 33, 64, 214, 215, 245, 246, 255, 256, 257, 5000];

/// The bytes that a call returns, or its CKR_ constant.
type Outcome = Result<Vec<u8>, u64>;

/// The private and the public key of a pair, or a secret key twice.
#[derive(Clone, Copy)]
struct Key {
    private: ObjectId,
    public: ObjectId,
}

/// A member, and the unexpected outcomes so far.
struct Sweep {
    group: Group,
    problems: RefCell<Vec<String>>,
}

/// The mechanism with a valid parameter for this many bytes of data.
fn mechanism(row: &SupportedMechanism, bytes: usize) -> Mechanism {
    let hashes = [
        ("SHA1", CKM_SHA_1, CKG_MGF1_SHA1),
        ("SHA224", CKM_SHA224, CKG_MGF1_SHA224),
        ("SHA384", CKM_SHA384, CKG_MGF1_SHA384),
        ("SHA512", CKM_SHA512, CKG_MGF1_SHA512),
        ("SHA3_224", CKM_SHA3_224, CKG_MGF1_SHA3_224),
        ("SHA3_256", CKM_SHA3_256, CKG_MGF1_SHA3_256),
        ("SHA3_384", CKM_SHA3_384, CKG_MGF1_SHA3_384),
        ("SHA3_512", CKM_SHA3_512, CKG_MGF1_SHA3_512),
    ];
    let named = hashes.into_iter().find(|(name, ..)| row.name.contains(name));
    let (_, hash, mgf) = named.unwrap_or(("", CKM_SHA256, CKG_MGF1_SHA256));
    let (data, label) = (vec![1; bytes], Vec::new());
    let parameters = match row.parameter {
        Shape::None | Shape::OptionalIv(_) | Shape::Eddsa | Shape::SignContext => Parameters::None,
        Shape::Iv(length) => Parameters::Bytes(vec![2; length]),
        Shape::MacLength(max) => Parameters::Number(max - 1),
        Shape::Pss => Parameters::Pss { hash, mgf, salt_bytes: 20 },
        Shape::Oaep => Parameters::Oaep { hash: CKM_SHA_1, mgf: CKG_MGF1_SHA1, label },
        Shape::RsaAesWrap => {
            Parameters::RsaAesWrap { aes_bits: 256, hash: CKM_SHA_1, mgf: CKG_MGF1_SHA1, label }
        }
        Shape::Gcm => Parameters::Gcm { iv: vec![2; 12], aad: vec![3; 5], tag_bits: 128 },
        Shape::Ccm => {
            Parameters::Ccm { data_bytes: bytes as u64, nonce: vec![2; 12], aad: label, mac_bytes: 16 }
        }
        Shape::Ctr => Parameters::Ctr { counter_bits: 32, block: [2; 16] },
        Shape::Ecdh => Parameters::Ecdh { kdf: CKD_NULL, shared: label, public: data },
        Shape::Hkdf => Parameters::Hkdf { extract: true, expand: true, hash, salt: None, info: data },
        Shape::CbcEncryptData => Parameters::CbcEncryptData { iv: [2; 16], data },
        Shape::StringData => Parameters::StringData(data),
        Shape::HashSignContext => {
            Parameters::HashSignContext { hedge: CKH_HEDGE_PREFERRED, context: label, hash }
        }
    };
    Mechanism { number: row.number, parameters }
}

/// Data of this length. For raw RSA it is padded, as the module does.
fn input(row: &SupportedMechanism, bytes: usize) -> Vec<u8> {
    let zeros = if row.number == CKM_RSA_X_509 { 256usize.saturating_sub(bytes) } else { 0 };
    [vec![0; zeros], vec![1; bytes]].concat()
}

/// The same bytes with other lengths.
fn resized(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let lengths = [0, 1, bytes.len().saturating_sub(1), bytes.len() + 1, 2 * bytes.len() + 1, 16_001];
    lengths.into_iter().filter(|length| *length != bytes.len()).map(|length| {
        let mut bytes = bytes.to_vec();
        bytes.resize(length, 1);
        bytes
    })
}

/// The template of a generic secret whose value the answer contains.
fn readable() -> Attributes {
    let kind = [(A::CLASS, V::Number(CKO_SECRET_KEY)), (A::KEY_TYPE, V::Number(CKK_GENERIC_SECRET))];
    kind.into_iter().chain([(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))]).collect()
}

fn creation(by: CreateMethod) -> SlotRequest {
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 };
    SlotRequest::Create {
        change: Change { request, watermark: 1 },
        keep: Persistence::Session,
        by: Box::new(by),
    }
}

impl Sweep {
    async fn call(&self, call: SlotRequest) -> Result<SlotAnswer, u64> {
        let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: call, time_left_ms: 0 };
        let answer =
            request(&self.group.members[0].socket, STEP_LIMIT, ClientRequest::Operator(Box::new(call)));
        match answer.await {
            Ok(Answer::Operator { reply, .. }) => Ok(reply.answer),
            Ok(other) => panic!("{other:?}"),
            Err(failure) if self.group.members[0].process().is_none() => {
                panic!("the member ended: {failure}")
            }
            Err(failure) => Err(failure.ckr()),
        }
    }

    async fn output(&self, call: SlotRequest) -> Outcome {
        Ok(match self.call(call).await? {
            SlotAnswer::Output(output) => output.0.to_vec(),
            SlotAnswer::Created(created) => {
                created[0].record.as_ref().expect("exists").bytes(A::VALUE).to_vec()
            }
            other => panic!("{other:?}"),
        })
    }

    async fn operate(&self, key: ObjectId, kind: UseKind, mechanism: &Mechanism, data: &[u8]) -> Outcome {
        let (key, mechanism, data) =
            (KeyRef::Object(key), mechanism.clone(), SecretBytes(data.to_vec().into()));
        self.output(SlotRequest::Use { key, kind, mechanism, data }).await
    }

    async fn create(&self, by: CreateMethod) -> Outcome {
        self.output(creation(by)).await
    }

    async fn key(&self, object: NewObject, flag: Option<A>) -> Key {
        let attributes = flag.map(|flag| (flag, V::Bool(true))).into_iter().collect();
        let rows = objects(&self.group.members[0].socket, STEP_LIMIT).create(&object, &attributes).await;
        let rows = rows.unwrap_or_else(|failure| panic!("{:?}: {failure}", object.algorithm()));
        Key { private: rows[0].object, public: rows[rows.len() - 1].object }
    }

    /// Records an outcome that is not among the expected codes.
    fn expect(&self, outcome: &Outcome, codes: &[u64], row: &SupportedMechanism, what: &str, bytes: usize) {
        let code = outcome.as_ref().err().copied().unwrap_or(CKR_OK);
        if !codes.contains(&code) {
            self.problems.borrow_mut().push(format!("{}: {what} of {bytes} bytes: {code:#x}", row.name));
        }
    }

    /// Records a result that is not the original data.
    fn expect_same(&self, outcome: &Outcome, data: &[u8], row: &SupportedMechanism) {
        if outcome.as_deref() != Ok(data) {
            let outcome = outcome.as_ref().map(Vec::len);
            self.problems.borrow_mut().push(format!(
                "{}: {} bytes return as {outcome:x?}",
                row.name,
                data.len()
            ));
        }
    }

    /// Returns the number of accepted lengths, like the following functions.
    async fn signatures(&self, row: &SupportedMechanism, key: Key) -> usize {
        let (mechanism, mut last, mut accepted) = (mechanism(row, 0), None, 0);
        // These signatures are slow, and their data is hashed.
        let is_slow = row.key_type == CKK_SLH_DSA && row.parameter == Shape::SignContext;
        for bytes in LENGTHS.into_iter().take(if is_slow { 1 } else { LENGTHS.len() }) {
            let data = input(row, bytes);
            let signed = self.operate(key.private, UseKind::Sign, &mechanism, &data).await;
            self.expect(&signed, &[CKR_OK, CKR_DATA_LEN_RANGE], row, "signing", bytes);
            let Ok(signature) = signed else { continue };
            let verified =
                self.operate(key.public, UseKind::Verify(signature.clone()), &mechanism, &data).await;
            // OpenSSL, and so the embedded token, takes an empty recovered message for an error.
            let also = if row.number == CKM_RSA_PKCS && bytes == 0 { CKR_SIGNATURE_INVALID } else { CKR_OK };
            self.expect(&verified, &[CKR_OK, also], row, "verification", bytes);
            (last, accepted) = (Some((data, signature)), accepted + 1);
        }
        let Some((data, signature)) = last else { return 0 };
        for wrong in resized(&signature) {
            let verified = self.operate(key.public, UseKind::Verify(wrong.clone()), &mechanism, &data).await;
            self.expect(&verified, &[CKR_SIGNATURE_LEN_RANGE], row, "a signature", wrong.len());
        }
        let long = self.operate(key.public, UseKind::Verify(signature), &mechanism, &[2; 5001]).await;
        self.expect(&long, &[CKR_DATA_LEN_RANGE, CKR_SIGNATURE_INVALID], row, "verification", 5001);
        accepted
    }

    async fn recovery(&self, row: &SupportedMechanism, key: Key) -> usize {
        let (mechanism, mut accepted) = (mechanism(row, 0), 0);
        for bytes in LENGTHS {
            let data = input(row, bytes);
            let signed = self.operate(key.private, UseKind::SignRecover, &mechanism, &data).await;
            self.expect(&signed, &[CKR_OK, CKR_DATA_LEN_RANGE], row, "signing with recovery", bytes);
            accepted += usize::from(signed.is_ok());
        }
        accepted
    }

    async fn encryption(&self, row: &SupportedMechanism, key: Key) -> usize {
        let mut accepted = 0;
        for bytes in LENGTHS.into_iter().chain([OPERATION_DATA_MAX_BYTES]) {
            let (mechanism, data) = (mechanism(row, bytes), input(row, bytes));
            let encrypted = self.operate(key.public, UseKind::Encrypt, &mechanism, &data).await;
            self.expect(&encrypted, &[CKR_OK, CKR_DATA_LEN_RANGE], row, "encryption", bytes);
            if let Ok(ciphertext) = encrypted {
                let decrypted = self.operate(key.private, UseKind::Decrypt, &mechanism, &ciphertext).await;
                self.expect_same(&decrypted, &data, row);
                accepted += 1;
            }
        }
        // No mode with blocks, a tag or RSA has a ciphertext this short.
        let is_stream = ["CTR", "OFB", "CFB"].iter().any(|mode| row.name.contains(mode));
        for bytes in [1, 7, 15] {
            let decrypted =
                self.operate(key.private, UseKind::Decrypt, &mechanism(row, 16), &vec![1; bytes]).await;
            let code = if is_stream { CKR_OK } else { CKR_ENCRYPTED_DATA_LEN_RANGE };
            self.expect(&decrypted, &[code], row, "decryption", bytes);
        }
        for bytes in [0, 255, 257, 5000].into_iter().filter(|_| row.key_type == CKK_RSA) {
            let decrypted =
                self.operate(key.private, UseKind::Decrypt, &mechanism(row, 0), &vec![1; bytes]).await;
            self.expect(&decrypted, &[CKR_ENCRYPTED_DATA_LEN_RANGE], row, "decryption", bytes);
        }
        accepted
    }

    async fn wrapping(&self, row: &SupportedMechanism, key: Key, secrets: &[(usize, Key)]) -> usize {
        let unwrap = |wrapped| {
            let (mechanism, unwrapping) = (mechanism(row, 0), KeyRef::Object(key.private));
            self.create(CreateMethod::Unwrap { mechanism, unwrapping, wrapped, template: readable() })
        };
        let mut accepted = 0;
        for (bytes, secret) in secrets {
            let (wrapping, key) = (KeyRef::Object(key.public), KeyRef::Object(secret.private));
            let wrapped =
                self.output(SlotRequest::Wrap { mechanism: mechanism(row, 0), wrapping, key }).await;
            self.expect(&wrapped, &[CKR_OK, CKR_KEY_SIZE_RANGE], row, "wrapping", *bytes);
            let Ok(wrapped) = wrapped else { continue };
            for wrong in resized(&wrapped) {
                let bytes = wrong.len();
                self.expect(&unwrap(wrong).await, &[CKR_WRAPPED_KEY_LEN_RANGE], row, "unwrapping", bytes);
            }
            self.expect_same(&unwrap(wrapped).await, &vec![1; *bytes], row);
            accepted += 1;
        }
        accepted
    }

    /// False if the key cannot be wrapped. Otherwise it returns with its public key, which the template does not have.
    async fn private_key_returns(&self, algorithm: KeyAlgorithm, number: u64, wrapping: Key) -> bool {
        let key = self.key(NewObject::Generated(algorithm), Some(A::EXTRACTABLE)).await;
        let (mechanism, wrapping) = (Mechanism::plain(number), KeyRef::Object(wrapping.private));
        let wrap = SlotRequest::Wrap {
            mechanism: mechanism.clone(),
            wrapping: wrapping.clone(),
            key: KeyRef::Object(key.private),
        };
        let Ok(wrapped) = self.output(wrap).await else { return false };
        let template =
            [(A::CLASS, V::Number(CKO_PRIVATE_KEY)), (A::KEY_TYPE, V::Number(algorithm.key_type()))];
        let by = CreateMethod::Unwrap { mechanism, unwrapping: wrapping, wrapped, template: template.into() };
        let Ok(SlotAnswer::Created(created)) = self.call(creation(by)).await else {
            panic!("{algorithm} is wrapped, but not unwrapped")
        };
        let original =
            objects(&self.group.members[0].socket, STEP_LIMIT).read(key.public).await.expect("exists");
        let public = created[0].record.as_ref().expect("exists").bytes(A::PUBLIC_KEY_INFO);
        assert_eq!(Some(public), original.bytes(A::PUBLIC_KEY_INFO), "{algorithm}");
        true
    }

    async fn derivation(&self, row: &SupportedMechanism, key: Key) -> usize {
        let public =
            objects(&self.group.members[0].socket, STEP_LIMIT).read(key.public).await.expect("exists");
        let mut mechanisms: Vec<_> = LENGTHS.iter().map(|bytes| (*bytes, mechanism(row, *bytes))).collect();
        mechanisms.push((PARAMETER_MAX_BYTES + 16, mechanism(row, PARAMETER_MAX_BYTES + 16)));
        // That is the length of a compressed point.
        mechanisms.retain(|(bytes, _)| *bytes != 33);
        mechanisms.dedup_by(|(_, one), (_, other)| one == other);
        if let Some(point) = public.bytes(A::EC_POINT) {
            let parameters = Parameters::Ecdh { kdf: CKD_NULL, shared: Vec::new(), public: point.to_vec() };
            mechanisms.push((point.len(), Mechanism { number: row.number, parameters }));
        }
        let mut accepted = 0;
        for (bytes, mechanism) in mechanisms {
            for value_len in [16, 32, 72, SECRET_MAX_BYTES + 1] {
                let mut template = if row.number == CKM_HKDF_DATA { Attributes::new() } else { readable() };
                template.insert(A::VALUE_LEN, V::Number(value_len as u64));
                let (mechanism, base) = (mechanism.clone(), KeyRef::Object(key.private));
                let derived = self.create(CreateMethod::Derive { mechanism, base, template }).await;
                let codes =
                    [CKR_OK, CKR_MECHANISM_PARAM_INVALID, CKR_TEMPLATE_INCONSISTENT, CKR_KEY_SIZE_RANGE];
                self.expect(&derived, &codes, row, &format!("deriving {value_len} from an input"), bytes);
                accepted += usize::from(derived.is_ok_and(|value| value.len() == value_len));
            }
        }
        accepted
    }

    async fn encapsulation(&self, row: &SupportedMechanism, key: Key) -> usize {
        let decapsulate = |ciphertext| {
            let (mechanism, private) = (mechanism(row, 0), KeyRef::Object(key.private));
            self.create(CreateMethod::Decapsulate { mechanism, private, ciphertext, template: readable() })
        };
        let right =
            vec![1; KeyAlgorithm::MlKem(MlKem::MlKem512).parameter_set().expect("has one").output_bytes];
        for wrong in resized(&right) {
            let bytes = wrong.len();
            self.expect(&decapsulate(wrong).await, &[CKR_WRAPPED_KEY_LEN_RANGE], row, "decapsulation", bytes);
        }
        usize::from(decapsulate(right).await.is_ok())
    }

    /// Every counter value can be decrypted, whichever token has used it, and none is used twice.
    async fn counters(&self, key: Key) {
        let row = SupportedMechanism::find(CKM_AES_CTR).expect("is supported");
        let ctr = |counter_bits| Mechanism {
            number: CKM_AES_CTR,
            parameters: Parameters::Ctr { counter_bits, block: [0xF0; 16] },
        };
        for (bits, bytes) in [(3, 8 * 16), (8, 16 * 16), (12, 3856 * 16)] {
            let data = vec![1; bytes];
            let encrypted = self.operate(key.public, UseKind::Encrypt, &ctr(64), &data).await.expect("fits");
            self.expect_same(
                &self.operate(key.private, UseKind::Decrypt, &ctr(bits), &encrypted).await,
                &data,
                row,
            );
            for kind in [UseKind::Encrypt, UseKind::Decrypt] {
                let beyond = self.operate(key.private, kind, &ctr(bits), &vec![1; bytes + 1]).await;
                self.expect(&beyond, &[CKR_DATA_LEN_RANGE], row, "an overflow", bytes + 1);
            }
        }
    }
}

async fn sweep_all_mechanisms(kind: TokenKind) {
    let sweep = Sweep { group: Group::form(&[kind]).await, problems: RefCell::default() };
    sweep.group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    let process = sweep.group.members[0].process();
    let Ok(SlotAnswer::Info(info)) = sweep.call(SlotRequest::Info).await else { panic!("no mechanisms") };
    let mut keys = BTreeMap::new();
    for (algorithm, flag) in [
        (KeyAlgorithm::Aes { bits: 256 }, Some(A::DERIVE)),
        (KeyAlgorithm::GenericSecret { bytes: 64 }, None),
        (KeyAlgorithm::Rsa { bits: 2048 }, Some(A::SIGN_RECOVER)),
        (KeyAlgorithm::Ec(Curve::P256), None),
        (KeyAlgorithm::Ed25519, None),
        (KeyAlgorithm::MlDsa(MlDsa::MlDsa44), None),
        (KeyAlgorithm::MlKem(MlKem::MlKem512), None),
        ("slh-dsa:sha2-128f".parse().expect("is a key type"), None),
    ] {
        if info.mechanisms.iter().any(|offered| offered.number == algorithm.generator()) {
            keys.insert(algorithm.key_type(), sweep.key(NewObject::Generated(algorithm), flag).await);
        }
    }
    let mut secrets = Vec::new();
    for bytes in [1, 8, 16, 20, 214, 215, 245, 246, SECRET_MAX_BYTES] {
        let algorithm = KeyAlgorithm::GenericSecret { bytes: bytes as u16 };
        let secret = NewObject::Key(algorithm, SecretBytes(vec![1; bytes].into()));
        secrets.push((bytes, sweep.key(secret, Some(A::EXTRACTABLE)).await));
    }
    let mut swept = 0;
    for offered in &info.mechanisms {
        // The module computes digests itself, and mechanisms.rs tries the generators.
        let Some(row) = SupportedMechanism::find(offered.number).filter(|row| !row.is_generator()) else {
            continue;
        };
        let key = keys[&row.key_type];
        for function in [CKF_SIGN, CKF_SIGN_RECOVER, CKF_ENCRYPT, CKF_WRAP, CKF_DERIVE, CKF_DECAPSULATE] {
            let accepted = match function & offered.flags {
                CKF_SIGN => sweep.signatures(row, key).await,
                CKF_SIGN_RECOVER => sweep.recovery(row, key).await,
                CKF_ENCRYPT => sweep.encryption(row, key).await,
                CKF_WRAP => sweep.wrapping(row, key, &secrets).await,
                CKF_DERIVE => sweep.derivation(row, key).await,
                CKF_DECAPSULATE => sweep.encapsulation(row, key).await,
                _ => continue,
            };
            if accepted == 0 {
                sweep.problems.borrow_mut().push(format!("{} accepts no length for {function:#x}", row.name));
            }
            swept += 1;
        }
    }
    sweep.counters(keys[&CKK_AES]).await;
    let is_embedded = matches!(kind, Embedded);
    let rfc5649 = if is_embedded { CKM_AES_KEY_WRAP_KWP } else { CKM_AES_KEY_WRAP_PAD };
    for name in ["rsa:2048", "ec:p256", "ec:p384", "ec:p521", "ed25519"] {
        let returns =
            sweep.private_key_returns(name.parse().expect("is a key type"), rfc5649, keys[&CKK_AES]).await;
        // SoftHSM 2.6 does not wrap Ed25519 keys.
        assert!(returns || !is_embedded && name == "ed25519", "{name} is not wrapped");
    }
    let problems = sweep.problems.take();
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
    assert!(swept > 30, "only {swept} functions of mechanisms were tested");
    assert_eq!(sweep.group.members[0].process(), process, "{}", sweep.group.members[0].log());
}

#[tokio::test]
async fn embedded_member_checks_the_lengths_for_all_mechanisms() {
    sweep_all_mechanisms(Embedded).await;
}

#[tokio::test]
async fn softhsm_member_checks_the_lengths_for_all_mechanisms() {
    sweep_all_mechanisms(SoftHsm).await;
}

/// With SoftHSM, which does not refuse the last value of a counter by itself.
#[tokio::test]
async fn module_kmip_and_command_line_decrypt_what_they_encrypt() {
    let mut group = Group::prepare(&[SoftHsm]);
    let (port, path) = (free_port(), group.members[0].dir.join("keyraft.toml"));
    let config = std::fs::read_to_string(&path).expect("is there");
    write_private(&path, &config.replace("[token]\n", &format!("kmip = '127.0.0.1:{port}'\n[token]\n")));
    group.create_group().await;
    set_user_pin(&group).await;
    group.json(0, &["client", "add", "web", "--out", "web"]).await;
    group.json(0, &["client", "set", "web", "--login", "certificate"]).await;
    let mut script = Command::new(tool("python/bin/python"));
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/keys/round_trips.py"));
    script.args([&group.program, &module(), &group.path("")]).args([PIN, &port.to_string()]);
    script.env("XDG_CACHE_HOME", group.path("cache"));
    let output = finish_within(script, Duration::from_secs(600)).expect("ends");
    output.assert_success();
}
