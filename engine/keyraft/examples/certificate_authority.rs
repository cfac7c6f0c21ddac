//! A small certificate authority. Its key is in the tokens of a group, so it survives the loss of a machine and cannot
//! be copied.
//!
//! `certificate_authority [--ml-dsa] SOCKET... HOST` prints the certificate of the authority, and a certificate for the
//! host with its private key. `--ml-dsa` selects a second authority, whose signatures are post-quantum.

use keyraft::blocking::Group;
use keyraft::{KeySpec, SigningKey};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let (label, name, spec) = if arguments.first().is_some_and(|first| first == "--ml-dsa") {
        arguments.remove(0);
        ("ML-DSA certificate authority", "Example ML-DSA CA", KeySpec::ml_dsa_65())
    } else {
        ("certificate authority", "Example CA", KeySpec::ec_p384())
    };
    let host = arguments.pop().ok_or("usage: certificate_authority [--ml-dsa] SOCKET... HOST")?;
    let group = Group::connect(arguments)?;
    let key = group.find_or_generate(label, spec)?;
    let key = SigningKey::try_from(key)?;

    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, name);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    print!("{}", authority.self_signed(&key)?.pem());

    let host_key = KeyPair::generate()?;
    let issuer = Issuer::new(authority, key);
    let certificate = CertificateParams::new([host])?.signed_by(&host_key, &issuer)?;
    print!("{}{}", certificate.pem(), host_key.serialize_pem());
    Ok(())
}
