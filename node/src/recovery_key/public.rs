//! Reads a public recovery key.

use super::uri::KeyInToken;
use crate::exit::CommandError;
use crate::secret;
use keyraft_custody::ceremony_file::FileKind;
use keyraft_key_file::{self as key_file, Content};
use std::path::Path;

/// Reads the public recovery key from a file or a token, and checks it.
pub(crate) fn read_public(path: &Path) -> Result<Vec<u8>, CommandError> {
    read_public_as(path, "--recovery-key")
}

/// The same for an argument that errors call `name`.
pub(crate) fn read_public_as(path: &Path, name: &'static str) -> Result<Vec<u8>, CommandError> {
    if let Some(key) = KeyInToken::parse(path)? {
        return key.public();
    }
    let shown = path.display();
    let key_error = |why: String| {
        CommandError::usage(
            format!("{name} {shown}: {why}"),
            "create one offline: openssl genrsa -out recovery.key 3072; openssl rsa -in recovery.key \
             -pubout -out recovery.pem",
        )
    };
    let content = secret::read_limited(path, name, key_file::FILE_MAX_BYTES, |e| match e.kind() {
        std::io::ErrorKind::NotFound => key_error("there is no such file".into()),
        _ => key_error(e.to_string()),
    })?;
    if let Some(kind) = FileKind::of(&content) {
        return Err(CommandError::from(kind.mistaken_for("the public key recovery.pem"))
            .about(format_args!("{name} {shown}")));
    }
    let private = "it is a private key: use the public one, and keep this one offline";
    let file = key_file::read(&content, &mut || Err(CommandError::usage(private, "")))
        .map_err(|problem| key_error(format!("it must be an RSA public key, but {}", problem.message)))?;
    let Some(key) = file.items.iter().find_map(|item| match &item.content {
        Content::PublicKey(key) => Some(Ok(key.spki())),
        Content::PrivateKey { .. } => Some(Err(key_error(private.into()))),
        _ => None,
    }) else {
        return Err(key_error(
            "it has no public key. 'openssl x509 -pubkey' extracts that of a certificate".into(),
        ));
    };
    let key = key?;
    keyraft_token::check_recovery_key(key).map_err(|e| key_error(e.to_string()))?;
    if file.items.len() + file.notes.len() > 1 {
        eprintln!("warning: {name} {shown} has several objects, and only its first public key is used");
    }
    Ok(key.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding;
    use aws_lc_rs::signature::KeyPair;

    #[test]
    fn a_recovery_key_must_be_public() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("r.pem");
        let pair =
            aws_lc_rs::rsa::KeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).expect("creates a key");
        let public: aws_lc_rs::encoding::PublicKeyX509Der =
            aws_lc_rs::encoding::AsDer::as_der(pair.public_key()).expect("has a public key");
        std::fs::write(&path, encoding::to_pem("PUBLIC KEY", public.as_ref())).expect("writes");
        assert_eq!(read_public(&path), Ok(public.as_ref().to_vec()));
        std::fs::write(&path, encoding::to_pem("PUBLIC KEY", &[1])).expect("writes");
        assert!(read_public(&path).expect_err("is refused").message.contains("RSA"));
        let private: aws_lc_rs::encoding::Pkcs8V1Der =
            aws_lc_rs::encoding::AsDer::as_der(&pair).expect("encodes");
        std::fs::write(&path, encoding::to_pem("PRIVATE KEY", private.as_ref())).expect("writes");
        let problem = read_public(&path).expect_err("is refused");
        assert!(problem.message.contains("keep this one offline"), "{problem}");
        std::fs::write(&path, "x").expect("writes");
        assert!(read_public(&path).expect_err("is refused").help.contains("openssl"));
    }
}
