//! Creates a recovery key, and writes it or its shares.

use super::private::{PrivateKeySource, decode};
use crate::command::prelude::*;
pub(crate) use crate::config::secrets::PRIVATE;
use crate::config::secrets::recovery_key_beside;
use crate::encoding::to_pem;
use crate::files::text_file::{check_creatable, create_file};
use crate::process;
use crate::secret::shell_quote;
use keyraft_core::bounded_read;
use keyraft_core::domain::Fingerprint;
use keyraft_core::limits::CREDENTIALS_FILE_MAX_BYTES;
use keyraft_custody::{recovery_key, shares};
use keyraft_engine::member::private_key_finding;
use std::fs;
use zeroize::Zeroizing;

/// The name of the file with the public key.
pub(crate) const PUBLIC: &str = "recovery.pem";

/// The files of a recovery key.
#[derive(Debug, Args)]
pub struct KeyFiles {
    /// Directory for the files
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Number of shares, one for each holder
    #[arg(long, value_name = "N", requires = "threshold", value_parser = clap::value_parser!(u8).range(2..))]
    pub shares: Option<u8>,
    /// Number of shares that are needed to use the key
    #[arg(long, value_name = "N", requires = "shares", value_parser = clap::value_parser!(u8).range(2..))]
    pub threshold: Option<u8>,
}

/// `recovery-key create`.
pub(crate) fn create(files: &KeyFiles) -> Result<CommandOutput> {
    process::harden_process()?;
    let public = shell_quote(&files.out.join(PUBLIC));
    let next = format!(
        "Take only the public key to the first member:\n    keyraft setup --new-group --recovery-key {public}\n\
         Or give it to an existing group:\n    keyraft recovery-key add {public}"
    );
    write(&generate()?, files, &next)
}

/// `recovery-key split`.
pub(crate) fn split(key: &[PathBuf], files: &KeyFiles) -> Result<CommandOutput> {
    process::harden_process()?;
    match PrivateKeySource::read(key)? {
        PrivateKeySource::Pkcs8(key) => {
            write(&key, files, "Then destroy the whole key and all earlier shares, which still work.")
        }
        PrivateKeySource::Token(_) => Err(CommandError::usage(
            "a recovery key in a token cannot be split, because it does not leave the token",
            "use the token's own means to share its PIN or its backup",
        )),
    }
}

/// A new private key, PKCS#8 in DER.
pub(crate) fn generate() -> Result<Zeroizing<Vec<u8>>> {
    let failed = || CommandError::new(Exit::Unexpected, "no recovery key was generated", "try again");
    recovery_key::generate().ok_or_else(failed)
}

/// An error if the private key is beside this configuration.
pub(crate) fn check_absent(config: &Path) -> Result<()> {
    private_key_finding(&recovery_key_beside(config))
        .map_or(Ok(()), |finding| Err(CommandError::refused(finding, "")))
}

fn write(pkcs8: &[u8], options: &KeyFiles, next: &str) -> Result<CommandOutput> {
    let (key, dir) = (decode(pkcs8)?, &options.out);
    let fingerprint = Fingerprint::of(key.public());
    let mut json = Written {
        fingerprint: fingerprint.to_string(),
        public: dir.join(PUBLIC).to_string_lossy().into(),
        private: None,
        shares: Vec::new(),
        threshold: options.threshold,
    };
    let (mut files, advice): (Vec<_>, _) =
        if let Some((count, threshold)) = options.shares.zip(options.threshold) {
            let paths = (1..=count).map(|number| dir.join(format!("share-{number}")));
            json.shares = paths.clone().map(|path| path.display().to_string()).collect();
            let advice = format!(
                "give each share to another holder, and delete it here. Any {threshold} of the {count} give \
             all keys of the group."
            );
            (paths.zip(shares::split(pkcs8, fingerprint, count, threshold)?).collect(), advice)
        } else {
            json.private = Some(dir.join(PRIVATE).to_string_lossy().into());
            let advice = format!("keep {PRIVATE} offline. It gives all keys of the group.");
            (vec![(dir.join(PRIVATE), to_pem("PRIVATE KEY", pkcs8).into())], advice)
        };
    // It is written last, so that no group can be created with a key whose shares are incomplete.
    let public = to_pem("PUBLIC KEY", key.public());
    if !bounded_read::text(dir.join(PUBLIC), CREDENTIALS_FILE_MAX_BYTES)
        .is_ok_and(|existing| *existing == public)
    {
        files.push((dir.join(PUBLIC), public.into()));
    }
    create_all(dir, &files)?;
    let mut text = format!("recovery key {fingerprint}\n");
    text.extend(files.iter().map(|(path, _)| format!("wrote {}\n", path.display())));
    Ok(CommandOutput::new(format!("{text}\nNext, {advice}\n{next}"), json))
}

/// Creates all files or none.
fn create_all(dir: &Path, files: &[(PathBuf, Zeroizing<String>)]) -> Result<()> {
    fs::create_dir_all(dir).map_err(|error| {
        CommandError::usage(format!("cannot create {}: {error}", dir.display()), "use another --out")
    })?;
    files.iter().try_for_each(|(path, _)| check_creatable(path))?;
    for (done, (path, text)) in files.iter().enumerate() {
        create_file(path, text)
            .inspect_err(|_| files[..done].iter().for_each(|(path, _)| _ = fs::remove_file(path)))?;
    }
    Ok(())
}

fields! {
    struct Written {
        fingerprint: String,
        public: String,
        private: Option<String>,
        shares: Vec<String>,
        threshold: Option<u8>,
    }
}
