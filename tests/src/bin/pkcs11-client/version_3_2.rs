//! Special cases of the functions of PKCS#11 3.2 that the cryptoki crate cannot cause. See edge_cases.rs.

use crate::edge_cases::{Outcome, Step, TestContext, check_buffer_lengths, expect_equal, expect_error};
use crate::raw::{CallResult, Parameter, Value};
use cryptoki_sys::*;

/// Tests that need a logged-in user.
pub const STEPS: &[Step] = &[
    ("C_EncapsulateKey creates a key only if it can return it", encapsulation),
    ("the context and the length of an ML-DSA signature", signature_lengths),
    ("C_VerifySignatureInit starts an operation of its own", verify_signature),
    ("no operation counts as validated", validation_flags),
];

const ML_KEM_512_CIPHERTEXT_BYTES: usize = 768;
const ML_DSA_44_SIGNATURE_BYTES: usize = 2420;

/// The public and the private key of a new pair of session objects.
fn generate(
    at: &TestContext<'_>,
    mechanism: CK_MECHANISM_TYPE,
    parameter_set: CK_ULONG,
) -> CallResult<(CK_OBJECT_HANDLE, CK_OBJECT_HANDLE)> {
    let public = [(CKA_PARAMETER_SET, Value::Number(parameter_set))];
    at.module.generate_pair(at.session, (mechanism, Parameter::None), &public, &[])
}

fn encapsulation(at: &TestContext<'_>) -> Outcome {
    const LABEL: &str = "encapsulated";
    let (module, session) = (at.module, at.session);
    let (public, private) = generate(at, CKM_ML_KEM_KEY_PAIR_GEN, CKP_ML_KEM_512)?;
    let (mut ciphertext, mut key) = ([0; ML_KEM_512_CIPHERTEXT_BYTES], CK_INVALID_HANDLE);
    let (code, _) = module.encapsulate_into(session, (public, LABEL), Some(&mut ciphertext), None);
    expect_equal(code, CKR_ARGUMENTS_BAD, "no variable for the handle")?;
    let (code, _) = module.encapsulate_into(session, (private, LABEL), None, Some(&mut key));
    expect_equal(code, CKR_KEY_TYPE_INCONSISTENT, "the length with a private key")?;
    check_buffer_lengths(ciphertext.len(), |buffer| {
        module.encapsulate_into(session, (public, LABEL), buffer, Some(&mut key))
    })?;
    expect_equal(module.find(session, LABEL)?, vec![key], "the created keys")?;
    for bytes in [0, ciphertext.len() - 1, 1 << 24] {
        let result = module.decapsulate(session, private, &vec![0; bytes]);
        expect_error(result, CKR_WRAPPED_KEY_LEN_RANGE, &format!("a ciphertext of {bytes} bytes"))?;
    }
    Ok(())
}

fn signature_lengths(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let (_, private) = generate(at, CKM_ML_DSA_KEY_PAIR_GEN, CKP_ML_DSA_44)?;
    // The program would crash if the module read this context.
    let long = module.ml_dsa_sign_init(session, private, 256);
    expect_error(long, CKR_MECHANISM_PARAM_INVALID, "a context of 256 bytes")?;
    module.ml_dsa_sign_init(session, private, 0)?;
    check_buffer_lengths(ML_DSA_44_SIGNATURE_BYTES, |buffer| module.sign_into(session, buffer))?;
    module.ml_dsa_sign_init(session, private, 0)?;
    module.sign_update(session, b"part")?;
    check_buffer_lengths(ML_DSA_44_SIGNATURE_BYTES, |buffer| module.sign_final_into(session, buffer))
}

fn verify_signature(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let (public, private) = generate(at, CKM_ML_DSA_KEY_PAIR_GEN, CKP_ML_DSA_44)?;
    let (data, mut signature) = (b"data", [0; ML_DSA_44_SIGNATURE_BYTES]);
    module.ml_dsa_sign_init(session, private, 0)?;
    module.sign_update(session, data)?;
    expect_equal(module.sign_final_into(session, Some(&mut signature)).0, CKR_OK, "C_SignFinal")?;
    let start = || module.verify_signature_init(session, public, &signature);
    let not_initialized = CKR_OPERATION_NOT_INITIALIZED;

    let short = module.verify_signature_init(session, public, &signature[1..]);
    expect_error(short, CKR_SIGNATURE_LEN_RANGE, "a short signature")?;
    start()?;
    expect_error(start(), CKR_OPERATION_ACTIVE, "a second operation")?;
    expect_error(module.verify_final(session, &signature), not_initialized, "C_VerifyFinal")?;
    module.verify_signature(session, data)?;
    start()?;
    expect_error(module.verify_signature(session, b"other"), CKR_SIGNATURE_INVALID, "other data")?;
    start()?;
    module.cancel(session, CKF_VERIFY)?;
    expect_error(module.verify_signature(session, data), not_initialized, "after C_SessionCancel")
}

fn validation_flags(at: &TestContext<'_>) -> Outcome {
    expect_equal(at.module.validation_flags(at.session, CKS_LAST_VALIDATION_OK)?, 0, "the flags")?;
    expect_error(at.module.validation_flags(at.session, 2), CKR_ARGUMENTS_BAD, "an unknown type")
}
