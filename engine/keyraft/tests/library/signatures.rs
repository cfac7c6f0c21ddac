//! What other libraries and programs make of keys and their signatures. OpenSSL and aws-lc are the other side.

use super::{example, one_member};
use aws_lc_rs::signature::{self as aws_lc, RsaPublicKeyComponents, UnparsedPublicKey};
use data_encoding::BASE64URL_NOPAD;
use keyraft::{AsyncSigningKey, Error, KeySpec, KeyType, SigningKey};
use keyraft_client::domain::{KeyAlgorithm, MlDsa};
use keyraft_client::key_encoding::PrivateKey;
use keyraft_client::text::to_pem;
use serde_json::Value;
use sha2::{Digest, Sha256};
use signature::Keypair;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use x509_cert::builder::{AsyncBuilder, Builder, CertificateBuilder, profile::cabf::Root};
use x509_cert::der::{DateTime, Encode};
use x509_cert::request::RequestBuilder;
use x509_cert::time::Validity;
use x509_cert::{SubjectPublicKeyInfo, name::Name};

/// Runs OpenSSL, which must succeed, and returns both of its outputs.
pub fn openssl(dir: &Path, arguments: &str) -> String {
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(dir).output().expect("runs");
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("is text")
}

/// Runs a command of the example. `issue` gets a request for www.example.com that asks to become an authority.
pub fn run_authority(command: &str, key_type: &str, socket: &Path) -> Vec<u8> {
    let mut authority = example("certificate_authority");
    authority.args([command, key_type]).arg(socket).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut authority = authority.spawn().expect("starts");
    if command == "issue" {
        let mut params = rcgen::CertificateParams::new(["www.example.com".into()]).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let request = params.serialize_request(&rcgen::KeyPair::generate().expect("generates"));
        let pem = request.and_then(|request| request.pem()).expect("signs");
        authority.stdin.take().expect("is piped").write_all(pem.as_bytes()).expect("sends");
    }
    let output = authority.wait_with_output().expect("ends");
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Verifies like a recipient of a JWT, who has only the JWK and the name of the algorithm.
pub fn is_valid(jwk: &Value, alg: &str, message: &[u8], signature: &[u8]) -> bool {
    let bytes = |name: &str| BASE64URL_NOPAD.decode(jwk[name].as_str().expect(name).as_bytes()).expect(name);
    let point = || [vec![4], bytes("x"), bytes("y")].concat();
    let (algorithm, key): (&'static dyn aws_lc::VerificationAlgorithm, _) =
        match (alg, jwk["kty"].as_str().expect("has a type"), jwk["crv"].as_str()) {
            ("ES256", "EC", Some("P-256")) => (&aws_lc::ECDSA_P256_SHA256_FIXED, point()),
            ("ES384", "EC", Some("P-384")) => (&aws_lc::ECDSA_P384_SHA384_FIXED, point()),
            ("ES512", "EC", Some("P-521")) => (&aws_lc::ECDSA_P521_SHA512_FIXED, point()),
            ("EdDSA", "OKP", Some("Ed25519")) => (&aws_lc::ED25519, bytes("x")),
            ("ML-DSA-65", "AKP", None) => (&aws_lc::ML_DSA_65, bytes("pub")),
            ("PS256", "RSA", None) => {
                let key = RsaPublicKeyComponents { n: bytes("n"), e: bytes("e") };
                return key.verify(&aws_lc::RSA_PSS_2048_8192_SHA256, message, signature).is_ok();
            }
            other => panic!("{other:?}"),
        };
    UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
}

#[tokio::test]
async fn fixed_signatures_are_valid_for_the_jwk_and_openssl_reads_the_pem() {
    let (dir, member) = one_member().await;
    for (spec, key_type) in [
        (KeySpec::ec_p256(), KeyType::EcP256),
        (KeySpec::ec_p384(), KeyType::EcP384),
        (KeySpec::ec_p521(), KeyType::EcP521),
        (KeySpec::ed25519(), KeyType::Ed25519),
        (KeySpec::rsa(2048), KeyType::Rsa { bits: 2048 }),
        #[cfg(feature = "post-quantum")]
        (KeySpec::ml_dsa_65(), KeyType::MlDsa65),
    ] {
        let key = member.group().generate(spec).await.expect("generates");
        assert_eq!(key.key_type(), key_type);
        let jwk: Value = serde_json::from_str(&key.public_jwk().expect("has one")).expect("is JSON");
        let alg = key.jose_algorithm().expect("has one");
        // Every second number of a P-521 signature begins with a zero byte, which DER leaves out.
        for _ in 0..8 {
            let signature = key.sign_fixed("message").await.expect("signs");
            assert!(is_valid(&jwk, alg, b"message", &signature), "{alg}");
            assert!(!is_valid(&jwk, alg, b"another", &signature), "{alg}");
            key.verify_fixed("message", signature).await.expect("is valid");
        }
        let signature = key.sign_fixed("message").await.expect("signs");
        let (r, s) = signature.split_at(signature.len() / 2);
        let (padded, other) = ([&[0], r, &[0], s].concat(), key.sign_fixed("another").await.expect("signs"));
        for wrong in [padded, other, vec![0; signature.len()], signature[1..].to_vec()] {
            let refused = key.verify_fixed("message", wrong).await;
            assert!(matches!(refused, Err(Error::InvalidSignature)), "{alg}: {refused:?}");
        }

        let mut required: BTreeMap<String, String> = serde_json::from_value(jwk).expect("has only texts");
        let kid = required.remove("kid");
        let digest = Sha256::digest(serde_json::to_vec(&required).expect("is JSON"));
        assert_eq!((&kid, &kid), (&key.jwk_thumbprint(), &Some(BASE64URL_NOPAD.encode(&digest))));

        // OpenSSL 3.0 does not know ML-DSA.
        if key_type != KeyType::MlDsa65 {
            std::fs::write(dir.path().join("key.der"), key.public_key().expect("is a pair")).expect("writes");
            assert_eq!(key.public_pem(), Some(openssl(dir.path(), "pkey -pubin -inform DER -in key.der")));
        }
    }
}

#[tokio::test]
async fn thumbprints_are_those_of_the_rfcs() {
    let (_dir, member) = one_member().await;
    let ed25519 = BASE64URL_NOPAD.decode(b"nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A").expect("is base64");
    // RFC 8037, A.3, and RFC 9964, A.1.
    for (algorithm, values, thumbprint) in [
        (KeyAlgorithm::Ed25519, vec![ed25519], "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k"),
        #[cfg(feature = "post-quantum")]
        (
            KeyAlgorithm::MlDsa(MlDsa::MlDsa44),
            vec![vec![0; 32], Vec::new()],
            "T4xl70S7MT6Zeq6r9V9fPJGVn76wfnXJ21-gyo0Gu6o",
        ),
    ] {
        let private = PrivateKey { algorithm, values: values.into_iter().map(Into::into).collect() };
        let spec: KeySpec = algorithm.to_string().parse().expect("is a type");
        let key = member.group().import(spec, private.pkcs8().expect("encodes").to_vec()).await;
        assert_eq!(key.expect("imports").jwk_thumbprint().as_deref(), Some(thumbprint));
    }
}

#[tokio::test]
async fn secret_keys_have_no_public_half_and_only_long_ones_a_jose_algorithm() {
    let (_dir, member) = one_member().await;
    for (name, key_type, alg) in [
        ("aes:256", KeyType::Aes { bits: 256 }, None),
        ("secret:16", KeyType::Hmac { bytes: 16 }, None),
        ("secret:32", KeyType::Hmac { bytes: 32 }, Some("HS256")),
        ("hmac-sha512:64", KeyType::Hmac { bytes: 64 }, Some("HS512")),
        ("hmac-sha3-256:32", KeyType::Hmac { bytes: 32 }, None),
    ] {
        let key = member.group().generate(name.parse().expect("is a type")).await.expect("generates");
        assert_eq!((key.key_type(), key.jose_algorithm()), (key_type, alg), "{name}");
        assert_eq!([key.public_pem(), key.public_jwk(), key.jwk_thumbprint()], [None, None, None]);
    }
}

#[tokio::test]
async fn x509_cert_builds_certificates_and_requests() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, member) = one_member().await;
    let name: Name = "CN=Example CA,O=Example,C=DE".parse()?;
    let year = |year| DateTime::new(year, 1, 1, 0, 0, 0).map(Into::into);
    let specs = [KeySpec::ec_p256(), KeySpec::ec_p384(), KeySpec::ec_p521(), KeySpec::ed25519()];
    for spec in specs.into_iter().chain([KeySpec::rsa(2048)]) {
        let key = SigningKey::try_from(member.group().generate(spec).await?)?;
        let (profile, validity) = (Root::new(false, name.clone())?, Validity::new(year(2020)?, year(2120)?));
        let public = SubjectPublicKeyInfo::from_key(&key.verifying_key())?;
        let certificate = CertificateBuilder::new(profile, 1u32.into(), validity, public)?.build(&key)?;
        std::fs::write(dir.path().join("ca.pem"), to_pem("CERTIFICATE", &certificate.to_der()?))?;
        openssl(dir.path(), "verify -check_ss_sig -CAfile ca.pem ca.pem");

        let builder = || RequestBuilder::new(name.clone());
        for request in [builder()?.build(&key)?, builder()?.build_async(&AsyncSigningKey::from(key)).await?] {
            std::fs::write(dir.path().join("request.der"), request.to_der()?)?;
            // OpenSSL 3.0 exits with 0 even if the signature is wrong.
            let verdict = openssl(dir.path(), "req -verify -noout -inform DER -in request.der");
            assert!(verdict.contains("verify OK"), "{verdict}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn tls_server_needs_the_certificate_of_its_key_first() -> Result<(), Box<dyn std::error::Error>> {
    let (_dir, member) = one_member().await;
    let params = rcgen::CertificateParams::default();
    let foreign = params.self_signed(&rcgen::KeyPair::generate()?)?.der().clone();
    for spec in [KeySpec::ec_p256(), KeySpec::ed25519(), KeySpec::rsa(2048)] {
        let key = SigningKey::try_from(member.group().generate(spec.label("web")).await?)?;
        let own = params.self_signed(&key)?;
        key.server_config(vec![own.der().clone(), foreign.clone()])?;
        for (chain, fault) in [
            (Vec::new(), "'web': the chain is empty"),
            (vec![foreign.clone(), own.der().clone()], "belongs to another key"),
            (vec![own.pem().into_bytes().into()], "cannot be read"),
        ] {
            let refused = key.server_config(chain);
            assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains(fault)), "{refused:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn async_signer_leaves_the_thread_to_other_tasks() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, member) = one_member().await;
    let group = keyraft::Group::connect([dir.path().join("a/keyraft.sock")])?;
    let key = AsyncSigningKey::from(SigningKey::try_from(group.generate(KeySpec::ed25519()).await?)?);
    member.stop().await;
    // A signer that blocks would return its error at the first poll.
    let signing = signature::AsyncSigner::sign_async(&key, b"message");
    assert!(tokio::time::timeout(Duration::from_millis(50), signing).await.is_err());
    Ok(())
}

#[tokio::test]
async fn failures_for_rcgen_and_rustls_are_logged_with_their_cause() -> Result<(), Box<dyn std::error::Error>>
{
    use rustls::sign::SigningKey as _;
    let (dir, member) = one_member().await;
    let key = member.group().generate(KeySpec::ed25519().label("web")).await?;
    let signer = SigningKey::try_from(key.clone())?;
    key.clone().delete().await?;
    let cause = key.sign("message").await.expect_err("is deleted").to_string();

    let log = std::fs::File::create(dir.path().join("log"))?;
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log).finish();
    tracing::subscriber::with_default(subscriber, || {
        assert!(rcgen::CertificateParams::default().self_signed(&signer).is_err());
        let tls = signer.choose_scheme(&[rustls::SignatureScheme::ED25519]).expect("is its scheme");
        assert!(tls.sign(b"handshake").is_err());
    });
    let log = std::fs::read_to_string(dir.path().join("log"))?;
    let is_complete = |line: &&str| ["WARN", "KR2701", "web", &cause].iter().all(|part| line.contains(part));
    assert_eq!(log.lines().filter(is_complete).count(), 2, "{log}");
    Ok(())
}
