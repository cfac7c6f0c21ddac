//! ML-DSA, ML-KEM and SLH-DSA keys, in the groups of other tests. aws-lc is the other side, also within rustls.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::kem::{EncapsulationKey, ML_KEM_512, ML_KEM_768, ML_KEM_1024};
use aws_lc_rs::signature::{
    KeyPair, ML_DSA_44, ML_DSA_65, ML_DSA_65_SIGNING, ML_DSA_87, PqdsaKeyPair, UnparsedPublicKey,
};
use keyraft::{Error, Group, Key, KeySpec, Signature, SigningKey, SlhDsa};
use keyraft_client::key_encoding::PublicKey;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use signature::Signer;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// ML-DSA keys sign for `signature`, rcgen and rustls.
pub async fn check_libraries(group: &Group) {
    for (spec, algorithm) in [
        (KeySpec::ml_dsa_44(), &ML_DSA_44),
        (KeySpec::ml_dsa_65(), &ML_DSA_65),
        (KeySpec::ml_dsa_87(), &ML_DSA_87),
    ] {
        let key = group.generate(spec.sign_only()).await.expect("generates");
        let verifier = UnparsedPublicKey::new(algorithm, key.public_key().expect("is a pair").to_vec());
        let key = SigningKey::try_from(key).expect("is for libraries");
        let signature: Signature = key.sign(b"message");
        verifier.verify(b"message", &Vec::from(signature)).expect("is valid");
        check_handshake(key).await;
    }
}

/// A TLS client verifies a certificate and a handshake that this key has signed.
async fn check_handshake(key: SigningKey) {
    let params = rcgen::CertificateParams::new(["localhost".to_string()]).expect("a name");
    let certificate = params.self_signed(&key).expect("signs").der().clone();
    let client = ClientConfig::builder().with_root_certificates(roots(&certificate)).with_no_client_auth();
    let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], Arc::new(key)));
    let server = ServerConfig::builder().with_no_client_auth().with_cert_resolver(Arc::new(identity));
    let (near, far) = tokio::io::duplex(64 * 1024);
    let name = ServerName::try_from("localhost").expect("a name");
    let connect = TlsConnector::from(Arc::new(client)).connect(name, near);
    let accept = TlsAcceptor::from(Arc::new(server)).accept(far);
    tokio::try_join!(connect, accept).expect("the handshake succeeds");
}

fn roots(certificate: &CertificateDer<'_>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).expect("is a certificate");
    roots
}

/// Keys are generated, imported and used.
pub async fn check_keys(group: &Group) {
    let theirs = PqdsaKeyPair::generate(&ML_DSA_65_SIGNING).expect("creates a key");
    let pkcs8 = theirs.to_pkcs8v1().expect("is written").as_ref().to_vec();
    let ml_dsa = group.import(KeySpec::ml_dsa_65(), pkcs8).await.expect("imports");
    let spki = theirs.public_key().as_der().expect("has a public key");
    assert_eq!(ml_dsa.public_key().expect("is a pair"), spki.as_ref());
    let signature = ml_dsa.sign("message").await.expect("signs");
    UnparsedPublicKey::new(&ML_DSA_65, spki.as_ref()).verify(b"message", &signature).expect("is their key");
    check_context(&ml_dsa).await;
    assert!(matches!(ml_dsa.encapsulate().await, Err(Error::Refused(_))));

    let slh_dsa = group.generate(KeySpec::slh_dsa(SlhDsa::Sha2_128f)).await.expect("generates");
    check_context(&slh_dsa).await;
    assert!(matches!(SigningKey::try_from(slh_dsa), Err(Error::Refused(_))));

    for (spec, algorithm) in [
        (KeySpec::ml_kem_512(), &ML_KEM_512),
        (KeySpec::ml_kem_768(), &ML_KEM_768),
        (KeySpec::ml_kem_1024(), &ML_KEM_1024),
    ] {
        let key = group.generate(spec).await.expect("generates");
        let public = key.public_key().and_then(PublicKey::parse).expect("is a pair");
        let sender = EncapsulationKey::new(algorithm, public.key()).expect("is a public key");
        let (ciphertext, secret) = sender.encapsulate().expect("encapsulates");
        let recovered = key.decapsulate(ciphertext.as_ref()).await.expect("decapsulates");
        assert_eq!(recovered.as_slice(), secret.as_ref());

        let (mut ciphertext, secret) = key.encapsulate().await.expect("encapsulates");
        assert_eq!(key.decapsulate(ciphertext.clone()).await.expect("decapsulates"), secret);
        ciphertext[0] ^= 1;
        assert_ne!(key.decapsulate(ciphertext.clone()).await.expect("is not refused"), secret);
        assert!(matches!(key.decapsulate(&ciphertext[1..]).await, Err(Error::Refused(_))));
        assert!(matches!(key.sign("message").await, Err(Error::Refused(_))));
    }
}

/// A signature is valid only with its own context.
async fn check_context(key: &Key) {
    let signature = key.sign_with_context("invoices", "message").await.expect("signs");
    key.verify_with_context("invoices", "message", signature.clone()).await.expect("is valid");
    let wrong = key.verify("message", signature).await;
    assert!(matches!(wrong, Err(Error::InvalidSignature)), "{wrong:?}");
}

/// The example's authority has an ML-DSA key, and rustls accepts the certificate that it issues.
pub fn check_certificate_authority(socket: &Path) {
    let [authority, certificate] = ["root", "issue"].map(|command| {
        let printed = super::signatures::run_authority(command, "ml-dsa:65", socket);
        CertificateDer::from_pem_slice(&printed).expect("is PEM")
    });
    let roots = roots(&authority);
    let algorithm: &[u8] = &rustls::pki_types::alg_id::ML_DSA_65;
    let key_info: &[u8] = &roots.roots[0].subject_public_key_info;
    assert!(key_info.windows(algorithm.len()).any(|part| part == algorithm));
    let verifier = WebPkiServerVerifier::builder(Arc::new(roots)).build().expect("has a root");
    let name = ServerName::try_from("www.example.com").expect("a name");
    verifier.verify_server_cert(&certificate, &[], &name, &[], UnixTime::now()).expect("is valid");
}
