//! Which call refuses wrong input, and what remains active afterwards. See edge_cases.rs.

use crate::edge_cases::{Outcome, Step, TestContext, expect_equal, expect_error};
use crate::raw::{BAD_CALLS, CallError, OperationKind, Parameter, Value};
use cryptoki_sys::*;

/// Tests that need a logged-in user.
pub const STEPS: &[Step] = &[
    ("Init functions refuse wrong parameters", wrong_parameters),
    ("Init functions check CKA_ALLOWED_MECHANISMS", allowed_mechanisms),
    ("a bad argument ends the operation of its function, and no other", bad_arguments),
    ("a template may repeat an attribute with the same value", repeated_attribute),
];

fn structure<T>(value: &mut T) -> Parameter {
    Parameter::Structure(std::ptr::from_mut(value).cast(), size_of::<T>())
}

fn wrong_parameters(at: &TestContext<'_>) -> Outcome {
    use OperationKind::{Decrypt, Encrypt, Sign};
    let (module, session) = (at.module, at.session);
    let aes = module.aes_without_attributes(session)?;
    let bits = [(CKA_MODULUS_BITS, Value::Number(2048))];
    let (_, rsa) = module.generate_pair(session, (CKM_RSA_PKCS_KEY_PAIR_GEN, Parameter::None), &bits, &[])?;
    let pss = |salt| CK_RSA_PKCS_PSS_PARAMS { hashAlg: CKM_SHA256, mgf: CKG_MGF1_SHA256, sLen: salt };
    // An operation that stayed active would make a later Init return CKR_OPERATION_ACTIVE.
    for (kind, by, key, mechanism) in [
        (Encrypt, "C_EncryptInit", aes, (CKM_AES_CBC, Parameter::None)),
        (Decrypt, "C_DecryptInit", aes, (CKM_AES_CBC_PAD, structure(&mut [0_u8; 8]))),
        (Encrypt, "C_EncryptInit", aes, (CKM_AES_CTR, structure(&mut CK_AES_CTR_PARAMS::default()))),
        (Decrypt, "C_DecryptInit", aes, (CKM_AES_GCM, structure(&mut CK_GCM_PARAMS::default()))),
        (Sign, "C_SignInit", aes, (CKM_AES_CMAC_GENERAL, Parameter::MacBytes(17))),
        (Sign, "C_SignInit", rsa, (CKM_SHA384_RSA_PKCS_PSS, structure(&mut pss(32)))),
        (Sign, "C_SignInit", rsa, (CKM_RSA_PKCS_PSS, structure(&mut pss(223)))),
    ] {
        let refusal = Err(CallError { code: CKR_MECHANISM_PARAM_INVALID, by });
        expect_equal(
            module.run(session, kind, mechanism, key, &[1; 32]),
            refusal,
            &format!("{mechanism:x?}"),
        )?;
    }
    let signature = module.run(session, Sign, (CKM_RSA_PKCS_PSS, structure(&mut pss(222))), rsa, &[1; 32])?;
    expect_equal(signature.len(), 256, "a signature with the longest salt")
}

fn allowed_mechanisms(at: &TestContext<'_>) -> Outcome {
    let ecb = CKM_AES_ECB.to_ne_bytes();
    let template = [(CKA_VALUE_LEN, Value::Number(32)), (CKA_ALLOWED_MECHANISMS, Value::Bytes(&ecb))];
    let key = at.module.generate(at.session, CKM_AES_KEY_GEN, &template)?;
    at.module.encrypt_zeros(at.session, key)?;
    expect_error(at.module.encrypt_init(at.session, key), CKR_MECHANISM_INVALID, "AES-CBC-PAD")
}

fn bad_arguments(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let aes = module.aes_without_attributes(session)?;
    let (public, private) = module.ec_pair(session, &[], &[])?;
    let operations =
        [(CKF_ENCRYPT, aes), (CKF_DECRYPT, aes), (CKF_DIGEST, 0), (CKF_SIGN, private), (CKF_VERIFY, public)];
    for (row, (ended, call)) in BAD_CALLS.iter().enumerate() {
        for (flag, key) in operations {
            let what = format!("call {row} during operation {flag:#x}");
            module.begin_operation(session, flag, key)?;
            expect_error(call(module, session), CKR_ARGUMENTS_BAD, &what)?;
            let again = module.begin_operation(session, flag, key).map_err(|error| error.code);
            module.cancel(session, flag)?;
            expect_equal(
                again,
                if ended.contains(&flag) { Ok(()) } else { Err(CKR_OPERATION_ACTIVE) },
                &what,
            )?;
        }
    }
    Ok(())
}

fn repeated_attribute(at: &TestContext<'_>) -> Outcome {
    let generate = |lengths: [CK_ULONG; 2]| {
        let template = lengths.map(|bytes| (CKA_VALUE_LEN, Value::Number(bytes)));
        at.module.generate(at.session, CKM_AES_KEY_GEN, &template)
    };
    generate([32, 32])?;
    expect_error(generate([32, 16]), CKR_TEMPLATE_INCONSISTENT, "two lengths")
}
