//! Collects the problems of all inputs of `init` and `join` before anything is created, so that they are
//! reported together.

use crate::exit::CommandError;
use crate::key_file::{self, Content};
use crate::secret;
use std::path::Path;

/// The problems of inputs that are read one after the other.
#[derive(Debug, Default)]
pub struct Inputs {
    problems: Vec<CommandError>,
}

impl Inputs {
    /// Returns the value of an input. None if it is missing or invalid, which is recorded.
    pub fn take<T>(&mut self, result: Result<T, CommandError>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }

    /// Returns an error with all recorded problems. The first one determines the exit code.
    pub fn check(&mut self) -> Result<(), CommandError> {
        let problems = std::mem::take(&mut self.problems);
        let Some(first) = problems.first() else { return Ok(()) };
        if problems.len() == 1 {
            return Err(first.clone());
        }
        let lines: Vec<String> = problems.iter().map(|problem| format!("\n- {problem}")).collect();
        let what = format!("{} inputs are missing or wrong{}", problems.len(), lines.concat());
        Err(CommandError::new(first.exit, what, ""))
    }
}

/// Reads the public recovery key from a file, and checks it.
pub(crate) fn recovery_key(path: &Path) -> Result<Vec<u8>, CommandError> {
    let shown = path.display();
    let key_error = |why: String| {
        CommandError::usage(
            format!("--recovery-key {shown}: {why}"),
            "create one offline: openssl genrsa -out recovery.key 3072; openssl rsa -in recovery.key \
             -pubout -out recovery.pem",
        )
    };
    let content =
        secret::read_limited(path, "--recovery-key", key_file::FILE_MAX_BYTES, |e| match e.kind() {
            std::io::ErrorKind::NotFound => key_error("there is no such file".into()),
            _ => key_error(e.to_string()),
        })?;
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
        eprintln!(
            "warning: --recovery-key {shown} has several objects, and only its first public key is used"
        );
    }
    Ok(key.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding;
    use crate::exit::Exit;
    use aws_lc_rs::signature::KeyPair;

    #[test]
    fn all_input_problems_are_reported_together() {
        let mut inputs = Inputs::default();
        assert_eq!(inputs.take(Ok(1)), Some(1));
        assert_eq!(inputs.check(), Ok(()));
        let missing = CommandError::new(Exit::Config, "no file pin", "make it");
        assert_eq!(inputs.take::<()>(Err(missing.clone())), None);
        assert_eq!(inputs.check(), Err(missing.clone()));
        inputs.take::<()>(Err(missing));
        inputs.take::<()>(Err(CommandError::usage("no key", "openssl genrsa")));
        let both = inputs.check().expect_err("two are missing");
        assert_eq!(both.exit, Exit::Config);
        for text in ["2 inputs", "- no file pin\n  help: make it", "- no key\n  help: openssl genrsa"] {
            assert!(both.message.contains(text), "{both}");
        }
    }

    #[test]
    fn a_recovery_key_must_be_public() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("r.pem");
        let pair =
            aws_lc_rs::rsa::KeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).expect("creates a key");
        let public: aws_lc_rs::encoding::PublicKeyX509Der =
            aws_lc_rs::encoding::AsDer::as_der(pair.public_key()).expect("has a public key");
        std::fs::write(&path, encoding::to_pem("PUBLIC KEY", public.as_ref())).expect("writes");
        assert_eq!(recovery_key(&path), Ok(public.as_ref().to_vec()));
        std::fs::write(&path, encoding::to_pem("PUBLIC KEY", &[1])).expect("writes");
        assert!(recovery_key(&path).expect_err("is refused").message.contains("RSA"));
        let private: aws_lc_rs::encoding::Pkcs8V1Der =
            aws_lc_rs::encoding::AsDer::as_der(&pair).expect("encodes");
        std::fs::write(&path, encoding::to_pem("PRIVATE KEY", private.as_ref())).expect("writes");
        let problem = recovery_key(&path).expect_err("is refused");
        assert!(problem.message.contains("keep this one offline"), "{problem}");
        std::fs::write(&path, "x").expect("writes");
        assert!(recovery_key(&path).expect_err("is refused").help.contains("openssl"));
    }
}
