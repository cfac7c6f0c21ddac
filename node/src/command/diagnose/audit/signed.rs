//! Reads a certificate, a CRL or a signature, whose record is to be found.

mod hashes; // the hashes that its record can have

use crate::command::prelude::*;
use crate::encoding::{Encoding, is_text};
use keyraft_client::objects::ecdsa;
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::text::{self, PemBlock};
use spki::der::asn1::AnyRef;
use spki::der::{Decode, Encode, SliceReader, Tag, Tagged};

/// What a file contains.
pub struct Signed {
    signature: Vec<u8>,
    /// What a certificate, a CRL or a certificate request has signed. None for a signature alone.
    pub(super) content: Option<Vec<u8>>,
}

impl Signed {
    /// Reads PEM, DER, raw bytes, base64 or hexadecimal. The error completes "the file".
    pub fn parse(file: &[u8]) -> Result<Self, String> {
        if let Some(document) = Self::of_document(file, false) {
            return Ok(document);
        }
        text::check_encoding(file).map_err(|error| format!("cannot be read: {error}"))?;
        if !text::pem_labels(file).is_empty() {
            return Self::of_pem(&text::normalize(file));
        }
        let signature = if is_text(file) {
            let base64 = || text::base64(&text::decode(file)).map(|bytes| bytes.to_vec());
            Encoding::Hex
                .decode(file, "")
                .ok()
                .or_else(base64)
                .ok_or("is text, but not PEM, base64 or hexadecimal")?
        } else {
            file.to_vec()
        };
        if signature.len() < limits::AUDIT_SIGNATURE_MIN_BYTES {
            return Err("is too short for a signature".into());
        }
        Ok(Self::of_document(&signature, false).unwrap_or(Self { signature, content: None }))
    }

    fn of_pem(mut text: &str) -> Result<Self, String> {
        let (mut found, damaged) = (Vec::new(), |error| format!("is damaged: {error}"));
        while let Some(block) = PemBlock::take(&mut text).map_err(damaged)? {
            // OpenSSL appends its settings to a trusted certificate.
            found.extend(Self::of_document(
                &block.content().map_err(damaged)?,
                block.label == "TRUSTED CERTIFICATE",
            ));
        }
        match found.len() {
            0 | 1 => found.pop().ok_or_else(|| "has no certificate, CRL or certificate request".into()),
            // One answer would seem to hold for all of them.
            count => {
                Err(format!("has {count} certificates or CRLs, of which 'openssl x509' extracts the first"))
            }
        }
    }

    /// X.509 signs everything as a sequence of the content, the algorithm and the signature.
    fn of_document(der: &[u8], may_continue: bool) -> Option<Self> {
        let parts: Vec<AnyRef<'_>> =
            if may_continue { Vec::decode(&mut SliceReader::new(der).ok()?) } else { Vec::from_der(der) }
                .ok()?;
        let [content, algorithm, signature] = &parts[..] else { return None };
        if [content.tag(), algorithm.tag(), signature.tag()] != [Tag::Sequence, Tag::Sequence, Tag::BitString]
        {
            return None;
        }
        Some(Self { signature: signature.value().get(1..)?.to_vec(), content: Some(content.to_der().ok()?) })
    }

    /// False if the bytes may be a MAC, or a container around a signature. Then no record would have their hash.
    pub(super) fn is_signature_of(&self, key: Option<KeyAlgorithm>) -> bool {
        let length = match key {
            Some(key) if !key.is_pair() => return false,
            Some(KeyAlgorithm::Rsa { bits }) => Some(usize::from(bits).div_ceil(8)),
            Some(KeyAlgorithm::Ec(curve)) => Some(2 * curve.coordinate_bytes()),
            Some(key) => {
                key.parameter_set().map(|set| set.output_bytes).or(key.point_bytes().map(|bytes| 2 * bytes))
            }
            None => None,
        };
        self.content.is_some()
            || ecdsa::from_der(&self.signature, Curve::P521).is_some()
            || length == Some(self.signature.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_certificate_is_read_as_people_save_it() {
        let der =
            rcgen::generate_simple_self_signed(["example.com".into()]).expect("signs").cert.der().to_vec();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).expect("is valid");
        let pem = text::to_pem("CERTIFICATE", &der);
        let notepad = format!("\u{feff}Subject: ä\n{pem}").replace('\n', "\r\n");
        let wide = notepad.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [der.clone(), Encoding::Base64.encode(&der), notepad.into_bytes(), wide] {
            assert_eq!(
                Signed::parse(&file).expect("is read").content.as_deref(),
                Some(parsed.tbs_certificate.as_ref())
            );
        }
        for bad in [&pem.repeat(2), &pem[..100], "", "no signature, but a sentence."] {
            assert!(Signed::parse(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(!Signed::parse(&der[..200]).expect("may be anything").is_signature_of(None));
    }
}
