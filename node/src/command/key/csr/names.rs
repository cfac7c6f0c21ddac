//! Reads and encodes the names in a certificate signing request.

use crate::command::prelude::*;
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair, SanType};

/// The names to be certified.
#[derive(Debug, Args)]
pub struct RequestNames {
    /// Subject, such as "/C=DE/O=Example/CN=www.example.com" or "O=Example, CN=www.example.com", with C, ST, L,
    /// O, OU, CN, serialNumber and emailAddress. A backslash escapes the next character
    #[arg(long, value_name = "NAME", value_parser = subject)]
    pub subject: DistinguishedName,
    /// Subject alternative names (repeatable): DNS:NAME, IP:ADDRESS, email:ADDRESS or URI:URI. A host name or an
    /// IP address needs no prefix
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = alternative_name)]
    pub san: Vec<SanType>,
}

impl RequestNames {
    /// A request (DER) with these names, for a key that is discarded.
    pub(super) fn request_for_temporary_key(&self) -> Result<Vec<u8>, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = self.subject.clone();
        params.subject_alt_names = self.san.clone();
        Ok(params.serialize_request(&KeyPair::generate()?)?.der().to_vec())
    }
}

const SERIAL_NUMBER: [u64; 4] = [2, 5, 4, 5];

const EMAIL_ADDRESS: [u64; 7] = [1, 2, 840, 113_549, 1, 9, 1];

/// The attributes keep their order, as with `openssl req -subj`.
fn subject(text: &str) -> Result<DistinguishedName, String> {
    let (text, separator) = text.strip_prefix('/').map_or((text, ','), |rest| (rest, '/'));
    let mut name = DistinguishedName::new();
    for part in split_unescaped(text, separator)? {
        let pair = part.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
        let Some((key, value)) = pair.filter(|(_, value)| !value.is_empty()) else {
            return Err(format!(
                "'{part}' is not TYPE=VALUE: use a subject like /O=Example/CN=www.example.com"
            ));
        };
        let (kind, value) = attribute(key, value)?;
        // rcgen would silently keep only the last one.
        if name.get(&kind).is_some() {
            return Err(format!("{key} occurs twice: use each type once"));
        }
        name.push(kind, value);
    }
    Ok(name)
}

fn split_unescaped(text: &str, separator: char) -> Result<Vec<String>, String> {
    let (mut parts, mut part, mut characters) = (Vec::new(), String::new(), text.chars());
    while let Some(character) = characters.next() {
        match character {
            '\\' => part.push(characters.next().ok_or("it ends with a backslash: write \\\\ for one")?),
            _ if character == separator => parts.push(std::mem::take(&mut part)),
            _ => part.push(character),
        }
    }
    parts.push(part);
    Ok(parts)
}

/// An attribute with the string type that RFC 5280 requires for it.
fn attribute(key: &str, value: &str) -> Result<(DnType, DnValue), String> {
    let invalid = |_| format!("{key} cannot be '{value}': use ASCII letters and digits");
    let printable = || value.try_into().map(DnValue::PrintableString).map_err(invalid);
    Ok(match key.to_ascii_uppercase().as_str() {
        "C" if value.len() != 2 => return Err(format!("C cannot be '{value}': use two letters, such as DE")),
        "C" => (DnType::CountryName, printable()?),
        "ST" => (DnType::StateOrProvinceName, value.into()),
        "L" => (DnType::LocalityName, value.into()),
        "O" => (DnType::OrganizationName, value.into()),
        "OU" => (DnType::OrganizationalUnitName, value.into()),
        "CN" => (DnType::CommonName, value.into()),
        "SERIALNUMBER" => (DnType::CustomDnType(SERIAL_NUMBER.into()), printable()?),
        "EMAILADDRESS" => (
            DnType::CustomDnType(EMAIL_ADDRESS.into()),
            DnValue::Ia5String(value.try_into().map_err(invalid)?),
        ),
        _ => {
            return Err(format!("'{key}' is unknown: use C, ST, L, O, OU, CN, serialNumber or emailAddress"));
        }
    })
}

fn alternative_name(text: &str) -> Result<SanType, String> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Ok(SanType::IpAddress(address));
    }
    let (kind, value) = text.split_once(':').unwrap_or(("DNS", text));
    let is_visible_ascii = !value.is_empty() && value.chars().all(|c| c.is_ascii_graphic());
    let ascii = value.try_into().ok().filter(|_| is_visible_ascii);
    let is_host_name = value.chars().all(|c| c.is_ascii_alphanumeric() || "-._*".contains(c));
    let name = match kind.to_ascii_uppercase().as_str() {
        "DNS" if is_host_name => ascii.map(SanType::DnsName),
        "EMAIL" if value.contains('@') => ascii.map(SanType::Rfc822Name),
        "URI" if value.contains(':') => ascii.map(SanType::URI),
        "IP" => value.parse().ok().map(SanType::IpAddress),
        _ => None,
    };
    name.ok_or_else(|| {
        "use ASCII names like DNS:www.example.com, IP:192.0.2.1, email:ann@example.com or \
         URI:https://example.com"
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_notations_give_the_same_subject() {
        let name = subject(r"/O=A, B\/C/CN=web").expect("parses");
        assert_eq!(subject(r"O = A\, B/C, cn=web"), Ok(name.clone()));
        let attributes: Vec<_> = name.iter().map(|(kind, value)| (kind.clone(), value.clone())).collect();
        assert_eq!(
            attributes,
            [(DnType::OrganizationName, "A, B/C".into()), (DnType::CommonName, "web".into())]
        );
    }

    #[test]
    fn invalid_subjects_and_names_are_refused() {
        for (text, advice) in [
            ("", "TYPE=VALUE"),
            ("web", "TYPE=VALUE"),
            ("/CN=", "TYPE=VALUE"),
            ("/OU=a/OU=b", "twice"),
            ("/C=Germany", "two letters"),
            ("/C=ä", "ASCII"),
            ("/X=1", "unknown"),
            (r"/CN=a\", "backslash"),
        ] {
            assert!(subject(text).expect_err(text).contains(advice), "{text}");
        }
        for text in ["", "DNS:", "IP:web", "ann@example.com", "https://example.com", "bücher.example", "a b"]
        {
            assert!(alternative_name(text).is_err(), "{text}");
        }
    }
}
