//! The restrictions of a key's attributes for applications. See edge_cases.rs.

use crate::edge_cases::{Outcome, Step, TestContext, check_buffer_lengths, expect_equal, expect_error};
use crate::raw::{AttributeTemplate, Value};
use cryptoki_sys::*;
use keyraft_tests::clients::SO_PIN;

/// Tests that need a logged-in user.
pub const STEPS: &[Step] = &[
    ("CKA_WRAP_WITH_TRUSTED", wrap_with_trusted),
    ("CKA_WRAP_TEMPLATE", wrap_template),
    ("CKA_UNWRAP_TEMPLATE", unwrap_template),
    ("CKA_DERIVE_TEMPLATE", derive_template),
    ("CKA_ALWAYS_AUTHENTICATE", always_authenticate),
    ("C_SignFinal without a buffer, with a short one and a sufficient one", sign_final_buffers),
    ("C_DigestFinal without a buffer, with a short one and a sufficient one", digest_final_buffers),
    ("CKA_COPYABLE, CKA_MODIFIABLE, CKA_DESTROYABLE", permissions),
    ("CKA_END_DATE", dates),
    ("CKA_ALLOWED_MECHANISMS", allowed_mechanisms),
    ("the state of a digest can be saved, that of an encryption cannot", saved_states),
    ("messages in parts", messages),
];

const BYTES_32: AttributeTemplate<'static> = (CKA_VALUE_LEN, Value::Number(32));
const EXTRACTABLE: AttributeTemplate<'static> = (CKA_EXTRACTABLE, Value::Flag(true));

fn label(text: &str) -> AttributeTemplate<'_> {
    (CKA_LABEL, Value::Bytes(text.as_bytes()))
}

fn key(at: &TestContext<'_>, attributes: &[AttributeTemplate<'_>]) -> Result<CK_OBJECT_HANDLE, String> {
    Ok(at.module.generate(at.session, CKM_AES_KEY_GEN, &[&[BYTES_32], attributes].concat())?)
}

fn has_label(at: &TestContext<'_>, object: CK_OBJECT_HANDLE, expected: &str) -> Outcome {
    let (code, values) = at.module.attributes(at.session, object, &[(CKA_LABEL, expected.len())]);
    expect_equal((code, values[0].1.clone()), (CKR_OK, expected.as_bytes().to_vec()), "the label")
}

fn wrap_with_trusted(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let stored = (CKA_TOKEN, Value::Flag(true));
    // The security officer can only see objects that are not private.
    let wrapping = key(at, &[stored, (CKA_PRIVATE, Value::Flag(false))])?;
    let protected = key(at, &[stored, EXTRACTABLE, (CKA_WRAP_WITH_TRUSTED, Value::Flag(true))])?;
    expect_error(
        module.wrap(session, wrapping, protected),
        CKR_KEY_NOT_WRAPPABLE,
        "by a key that is not trusted",
    )?;
    let trusted = [(CKA_TRUSTED, Value::Flag(true))];
    expect_error(
        module.set(session, wrapping, &trusted),
        CKR_ATTRIBUTE_READ_ONLY,
        "CKA_TRUSTED by the user",
    )?;
    module.logout(session)?;
    module.login(session, CKU_SO, SO_PIN)?;
    module.set(session, wrapping, &trusted)?;
    module.logout(session)?;
    module.login(session, CKU_USER, at.pin)?;
    expect_equal(module.wrap(session, wrapping, protected)?.len(), 40, "the blob's length")?;
    module.destroy(session, wrapping)?;
    Ok(module.destroy(session, protected)?)
}

fn wrap_template(at: &TestContext<'_>) -> Outcome {
    let required = [label("extractable")];
    let wrapping = key(at, &[(CKA_WRAP_TEMPLATE, Value::Template(&required))])?;
    let (fits, other) =
        (key(at, &[EXTRACTABLE, label("extractable")])?, key(at, &[EXTRACTABLE, label("other")])?);
    expect_equal(at.module.wrap(at.session, wrapping, fits)?.len(), 40, "the blob's length")?;
    expect_error(
        at.module.wrap(at.session, wrapping, other),
        CKR_KEY_NOT_WRAPPABLE,
        "a key that does not fit",
    )
}

/// A key that is unwrapped by a key with a template has the attributes of the template, which cannot be
/// changed.
fn unwrap_template(at: &TestContext<'_>) -> Outcome {
    let required = [label("as demanded")];
    let wrapping = key(at, &[(CKA_UNWRAP_TEMPLATE, Value::Template(&required))])?;
    let blob = at.module.wrap(at.session, wrapping, key(at, &[EXTRACTABLE])?)?;
    let kind = [(CKA_CLASS, Value::Number(CKO_SECRET_KEY)), (CKA_KEY_TYPE, Value::Number(CKK_AES))];
    let unwrap = |more: &[AttributeTemplate<'_>]| {
        at.module.unwrap(at.session, wrapping, &blob, &[&kind, more].concat())
    };
    expect_error(unwrap(&[label("another")]), CKR_TEMPLATE_INCONSISTENT, "another label")?;
    has_label(at, unwrap(&[])?, "as demanded")
}

fn derive_template(at: &TestContext<'_>) -> Outcome {
    let required = [label("as demanded")];
    let derives = (CKA_DERIVE, Value::Flag(true));
    let (public, _) = at.module.ec_pair(at.session, &[], &[derives])?;
    let (_, base) =
        at.module.ec_pair(at.session, &[], &[derives, (CKA_DERIVE_TEMPLATE, Value::Template(&required))])?;
    let (code, point) = at.module.attributes(at.session, public, &[(CKA_EC_POINT, 67)]);
    expect_equal((code, point[0].0), (CKR_OK, 67), "CKA_EC_POINT")?;
    let derive = |more: &[AttributeTemplate<'_>]| at.module.derive(at.session, base, &point[0].1[2..], more);
    expect_error(derive(&[label("another")]), CKR_TEMPLATE_INCONSISTENT, "another label")?;
    has_label(at, derive(&[])?, "as demanded")
}

fn always_authenticate(at: &TestContext<'_>) -> Outcome {
    let attributes = [(CKA_SIGN, Value::Flag(true)), (CKA_ALWAYS_AUTHENTICATE, Value::Flag(true))];
    let (_, key) = at.module.ec_pair(at.session, &[], &attributes)?;
    let mut signature = [0; 64];
    let context = CKU_CONTEXT_SPECIFIC;
    expect_error(
        at.module.login(at.session, context, at.pin),
        CKR_OPERATION_NOT_INITIALIZED,
        "a context-specific login without an operation",
    )?;
    // Each signature needs a separate context-specific login.
    for round in 1..=2 {
        at.module.sign_init(at.session, key)?;
        let (code, _) = at.module.sign_into(at.session, Some(&mut signature));
        expect_equal(code, CKR_USER_NOT_LOGGED_IN, &format!("signature {round} without a login"))?;
        at.module.sign_init(at.session, key)?;
        let wrong = at.module.login(at.session, context, "wrong-pin-9999");
        expect_error(wrong, CKR_PIN_INCORRECT, "a context-specific login with a wrong PIN")?;
        at.module.login(at.session, context, at.pin)?;
        expect_equal(
            at.module.sign_into(at.session, Some(&mut signature)),
            (CKR_OK, 64),
            "after a context-specific login",
        )?;
    }
    expect_equal(at.module.state(at.session)?, CKS_RW_USER_FUNCTIONS, "the user is still logged in")
}

fn sign_final_buffers(at: &TestContext<'_>) -> Outcome {
    let key = at.module.ec(at.session, false, "corner-final")?;
    at.module.sign_hashed_init(at.session, key)?;
    at.module.sign_update(at.session, b"one part, ")?;
    at.module.sign_update(at.session, b"and another")?;
    check_buffer_lengths(64, |buffer| at.module.sign_final_into(at.session, buffer))
}

fn digest_final_buffers(at: &TestContext<'_>) -> Outcome {
    at.module.digest_init(at.session)?;
    at.module.digest_update(at.session, b"one part, ")?;
    check_buffer_lengths(32, |buffer| at.module.digest_final_into(at.session, buffer))
}

fn permissions(at: &TestContext<'_>) -> Outcome {
    for stored in [false, true] {
        let with = |attribute| key(at, &[(CKA_TOKEN, Value::Flag(stored)), (attribute, Value::Flag(false))]);
        let (module, session) = (at.module, at.session);
        let unmodifiable = with(CKA_MODIFIABLE)?;
        expect_error(
            module.set(session, unmodifiable, &[label("new")]),
            CKR_ACTION_PROHIBITED,
            "C_SetAttributeValue without CKA_MODIFIABLE",
        )?;
        let uncopyable = with(CKA_COPYABLE)?;
        expect_error(
            module.copy(session, uncopyable, &[]),
            CKR_ACTION_PROHIBITED,
            "C_CopyObject without CKA_COPYABLE",
        )?;
        module.set(session, uncopyable, &[label("new")])?;
        let undestroyable = with(CKA_DESTROYABLE)?;
        expect_error(
            module.destroy(session, undestroyable),
            CKR_ACTION_PROHIBITED,
            "C_DestroyObject without CKA_DESTROYABLE",
        )?;
        module.encrypt_zeros(session, undestroyable)?;
        module.copy(session, undestroyable, &[])?;
    }
    Ok(())
}

/// Dates are not enforced.
fn dates(at: &TestContext<'_>) -> Outcome {
    let past = b"20200229";
    let key = key(at, &[(CKA_END_DATE, Value::Bytes(past))])?;
    at.module.encrypt_zeros(at.session, key)?;
    let (code, got) = at.module.attributes(at.session, key, &[(CKA_END_DATE, past.len())]);
    expect_equal((code, got[0].1.clone()), (CKR_OK, past.to_vec()), "CKA_END_DATE")
}

fn allowed_mechanisms(at: &TestContext<'_>) -> Outcome {
    let allowed = CKM_AES_CBC_PAD.to_ne_bytes();
    let key = key(at, &[(CKA_ALLOWED_MECHANISMS, Value::Bytes(&allowed))])?;
    expect_error(at.module.encrypt_zeros(at.session, key), CKR_MECHANISM_INVALID, "AES-ECB")?;
    at.module.encrypt_init(at.session, key)?;
    let mut buffer = [0; 64];
    expect_equal(at.module.encrypt_into(at.session, false, Some(&mut buffer)), (CKR_OK, 32), "AES-CBC-PAD")
}

fn saved_states(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let nothing = module.save_state(session);
    expect_error(nothing, CKR_OPERATION_NOT_INITIALIZED, "the state without an operation")?;
    let (mut expected, mut resumed) = ([0; 32], [0; 32]);
    module.digest_init(session)?;
    module.digest_update(session, b"one part, ")?;
    let state = module.save_state(session)?;
    module.digest_update(session, b"and another")?;
    expect_equal(module.digest_final_into(session, Some(&mut expected)), (CKR_OK, 32), "C_DigestFinal")?;
    let other = module.open(at.slot, true)?;
    module.restore_state(other, &state)?;
    module.digest_update(other, b"and another")?;
    expect_equal(module.digest_final_into(other, Some(&mut resumed)), (CKR_OK, 32), "C_DigestFinal")?;
    expect_equal(resumed, expected, "the digest that was continued in another session")?;
    let mut damaged = state;
    damaged[20] ^= 1;
    expect_error(module.restore_state(other, &damaged), CKR_SAVED_STATE_INVALID, "a damaged state")?;
    module.encrypt_init(other, module.aes(session, false, "corner-state")?)?;
    expect_error(module.save_state(other), CKR_STATE_UNSAVEABLE, "an encryption's state")?;
    Ok(module.close(other)?)
}

fn messages(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let key = module.aes(session, false, "corner-messages")?;
    let (mut iv, mut tag) = ([0; 12], [0; 16]);
    module.message_init(session, true, key)?;
    let ciphertext =
        module.message_parts(session, true, (&mut iv, &mut tag), &[b"one part, ", b"and ", b"another"])?;
    expect_equal(ciphertext.len(), 21, "the ciphertext's length")?;
    if iv == [0; 12] {
        return Err("no IV was generated".into());
    }
    module.message_init(session, false, key)?;
    let (one, two) = ciphertext.split_at(7);
    let plaintext = module.message_parts(session, false, (&mut iv, &mut tag), &[one, two])?;
    expect_equal(plaintext, b"one part, and another".to_vec(), "the message")?;
    tag[0] ^= 1;
    match module.message_parts(session, false, (&mut iv, &mut tag), &[one, two]) {
        Ok(_) => Err("a forged tag is accepted".into()),
        Err(_) => Ok(()),
    }
}
