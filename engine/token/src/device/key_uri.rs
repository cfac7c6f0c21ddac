//! PKCS#11 URIs (RFC 7512) that name a private key. Errors never quote the URI, which may contain a PIN.

use keyraft_core::domain::TokenIdentity;
use std::collections::BTreeMap;
use std::path::PathBuf;

const URI_MAX_BYTES: usize = 4096;
const PATH_NAMES: &[&str] = &["token", "manufacturer", "model", "serial", "slot-id", "object", "id", "type"];
const QUERY_NAMES: &[&str] = &["module-path", "pin-source"];

/// A private key in a device. An attribute that is not given matches everything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyUri {
    pub module: PathBuf,
    /// Where the device's PIN is, if it needs one.
    pub pin_source: Option<String>,
    slot: Option<u64>,
    path: Values,
}

type Values = BTreeMap<&'static str, Vec<u8>>;

impl KeyUri {
    /// Reads a URI.
    ///
    /// # Errors
    /// What is wrong, as the rest of a sentence about the URI.
    pub fn parse(uri: &str) -> Result<Self, String> {
        if uri.len() > URI_MAX_BYTES {
            return Err(format!("is longer than {URI_MAX_BYTES} bytes"));
        }
        let parts = uri.trim().split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("pkcs11"));
        let (_, rest) = parts.ok_or("does not begin with 'pkcs11:'")?;
        if rest.to_ascii_lowercase().contains("pin-value=") {
            return Err("has a pin-value, but a configuration contains no secrets: use pin-source".into());
        }
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (path, query) = (values(path, ';', PATH_NAMES)?, values(query, '&', QUERY_NAMES)?);
        if text(&path, "type")?.is_some_and(|class| class != "private") {
            return Err("has another type than 'private'".into());
        }
        let slot = text(&path, "slot-id")?.map(|number| number.parse()).transpose();
        let module = text(&query, "module-path")?.map(PathBuf::from).filter(|path| path.is_absolute());
        Ok(Self {
            module: module.ok_or("has no module-path with the absolute path of the device's library")?,
            pin_source: text(&query, "pin-source")?,
            slot: slot.map_err(|_| "has a slot-id that is no decimal number")?,
            path,
        })
    }

    /// The value of an attribute before the question mark.
    pub(crate) fn value(&self, name: &str) -> Option<&[u8]> {
        self.path.get(name).map(Vec::as_slice)
    }

    pub(crate) fn matches_token(&self, slot: u64, token: &TokenIdentity) -> bool {
        let TokenIdentity { manufacturer, model, serial, label } = token;
        // Tools copy the padding of these fields into the URIs that they print.
        let is_same = |(name, actual): (&str, &String)| {
            self.value(name)
                .is_none_or(|value| String::from_utf8_lossy(value).trim_end_matches([' ', '\0']) == actual)
        };
        let fields = [("token", label), ("manufacturer", manufacturer), ("model", model), ("serial", serial)];
        self.slot.is_none_or(|wanted| wanted == slot) && fields.into_iter().all(is_same)
    }
}

/// An unknown attribute is refused, because ignoring it could select another key.
fn values(part: &str, separator: char, names: &[&'static str]) -> Result<Values, String> {
    let mut values = Values::new();
    for attribute in part.split(separator).map(str::trim).filter(|attribute| !attribute.is_empty()) {
        let known = attribute.split_once('=').and_then(|(name, value)| {
            Some((*names.iter().find(|known| known.eq_ignore_ascii_case(name))?, value))
        });
        let (name, value) = known.ok_or_else(|| {
            let (path, query) = (PATH_NAMES.join(", "), QUERY_NAMES.join(", "));
            format!("has an unsupported attribute: use {path} before the '?', and {query} after it")
        })?;
        let value =
            decode(value).ok_or_else(|| format!("has a '%' without two hexadecimal digits in {name}"))?;
        if values.insert(name, value).is_some() {
            return Err(format!("has {name} twice"));
        }
    }
    Ok(values)
}

/// A stray `%` is refused, where the crate would keep it.
fn decode(value: &str) -> Option<Vec<u8>> {
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    value.split('%').skip(1).all(has_digits).then(|| percent_encoding::percent_decode_str(value).collect())
}

fn text(values: &Values, name: &str) -> Result<Option<String>, String> {
    match values.get(name).map(|bytes| str::from_utf8(bytes)) {
        None => Ok(None),
        Some(Ok(text)) if !text.is_empty() && !text.contains(char::is_control) => Ok(Some(text.into())),
        Some(_) => Err(format!("has a {name} that is empty or not text")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_selects_a_token_and_a_key() {
        let uri = KeyUri::parse(
            "PKCS11:model=SW%20%20%20TPM%00%00;token=caf%C3%a9;\r\n slot-id=7;id=%00%ff;object=a+b%3B=;type=private\
             ?module-path=/lib/a%20b.so&pin-source=file:/pin",
        )
        .expect("is valid");
        assert_eq!((uri.value("id"), uri.value("object")), (Some(&[0, 255][..]), Some(&b"a+b;="[..])));
        assert_eq!(
            (uri.module.to_str(), uri.pin_source.as_deref()),
            (Some("/lib/a b.so"), Some("file:/pin"))
        );
        let matches = |slot, label: &str| {
            let [manufacturer, model, serial, label] = ["IBM", "SW   TPM", "0", label].map(String::from);
            uri.matches_token(slot, &TokenIdentity { manufacturer, model, serial, label })
        };
        assert_eq!([matches(7, "café"), matches(8, "café"), matches(7, "caf")], [true, false, false]);
    }

    #[test]
    fn invalid_uris_are_refused_without_being_quoted() {
        for (uri, reason) in [
            ("file:1234", "begin with"),
            ("pkcs11:object=1234", "no module-path"),
            ("pkcs11:?module-path=1234.so", "absolute"),
            ("pkcs11:?module-path=/m;pin-value=1234", "use pin-source"),
            ("pkcs11:1234", "unsupported"),
            ("pkcs11:module-path=/m", "unsupported"),
            ("pkcs11:id=1;id=1", "id twice"),
            ("pkcs11:id=%1", "hexadecimal"),
            ("pkcs11:id=%1é", "hexadecimal"),
            ("pkcs11:type=public", "'private'"),
            ("pkcs11:slot-id=x?module-path=/m", "decimal"),
            ("pkcs11:?module-path=/m%00", "not text"),
            ("pkcs11:?module-path=/m&pin-source=", "empty"),
            (&"1234".repeat(1025), "longer"),
        ] {
            let error = KeyUri::parse(uri).expect_err(uri);
            assert!(error.contains(reason) && !error.contains("1234"), "{uri}: {error}");
        }
    }
}
