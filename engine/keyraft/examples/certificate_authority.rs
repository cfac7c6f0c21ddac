//! A small certificate authority. Its key is in the tokens of a group, so it survives the loss of a machine and cannot
//! be copied.
//!
//! `certificate_authority COMMAND KEY_TYPE SOCKET...` has one authority for each key type, such as `ec:p384` or
//! `ml-dsa:65`. `root` prints its certificate, `issue` signs the request on standard input, and `crl` prints an empty
//! revocation list for one week.

use keyraft::{KeySpec, SigningKey, blocking::Group};
use rcgen::*;
use std::time::{Duration, SystemTime};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: certificate_authority root|issue|crl KEY_TYPE SOCKET...";
    let mut arguments = std::env::args().skip(1);
    let (command, key_type) = arguments.next().zip(arguments.next()).ok_or(usage)?;
    let (name, spec) = (format!("Example CA {key_type}"), key_type.parse::<KeySpec>()?.sign_only());
    let key = SigningKey::try_from(Group::connect(arguments)?.find_or_generate(&name, spec)?)?;

    let mut root = CertificateParams::default();
    root.distinguished_name.push(DnType::CommonName, name);
    root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    root.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let issuer = Issuer::from_params(&root, &key);
    match command.as_str() {
        "root" => print!("{}", root.self_signed(&key)?.pem()),
        "issue" => {
            let pem = std::io::read_to_string(std::io::stdin())?;
            let mut request = CertificateSigningRequestParams::from_pem(&pem)?;
            // A request can ask to become an authority.
            request.params.is_ca = IsCa::ExplicitNoCa;
            print!("{}", request.signed_by(&issuer)?.pem());
        }
        "crl" => {
            let now = SystemTime::now();
            let list = CertificateRevocationListParams {
                this_update: now.into(),
                next_update: (now + Duration::from_hours(7 * 24)).into(),
                crl_number: SystemTime::UNIX_EPOCH.elapsed()?.as_secs().into(),
                issuing_distribution_point: None,
                revoked_certs: Vec::new(),
                key_identifier_method: KeyIdMethod::Sha256,
            };
            print!("{}", list.signed_by(&issuer)?.pem()?);
        }
        _ => return Err(usage.into()),
    }
    Ok(())
}
