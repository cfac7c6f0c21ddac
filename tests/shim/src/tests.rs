//! Tests of the vendors' profiles.

#![allow(unsafe_code, reason = "calls the shim's C interface")]

use crate::emulation::to_attributes;
use crate::profile::{Template, decide};
use crate::profile_syntax::{VENDORS, parse, template, vendor};
use cryptoki_sys::*;
use std::ptr::null_mut;

fn attributes(text: &str) -> Template {
    template(&text.split_whitespace().collect::<Vec<_>>()).expect("is valid")
}

#[test]
fn every_profile_has_a_make_and_latency_and_every_rule_a_source() {
    for (name, text) in VENDORS {
        let profile = parse(text, &|_| None).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(profile.manufacturer.is_some() && profile.model.is_some(), "{name}");
        assert!(!decide(&profile.function_rules, "C_Sign", Vec::new(), |_| None).delay.is_zero(), "{name}");
        for function in profile.function_rules.iter().flat_map(|rule| &rule.functions) {
            assert!(
                function == "*" || include_str!("ffi.rs").contains(&format!(" {function}(")),
                "{function}"
            );
        }
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (_, sources) = line.split_once('[').unwrap_or_else(|| panic!("{name}: no source: {line}"));
            for source in sources.trim_end_matches(']').split(", ") {
                let is_mark = ["strict", "assumed", "unverified"].contains(&source);
                assert!(is_mark || text.contains(&format!("\n# [{source}] ")), "{name}: {source}");
            }
        }
    }
}

#[test]
fn invalid_profile_is_reported_with_its_line() {
    for line in [
        "hide CKM_X",
        "Sign fail 1",
        "C_Login CKK_EC fail 1",
        "new CKK_EC",
        "new set CKA_ID=hex:1",
        "include x",
    ] {
        let error = parse(&format!("# a token\n{line}"), &|_| None).err().expect(line);
        assert!(error.starts_with("line 2: "), "{error}");
    }
}

#[test]
fn profiles_refuse_a_call_and_accept_its_corrected_form() {
    // The profile, the function, what both calls have, the refused one, the accepted one, and the code.
    let cases = "\
        luna7, C_WrapKey, , CKO_PRIVATE_KEY, CKO_SECRET_KEY, 0x69
        luna7, C_UnwrapKey, mechanism=0x80000171 CKO_SECRET_KEY, , CKA_VALUE_LEN=32, 0x12
        luna7-export, C_CreateObject, , CKO_PRIVATE_KEY, CKO_PUBLIC_KEY, 0xD1
        luna7-export, C_DeriveKey, CKM_ECDH1_DERIVE, , der-point=true, 0x71
        cloudhsm, C_UnwrapKey, mechanism=0x8000216F CKO_SECRET_KEY, CKA_VALUE_LEN=32, , 0xD1
        cloudhsm, C_GenerateKey, CKA_WRAP=false, CKK_GENERIC_SECRET, CKK_AES, 0xD1
        cloudhsm, C_DeriveKey, CKO_SECRET_KEY, CKA_SENSITIVE=true, , 0x10
        azure, C_CreateObject, CKO_PUBLIC_KEY, CKA_PRIVATE=false, CKA_PRIVATE=true, 0x13
        azure, C_SignInit, CKK_EC, CKA_EC_PARAMS=hex:06052b81040023, CKA_EC_PARAMS=hex:06052b81040022, 0x62
        nshield, C_CreateObject, CKO_PUBLIC_KEY, CKA_PRIVATE=true, CKA_PRIVATE=false, 0xD1
        securosys, C_GenerateKey, CKK_GENERIC_SECRET, CKA_VALUE_LEN=15, CKA_VALUE_LEN=16, 0x62
        utimaco, C_GenerateKey, CKK_AES, CKA_UNWRAP_TEMPLATE=hex:, , 0x12";
    let answer = |name, setting: Option<&str>, function, call: &str| {
        let profile = parse(vendor(name).expect(name), &|_| setting.map(String::from)).expect("is valid");
        decide(&profile.argument_rules, function, attributes(call), |_| None).refusal.map(|(code, _)| code)
    };
    for case in cases.lines() {
        let fields: Vec<&str> = case.split(',').map(str::trim).collect();
        let [name, function, both, refused, accepted, code] = fields[..] else { panic!("{case}") };
        let answers = [refused, accepted].map(|own| answer(name, None, function, &format!("{both} {own}")));
        assert_eq!(answers, [Some(crate::names::number(code).expect(code)), None], "{case}");
    }
    assert_eq!(answer("luna7-export", None, "C_WrapKey", "CKO_PRIVATE_KEY"), None);
    let readable = "CKO_SECRET_KEY CKA_TOKEN=true CKA_SENSITIVE=false";
    let answers = [None, Some("import;tokenkeys"), Some("none")]
        .map(|setting| answer("nshield", setting, "C_GenerateKey", readable));
    assert_eq!(answers, [None, None, Some(CKR_TEMPLATE_INCONSISTENT)]);
    let answers =
        [None, Some("one-hsm")].map(|setting| answer("cloudhsm", setting, "C_SignInit", "CKA_TOKEN=true"));
    assert_eq!(answers, [None, Some(CKR_FUNCTION_FAILED)]);
}

/// Calls a function of the shim.
macro_rules! shim {
    ($name:ident($($argument:expr),*)) => {{
        let mut list = null_mut();
        // SAFETY: the test passes local variables of the stated lengths.
        unsafe {
            assert_eq!(crate::ffi::C_GetFunctionList(&raw mut list), CKR_OK);
            (*list).$name.expect("exists")($($argument),*)
        }
    }};
}

/// Initialises the shim with a new token, and returns its slot. A process can do this once.
fn start_device(dir: &std::path::Path, profile: &str) -> CK_SLOT_ID {
    let conf = dir.join("softhsm2.conf");
    std::fs::write(&conf, format!("directories.tokendir = {}\n", dir.display())).expect("writes");
    // SAFETY: no other test of this crate runs C code that reads the environment.
    unsafe {
        std::env::set_var("SOFTHSM2_CONF", conf);
        std::env::set_var("KEYRAFT_SHIM_PROFILE", profile);
        std::env::set_var("KEYRAFT_SHIM_RULES", dir.join("rules"));
    }
    let arguments = "--init-token --free --label test --pin 1234 --so-pin 5678".split(' ');
    let output = std::process::Command::new("softhsm2-util").args(arguments).output();
    assert!(output.expect("softhsm2-util runs: apt-get install softhsm2").status.success());
    let (mut slots, mut count) = ([0; 2], 2);
    assert_eq!(shim!(C_Initialize(null_mut())), CKR_OK);
    assert_eq!(shim!(C_GetSlotList(CK_TRUE, slots.as_mut_ptr(), &raw mut count)), CKR_OK);
    slots[0]
}

#[test]
fn emulated_device_refuses_translates_generates_ivs_and_resets() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let slot = start_device(dir.path(), "cloudhsm");
    let log_in = || {
        let (mut session, flags) = (0, CKF_SERIAL_SESSION | CKF_RW_SESSION);
        assert_eq!(shim!(C_OpenSession(slot, flags, null_mut(), None, &raw mut session)), CKR_OK);
        assert_eq!(shim!(C_Login(session, CKU_USER, b"1234".as_ptr().cast_mut(), 4)), CKR_OK);
        session
    };
    let session = log_in();
    let plain = |mechanism| CK_MECHANISM { mechanism, pParameter: null_mut(), ulParameterLen: 0 };
    let generate = |text: &str| {
        let values = attributes(&format!("CKA_VALUE_LEN=32 CKA_TOKEN=true CKA_ID=hex:01 {text}"));
        let (mut list, count, mut key) = (to_attributes(&values), values.len() as u64, 0);
        (
            shim!(C_GenerateKey(
                session,
                &mut plain(CKM_AES_KEY_GEN),
                list.as_mut_ptr(),
                count,
                &raw mut key
            )),
            key,
        )
    };
    assert_eq!(generate("CKA_COPYABLE=false").0, CKR_TEMPLATE_INCONSISTENT);
    let (code, key) = generate("CKA_WRAP=true CKA_ENCRYPT=true CKA_DECRYPT=true");
    assert_eq!((code, generate("").0), (CKR_OK, CKR_ATTRIBUTE_VALUE_INVALID), "the ID is taken");
    assert_eq!(shim!(C_DigestKey(session, key)), CKR_FUNCTION_NOT_SUPPORTED);
    // The key is extractable by the vendor's default, not by SoftHSM's.
    let wrap = |number| shim!(C_WrapKey(session, &mut plain(number), key, key, null_mut(), &mut 0));
    assert_eq!([CKM_AES_KEY_WRAP_PAD, 0x8000_216F].map(wrap), [CKR_MECHANISM_INVALID, CKR_OK]);

    let iv = std::cell::Cell::new([0u8; 12]);
    let mut parameter =
        CK_GCM_PARAMS { pIv: iv.as_ptr().cast(), ulIvLen: 12, ulTagBits: 128, ..Default::default() };
    let mut gcm = plain(CKM_AES_GCM);
    (gcm.pParameter, gcm.ulParameterLen) = ((&raw mut parameter).cast(), size_of::<CK_GCM_PARAMS>() as u64);
    let (mut data, mut sealed) = ([7; 32], [0; 32]);
    assert_eq!((shim!(C_EncryptInit(session, &raw mut gcm, key)), iv.get()), (CKR_OK, [0; 12]));
    assert_eq!(shim!(C_Encrypt(session, data.as_mut_ptr(), 16, sealed.as_mut_ptr(), &mut 32)), CKR_OK);
    assert_eq!(shim!(C_EncryptInit(session, &raw mut gcm, key)), CKR_MECHANISM_PARAM_INVALID, "not zero");
    assert_eq!(shim!(C_DecryptInit(session, &raw mut gcm, key)), CKR_OK);
    assert_eq!(shim!(C_Decrypt(session, sealed.as_mut_ptr(), 32, data.as_mut_ptr(), &mut 32)), CKR_OK);

    std::fs::write(dir.path().join("rules"), "* reset times 1").expect("writes");
    assert_eq!(shim!(C_DestroyObject(session, key)), CKR_SESSION_HANDLE_INVALID);
    assert_eq!(shim!(C_DestroyObject(log_in(), key)), CKR_OBJECT_HANDLE_INVALID);
    assert_eq!(shim!(C_Finalize(null_mut())), CKR_OK);
}
