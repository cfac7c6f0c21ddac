//! Details of PKCS#11 that programs depend on. See edge_cases.rs.

use crate::edge_cases::{Outcome, Step, TestContext, expect_equal, expect_error};
use crate::raw::{AttributeTemplate, Hkdf, OperationKind, Parameter, Value};
use cryptoki_sys::*;
use data_encoding::HEXLOWER;

/// Tests that need a logged-in user.
pub const STEPS: &[Step] = &[
    ("C_SessionCancel ends the operations of its flags", cancels),
    ("each flag of C_SessionCancel ends only its own operation", cancels_each),
    ("a mechanism without a parameter ignores pParameter", ignored_parameters),
    ("CKM_HKDF_DATA returns the output of RFC 5869", hkdf_data),
    ("CKM_HKDF_DATA respects the restrictions of the base key", hkdf_limits),
    ("a TLS 1.3 key schedule", tls_schedule),
    ("HMACs of a chosen length, including SHA-3 and SHA-512/t", short_hmacs),
    ("CKM_RSA_X_509 takes data shorter than the modulus", raw_rsa),
    ("a key that is not sensitive is readable", readable_keys),
    ("EdDSA with empty parameters equals EdDSA without parameters", eddsa),
    ("unusable public keys are refused", unusable_public_keys),
    ("copies and session objects are checked like other objects", session_data),
];

const SECRET: AttributeTemplate<'static> = (CKA_CLASS, Value::Number(CKO_SECRET_KEY));
const GENERIC: AttributeTemplate<'static> = (CKA_KEY_TYPE, Value::Number(CKK_GENERIC_SECRET));
const DERIVES: AttributeTemplate<'static> = (CKA_DERIVE, Value::Flag(true));
const OPEN: AttributeTemplate<'static> = (CKA_SENSITIVE, Value::Flag(false));
const DATA: AttributeTemplate<'static> = (CKA_CLASS, Value::Number(CKO_DATA));
const NO_PARAMETER: Parameter = Parameter::None;
const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];

fn length(bytes: CK_ULONG) -> AttributeTemplate<'static> {
    (CKA_VALUE_LEN, Value::Number(bytes))
}

/// A secret key with this value for derivations, with additional attributes.
fn secret(
    at: &TestContext<'_>,
    value: &[u8],
    more: &[AttributeTemplate<'_>],
) -> Result<CK_OBJECT_HANDLE, String> {
    let attributes = [SECRET, GENERIC, (CKA_VALUE, Value::Bytes(value))];
    Ok(at.module.create(at.session, &[&attributes, more].concat())?)
}

/// CKA_VALUE, or the error.
fn value(at: &TestContext<'_>, object: CK_OBJECT_HANDLE) -> Result<Vec<u8>, CK_RV> {
    let (code, mut got) = at.module.attributes(at.session, object, &[(CKA_VALUE, 256)]);
    let (length, mut bytes) = got.remove(0);
    bytes.truncate(length as usize);
    if code == CKR_OK { Ok(bytes) } else { Err(code) }
}

/// Only the flag of an operation cancels it.
fn cancels(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let (aes, ec) = (module.aes(session, false, "cancel")?, module.ec(session, false, "cancel")?);
    let mut buffer = [0; 64];
    let all = CKF_ENCRYPT
        | CKF_DECRYPT
        | CKF_DIGEST
        | CKF_SIGN
        | CKF_SIGN_RECOVER
        | CKF_VERIFY
        | CKF_VERIFY_RECOVER
        | CKF_FIND_OBJECTS
        | CKF_MESSAGE_ENCRYPT
        | CKF_MESSAGE_SIGN;
    module.cancel(session, 0)?;
    module.cancel(session, all)?;
    let not_initialized = CKR_OPERATION_NOT_INITIALIZED;

    module.encrypt_init(session, aes)?;
    module.digest_init(session)?;
    module.cancel(session, all & !CKF_ENCRYPT & !CKF_DIGEST)?;
    expect_equal(
        module.encrypt_into(session, false, Some(&mut buffer)).0,
        CKR_OK,
        "an encryption, others cancelled",
    )?;
    expect_equal(module.digest_into(session, Some(&mut buffer)).0, CKR_OK, "a digest, others cancelled")?;
    module.encrypt_init(session, aes)?;
    module.digest_init(session)?;
    module.cancel(session, CKF_ENCRYPT)?;
    expect_equal(
        module.encrypt_into(session, false, Some(&mut buffer)).0,
        not_initialized,
        "an encryption, cancelled",
    )?;
    expect_equal(
        module.digest_into(session, Some(&mut buffer)).0,
        CKR_OK,
        "a digest, while an encryption is cancelled",
    )?;

    module.sign_init(session, ec)?;
    module.cancel(session, all & !CKF_SIGN)?;
    expect_equal(module.sign_into(session, Some(&mut buffer)).0, CKR_OK, "a signature, others cancelled")?;
    module.sign_init(session, ec)?;
    module.cancel(session, CKF_SIGN)?;
    expect_equal(module.sign_into(session, Some(&mut buffer)).0, not_initialized, "a signature, cancelled")
}

/// An operation is active as long as another one of its kind cannot be started.
fn cancels_each(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let public = [(CKA_EC_PARAMS, Value::Bytes(P256)), (CKA_VERIFY, Value::Flag(true))];
    let private = [(CKA_SIGN, Value::Flag(true))];
    let pair = module.generate_pair(session, (CKM_EC_KEY_PAIR_GEN, NO_PARAMETER), &public, &private)?;
    let aes = module.aes(session, false, "cancel each")?;
    let flags = [
        (CKF_ENCRYPT, aes),
        (CKF_DECRYPT, aes),
        (CKF_DIGEST, 0),
        (CKF_SIGN, pair.1),
        (CKF_VERIFY, pair.0),
        (CKF_FIND_OBJECTS, 0),
        (CKF_MESSAGE_ENCRYPT, aes),
        (CKF_MESSAGE_DECRYPT, aes),
    ];
    let all = flags.iter().fold(0, |all, (flag, _)| all | flag);
    for (flag, key) in flags {
        module.begin_operation(session, flag, key)?;
        module.cancel(session, all & !flag)?;
        expect_error(
            module.begin_operation(session, flag, key),
            CKR_OPERATION_ACTIVE,
            &format!("{flag:#x}, others cancelled"),
        )?;
        module.cancel(session, flag)?;
        module.begin_operation(session, flag, key)?;
        module.cancel(session, flag)?;
    }
    Ok(())
}

/// PowerDNS 4.7 does not initialise the parameter of CKM_SHA_1.
fn ignored_parameters(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let (aes, ec) = (module.aes(session, false, "ignored")?, module.ec(session, false, "ignored")?);
    let mac = secret(at, &[7; 32], &[])?;
    for (kind, mechanism, key, bytes) in [
        (OperationKind::Digest, CKM_SHA_1, 0, 20),
        (OperationKind::Digest, CKM_SHA256, 0, 32),
        (OperationKind::Sign, CKM_ECDSA, ec, 64),
        (OperationKind::Sign, CKM_ECDSA_SHA256, ec, 64),
        (OperationKind::Sign, CKM_SHA256_HMAC, mac, 32),
        (OperationKind::Encrypt, CKM_AES_ECB, aes, 32),
    ] {
        let output = module.run(session, kind, (mechanism, Parameter::Uninitialised), key, &[1; 32])?;
        expect_equal(output.len(), bytes, &format!("the output of {mechanism:#x}"))?;
    }
    let public = [(CKA_EC_PARAMS, Value::Bytes(P256))];
    module.generate_pair(session, (CKM_EC_KEY_PAIR_GEN, Parameter::Uninitialised), &public, &[])?;
    // For a mechanism with a parameter, it is checked.
    let gcm =
        module.run(session, OperationKind::Encrypt, (CKM_AES_GCM, Parameter::Uninitialised), aes, &[1; 16]);
    expect_error(gcm, CKR_MECHANISM_PARAM_INVALID, "AES-GCM with garbage")
}

/// RFC 5869, A.1.
const IKM: [u8; 22] = [0x0b; 22];
const OKM: &str = "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865";
const BOTH: Hkdf<'static> = Hkdf {
    extract: true,
    expand: true,
    salt: &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12],
    info: &[0xf0, 0xf1, 0xf2, 0xf3, 0xf4, 0xf5, 0xf6, 0xf7, 0xf8, 0xf9],
};

fn hkdf_data(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let base = secret(at, &IKM, &[DERIVES])?;
    expect_error(
        value(at, base).map_err(|code| crate::raw::CallError { code, by: "" }),
        CKR_ATTRIBUTE_SENSITIVE,
        "the base",
    )?;
    let data = module.hkdf(session, (CKM_HKDF_DATA, BOTH), base, &[DATA, length(42)])?;
    expect_equal(value(at, data).map(|value| HEXLOWER.encode(&value)), Ok(OKM.into()), "CKM_HKDF_DATA")?;
    let (code, class) = module.attributes(session, data, &[(CKA_CLASS, 8), (CKA_PRIVATE, 1)]);
    expect_equal((code, class[0].1.clone()), (CKR_OK, CKO_DATA.to_ne_bytes().to_vec()), "the class")?;
    expect_equal(class[1].1.as_slice(), &[CK_TRUE][..], "as private as the base key")?;
    let key = module.hkdf(session, (CKM_HKDF_DERIVE, BOTH), base, &[GENERIC, OPEN, length(42)])?;
    expect_equal(value(at, key).map(|value| HEXLOWER.encode(&value)), Ok(OKM.into()), "CKM_HKDF_DERIVE")?;
    let stored = (CKA_TOKEN, Value::Flag(true));
    let stored_data = module.hkdf(session, (CKM_HKDF_DATA, BOTH), base, &[stored, length(42)])?;
    expect_equal(value(at, stored_data).map(|value| value.len()), Ok(42), "as an object of the group")?;
    Ok(module.destroy(session, stored_data)?)
}

fn hkdf_limits(at: &TestContext<'_>) -> Outcome {
    let derive = |base, attributes: &[AttributeTemplate<'_>]| {
        at.module.hkdf(at.session, (CKM_HKDF_DATA, BOTH), base, attributes)
    };
    let idle = secret(at, &IKM, &[(CKA_DERIVE, Value::Flag(false))])?;
    expect_error(derive(idle, &[length(16)]), CKR_KEY_FUNCTION_NOT_PERMITTED, "a key without CKA_DERIVE")?;
    let keys_only = [(CKA_SENSITIVE, Value::Flag(true))];
    let strict = secret(at, &IKM, &[DERIVES, (CKA_DERIVE_TEMPLATE, Value::Template(&keys_only))])?;
    expect_error(
        derive(strict, &[length(16)]),
        CKR_TEMPLATE_INCONSISTENT,
        "a key whose derived keys must be sensitive",
    )?;
    let base = secret(at, &IKM, &[DERIVES])?;
    expect_error(derive(base, &[SECRET, length(16)]), CKR_TEMPLATE_INCONSISTENT, "a key as data")?;
    expect_error(derive(base, &[length(1_000_000)]), CKR_KEY_SIZE_RANGE, "a megabyte")
}

/// The key schedule of pkcs11-provider for OpenSSL: the early secret without a salt, then the salt of the
/// next step from its label.
fn tls_schedule(at: &TestContext<'_>) -> Outcome {
    let data = |hkdf, base, bytes| {
        let derived = at.module.hkdf(at.session, (CKM_HKDF_DATA, hkdf), base, &[DATA, length(bytes)])?;
        value(at, derived).map_err(|code| format!("the value: {code:#x}"))
    };
    let zeros = secret(at, &[0; 32], &[DERIVES])?;
    let extract = |salt| Hkdf { extract: true, expand: false, salt, info: b"not looked at" };
    let early_secret = data(extract(&[]), zeros, 32)?;
    // RFC 8448, section 3.
    let expected = "33ad0a1c607ec03b09e6cd9893680ce210adf300aa1f2660e1b22e10f170f92a";
    expect_equal(HEXLOWER.encode(&early_secret), expected.into(), "the early secret")?;
    let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    let hash = HEXLOWER.decode(empty.as_bytes()).map_err(|error| error.to_string())?;
    let label = [&[0, 32, 13][..], b"tls13 derived", &[32], &hash].concat();
    let expand = Hkdf { extract: false, expand: true, salt: b"not looked at", info: &label };
    let derived = data(expand, secret(at, &early_secret, &[DERIVES])?, 32)?;
    let expected = "6f2615a108c702c5678f54fc9dbab69716c076189c48250cebeac3576c3611ba";
    expect_equal(HEXLOWER.encode(&derived), expected.into(), "the salt for the handshake")
}

fn short_hmacs(at: &TestContext<'_>) -> Outcome {
    let key = secret(at, &[7; 32], &[])?;
    let sign = |mechanism| at.module.run(at.session, OperationKind::Sign, mechanism, key, b"data");
    for (whole, general) in [
        (CKM_SHA256_HMAC, CKM_SHA256_HMAC_GENERAL),
        (CKM_SHA3_256_HMAC, CKM_SHA3_256_HMAC_GENERAL),
        (CKM_SHA3_512_HMAC, CKM_SHA3_512_HMAC_GENERAL),
        (CKM_SHA512_224_HMAC, CKM_SHA512_224_HMAC_GENERAL),
        (CKM_SHA512_256_HMAC, CKM_SHA512_256_HMAC_GENERAL),
    ] {
        let whole = sign((whole, NO_PARAMETER))?;
        expect_equal(
            sign((general, Parameter::MacBytes(10)))?,
            whole[..10].to_vec(),
            &format!("{general:#x}"),
        )?;
    }
    Ok(())
}

fn raw_rsa(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let size = [(CKA_MODULUS_BITS, Value::Number(2048))];
    let generator = (CKM_RSA_PKCS_KEY_PAIR_GEN, NO_PARAMETER);
    let (public, private) = module.generate_pair(session, generator, &size, &[])?;
    let run = |kind, key, data: &[u8]| module.run(session, kind, (CKM_RSA_X_509, NO_PARAMETER), key, data);
    let padded = [&[0; 251][..], b"short"].concat();
    let signature = run(OperationKind::Sign, private, b"short")?;
    expect_equal(signature.len(), 256, "the signature's length")?;
    expect_equal(run(OperationKind::Sign, private, &padded)?, signature.clone(), "the same in full length")?;
    expect_equal(
        run(OperationKind::Encrypt, public, &signature)?,
        padded.clone(),
        "the decrypted signature",
    )?;
    let sealed = run(OperationKind::Encrypt, public, b"short")?;
    expect_equal(run(OperationKind::Decrypt, private, &sealed)?, padded, "the plaintext")?;
    expect_error(
        run(OperationKind::Sign, private, &[1; 257]),
        CKR_DATA_LEN_RANGE,
        "data longer than the modulus",
    )
}

/// Whether or not the template contains CKA_EXTRACTABLE. The value of a non-extractable key cannot be read
/// (PKCS#11 v3.1 section 4.11).
fn readable_keys(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let extractable = |extractable| (CKA_EXTRACTABLE, Value::Flag(extractable));
    let aes = |attributes: &[AttributeTemplate<'_>]| {
        module.generate(session, CKM_AES_KEY_GEN, &[&[length(32)], attributes].concat())
    };
    let size = |key| value(at, key).map(|value| value.len());
    expect_equal(size(aes(&[OPEN])?), Ok(32), "generated")?;
    expect_equal(
        size(aes(&[OPEN, extractable(false)])?),
        Err(CKR_ATTRIBUTE_SENSITIVE),
        "generated, not extractable",
    )?;
    expect_equal(size(aes(&[extractable(true)])?), Err(CKR_ATTRIBUTE_SENSITIVE), "sensitive by default")?;
    expect_equal(size(secret(at, &[7; 20], &[OPEN])?), Ok(20), "created")?;
    let (wrapping, wrapped) = (aes(&[])?, aes(&[extractable(true)])?);
    let blob = module.wrap(session, wrapping, wrapped)?;
    let template = [SECRET, (CKA_KEY_TYPE, Value::Number(CKK_AES)), OPEN];
    expect_equal(size(module.unwrap(session, wrapping, &blob, &template)?), Ok(32), "unwrapped")?;
    let base = secret(at, &IKM, &[DERIVES])?;
    let derived = module.hkdf(session, (CKM_HKDF_DERIVE, BOTH), base, &[GENERIC, OPEN, length(24)])?;
    expect_equal(size(derived), Ok(24), "derived")
}

fn eddsa(at: &TestContext<'_>) -> Outcome {
    let named = [(CKA_EC_PARAMS, Value::Bytes(b"\x13\x0Cedwards25519"))];
    let generator = (CKM_EC_EDWARDS_KEY_PAIR_GEN, NO_PARAMETER);
    let (_, key) = at.module.generate_pair(at.session, generator, &named, &[])?;
    let sign =
        |parameter| at.module.run(at.session, OperationKind::Sign, (CKM_EDDSA, parameter), key, b"data");
    let plain = sign(NO_PARAMETER)?;
    expect_equal(sign(Parameter::Eddsa(false))?, plain.clone(), "with an empty structure")?;
    if sign(Parameter::Eddsa(true))? == plain {
        Err("Ed25519ph returns the same signature".into())
    } else {
        Ok(())
    }
}

fn unusable_public_keys(at: &TestContext<'_>) -> Outcome {
    const SECP224R1: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x21];
    let create = |kind, parts: &[AttributeTemplate<'_>]| {
        let key = [(CKA_CLASS, Value::Number(CKO_PUBLIC_KEY)), (CKA_KEY_TYPE, Value::Number(kind))];
        at.module.create(at.session, &[&key, parts].concat())
    };
    let point_off_the_curve = [&[4][..], &[1; 64]].concat();
    let point =
        |params| [(CKA_EC_PARAMS, Value::Bytes(params)), (CKA_EC_POINT, Value::Bytes(&point_off_the_curve))];
    expect_error(
        create(CKK_EC, &point(P256)),
        CKR_ATTRIBUTE_VALUE_INVALID,
        "a point that is not on the curve",
    )?;
    expect_error(create(CKK_EC, &point(SECP224R1)), CKR_CURVE_NOT_SUPPORTED, "an unsupported curve")?;
    for bytes in [64, 4096] {
        let modulus = vec![0xff; bytes];
        let exponent = (CKA_PUBLIC_EXPONENT, Value::Bytes(&[1, 0, 1]));
        let created = create(CKK_RSA, &[(CKA_MODULUS, Value::Bytes(&modulus)), exponent]);
        expect_error(created, CKR_ATTRIBUTE_VALUE_INVALID, &format!("a modulus of {bytes} bytes"))?;
    }
    Ok(())
}

fn session_data(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let data = module.create(session, &[DATA, (CKA_VALUE, Value::Bytes(b"one"))])?;
    expect_equal(value(at, data), Ok(b"one".to_vec()), "the value")?;
    let certificate = [(CKA_CLASS, Value::Number(CKO_CERTIFICATE))];
    expect_error(
        module.copy(session, data, &certificate),
        CKR_ATTRIBUTE_READ_ONLY,
        "a copy of another class",
    )?;
    let copy = module.copy(session, data, &[(CKA_LABEL, Value::Bytes(b"copy"))])?;
    module.set(session, copy, &[(CKA_VALUE, Value::Bytes(b"two"))])?;
    expect_equal(
        (value(at, data), value(at, copy)),
        (Ok(b"one".to_vec()), Ok(b"two".to_vec())),
        "copy and original",
    )?;
    let odd = [DATA, (CKA_MODULUS, Value::Bytes(&[1]))];
    expect_error(module.create(session, &odd), CKR_ATTRIBUTE_TYPE_INVALID, "data with a modulus")
}
