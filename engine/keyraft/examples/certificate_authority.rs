//! `certificate_authority root|issue|crl KEY_TYPE SOCKET...` is an authority whose key and certificate are in a group.
//! `root` creates it, `issue` signs the request on standard input, and `crl` signs an empty revocation list.

use keyraft::{KeySpec, SigningKey, blocking::Group, rcgen::*};
use std::time::{Duration, SystemTime};

#[expect(clippy::disallowed_methods, reason = "an application reads the time itself")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: certificate_authority root|issue|crl KEY_TYPE SOCKET...";
    let (command, key_type) = std::env::args().nth(1).zip(std::env::args().nth(2)).ok_or(usage)?;
    let (group, name) = (Group::connect(std::env::args().skip(3))?, format!("ca/{key_type}"));
    let key = SigningKey::try_from(group.find_or_generate(&name, key_type.parse::<KeySpec>()?.sign_only())?)?;
    if command == "root" {
        let mut root = CertificateParams::default();
        root.distinguished_name.push(DnType::CommonName, format!("Example CA {key_type}"));
        root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        root.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        group.values().put_if_absent(&format!("{name}.pem"), root.self_signed(&key)?.pem())?;
    }
    let root = group.values().get(&format!("{name}.pem"))?.ok_or("run the command 'root' first")?;
    let (root, now) = (str::from_utf8(root.data())?, SystemTime::now());
    let issuer = Issuer::from_ca_cert_pem(root, key)?;
    match command.as_str() {
        "root" => print!("{root}"),
        "issue" => {
            let pem = std::io::read_to_string(std::io::stdin())?;
            let mut request = CertificateSigningRequestParams::from_pem(&pem)?;
            request.params.is_ca = IsCa::ExplicitNoCa; // A request can ask to become an authority.
            print!("{}", request.signed_by(&issuer)?.pem());
        }
        "crl" => {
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
