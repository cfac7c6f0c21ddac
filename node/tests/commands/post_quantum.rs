//! ML-DSA, ML-KEM and SLH-DSA keys. Their files are exchanged with aws-lc, because the system's openssl may be too old.

use super::{Member, private};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::kem::{Ciphertext, DecapsulationKey, EncapsulationKey, ML_KEM_512, ML_KEM_768, ML_KEM_1024};
use aws_lc_rs::signature::{
    KeyPair, ML_DSA_44, ML_DSA_44_SIGNING, ML_DSA_65, ML_DSA_87, PqdsaKeyPair, UnparsedPublicKey,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use keyraft_node::encoding::{from_pem, hex, to_pem};
use spki::der::asn1::{AnyRef, BitStringRef};
use spki::der::{Decode, Encode};
use spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Uses keys of all three families at a running member, which has the EC key `pay`.
pub fn check_keys(member: &Member) {
    check_ml_dsa(member);
    check_imported_ml_dsa(member);
    check_slh_dsa(member);
    check_ml_kem(member);
    check_imported_ml_kem(member);
    check_secret_output(member);
    let too_long = format!("key sign ml-dsa:44 --in pin --context {}", "a".repeat(256));
    for (line, message) in [
        ("key sign pay --in pin --context a", "has no context"),
        (too_long.as_str(), "255"),
        ("key sign ml-kem:768 --in pin", "key encapsulate"),
        ("key encrypt ml-kem:768 --in pin", "key encapsulate"),
        ("key csr ml-kem:768 --subject CN=web", "cannot sign"),
        ("key csr ml-dsa:44 --subject CN=web --mechanism slh-dsa", "omit --mechanism"),
        ("key encapsulate pay --out c", "not an ML-KEM key"),
        ("key encapsulate ml-kem:768", "same place"),
        ("key encapsulate ml-kem:768 --out c --secret c", "same place"),
        ("key decapsulate ml-kem:768 --in pin", "--encoding base64"),
        ("key decapsulate ml-kem:768 --in pin --encoding raw", "has 1088 bytes"),
    ] {
        member.expect_error(line, 2, message);
    }
    let has_key = || member.labels().iter().any(|label| label.ends_with(" ml-dsa:87"));
    assert!(has_key());
    member.run_ok("key delete ml-dsa:87", b"");
    assert!(!has_key());
}

/// Creates a key whose label is its type.
fn create(member: &Member, kind: &str, usage: &str) -> PublicKey {
    let created = member.json(&format!("key create {kind} --label {kind} --only {usage}"));
    assert_eq!(created["objects"][0]["kind"], kind);
    public_key(member, kind)
}

fn public_key(member: &Member, label: &str) -> PublicKey {
    let (_, spki) = from_pem(&member.run_ok(&format!("key show {label} --pem"), b"")).expect("is PEM");
    PublicKey::parse(&spki).expect("is a public key")
}

fn read(member: &Member, name: &str) -> Vec<u8> {
    fs::read(member.path(name)).expect("was written")
}

/// The signed part and the signature of a certificate request for this key.
fn signed_request(member: &Member, public: &PublicKey) -> (Vec<u8>, Vec<u8>) {
    let line = format!("key csr {} --subject CN=web --san www.example.com", public.algorithm());
    let (_, request) = from_pem(&member.run_ok(&line, b"")).expect("is PEM");
    let fields: [AnyRef<'_>; 3] = Vec::from_der(&request).expect("is DER").try_into().expect("is a request");
    let [info, algorithm, signature] = fields.map(|field| field.to_der().expect("is DER"));
    assert!(info.windows(public.spki().len()).any(|part| part == public.spki()));
    let of_key = SubjectPublicKeyInfoRef::from_der(public.spki()).expect("is a public key").algorithm;
    assert_eq!(AlgorithmIdentifierRef::from_der(&algorithm).expect("is an identifier"), of_key);
    (info, BitStringRef::from_der(&signature).expect("is a signature").raw_bytes().to_vec())
}

fn check_ml_dsa(member: &Member) {
    for (kind, algorithm) in [("ml-dsa:44", &ML_DSA_44), ("ml-dsa:65", &ML_DSA_65), ("ml-dsa:87", &ML_DSA_87)]
    {
        let public = create(member, kind, "sign");
        let verifier = UnparsedPublicKey::new(algorithm, public.spki());
        verifier.verify(b"data", &member.run_ok(&format!("key sign {kind}"), b"data")).expect(kind);
        let (info, signature) = signed_request(member, &public);
        verifier.verify(&info, &signature).expect(kind);
    }
    check_context(member, "ml-dsa:65");
}

/// A signature is valid only with its own context.
fn check_context(member: &Member, key: &str) {
    member.run_ok(&format!("key sign {key} --context invoices --out s"), b"data");
    for (context, code) in [("--context invoices", 0), ("--context orders", 10), ("", 10)] {
        let output = member.run(&format!("key verify {key} {context} --signature s"), b"data");
        assert_eq!(output.status.code(), Some(code), "{key} {context}: {output:?}");
    }
}

fn check_imported_ml_dsa(member: &Member) {
    let pair = PqdsaKeyPair::generate(&ML_DSA_44_SIGNING).expect("creates a key");
    let spki = pair.public_key().as_der().expect("has a public key");
    let pkcs8 = to_pem("PRIVATE KEY", pair.to_pkcs8v1().expect("is written").as_ref());
    private(&member.path("theirs.key"), &pkcs8);
    member.expect_error("key import ml-dsa:65 --in theirs.key", 2, "of this type");
    member.run_ok("key import ml-dsa:44 --in theirs.key --label their-pair", b"");
    assert_eq!(public_key(member, "their-pair").spki(), spki.as_ref());
    let signature = member.run_ok("key sign their-pair", b"data");
    UnparsedPublicKey::new(&ML_DSA_44, spki.as_ref()).verify(b"data", &signature).expect("is their key");

    let mut signature = vec![0; ML_DSA_44_SIGNING.signature_len()];
    pair.sign(b"data", &mut signature).expect("signs");
    fs::write(member.path("s"), signature).expect("writes");
    member.run_ok("key import ml-dsa:44 --public --label their-signer", spki.as_ref());
    member.run_ok("key verify their-signer --signature s", b"data");
    member.expect_error("key verify their-signer --signature s --in pin", 10, "not valid");
}

fn check_slh_dsa(member: &Member) {
    let kind = "slh-dsa:sha2-128f";
    let public = create(member, kind, "sign");
    check_context(member, kind);
    let (info, signature) = signed_request(member, &public);
    fs::write(member.path("s"), signature).expect("writes");
    member.run_ok(&format!("key verify {kind} --signature s"), &info);
}

fn check_ml_kem(member: &Member) {
    for (kind, algorithm) in
        [("ml-kem:512", &ML_KEM_512), ("ml-kem:768", &ML_KEM_768), ("ml-kem:1024", &ML_KEM_1024)]
    {
        let public = create(member, kind, "decapsulate");
        let key = EncapsulationKey::new(algorithm, public.key()).expect(kind);
        let (ciphertext, secret) = key.encapsulate().expect(kind);
        assert_eq!(member.run_ok(&format!("key decapsulate {kind}"), ciphertext.as_ref()), secret.as_ref());
    }
}

fn check_imported_ml_kem(member: &Member) {
    let theirs = DecapsulationKey::generate(&ML_KEM_768).expect("creates a key");
    let algorithm = "ml-kem:768".parse().expect("is a key type");
    let value = theirs.encapsulation_key().and_then(|key| key.key_bytes()).expect("has a public key");
    let public = PublicKey::from_value(algorithm, value.as_ref()).expect("is a public key");
    member.run_ok("key import ml-kem:768 --public --label their-recipient", public.spki());
    let secret = member.run_ok("key encapsulate their-recipient --out c", b"");
    let ciphertext = read(member, "c");
    let expected = theirs.decapsulate(Ciphertext::from(ciphertext.as_slice())).expect("decapsulates");
    assert_eq!(secret, expected.as_ref());

    // aws-lc does not keep the seed, so this is the expanded key alone.
    let value = theirs.key_bytes().expect("is written");
    let pkcs8 = PrivateKey::post_quantum(algorithm, &[], value.as_ref()).and_then(|key| key.pkcs8());
    member.run_ok("key import ml-kem:768 --label their-kem-pair", &pkcs8.expect("is a private key"));
    assert_eq!(member.run_ok("key decapsulate their-kem-pair --in c", b""), secret);
}

/// The secret is only where it was requested.
fn check_secret_output(member: &Member) {
    let before = member.labels();
    fs::write(member.path("shared"), "an older file").expect("writes");
    fs::set_permissions(member.path("shared"), fs::Permissions::from_mode(0o644)).expect("sets the mode");
    let printed = member.json("key encapsulate ml-kem:768 --secret shared --encoding hex");
    assert!(printed.get("secret").is_none(), "{printed}");
    let mode = fs::metadata(member.path("shared")).expect("exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o640);

    fs::write(member.path("c"), printed["ciphertext"].as_str().expect("is printed")).expect("writes");
    let printed = member.json("key decapsulate ml-kem:768 --in c --encoding hex --at m1");
    let secret = printed["secret"].as_str().expect("is printed");
    assert_eq!((secret.len(), read(member, "shared")), (64, format!("{secret}\n").into_bytes()));
    let log = read(member, "log");
    assert!(!String::from_utf8_lossy(&log).contains(secret) && !hex(&log).contains(secret));
    assert_eq!(member.labels(), before, "the group stores no secret");
}
