//! Reads the file of `key import`.

use super::streams;
use crate::cli::{ImportKind, KeyImport};
use crate::encoding::{self, Encoding};
use crate::exit::CommandError;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{KeyAlgorithm, ObjectClass};
use keyraft_engine::virtual_slot::certificate;
use keyraft_protocol::SecretBytes;
use zeroize::Zeroizing;

/// The object to import, and warnings about its file.
pub(super) fn read(import: &KeyImport) -> Result<(NewObject, Vec<String>), CommandError> {
    let class = match import.kind {
        ImportKind::Certificate => ObjectClass::Certificate,
        ImportKind::Data => ObjectClass::Data,
        ImportKind::Key(kind) if import.public && kind.is_pair() => ObjectClass::PublicKey,
        ImportKind::Key(kind) => kind.resident_class(),
    };
    if import.public && class != ObjectClass::PublicKey {
        return Err(CommandError::usage(
            "--public requires a key type with a public key",
            "omit it, or use the type of a key pair, such as ec:p256",
        ));
    }
    let mut warnings = Vec::new();
    let value = decode_value(import, class, &streams::read(import.input.as_deref())?, &mut warnings)?;
    if value.is_empty() {
        return Err(CommandError::usage(
            "the value to import is empty",
            "pass it with --in FILE or on standard input",
        ));
    }
    let object = match import.kind {
        ImportKind::Certificate => NewObject::Certificate(checked_certificate(&value)?),
        ImportKind::Data => {
            let warning = "the file contains a private key, and this data object can be read without a login: \
                           delete it, and import the key with its type, such as ec:p256";
            warnings.extend(encoding::has_pem_private_key(&value).then(|| warning.into()));
            NewObject::Data(SecretBytes(value))
        }
        ImportKind::Key(kind) if import.public => NewObject::PublicKey(kind, value.to_vec()),
        ImportKind::Key(kind) if kind.is_pair() => NewObject::Key(kind, SecretBytes(value)),
        ImportKind::Key(kind) => {
            warnings.extend(check_secret(kind, import.encoding, &value)?);
            NewObject::Key(kind, SecretBytes(value))
        }
    };
    Ok((object, warnings))
}

fn decode_value(
    import: &KeyImport,
    class: ObjectClass,
    input: &[u8],
    warnings: &mut Vec<String>,
) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let decode = || import.encoding.unwrap_or(Encoding::Raw).decode(input, "the value").map(Zeroizing::new);
    let expected = match class {
        ObjectClass::PrivateKey => "PRIVATE KEY",
        ObjectClass::PublicKey => "PUBLIC KEY",
        ObjectClass::Certificate => "CERTIFICATE",
        ObjectClass::SecretKey | ObjectClass::Data => return decode(),
    };
    let Some((label, der)) = encoding::from_pem(input) else { return decode() };
    let der = Zeroizing::new(der);
    if label != expected {
        let help = match class {
            ObjectClass::Certificate => "extract the certificate, for example with 'openssl x509 -in FILE'",
            _ => "convert it, for example with 'openssl pkcs8 -topk8 -nocrypt' or 'openssl pkey -pubout'",
        };
        return Err(CommandError::usage(format!("the PEM file contains a {label}, not a {expected}"), help));
    }
    let blocks = encoding::count_pem_blocks(input);
    if blocks > 1 {
        warnings.push(format!("the file has {blocks} PEM blocks, and only the first one was imported"));
    }
    Ok(der)
}

/// Members check it too, but not those of earlier releases, and a private key should not leave this process.
fn checked_certificate(value: &[u8]) -> Result<Vec<u8>, CommandError> {
    certificate::check_value(value).map(|()| value.to_vec()).map_err(|why| {
        CommandError::usage(
            format!("the value is refused as a certificate: {why}"),
            "use one certificate in PEM or DER. 'openssl pkcs12 -nokeys' extracts it from a PFX file, and \
             'openssl pkcs7 -print_certs' from a PKCS#7 chain",
        )
    })
}

/// Refuses a secret that is probably still encoded, or has another length than its type. Returns a warning for
/// other text, which may be a passphrase.
fn check_secret(
    kind: KeyAlgorithm,
    encoding: Option<Encoding>,
    value: &[u8],
) -> Result<Option<String>, CommandError> {
    if encoding.is_none() && encoding::looks_encoded(value) {
        return Err(CommandError::usage(
            format!(
                "the value looks like hexadecimal or base64 text, which is not a key of this type ({kind})"
            ),
            "add --encoding hex or --encoding base64, or --encoding raw if the characters themselves are the key",
        ));
    }
    if KeyAlgorithm::of_secret(kind.key_type(), value.len() as u64) != Some(kind) {
        return Err(CommandError::usage(
            format!("the value has {} bytes, so it is not a key of this type ({kind})", value.len()),
            "check the type and --encoding. aes:N has N bits, and secret:N has N bytes",
        ));
    }
    let warning = "the value is text, and the key consists of its characters: --encoding raw confirms that";
    Ok((encoding.is_none() && encoding::is_text(value)).then(|| warning.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command, Key, KeyCommand};
    use clap::Parser;

    fn import(line: &str, value: &[u8]) -> Result<(NewObject, Vec<String>), CommandError> {
        let file = tempfile::NamedTempFile::new().expect("creates a file");
        std::fs::write(file.path(), value).expect("writes");
        let path = file.path().display().to_string();
        let arguments =
            ["keyraft", "key", "import"].into_iter().chain(line.split(' ')).chain(["--in", &path]);
        let cli = Cli::try_parse_from(arguments).expect("parses");
        let Command::Key(KeyCommand { action: Key::Import(import), .. }) = cli.command else {
            panic!("is an import")
        };
        read(&import)
    }

    /// The value of a key or certificate, and the number of warnings.
    fn value(line: &str, input: &[u8]) -> (Vec<u8>, usize) {
        match import(line, input) {
            Ok((NewObject::Key(_, value), warnings)) => (value.0.to_vec(), warnings.len()),
            Ok((NewObject::Certificate(value), warnings)) => (value, warnings.len()),
            other => panic!("{other:?}"),
        }
    }

    /// A text as it is, and as editors on Windows save it.
    fn saved_forms(text: &str) -> [Vec<u8>; 4] {
        let windows = format!("\u{FEFF}{}", text.replace('\n', " \r\n"));
        let utf16 = |order: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(order).collect();
        [text.into(), windows.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
    }

    #[test]
    fn key_type_determines_the_object_class() {
        let cases = [
            ("aes:256", ObjectClass::SecretKey),
            ("rsa:2048", ObjectClass::PrivateKey),
            ("ec:p256 --public", ObjectClass::PublicKey),
            ("data", ObjectClass::Data),
        ];
        for (line, class) in cases {
            assert_eq!(import(line, &[7; 32]).map(|(object, _)| object.class()).expect(line), class);
        }
        assert!(import("aes:128 --public", b"x").is_err());
        assert!(import("aes:128", b"").is_err());
    }

    #[test]
    fn pem_is_recognised_and_the_wrong_type_is_refused() {
        let pem = encoding::to_pem("PRIVATE KEY", &[1, 2]);
        assert_eq!(value("rsa:2048", pem.as_bytes()), (vec![1, 2], 0));
        let problem = import("rsa:2048 --public", pem.as_bytes()).map(|_| ()).expect_err("is refused");
        assert!(problem.help.contains("openssl"), "{problem}");
    }

    #[test]
    fn only_the_certificate_of_a_file_becomes_a_certificate() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let der = rcgen::CertificateParams::default().self_signed(&key).expect("signs").der().to_vec();
        let key = key.serialize_der();
        let (pem, key_pem) = (encoding::to_pem("CERTIFICATE", &der), encoding::to_pem("PRIVATE KEY", &key));
        assert_eq!(value("certificate", &der), (der.clone(), 0));
        for (text, warnings) in [(pem.clone(), 0), (format!("subject=Müller\n{pem}{key_pem}"), 1)] {
            for file in saved_forms(&text) {
                assert_eq!(value("certificate", &file), (der.clone(), warnings));
            }
        }
        let (mislabelled, both) = (encoding::to_pem("CERTIFICATE", &key), [&der[..], &key].concat());
        for file in [key, both, mislabelled.into(), (key_pem + &pem).into(), pem[..100].into()] {
            assert!(import("certificate", &file).is_err_and(|problem| problem.help.contains("openssl")));
        }
    }

    #[test]
    fn private_key_in_a_data_object_gets_a_warning() {
        for (label, warnings) in [("PRIVATE KEY", 1), ("OPENSSH PRIVATE KEY", 1), ("PUBLIC KEY", 0)] {
            for file in saved_forms(&encoding::to_pem(label, &[1, 2])) {
                assert_eq!(import("data", &file).expect("is imported").1.len(), warnings, "{label}");
            }
        }
    }

    #[test]
    fn encoded_text_is_a_key_only_with_an_encoding() {
        for text in [
            "00ff10ab\n",
            "0x00FF10AB",
            "00:ff:10:ab",
            "00 ff\n10 ab",
            "AP8Q\nqw==\n",
            "AP8-q_",
            "00ff\0",
            "00ff\n\x1A",
        ] {
            for file in saved_forms(text) {
                let line = format!("secret:{}", file.len());
                assert!(
                    import(&line, &file).is_err_and(|problem| problem.help.contains("--encoding")),
                    "{text}"
                );
                assert_eq!(value(&format!("{line} --encoding raw"), &file), (file, 0));
            }
        }
        for (encoding, text) in [("hex", "00ff10ab\n"), ("base64", "AP8Qqw==\n")] {
            for file in saved_forms(text) {
                assert_eq!(value(&format!("secret:4 --encoding {encoding}"), &file).0, [0, 0xFF, 0x10, 0xAB]);
            }
        }
        assert_eq!(value("secret:12", b"my own words"), (b"my own words".to_vec(), 1));
        assert_eq!(value("secret:4", &[0xFF, 0xFE, 7, 0x9C]), (vec![0xFF, 0xFE, 7, 0x9C], 0));
    }
}
