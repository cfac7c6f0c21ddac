use super::*;
use crate::virtual_slot::mechanisms::tests::code;
use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_ATTRIBUTE_READ_ONLY, CKR_ATTRIBUTE_TYPE_INVALID, CKR_ATTRIBUTE_VALUE_INVALID,
    CKR_KEY_SIZE_RANGE, CKR_MECHANISM_INVALID, CKR_TEMPLATE_INCOMPLETE, CKR_TEMPLATE_INCONSISTENT,
};

const USER: Option<Role> = Some(Role::User);
const OFFICER: Option<Role> = Some(Role::SecurityOfficer);

fn template(attributes: &[(A, V)]) -> Attributes {
    attributes.iter().cloned().collect()
}

#[test]
fn generated_key_has_the_same_defaults_as_in_softhsm() {
    let plan = generate(0x1080, &template(&[(A::VALUE_LEN, V::Number(32)), (A::SIGN, V::Bool(false))]));
    let plan = plan.expect("a plan");
    assert_eq!(plan.algorithm, KeyAlgorithm::Aes { bits: 256 });
    let public_attributes =
        template(&[(A::VALUE_LEN, V::Number(32)), (A::CHECK_VALUE, V::Bytes(vec![1, 2, 3]))]);
    let record = key_record(plan, &public_attributes, Provenance::Generated(0x1080));
    for yes in [
        A::ENCRYPT,
        A::DECRYPT,
        A::VERIFY,
        A::WRAP,
        A::UNWRAP,
        A::PRIVATE,
        A::SENSITIVE,
        A::ALWAYS_SENSITIVE,
        A::NEVER_EXTRACTABLE,
        A::LOCAL,
        A::MODIFIABLE,
        A::COPYABLE,
        A::DESTROYABLE,
    ] {
        assert!(record.flag(yes), "{yes}");
    }
    for no in [A::SIGN, A::DERIVE, A::EXTRACTABLE, A::TRUSTED, A::WRAP_WITH_TRUSTED] {
        assert!(!record.flag(no), "{no}");
    }
    assert_eq!(record.attributes.get(&A::KEY_GEN_MECHANISM), Some(&V::Number(0x1080)));
    assert_eq!(record.attributes.get(&A::VALUE_LEN), Some(&V::Number(32)));
    assert_eq!(record.attributes.get(&A::START_DATE), Some(&V::Bytes(Vec::new())));
}

#[test]
fn invalid_templates_return_the_matching_ckr_code() {
    let aes = |extra: &[(A, V)]| {
        let mut all = template(&[(A::VALUE_LEN, V::Number(16))]);
        all.extend(extra.iter().cloned());
        generate(0x1080, &all)
    };
    assert!(aes(&[(A::CLASS, V::Number(4)), (A::KEY_TYPE, V::Number(0x1F))]).is_ok());
    assert_eq!(code(generate(0x1080, &Attributes::new())), CKR_TEMPLATE_INCOMPLETE);
    assert_eq!(code(generate(0x131, &Attributes::new())), CKR_MECHANISM_INVALID);
    assert_eq!(code(aes(&[(A::VALUE_LEN, V::Number(17))])), CKR_KEY_SIZE_RANGE);
    assert_eq!(code(aes(&[(A::CLASS, V::Number(3))])), CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(code(aes(&[(A::KEY_TYPE, V::Number(0x10))])), CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(code(aes(&[(A::VALUE, V::Bytes(vec![0; 16]))])), CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(code(aes(&[(A::MODULUS, V::Bytes(vec![0; 16]))])), CKR_ATTRIBUTE_TYPE_INVALID);
    assert_eq!(code(aes(&[(A(0x8000_0001), V::Bytes(vec![]))])), CKR_ATTRIBUTE_TYPE_INVALID);
    assert_eq!(code(aes(&[(A::SIGN, V::Number(1))])), CKR_ATTRIBUTE_VALUE_INVALID);
    assert_eq!(code(aes(&[(A::START_DATE, V::Bytes(b"2026-1-1".to_vec()))])), CKR_ATTRIBUTE_VALUE_INVALID);
    assert_eq!(code(aes(&[(A::LOCAL, V::Bool(true))])), CKR_ATTRIBUTE_READ_ONLY);
}

#[test]
fn public_and_private_key_templates_are_kept_apart() {
    let public = template(&[
        (A::MODULUS_BITS, V::Number(2048)),
        (A::PUBLIC_EXPONENT, V::Bytes(vec![0, 1, 0, 1])),
        (A::LABEL, V::Bytes(b"pub".to_vec())),
    ]);
    let private = template(&[(A::LABEL, V::Bytes(b"priv".to_vec())), (A::SIGN, V::Bool(true))]);
    let plan = generate_pair(0, &public, &private).expect("a plan");
    assert_eq!(plan.algorithm, KeyAlgorithm::Rsa { bits: 2048 });
    assert_eq!(plan.public.get(&A::LABEL), Some(&V::Bytes(b"pub".to_vec())));
    assert_eq!(plan.public.get(&A::PRIVATE), Some(&V::Bool(false)));
    assert_eq!(plan.private.get(&A::LABEL), Some(&V::Bytes(b"priv".to_vec())));
    let public_attributes = template(&[(A::MODULUS, V::Bytes(vec![0xFF; 256]))]);
    let record = public_record(plan.algorithm, plan.public, &public_attributes, Provenance::Generated(0));
    assert_eq!(record.attributes.get(&A::MODULUS_BITS), Some(&V::Number(2048)));
    assert!(record.flag(A::VERIFY_RECOVER) && record.flag(A::LOCAL) && !record.flag(A::DERIVE));

    assert_eq!(code(generate_pair(0, &Attributes::new(), &private)), CKR_TEMPLATE_INCOMPLETE);
    let even = template(&[(A::MODULUS_BITS, V::Number(2048)), (A::PUBLIC_EXPONENT, V::Bytes(vec![4]))]);
    assert_eq!(code(generate_pair(0, &even, &private)), CKR_ATTRIBUTE_VALUE_INVALID);
    assert_eq!(code(generate_pair(0x1040, &public, &private)), CKR_TEMPLATE_INCONSISTENT);
}

#[test]
fn certificates_and_data_objects_are_created() {
    let der = certificate::tests::certificate();
    let certificate = template(&[
        (A::CLASS, V::Number(1)),
        (A::CERTIFICATE_TYPE, V::Number(0)),
        (A::SUBJECT, V::Bytes(vec![0x30, 0])),
        (A::VALUE, V::Bytes(der.clone())),
    ]);
    let Ok(ImportedObject::Plain(record)) = create(&certificate) else { panic!("no certificate") };
    assert_eq!((record.class, record.bytes(A::VALUE)), (ObjectClass::Certificate, &der[..]));
    assert!(!record.flag(A::PRIVATE) && record.attributes.contains_key(&A::ISSUER));
    let mut bad = certificate.clone();
    bad.remove(&A::VALUE);
    assert_eq!(code(create(&bad)), CKR_TEMPLATE_INCOMPLETE);
    for value in [vec![], vec![0x30, 0]] {
        bad.insert(A::VALUE, V::Bytes(value));
        assert_eq!(code(create(&bad)), CKR_ATTRIBUTE_VALUE_INVALID);
    }
    let Ok(ImportedObject::Plain(data)) = create(&template(&[(A::CLASS, V::Number(0))])) else {
        panic!("no data")
    };
    assert_eq!(data.attributes.get(&A::VALUE), Some(&V::Bytes(vec![])));
    assert_eq!(code(create(&Attributes::new())), CKR_TEMPLATE_INCOMPLETE);
    assert_eq!(code(create(&template(&[(A::CLASS, V::Number(9))]))), CKR_ATTRIBUTE_VALUE_INVALID);
}

#[test]
fn secret_key_is_imported_by_value() {
    let secret = template(&[
        (A::CLASS, V::Number(4)),
        (A::KEY_TYPE, V::Number(0x10)),
        (A::VALUE, V::Bytes(vec![7; 20])),
        (A::SENSITIVE, V::Bool(false)),
        (A::EXTRACTABLE, V::Bool(true)),
    ]);
    let Ok(ImportedObject::Key(plan, value)) = create(&secret) else { panic!("no key") };
    assert_eq!((plan.algorithm, value.len()), (KeyAlgorithm::GenericSecret { bytes: 20 }, 20));
    assert!(!plan.attributes.contains_key(&A::VALUE));
    let public_attributes = template(&[(A::VALUE, V::Bytes(value.to_vec()))]);
    let record = key_record(plan, &public_attributes, Provenance::Imported);
    assert!(
        !record.flag(A::LOCAL) && !record.flag(A::ALWAYS_SENSITIVE) && !record.flag(A::NEVER_EXTRACTABLE)
    );
    assert_eq!(super::super::visible(&record).bytes(A::VALUE), [7; 20]);
    let hidden = change(&record, &template(&[(A::SENSITIVE, V::Bool(true))]), USER).expect("changed");
    assert_eq!(super::super::visible(&hidden).bytes(A::VALUE), b"");
}

#[test]
fn unwrapped_key_obeys_the_template_of_the_unwrapping_key() {
    let requested = template(&[(A::CLASS, V::Number(4)), (A::KEY_TYPE, V::Number(0x1F))]);
    let demanded = V::Template(template(&[(A::EXTRACTABLE, V::Bool(true))]));
    let plan = unwrap_or_derive_template(&requested, Some(&demanded), None).expect("a plan");
    assert_eq!(plan.attributes.get(&A::EXTRACTABLE), Some(&V::Bool(true)));
    let mut other = requested.clone();
    other.insert(A::EXTRACTABLE, V::Bool(false));
    assert_eq!(code(unwrap_or_derive_template(&other, Some(&demanded), None)), CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(code(unwrap_or_derive_template(&Attributes::new(), None, None)), CKR_TEMPLATE_INCOMPLETE);
    let plan = unwrap_or_derive_template(&Attributes::new(), None, Some((ObjectClass::SecretKey, 0x10)))
        .expect("a plan");
    assert_eq!((plan.class, plan.key_type), (ObjectClass::SecretKey, 0x10));
    let public = template(&[(A::CLASS, V::Number(2)), (A::KEY_TYPE, V::Number(0))]);
    assert_eq!(code(unwrap_or_derive_template(&public, None, None)), CKR_TEMPLATE_INCONSISTENT);
}

#[test]
fn changes_and_copies_only_add_restrictions() {
    let plan = generate(0x1080, &template(&[(A::VALUE_LEN, V::Number(32)), (A::EXTRACTABLE, V::Bool(true))]));
    let record = key_record(plan.expect("a plan"), &Attributes::new(), Provenance::Generated(0x1080));
    let set = |a, v| change(&record, &template(&[(a, v)]), USER);
    assert_eq!(set(A::LABEL, V::Bytes(b"new".to_vec())).expect("changed").label(), "new");
    assert!(!set(A::EXTRACTABLE, V::Bool(false)).expect("changed").flag(A::EXTRACTABLE));
    assert!(!set(A::SIGN, V::Bool(false)).expect("changed").flag(A::SIGN));
    assert_eq!(code(set(A::SENSITIVE, V::Bool(false))), CKR_ATTRIBUTE_READ_ONLY);
    assert_eq!(code(set(A::PRIVATE, V::Bool(false))), CKR_ATTRIBUTE_READ_ONLY);
    assert_eq!(code(set(A::VALUE, V::Bytes(vec![1]))), CKR_ATTRIBUTE_READ_ONLY);
    assert_eq!(code(set(A::MODULUS, V::Bytes(vec![1]))), CKR_ATTRIBUTE_TYPE_INVALID);
    let copied = |a, v| copy(&record, &template(&[(a, v)]), USER);
    assert!(!copied(A::MODIFIABLE, V::Bool(false)).expect("copied").flag(A::MODIFIABLE));
    assert_eq!(code(copied(A::PRIVATE, V::Bool(false))), CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(code(copied(A::SENSITIVE, V::Bool(false))), CKR_ATTRIBUTE_READ_ONLY);
    let closed = set(A::EXTRACTABLE, V::Bool(false)).expect("changed");
    assert_eq!(
        code(change(&closed, &template(&[(A::EXTRACTABLE, V::Bool(true))]), USER)),
        CKR_ATTRIBUTE_READ_ONLY
    );
}

/// An AES key with these attributes in addition to the defaults.
fn aes(attributes: &[(A, V)]) -> AttributeRecord {
    let mut all = template(&[(A::VALUE_LEN, V::Number(32))]);
    all.extend(attributes.iter().cloned());
    key_record(generate(0x1080, &all).expect("a plan"), &Attributes::new(), Provenance::Generated(0x1080))
}

#[test]
fn copy_keeps_the_restrictions_of_its_original() {
    let fixed = aes(&[(A::MODIFIABLE, V::Bool(false)), (A::UNWRAP, V::Bool(false))]);
    let copied = |a, v| copy(&fixed, &template(&[(a, v)]), USER);
    assert_eq!(code(copied(A::MODIFIABLE, V::Bool(true))), CKR_ACTION_PROHIBITED);
    assert_eq!(code(copied(A::UNWRAP, V::Bool(true))), CKR_ACTION_PROHIBITED);
    assert_eq!(code(copied(A::END_DATE, V::Bytes(b"29990101".to_vec()))), CKR_ACTION_PROHIBITED);
    let named = copied(A::LABEL, V::Bytes(b"new".to_vec())).expect("copied");
    assert!(named.label() == "new" && !named.flag(A::MODIFIABLE));
    assert!(copied(A::SENSITIVE, V::Bool(true)).is_ok());
}

#[test]
fn a_trusted_key_gains_no_usage() {
    let trusted = aes(&[(A::TRUSTED, V::Bool(true)), (A::UNWRAP, V::Bool(false))]);
    let unwraps = template(&[(A::UNWRAP, V::Bool(true))]);
    let distrusted = template(&[(A::TRUSTED, V::Bool(false))]);
    for role in [None, USER, OFFICER] {
        assert_eq!(code(change(&trusted, &unwraps, role)), CKR_ATTRIBUTE_READ_ONLY);
        assert_eq!(code(copy(&trusted, &unwraps, role)), CKR_ATTRIBUTE_READ_ONLY);
    }
    // Two steps do not help either: the copy keeps CKA_TRUSTED, and only the security officer can remove it.
    let copied = copy(&trusted, &Attributes::new(), USER).expect("copied");
    assert_eq!(code(change(&copied, &unwraps, USER)), CKR_ATTRIBUTE_READ_ONLY);
    assert_eq!(code(change(&trusted, &distrusted, USER)), CKR_ATTRIBUTE_READ_ONLY);
    assert_eq!(code(copy(&trusted, &distrusted, USER)), CKR_ATTRIBUTE_READ_ONLY);
    let plain = change(&trusted, &distrusted, OFFICER).expect("changed");
    assert!(change(&plain, &unwraps, USER).is_ok());
}

#[test]
fn key_with_an_unwrap_or_derive_template_gains_no_usage() {
    let demands = V::Template(template(&[(A::SENSITIVE, V::Bool(true))]));
    let decrypts = template(&[(A::DECRYPT, V::Bool(true))]);
    for kind in [A::UNWRAP_TEMPLATE, A::DERIVE_TEMPLATE] {
        let with = |value| aes(&[(kind, value), (A::DECRYPT, V::Bool(false))]);
        let guarded = with(demands.clone());
        assert_eq!(code(change(&guarded, &decrypts, USER)), CKR_ATTRIBUTE_READ_ONLY);
        assert_eq!(code(copy(&guarded, &decrypts, USER)), CKR_ATTRIBUTE_READ_ONLY);
        assert!(
            change(&with(V::Template(Attributes::new())), &decrypts, USER).is_ok(),
            "the template is empty"
        );
    }
}

#[test]
fn key_has_only_the_usages_of_its_key_type() {
    let requested = [A::ENCRYPT, A::WRAP, A::SIGN, A::DERIVE].map(|usage| (usage, V::Bool(true)));
    let mut all = template(&requested);
    all.insert(A::VALUE_LEN, V::Number(20));
    let secret = generate(0x350, &all).expect("programs that ask for everything get a key");
    let secret = key_record(secret, &Attributes::new(), Provenance::Generated(0x350));
    assert!(
        secret.flag(A::SIGN) && secret.flag(A::DERIVE) && !secret.flag(A::ENCRYPT) && !secret.flag(A::WRAP)
    );
    assert_eq!(code(change(&secret, &template(&requested[..1]), USER)), CKR_ATTRIBUTE_READ_ONLY);
}

#[test]
fn length_of_unwrapped_and_derived_keys_is_checked() {
    for (key_type, length, good) in [
        (0x10, 32, true),
        (0x10, 4096, true),
        (0x10, 4097, false),
        (0x10, 1 << 62, false),
        (0x10, 0, false),
        (0x1F, 32, true),
        (0x1F, 31, false),
    ] {
        let requested = template(&[(A::KEY_TYPE, V::Number(key_type)), (A::VALUE_LEN, V::Number(length))]);
        let unwrap_or_derive_template =
            unwrap_or_derive_template(&requested, None, Some((ObjectClass::SecretKey, 0x10)));
        assert_eq!(unwrap_or_derive_template.is_ok(), good, "{key_type:#x} {length}");
    }
}

mod random {
    use super::*;
    use keyraft_core::domain::Attributes;
    use proptest::prelude::*;

    /// Boolean attributes with the value that permits more.
    const LOOSER: [(A, bool); 11] = [
        (A::ENCRYPT, true),
        (A::DECRYPT, true),
        (A::WRAP, true),
        (A::UNWRAP, true),
        (A::SIGN, true),
        (A::DERIVE, true),
        (A::EXTRACTABLE, true),
        (A::SENSITIVE, false),
        (A::WRAP_WITH_TRUSTED, false),
        (A::COPYABLE, true),
        (A::PRIVATE, false),
    ];

    fn flags() -> impl Strategy<Value = Attributes> {
        let flag = (proptest::sample::select(LOOSER.map(|(a, _)| a).to_vec()), any::<bool>());
        let more = (proptest::sample::select(vec![A::MODIFIABLE, A::TRUSTED]), any::<bool>());
        proptest::collection::vec(prop_oneof![4 => flag, 1 => more], 0..4)
            .prop_map(|flags| flags.into_iter().map(|(a, value)| (a, V::Bool(value))).collect())
    }

    proptest! {
        /// However a user copies and changes a restricted key, no result permits more.
        #[test]
        fn copies_and_changes_never_loosen_a_restricted_key(
            first in flags(),
            steps in proptest::collection::vec((any::<bool>(), flags()), 1..6),
        ) {
            let mut original = aes(&[]);
            original.attributes.extend(first);
            original.attributes.insert(A::MODIFIABLE, V::Bool(false));
            let mut current = original.clone();
            for (copies, requested) in steps {
                let result = match copies {
                    true => copy(&current, &requested, USER),
                    false if current.flag(A::MODIFIABLE) => change(&current, &requested, USER),
                    false => continue,
                };
                current = result.unwrap_or(current);
                for (flag, loose) in LOOSER {
                    prop_assert!(current.flag(flag) != loose || original.flag(flag) == loose, "{flag}");
                }
            }
        }
    }
}
