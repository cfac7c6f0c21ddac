//! Special cases of PKCS#11 that programs depend on. Each test prints `ok NAME` or `failed NAME: reason`.

use crate::commands::slot_of;
use crate::raw::{CallError, CallResult, InitializeVariant, Module};
use crate::{policy, refusals, semantics, version_3_2};
use cryptoki_sys::*;
use std::fmt::Debug;

/// The result of a test, with a description of the failure.
pub type Outcome = Result<(), String>;

impl From<CallError> for String {
    fn from(error: CallError) -> Self {
        format!("{} returned {:#x}", error.by, error.code)
    }
}

/// Checks that two values are equal.
pub fn expect_equal<T: PartialEq + Debug>(actual: T, expected: T, what: &str) -> Outcome {
    if actual == expected { Ok(()) } else { Err(format!("{what}: {actual:x?}, not {expected:x?}")) }
}

/// Checks that a call returns this error.
pub fn expect_error<T: Debug>(answer: CallResult<T>, code: CK_RV, what: &str) -> Outcome {
    match answer {
        Err(error) => expect_equal(error.code, code, what),
        Ok(value) => Err(format!("{what}: {value:x?}, not {code:#x}")),
    }
}

/// The objects that a test needs.
pub struct TestContext<'a> {
    /// The module.
    pub module: &'a Module,
    /// The token's slot.
    pub slot: CK_SLOT_ID,
    /// A session that remains open.
    pub session: CK_SESSION_HANDLE,
    /// The user's PIN.
    pub pin: &'a str,
}

/// Runs all tests.
pub fn run_edge_cases(module: &str, label: &str, pin: &str) -> Outcome {
    let module = Module::load(module)?;
    print_result("C_Initialize and C_Finalize", initialize_variants(&module));
    print_result("interfaces", interfaces(&module));
    module.initialize()?;
    let slot = slot_of(&module, label)?.ok_or("no such token")?;
    let session = module.open(slot, true)?;
    let at = TestContext { module: &module, slot, session, pin };
    let before: &[Step] = &[
        ("slot lists and short buffers", slot_lists),
        ("flags of sessions", session_flags),
        ("the state of a session follows the login", states),
        ("legacy functions: C_GetFunctionStatus, C_CancelFunction", old_functions),
        ("C_Login without a PIN does not count as an attempt", no_pin),
    ];
    let logged_in: &[Step] = &[
        ("C_SeedRandom", |at| Ok(at.module.seed(at.session)?)),
        ("token objects in a read-only session", read_only),
        ("session objects are visible in all sessions and end with their own", session_objects),
        ("one operation at a time", one_operation),
        ("C_Sign without a buffer, with a short one and a sufficient one", sign_buffers),
        ("C_Encrypt without a buffer, with a short one and a sufficient one", encrypt_buffers),
        ("C_EncryptUpdate with a short buffer", update_buffers),
        ("C_Digest without a buffer, with a short one and a sufficient one", digest_buffers),
        ("C_GetAttributeValue fills every entry", attribute_entries),
        ("usages that are not in the template are allowed", usages),
        ("invalid handles", no_handles),
    ];
    let last: &[Step] = &[("closing the last session logs out", last_session)];
    before.iter().for_each(|(name, step)| print_result(name, step(&at)));
    module.login(session, CKU_USER, pin)?;
    let logged_in = [logged_in, policy::STEPS, semantics::STEPS, refusals::STEPS, version_3_2::STEPS, last];
    logged_in.into_iter().flatten().for_each(|(name, step)| print_result(name, step(&at)));
    Ok(module.finalize()?)
}

/// A test with its name.
pub type Step = (&'static str, fn(&TestContext<'_>) -> Outcome);

fn print_result(name: &str, outcome: Outcome) {
    match outcome {
        Ok(()) => println!("ok {name}"),
        Err(error) => println!("failed {name}: {error}"),
    }
}

fn initialize_variants(module: &Module) -> Outcome {
    expect_error(
        module.info_into_null(),
        CKR_CRYPTOKI_NOT_INITIALIZED,
        "C_GetInfo(NULL) before C_Initialize",
    )?;
    expect_error(
        module.finalize_with_argument(),
        CKR_CRYPTOKI_NOT_INITIALIZED,
        "C_Finalize before C_Initialize",
    )?;
    for variant in [InitializeVariant::ThreeMutexFunctions, InitializeVariant::Reserved] {
        expect_error(module.initialize_as(variant), CKR_ARGUMENTS_BAD, &format!("{variant:?}"))?;
    }
    for variant in
        [InitializeVariant::Null, InitializeVariant::Locking, InitializeVariant::LockingWithoutThreads]
    {
        module.initialize_as(variant)?;
        expect_error(
            module.initialize_as(variant),
            CKR_CRYPTOKI_ALREADY_INITIALIZED,
            "a second C_Initialize",
        )?;
        expect_error(module.info_into_null(), CKR_ARGUMENTS_BAD, "C_GetInfo(NULL)")?;
        expect_error(module.finalize_with_argument(), CKR_ARGUMENTS_BAD, "C_Finalize with an argument")?;
        module.finalize()?;
    }
    expect_error(module.finalize(), CKR_CRYPTOKI_NOT_INITIALIZED, "a second C_Finalize")
}

fn interfaces(module: &Module) -> Outcome {
    let standard = Some(c"PKCS 11");
    let default = module.interface(None, None, 0)?;
    expect_equal(default, (3, 2), "the cryptoki crate's")?;
    expect_equal(module.interface(standard, None, 0)?, default, "pkcs11-tool's")?;
    // python-pkcs11 and pkcs11-provider ask for 3.0.
    for version in [(3, 2), (3, 0), (2, 40)] {
        expect_equal(module.interface(standard, Some(version), 0)?, version, "a requested version")?;
    }
    // A forked child has to initialise the module itself. NSS asks for a fork-safe interface first, and then
    // without this flag.
    if module.interface(standard, None, CKF_INTERFACE_FORK_SAFE).is_ok() {
        return Err("CKF_INTERFACE_FORK_SAFE is claimed".into());
    }
    for (name, version) in [(c"Vendor NSS FIPS Interface", None), (c"PKCS 11", Some((3, 3))), (c"", None)] {
        if module.interface(Some(name), version, 0).is_ok() {
            return Err(format!("there is a {name:?} {version:?}"));
        }
    }
    Ok(())
}

fn slot_lists(at: &TestContext<'_>) -> Outcome {
    let slots = at.module.slots()?;
    expect_equal(
        at.module.slots_into(0),
        (CKR_BUFFER_TOO_SMALL, slots.len() as CK_ULONG),
        "a list without space",
    )?;
    expect_equal(at.module.slots_into(64), (CKR_OK, slots.len() as CK_ULONG), "a list with space for many")?;
    expect_equal(at.module.slots()?, slots.clone(), "the second time")?;
    expect_error(at.module.token(4711), CKR_SLOT_ID_INVALID, "an invalid slot").and_then(|()| {
        if slots.iter().all(|slot| *slot < 1000) {
            Ok(())
        } else {
            Err(format!("slot ids are large: {slots:?}"))
        }
    })
}

fn session_flags(at: &TestContext<'_>) -> Outcome {
    expect_error(
        at.module.open_with(at.slot, CKF_RW_SESSION),
        CKR_SESSION_PARALLEL_NOT_SUPPORTED,
        "without SERIAL",
    )?;
    let asynchronous = at.module.open_with(at.slot, CKF_SERIAL_SESSION | CKF_ASYNC_SESSION);
    expect_error(asynchronous, CKR_SESSION_ASYNC_NOT_SUPPORTED, "with ASYNC")?;
    expect_error(at.module.open_with(4711, CKF_SERIAL_SESSION), CKR_SLOT_ID_INVALID, "an invalid slot")
}

fn states(at: &TestContext<'_>) -> Outcome {
    let (module, session) = (at.module, at.session);
    let reading = module.open(at.slot, false)?;
    expect_equal(module.state(reading)?, CKS_RO_PUBLIC_SESSION, "before")?;
    expect_equal(module.state(session)?, CKS_RW_PUBLIC_SESSION, "before")?;
    expect_error(module.login(session, CKU_USER, "wrong-pin-9999"), CKR_PIN_INCORRECT, "a wrong PIN")?;
    module.login(session, CKU_USER, at.pin)?;
    expect_equal(module.state(reading)?, CKS_RO_USER_FUNCTIONS, "after another session's login")?;
    expect_error(module.login(reading, CKU_USER, at.pin), CKR_USER_ALREADY_LOGGED_IN, "a second login")?;
    expect_error(
        module.login(session, CKU_SO, at.pin),
        CKR_USER_ANOTHER_ALREADY_LOGGED_IN,
        "the login of another role",
    )
    .or_else(|_| {
        expect_error(
            module.login(session, CKU_SO, at.pin),
            CKR_SESSION_READ_ONLY_EXISTS,
            "the login of another role",
        )
    })?;
    module.logout(reading)?;
    expect_equal(module.state(session)?, CKS_RW_PUBLIC_SESSION, "after another session's logout")?;
    module.close(reading)?;
    expect_error(module.state(reading), CKR_SESSION_HANDLE_INVALID, "a closed session")
}

/// The token does not have CKF_PROTECTED_AUTHENTICATION_PATH, and an empty PIN is a wrong one.
fn no_pin(at: &TestContext<'_>) -> Outcome {
    let has_failed_attempts =
        || at.module.token(at.slot).map(|info| info.flags & CKF_USER_PIN_COUNT_LOW != 0);
    at.module.login(at.session, CKU_USER, at.pin)?;
    at.module.logout(at.session)?;
    for role in [CKU_USER, CKU_SO, CKU_CONTEXT_SPECIFIC] {
        expect_error(at.module.login_without_pin(at.session, role), CKR_ARGUMENTS_BAD, "no PIN")?;
    }
    expect_equal(has_failed_attempts()?, false, "failed attempts after no PIN")?;
    expect_error(at.module.login(at.session, CKU_USER, ""), CKR_PIN_INCORRECT, "an empty PIN")?;
    expect_equal(has_failed_attempts()?, true, "failed attempts after an empty PIN")
}

fn old_functions(at: &TestContext<'_>) -> Outcome {
    for session in [0, at.session] {
        expect_error(at.module.function_status(session), CKR_FUNCTION_NOT_PARALLEL, "C_GetFunctionStatus")?;
        expect_error(at.module.cancel_function(session), CKR_FUNCTION_NOT_PARALLEL, "C_CancelFunction")?;
    }
    Ok(())
}

fn read_only(at: &TestContext<'_>) -> Outcome {
    let reading = at.module.open(at.slot, false)?;
    expect_error(at.module.aes(reading, true, "corner"), CKR_SESSION_READ_ONLY, "C_GenerateKey")?;
    at.module.aes(reading, false, "corner")?;
    let stored = at.module.aes(at.session, true, "corner-stored")?;
    expect_error(at.module.destroy(reading, stored), CKR_SESSION_READ_ONLY, "C_DestroyObject")?;
    at.module.close(reading)?;
    Ok(at.module.destroy(at.session, stored)?)
}

fn session_objects(at: &TestContext<'_>) -> Outcome {
    let other = at.module.open(at.slot, true)?;
    let key = at.module.aes(other, false, "corner-object")?;
    expect_equal(at.module.find(at.session, "corner-object")?, vec![key], "in another session")?;
    let sealed = at.module.encrypt_zeros(at.session, key)?;
    expect_equal(at.module.encrypt_zeros(other, key)?, sealed, "in its own session")?;
    at.module.close(other)?;
    expect_equal(at.module.find(at.session, "corner-object")?, vec![], "after its session")?;
    expect_error(at.module.encrypt_zeros(at.session, key), CKR_KEY_HANDLE_INVALID, "after its session")
}

fn one_operation(at: &TestContext<'_>) -> Outcome {
    let key = at.module.ec(at.session, false, "corner-one")?;
    at.module.sign_init(at.session, key)?;
    expect_error(at.module.sign_init(at.session, key), CKR_OPERATION_ACTIVE, "a second C_SignInit")?;
    let mut signature = [0; 64];
    expect_equal(at.module.sign_into(at.session, Some(&mut signature)), (CKR_OK, 64), "C_Sign")?;
    expect_equal(
        at.module.sign_into(at.session, Some(&mut signature)).0,
        CKR_OPERATION_NOT_INITIALIZED,
        "a second C_Sign",
    )
}

/// Checks the rules for output buffers: NULL and a short buffer return the required length without ending the
/// operation, and the buffer is only written if it is long enough.
pub fn check_buffer_lengths(
    needed: usize,
    mut call: impl FnMut(Option<&mut [u8]>) -> (CK_RV, CK_ULONG),
) -> Outcome {
    let length = needed as CK_ULONG;
    expect_equal(call(None), (CKR_OK, length), "no buffer")?;
    let mut short = vec![0xee; needed - 1];
    expect_equal(call(Some(&mut short)), (CKR_BUFFER_TOO_SMALL, length), "a short buffer")?;
    expect_equal(short, vec![0xee; needed - 1], "the short buffer")?;
    expect_equal(call(None), (CKR_OK, length), "no buffer again")?;
    let mut buffer = vec![0xee; needed + 10];
    expect_equal(call(Some(&mut buffer)), (CKR_OK, length), "a sufficient buffer")?;
    expect_equal(buffer[needed..].to_vec(), vec![0xee; 10], "the bytes after the output")
}

fn sign_buffers(at: &TestContext<'_>) -> Outcome {
    let key = at.module.ec(at.session, false, "corner-sign")?;
    at.module.sign_init(at.session, key)?;
    check_buffer_lengths(64, |buffer| at.module.sign_into(at.session, buffer))
}

fn encrypt_buffers(at: &TestContext<'_>) -> Outcome {
    let key = at.module.aes(at.session, false, "corner-encrypt")?;
    at.module.encrypt_init(at.session, key)?;
    check_buffer_lengths(32, |buffer| at.module.encrypt_into(at.session, false, buffer))
}

fn update_buffers(at: &TestContext<'_>) -> Outcome {
    let other = at.module.open(at.slot, true)?;
    let outcome = update_buffers_in(at, other);
    at.module.close(other)?;
    outcome
}

fn update_buffers_in(at: &TestContext<'_>, other: CK_SESSION_HANDLE) -> Outcome {
    let key = at.module.aes(other, false, "corner-update")?;
    at.module.encrypt_init(other, key)?;
    let mut short = [0xee; 15];
    let (code, length) = at.module.encrypt_into(other, true, Some(&mut short));
    expect_equal((code, short), (CKR_BUFFER_TOO_SMALL, [0xee; 15]), "a short buffer")?;
    if length < 16 {
        return Err(format!("C_EncryptUpdate returned a length of {length} for a block"));
    }
    let mut enough = [0; 64];
    expect_equal(at.module.encrypt_into(other, true, Some(&mut enough)), (CKR_OK, 16), "a sufficient buffer")
}

fn digest_buffers(at: &TestContext<'_>) -> Outcome {
    at.module.digest_init(at.session)?;
    check_buffer_lengths(32, |buffer| at.module.digest_into(at.session, buffer))
}

fn attribute_entries(at: &TestContext<'_>) -> Outcome {
    let key = at.module.aes(at.session, false, "corner-attributes")?;
    let unavailable = CK_UNAVAILABLE_INFORMATION;
    let attributes = [(CKA_VALUE, 32), (CKA_LABEL, 64), (CKA_MODULUS, 16), (CKA_TOKEN, 1)];
    let (code, values) = at.module.attributes(at.session, key, &attributes);
    if ![CKR_ATTRIBUTE_SENSITIVE, CKR_ATTRIBUTE_TYPE_INVALID].contains(&code) {
        return Err(format!("returned {code:#x}"));
    }
    let lengths: Vec<CK_ULONG> = values.iter().map(|(length, _)| *length).collect();
    expect_equal(lengths, vec![unavailable, 17, unavailable, 1], "lengths")?;
    expect_equal(&values[1].1[..17], b"corner-attributes".as_slice(), "the label")?;
    expect_equal(values[3].1.as_slice(), &[CK_FALSE][..], "CKA_TOKEN")?;
    let (code, values) = at.module.attributes(at.session, key, &[(CKA_LABEL, 3), (CKA_TOKEN, 1)]);
    expect_equal(code, CKR_BUFFER_TOO_SMALL, "a short buffer")?;
    expect_equal(
        (values[0].1.clone(), values[1].0),
        (vec![0xee; 3], 1),
        "the short entry, and the one after it",
    )
}

fn usages(at: &TestContext<'_>) -> Outcome {
    let key = at.module.aes_without_attributes(at.session)?;
    let kinds = [CKA_ENCRYPT, CKA_DECRYPT, CKA_SIGN, CKA_VERIFY, CKA_WRAP, CKA_UNWRAP];
    let (code, values) = at.module.attributes(at.session, key, &kinds.map(|kind| (kind, 1)));
    expect_equal(code, CKR_OK, "C_GetAttributeValue")?;
    expect_equal(values, vec![(1, vec![CK_TRUE]); kinds.len()], "the usages")?;
    at.module.encrypt_zeros(at.session, key)?;
    Ok(())
}

fn no_handles(at: &TestContext<'_>) -> Outcome {
    expect_error(at.module.encrypt_zeros(at.session, 0), CKR_KEY_HANDLE_INVALID, "key 0")?;
    expect_error(
        at.module.encrypt_zeros(at.session, 0x7fff_ffff),
        CKR_KEY_HANDLE_INVALID,
        "a key that never existed",
    )?;
    expect_error(
        at.module.destroy(at.session, 0x7fff_ffff),
        CKR_OBJECT_HANDLE_INVALID,
        "an object that never existed",
    )?;
    expect_error(at.module.state(0), CKR_SESSION_HANDLE_INVALID, "session 0")
}

fn last_session(at: &TestContext<'_>) -> Outcome {
    at.module.close(at.session)?;
    let session = at.module.open(at.slot, true)?;
    expect_equal(at.module.state(session)?, CKS_RW_PUBLIC_SESSION, "a session after the last one")
}
