//! Keys from applications and tokens: DER, templates, tickets, encrypted objects, and names of objects in a
//! token.

use crate::run::fuzz;
use crate::samples::{GENERATION, bytes, content, mechanisms, reads, secret, template, ticket};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa;
use aws_lc_rs::signature::{ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use cryptoki_sys::{CKK_ML_KEM, CKP_ML_KEM_512};
use keyraft_core::codec;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ClonedKey, CloningKey,
    EnvelopeContent, GroupId, KeyAlgorithm, Mechanism, ObjectClass, ParameterSet, PartitionId,
    SessionObjectId,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_custody::envelope::{EnvelopeKey, seal_bytes};
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::fuzz_api;
use keyraft_engine::virtual_slot::template::{ImportedObject, Provenance};
use keyraft_engine::virtual_slot::{pin, sealed, template as plans, ticket as tickets, visible};
use keyraft_policy::ObjectFlags;
use keyraft_protocol::{Role, Sealed, Ticket};
use keyraft_state::Pin;
use zeroize::Zeroizing;

/// The SubjectPublicKeyInfo and PKCS#8 of one key of each type.
fn pairs() -> [(Vec<u8>, Zeroizing<Vec<u8>>); 3] {
    let rsa = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).expect("a pair");
    let ec = EcdsaKeyPair::generate(&ECDSA_P384_SHA384_FIXED_SIGNING).expect("a pair");
    let ed = Ed25519KeyPair::generate().expect("a pair");
    let spki = |der: PublicKeyX509Der<'_>| der.as_ref().to_vec();
    let pkcs8 = |der: Pkcs8V1Der<'_>| Zeroizing::new(der.as_ref().to_vec());
    [
        (spki(rsa.public_key().as_der().expect("DER")), pkcs8(rsa.as_der().expect("DER"))),
        (
            spki(ec.public_key().as_der().expect("DER")),
            Zeroizing::new(ec.to_pkcs8v1().expect("DER").as_ref().to_vec()),
        ),
        (
            spki(ed.public_key().as_der().expect("DER")),
            Zeroizing::new(ed.to_pkcs8v1().expect("DER").as_ref().to_vec()),
        ),
    ]
}

/// One parameter set of each post-quantum type.
fn post_quantum_types() -> [(KeyAlgorithm, ParameterSet); 3] {
    ["ml-dsa:44", "ml-kem:512", "slh-dsa:sha2-128s"].map(|name| {
        let algorithm: KeyAlgorithm = name.parse().expect("is a key type");
        (algorithm, algorithm.parameter_set().expect("has one"))
    })
}

fn post_quantum_spki(algorithm: KeyAlgorithm, set: ParameterSet) -> Vec<u8> {
    PublicKey::from_value(algorithm, &vec![1; set.public_bytes]).expect("is valid").spki().to_vec()
}

#[test]
fn public_keys_in_der() {
    let post_quantum = post_quantum_types().map(|(algorithm, set)| post_quantum_spki(algorithm, set));
    let seeds = pairs().into_iter().map(|(public, _)| public).chain(post_quantum).collect();
    fuzz(seeds, fuzz_api::public_key);
}

#[test]
fn private_keys_in_der() {
    let mut seeds: Vec<_> = pairs().into_iter().map(|(_, private)| private.to_vec()).collect();
    for (algorithm, set) in post_quantum_types() {
        let (seed, value) = (vec![1; set.seed_bytes.unwrap_or(0)], vec![2; set.private_bytes]);
        // SLH-DSA has no seed, so it has only one of these forms.
        let forms = [(&seed[..], &[][..]), (&[][..], &value[..]), (&seed[..], &value[..])];
        let keys =
            forms.into_iter().filter_map(|(seed, value)| PrivateKey::post_quantum(algorithm, seed, value));
        seeds.extend(keys.map(|key| key.pkcs8().expect("DER").to_vec()));
    }
    fuzz(seeds, fuzz_api::private_key);
}

#[test]
fn cloned_keys() {
    let ephemeral = CloningKey([[1; 32]; 2]);
    let object_keys = [(ephemeral, vec![2; 40])].into();
    let key = ClonedKey { wrapped: vec![3; 40], ephemeral, object_keys, recovery: vec![vec![4; 256]] };
    fuzz(vec![bytes(&key)], |bytes| ClonedKey::decode(bytes).is_ok());
}

#[test]
fn token_object_tags() {
    let names = ["kr1:0102030405060708:77.2.3", "kr1:0102030405060708:smk.1", "kr1:transport", "kr1:canary"];
    fuzz(names.map(|name| name.as_bytes().to_vec()).into(), fuzz_api::tag);
}

/// The curve of these tests in CKA_EC_PARAMS.
const P384: [u8; 7] = [6, 5, 0x2B, 0x81, 4, 0, 0x22];

/// Templates for all types of objects that applications import.
fn import_templates() -> Vec<Attributes> {
    let [(rsa, private_rsa), (ec, _), (ed, _)] = pairs();
    let template = |class: ObjectClass, key_type: u64, attributes: Vec<(A, V)>| {
        let named = [(A::CLASS, V::Number(class.number())), (A::KEY_TYPE, V::Number(key_type))];
        named.into_iter().chain(attributes).collect::<Attributes>()
    };
    let bytes = |bytes: &[u8]| V::Bytes(bytes.to_vec());
    // The last 97 bytes of a P-384 SubjectPublicKeyInfo are the point.
    let point = &ec[ec.len() - 97..];
    let private_rsa = PrivateKey::parse(&private_rsa).expect("is PKCS#8");
    let private_rsa = private_rsa.attributes().map(|(part, value)| (part, bytes(value))).collect();
    let modulus = vec![(A::MODULUS, bytes(&[0xC1; 256])), (A::PUBLIC_EXPONENT, bytes(&[1, 0, 1]))];
    let curve = |attributes| vec![(A::EC_PARAMS, bytes(&P384)), attributes];
    let named_ed = vec![(A::EC_PARAMS, bytes(b"\x13\x0Cedwards25519")), (A::VALUE, bytes(&[3; 32]))];
    let mut templates = vec![
        template(
            ObjectClass::SecretKey,
            0x1F,
            vec![(A::VALUE, bytes(&[1; 32])), (A::VALUE_LEN, V::Number(32))],
        ),
        template(ObjectClass::PublicKey, 0x00, vec![(A::PUBLIC_KEY_INFO, bytes(&rsa))]),
        template(ObjectClass::PublicKey, 0x40, vec![(A::PUBLIC_KEY_INFO, bytes(&ed))]),
        template(ObjectClass::PublicKey, 0x00, modulus),
        template(ObjectClass::PublicKey, 0x03, curve((A::EC_POINT, bytes(point)))),
        template(ObjectClass::PrivateKey, 0x00, private_rsa),
        template(ObjectClass::PrivateKey, 0x03, curve((A::VALUE, bytes(&[1; 48])))),
        template(ObjectClass::PrivateKey, 0x40, named_ed),
    ];
    for (algorithm, set) in post_quantum_types() {
        let value = |length: usize| (A::VALUE, bytes(&vec![1; length]));
        let public =
            [value(set.public_bytes), (A::PUBLIC_KEY_INFO, bytes(&post_quantum_spki(algorithm, set)))];
        let seed = set.seed_bytes.map(|length| (A::SEED, bytes(&vec![1; length])));
        let private = seed.into_iter().chain([value(set.private_bytes)]);
        let public = public.into_iter().map(|part| (ObjectClass::PublicKey, part));
        for (class, part) in public.chain(private.map(|part| (ObjectClass::PrivateKey, part))) {
            let attributes = vec![part, (A::PARAMETER_SET, V::Number(set.number))];
            templates.push(template(class, algorithm.key_type(), attributes));
        }
    }
    let required = V::Template([(A::SENSITIVE, V::Bool(true))].into());
    let restricted = vec![
        (A::PARAMETER_SET, V::Number(CKP_ML_KEM_512)),
        (A::SEED, bytes(&[1; 64])),
        (A::DECAPSULATE, V::Bool(true)),
        (A::DECAPSULATE_TEMPLATE, required),
    ];
    templates.push(template(ObjectClass::PrivateKey, CKK_ML_KEM, restricted));
    templates
}

/// True if one of the functions that create objects accepts the template.
fn is_accepted(template: &Attributes) -> bool {
    let record = match plans::create(template) {
        Ok(ImportedObject::Plain(record)) => Some(record),
        Ok(ImportedObject::Key(plan, _)) => {
            Some(plans::key_record(plan, &Attributes::new(), Provenance::Imported))
        }
        Err(_) => None,
    };
    if let Some(record) = &record {
        let _ = plans::copy(record, template, Some(Role::User));
        let _ = plans::change(record, template, Some(Role::User));
        let _ = (visible(record), ObjectFlags::of(record));
    }
    let generated = KeyAlgorithm::supported().map(KeyAlgorithm::generator).any(|mechanism| {
        plans::generate(mechanism, template).is_ok()
            | plans::generate_pair(mechanism, template, template).is_ok()
    });
    let unwrapped = plans::unwrap_or_derive_template(template, Some(&V::Template(template.clone())), None);
    record.is_some() | generated | unwrapped.is_ok()
}

#[test]
fn application_templates() {
    let generation =
        post_quantum_types().map(|(_, set)| Attributes::from([(A::PARAMETER_SET, V::Number(set.number))]));
    fuzz(import_templates().iter().chain(&generation).map(bytes).collect(), |bytes| {
        codec::decode::<Attributes>(bytes, FRAME_MAX_BYTES).is_ok_and(|template| is_accepted(&template))
    });
}

#[test]
fn application_mechanisms() {
    fuzz(mechanisms().iter().map(bytes).collect(), reads::<Mechanism>);
}

fn keys() -> EnvelopeKeys {
    let keys = EnvelopeKeys::default();
    keys.insert(GENERATION, EnvelopeKey::from_bytes([4; 32]));
    keys
}

#[test]
fn login_tickets() {
    let keys = keys();
    let verifier = pin::PinVerifier::new(&secret(b"1234"), [7; 16]).expect("hashes");
    let key = verifier.derive_key(&secret(b"1234")).expect("hashes");
    let mark = ticket().pin.expect("has a proof").mark;
    let valid =
        tickets::with_proof(&keys, PartitionId::DEFAULT, ticket(), mark, &verifier, &key).expect("creates");
    let hash = verifier.seal(
        (GENERATION, &keys.get(GENERATION).expect("a key")),
        (PartitionId::DEFAULT, Role::User),
        [1; 12],
    );
    let current = Pin { hash: Some(hash.expect("encrypts")), version: mark.version, by: None };
    let proved = tickets::ProvedTickets::default();
    let without_mac =
        |t: &Ticket| (t.client, t.who.clone(), t.role, t.pin.map(|pin| (pin.mark, pin.masked_key)));
    fuzz(vec![bytes(&valid)], |bytes| {
        let Ok(ticket) = codec::decode::<Ticket>(bytes, FRAME_MAX_BYTES) else { return false };
        let accepts = |pin: &Pin| {
            tickets::check(
                &proved,
                &keys,
                None,
                mark.epoch,
                (PartitionId::DEFAULT, pin),
                &ticket,
                &ticket.who,
            )
            .is_ok()
        };
        assert_eq!(accepts(&current), without_mac(&ticket) == without_mac(&valid), "by its proof");
        assert_eq!(accepts(&Pin::default()), ticket == valid, "by its MAC");
        reads::<Ticket>(bytes)
    });
}

#[test]
fn pin_hashes() {
    let verifier = pin::PinVerifier::new(&secret(b"1234"), [7; 16]).expect("hashes");
    fuzz(vec![bytes(&verifier)], fuzz_api::pin_hash);
}

#[test]
fn envelope_contents() {
    fuzz(vec![bytes(&content())], reads::<EnvelopeContent>);
}

/// The envelope can be decrypted, but its content is invalid.
#[test]
fn decrypted_session_objects() {
    let (keys, group, name) = (keys(), GroupId([1; 8]), SessionObjectId([2; 16]));
    let context = [&b"keyraft session object"[..], &group.0, &name.0].concat();
    let contents = import_templates().into_iter().map(|attributes| EnvelopeContent {
        record: AttributeRecord { class: ObjectClass::PrivateKey, algorithm: None, attributes },
        wrapped: None,
    });
    let seeds = contents.chain([content()]).map(|content| bytes(&content)).collect();
    fuzz(seeds, |plaintext| {
        let (generation, key) = keys.current().expect("there is a key");
        let Ok(envelope) = seal_bytes(&key, &context, plaintext, [3; 12]) else { return false };
        let decrypted = sealed::open(&keys, group, name, &Sealed { generation, envelope });
        let Ok(content) = decrypted else { return false };
        let _ = (visible(&content.record), ObjectFlags::of(&content.record));
        let _ = plans::copy(&content.record, &template(), None);
        true
    });
}

#[test]
fn ciphertexts_of_key_rings() {
    fuzz(vec![[&b"KRC\x01"[..], &[7; 48]].concat()], |bytes| keyraft::KeyVersion::of(bytes).is_ok());
}

#[test]
fn texts_and_settings_of_key_rings() {
    use keyraft_client::objects::rings::Versioned;
    use keyraft_core::domain::{RingChange, RingRecord, RingSettings, RingVersion};
    fuzz(vec![b"vault:v12:AQIDBA==".to_vec()], |text| {
        let Ok(parsed) = Versioned::parse(text) else { return false };
        assert_eq!(Versioned::parse(parsed.to_string().as_bytes()), Ok(parsed));
        true
    });
    fuzz(vec![b"key-ring/r/v3-5f0c9a1e7b2d4c68/hmac".to_vec()], |label| {
        let names = [(A::LABEL, V::Bytes(label.into())), (A::ID, V::Bytes(b"key-ring/r".into()))];
        RingVersion::named_by(&names.into()).is_some()
    });

    // These bytes are stored with keys, and sent between releases.
    let settings = RingSettings {
        rotation_seconds: 3600,
        min_decryption_version: 2,
        publishes_jwks: true,
        ..Default::default()
    };
    let record = RingRecord {
        identity: Some(6),
        created: Some(keyraft_core::clock::UnixMillis(7)),
        announced: Some(keyraft_core::clock::UnixMillis(8)),
        revision: 5,
        settings,
        is_transferred: true,
    };
    let change =
        RingChange { min_encryption_version: Some(3), has_hmac_keys: Some(true), ..Default::default() };
    assert_eq!(
        bytes(&record),
        [codec::FORMAT_VERSION, 1, 6, 1, 7, 1, 8, 5, 251, 0x10, 0x0e, 2, 0, 0, 1, 0, 1]
    );
    assert_eq!(bytes(&change), [codec::FORMAT_VERSION, 0, 0, 1, 3, 0, 0, 1, 1]);
    fuzz(vec![bytes(&record)], |value| RingRecord::of(&[(A::RING, V::Bytes(value.into()))].into()).is_some());
    fuzz(vec![bytes(&change)], |value| {
        let change = RingChange::of(&[(A::RING_CHANGE, V::Bytes(value.into()))].into());
        change.map(|change| (change.to_string(), change.apply(settings, KeyAlgorithm::Ed25519, 3))).is_some()
    });
}
