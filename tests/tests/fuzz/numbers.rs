//! Mechanisms, parameters and lengths from applications, executed by an embedded token in this process.
//! Whatever the values are, the token must not crash (which would end this program), must respond soon, and
//! must not allocate memory according to a number.

use crate::run::{ANSWER_MAX, measure_time, runners};
use crate::samples::GENERATION;
use cryptoki_sys::{
    CKK_AES, CKK_GENERIC_SECRET, CKM_HASH_ML_DSA, CKM_HASH_ML_DSA_SHA256, CKM_HASH_SLH_DSA, CKM_HKDF_DATA,
    CKM_ML_DSA, CKM_ML_KEM,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Curve, EnvelopeContent, GroupId,
    KeyAlgorithm, Mechanism, MlDsa, MlKem, ObjectClass, Parameters, Residency, SessionObjectId, SlhDsa,
    UseKind, usages_of,
};
use keyraft_token::{
    ModuleSource, Pin, SlotChoice, Token, TokenConfig, TransferMode, UsedKey, WrappedNewKey, initialize,
};
use proptest::prelude::*;
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Runtime;

/// The address space that this process may allocate meanwhile, bytes. Other tests and their threads need a
/// part of it.
const MEMORY_MAX_BYTES: u64 = 8 * 1024 * 1024 * 1024;
/// Calls of the token.
const CALLS: u32 = 2048;
const KINDS: [KeyAlgorithm; 9] = [
    KeyAlgorithm::Aes { bits: 256 },
    KeyAlgorithm::GenericSecret { bytes: 32 },
    KeyAlgorithm::Ec(Curve::P256),
    KeyAlgorithm::Ed25519,
    KeyAlgorithm::Rsa { bits: 2048 },
    KeyAlgorithm::Rsa { bits: 1024 },
    KeyAlgorithm::MlDsa(MlDsa::MlDsa44),
    KeyAlgorithm::MlKem(MlKem::MlKem512),
    KeyAlgorithm::SlhDsa(SlhDsa::Sha2_128f),
];

/// A call to the token.
#[derive(Clone, Debug)]
enum Call {
    Use(UseKind, Vec<u8>),
    Wrap(usize),
    Unwrap(Vec<u8>, u64),
    Derive(u64, Option<u64>, bool),
    /// A decapsulation of this ciphertext, or an encapsulation.
    Encapsulation(Option<Vec<u8>>, u64),
}

fn number() -> impl Strategy<Value = u64> {
    let near = |power: u32| (0u64..3).prop_map(move |less| (1u64 << power).wrapping_sub(less));
    prop_oneof![3 => 0u64..70, 1 => any::<u64>(), 1 => Just(u64::MAX), 1 => (8u32..64).prop_flat_map(near)]
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        Just(Vec::new()),
        proptest::collection::vec(any::<u8>(), 1..140),
        (any::<u8>(), prop_oneof![Just(8usize), Just(12), Just(16), Just(32), Just(65)])
            .prop_map(|(byte, length)| vec![byte; length]),
    ]
}

/// A signature or a ciphertext, which may have the length for one of the post-quantum keys.
fn output() -> impl Strategy<Value = Vec<u8>> {
    let lengths: Vec<usize> =
        KINDS.iter().filter_map(|kind| Some(kind.parameter_set()?.output_bytes)).collect();
    prop_oneof![
        bytes(),
        (any::<u8>(), proptest::sample::select(lengths)).prop_map(|(byte, length)| vec![byte; length])
    ]
}

fn hash() -> impl Strategy<Value = u64> {
    prop_oneof![3 => Just(0x250u64), 1 => Just(0x270), 1 => number()]
}

fn parameters(point: Vec<u8>) -> impl Strategy<Value = Parameters> {
    let public = prop_oneof![3 => Just(point), 1 => bytes()];
    prop_oneof![
        Just(Parameters::None),
        bytes().prop_map(Parameters::Bytes),
        number().prop_map(Parameters::Number),
        bytes().prop_map(Parameters::StringData),
        (hash(), 0u64..11, number()).prop_map(|(hash, mgf, salt_bytes)| Parameters::Pss {
            hash,
            mgf,
            salt_bytes
        }),
        (hash(), 0u64..11, bytes()).prop_map(|(hash, mgf, label)| Parameters::Oaep { hash, mgf, label }),
        (bytes(), bytes(), number()).prop_map(|(iv, aad, tag_bits)| Parameters::Gcm { iv, aad, tag_bits }),
        (number(), bytes(), bytes(), number()).prop_map(|(data_bytes, nonce, aad, mac_bytes)| {
            Parameters::Ccm { data_bytes, nonce, aad, mac_bytes }
        }),
        (number(), any::<[u8; 16]>())
            .prop_map(|(counter_bits, block)| Parameters::Ctr { counter_bits, block }),
        (0u64..30, bytes(), public).prop_map(|(kdf, shared, public)| Parameters::Ecdh {
            kdf,
            shared,
            public
        }),
        (any::<bool>(), bytes()).prop_map(|(prehash, context)| Parameters::Eddsa { prehash, context }),
        (number(), bytes()).prop_map(|(hedge, context)| Parameters::SignContext { hedge, context }),
        (number(), bytes(), hash()).prop_map(|(hedge, context, hash)| Parameters::HashSignContext {
            hedge,
            context,
            hash
        }),
        (any::<[bool; 2]>(), hash(), proptest::option::of(bytes()), bytes()).prop_map(
            |([extract, expand], hash, salt, info)| Parameters::Hkdf { extract, expand, hash, salt, info }
        ),
        (any::<[u8; 16]>(), bytes()).prop_map(|(iv, data)| Parameters::CbcEncryptData { iv, data }),
        (number(), hash(), bytes()).prop_map(|(aes_bits, hash, label)| Parameters::RsaAesWrap {
            aes_bits,
            hash,
            mgf: 2,
            label
        }),
    ]
}

/// Mechanisms with parameters that are valid except for some numbers, and the index of a suitable key in
/// [`keys`].
fn valid_except_numbers(point: Vec<u8>) -> impl Strategy<Value = (usize, Mechanism)> {
    const AES: usize = 0;
    const SECRET: usize = 1;
    const EC: usize = 3;
    const RSA: usize = 7;
    /// The public and private keys of both RSA pairs.
    const EVERY_RSA: std::ops::Range<usize> = 6..10;
    const ML_DSA_PAIR: std::ops::Range<usize> = 10..12;
    const ML_KEM_PAIR: std::ops::Range<usize> = 12..14;
    const SLH_DSA_PAIR: std::ops::Range<usize> = 14..16;
    let with = |key, number, parameters| (key, Mechanism { number, parameters });
    let (iv, block) = (vec![7; 12], any::<[u8; 16]>);
    let salt = || proptest::option::of(Just(b"salt".to_vec()));
    let tag = prop_oneof![Just(128u64), Just(64), number()];
    let tag_bytes = prop_oneof![Just(16u64), Just(4), number()];
    prop_oneof![
        4 => (1u64..23, bytes()).prop_map(move |(kdf, shared)| {
            let shared = if kdf == 1 { Vec::new() } else { shared };
            with(EC, 0x1050, Parameters::Ecdh { kdf, shared, public: point.clone() })
        }),
        4 => (any::<[bool; 2]>(), hash(), salt(), bytes(), prop_oneof![Just(0x402A), Just(CKM_HKDF_DATA)]).prop_map(
            move |([extract, expand], hash, salt, info, number)| {
                with(SECRET, number, Parameters::Hkdf { extract, expand, hash, salt, info })
            }
        ),
        2 => (EVERY_RSA, hash(), 1u64..10, bytes())
            .prop_map(move |(key, hash, mgf, label)| with(key, 0x9, Parameters::Oaep { hash, mgf, label })),
        2 => (prop_oneof![Just(16u64), Just(32), number()], 7usize..14, bytes(), tag_bytes).prop_map(
            move |(data_bytes, nonce, aad, mac_bytes)| {
                with(AES, 0x1088, Parameters::Ccm { data_bytes, nonce: vec![3; nonce], aad, mac_bytes })
            }
        ),
        1 => (1usize..5, block()).prop_map(move |(blocks, iv)| {
            with(AES, 0x1105, Parameters::CbcEncryptData { iv, data: vec![5; 16 * blocks] })
        }),
        // CBC, CBC-PAD, CTS, OFB, CFB
        2 => (proptest::sample::select(vec![0x1082u64, 0x1085, 0x1089, 0x2104, 0x2106, 0x2107, 0x2108]), block())
            .prop_map(move |(number, iv)| with(AES, number, Parameters::Bytes(iv.to_vec()))),
        2 => (0x2109u64..0x210D, proptest::option::of(prop_oneof![Just(4usize), Just(8)])).prop_map(
            move |(number, iv)| {
                let parameters = iv.map_or(Parameters::None, |length| Parameters::Bytes(vec![6; length]));
                with(AES, number, parameters)
            }
        ),
        1 => (1usize..5).prop_map(move |blocks| with(AES, 0x1104, Parameters::StringData(vec![5; 16 * blocks]))),
        1 => Just(with(SECRET, 0x393, Parameters::None)),
        1 => (bytes(), tag)
            .prop_map(move |(aad, tag_bits)| with(AES, 0x1087, Parameters::Gcm { iv: iv.clone(), aad, tag_bits })),
        1 => (number(), block())
            .prop_map(move |(counter_bits, block)| with(AES, 0x1086, Parameters::Ctr { counter_bits, block })),
        1 => number().prop_map(move |bytes| with(SECRET, 0x252, Parameters::Number(bytes))),
        1 => (hash(), number())
            .prop_map(move |(hash, salt_bytes)| with(RSA, 0x43, Parameters::Pss { hash, mgf: 2, salt_bytes })),
        2 => (ML_DSA_PAIR, prop_oneof![Just(CKM_ML_DSA), Just(CKM_HASH_ML_DSA_SHA256)], 0u64..4, bytes())
            .prop_map(move |(key, number, hedge, context)| with(key, number, Parameters::SignContext { hedge, context })),
        1 => (ML_DSA_PAIR, 0u64..4, bytes(), hash()).prop_map(move |(key, hedge, context, hash)| {
            with(key, CKM_HASH_ML_DSA, Parameters::HashSignContext { hedge, context, hash })
        }),
        1 => (SLH_DSA_PAIR, 0u64..4, bytes(), hash()).prop_map(move |(key, hedge, context, hash)| {
            with(key, CKM_HASH_SLH_DSA, Parameters::HashSignContext { hedge, context, hash })
        }),
        2 => ML_KEM_PAIR.prop_map(move |key| with(key, CKM_ML_KEM, Parameters::None)),
    ]
}

fn call() -> impl Strategy<Value = Call> {
    let kind = prop_oneof![
        Just(UseKind::Sign),
        output().prop_map(UseKind::Verify),
        Just(UseKind::Encrypt),
        Just(UseKind::Decrypt),
        Just(UseKind::SignRecover),
        Just(UseKind::VerifyRecover),
    ];
    let key_type = prop_oneof![3 => Just(CKK_GENERIC_SECRET), 2 => Just(CKK_AES), 1 => number()];
    prop_oneof![
        2 => (kind, bytes()).prop_map(|(kind, data)| Call::Use(kind, data)),
        1 => (0..KINDS.len()).prop_map(Call::Wrap),
        1 => (bytes(), key_type.clone()).prop_map(|(wrapped, key_type)| Call::Unwrap(wrapped, key_type)),
        1 => (proptest::option::of(output()), key_type.clone())
            .prop_map(|(ciphertext, key_type)| Call::Encapsulation(ciphertext, key_type)),
        4 => (key_type, proptest::option::of(number()), any::<bool>())
            .prop_map(|(key_type, length, sensitive)| Call::Derive(key_type, length, sensitive)),
    ]
}

/// Keys of all types as session objects, and the public keys of pairs.
async fn keys(token: &Token) -> Vec<UsedKey> {
    let mut keys = Vec::new();
    let in_memory = token.profile().supported_in_memory.clone();
    let transfer = TransferMode { generation: GENERATION, in_memory, cloning: None, locked: None };
    for (number, algorithm) in (0u8..).zip(KINDS) {
        let class = algorithm.resident_class();
        let all_usages = |class| usages_of(class, algorithm.key_type()).map(|usage| (usage, V::Bool(true)));
        let mut attributes: Attributes = all_usages(class).collect();
        attributes.extend([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(true))]);
        let new_key = token.generate_and_wrap(transfer.clone(), algorithm, &attributes).await.expect("a key");
        let WrappedNewKey { wrapped, public_attributes } = new_key;
        if algorithm.is_pair() {
            let usages = all_usages(ObjectClass::PublicKey);
            let public_key_attributes = public_attributes.clone().into_iter().chain(usages).collect();
            let (class, algorithm) = (ObjectClass::PublicKey, Some(algorithm));
            keys.push(UsedKey::Public(Arc::new(AttributeRecord {
                class,
                algorithm,
                attributes: public_key_attributes,
            })));
        }
        attributes.extend(public_attributes);
        let record = AttributeRecord { class, algorithm: Some(algorithm), attributes };
        let content = Some((GENERATION, Arc::new(EnvelopeContent { record, wrapped })));
        keys.push(UsedKey::Session { name: SessionObjectId([number; 16]), content });
    }
    keys
}

/// Executes a call. True if it succeeded.
async fn execute(token: &Token, keys: &[UsedKey], key: &UsedKey, mechanism: &Mechanism, call: &Call) -> bool {
    let key = key.clone();
    match call {
        Call::Use(kind, data) => token.operate(key, kind, mechanism, data).await.is_ok(),
        Call::Wrap(other) => token.wrap_key(mechanism, key, keys[*other].clone()).await.is_ok(),
        Call::Unwrap(wrapped, key_type) => {
            let (class, attributes) = (ObjectClass::SecretKey, Attributes::new());
            let unwrapped =
                token.unwrap_and_rewrap(GENERATION, mechanism, key, wrapped, class, *key_type, &attributes);
            unwrapped.await.is_ok()
        }
        Call::Encapsulation(ciphertext, key_type) => {
            let (ciphertext, attributes) = (ciphertext.clone(), Attributes::new());
            token
                .encapsulate_or_decapsulate(GENERATION, mechanism, key, ciphertext, *key_type, &attributes)
                .await
                .is_ok()
        }
        Call::Derive(_, length, _) if mechanism.number == CKM_HKDF_DATA => {
            token.derive_data(mechanism, key, *length).await.is_ok()
        }
        Call::Derive(key_type, length, sensitive) => {
            let attributes =
                [(A::SENSITIVE, V::Bool(*sensitive)), (A::EXTRACTABLE, V::Bool(!sensitive))].into();
            token.derive_and_wrap(GENERATION, mechanism, key, *key_type, *length, &attributes).await.is_ok()
        }
    }
}

fn open(dir: &Path) -> Token {
    let source = ModuleSource::Embedded { dir: dir.join("token") };
    let pin = || Pin::new("user-pin-1".into());
    initialize(&source, "numbers", &pin(), &pin()).expect("a token is created");
    let residency = Some(Residency::Session);
    let config = TokenConfig {
        source,
        slot: SlotChoice::Only,
        pin: Some(pin()),
        residency,
        fips: None,
        settings: Default::default(),
    };
    let token = Token::open(config).expect("the token opens");
    token.set_group(GroupId([1; 8]));
    token
}

/// The maximum address space of this process, bytes.
fn address_space() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("reads");
    let line = status.lines().find_map(|line| line.strip_prefix("VmPeak:")).expect("there is VmPeak");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
}

#[test]
fn token_survives_any_mechanism_and_parameters() {
    let dir = tempfile::tempdir().expect("a folder");
    let runtime = Runtime::new().expect("a runtime");
    let token = open(dir.path());
    runtime.block_on(token.create_smk(GENERATION, None)).expect("an SMK");
    let keys = runtime.block_on(keys(&token));
    let UsedKey::Public(ec) = &keys[2] else { panic!("no public EC key") };
    // Without the two bytes of the DER header.
    let point = ec.bytes(A::EC_POINT)[2..].to_vec();
    let supported: Vec<u64> = token.profile().mechanisms.iter().map(|info| info.number).collect();
    assert!(supported.iter().any(|number| *number > 0x8000_0000), "the token has mechanisms of its vendor");
    let any_mechanism =
        (prop_oneof![9 => proptest::sample::select(supported), 1 => number()], parameters(point.clone()))
            .prop_map(|(number, parameters)| Mechanism { number, parameters });
    let mechanisms = prop_oneof![2 => valid_except_numbers(point), 1 => (0..keys.len(), any_mechanism)];
    let calls = (mechanisms, call());
    let before = address_space();
    let (mut call_count, accepted) = (0, std::cell::Cell::new(0));
    for mut runner in runners(CALLS) {
        let result = runner.run(&calls, |((key, mechanism), call)| {
            let (succeeded, elapsed) =
                measure_time(|| runtime.block_on(execute(&token, &keys, &keys[key], &mechanism, &call)));
            accepted.set(accepted.get() + u32::from(succeeded));
            prop_assert!(elapsed <= ANSWER_MAX, "the call took {elapsed:?}");
            let allocated = address_space().saturating_sub(before);
            prop_assert!(allocated <= MEMORY_MAX_BYTES, "{allocated} bytes were allocated");
            Ok(())
        });
        result.unwrap_or_else(|failure| panic!("{failure}"));
        call_count += CALLS;
    }
    println!("{call_count} calls, {} of them succeeded", accepted.get());
    assert!(accepted.get() > 0, "every call was refused, so nothing was tested");
    runtime.block_on(token.check_health()).expect("the token is healthy");
    runtime.block_on(token.close());
}
