//! The recovery key of a new group. Its private half goes where the operator says, and never beside the member.

use super::arguments::{DEFAULT_DATA, Setup};
use super::files::{self, Installation};
use super::plan::{Destination, RecoveryKey};
use crate::command::streams::is_same_file;
use crate::encoding::to_pem;
use crate::exit::{CommandError, Result};
use crate::files::text_file::{check_creatable, create_file};
use crate::recovery_key::files::generate;
use crate::recovery_key::{PrivateKeySource, read_private};
use keyraft_core::staged_file::directory_of;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use zeroize::Zeroizing;

/// The value of `--recovery-key-out` for standard output.
pub(super) const STANDARD_OUTPUT: &str = "-";

/// The number of options that say where the recovery key comes from.
pub(super) fn choices(options: &Setup) -> usize {
    let given =
        [!options.recovery_key.is_empty(), options.recovery_key_out.is_some(), options.no_recovery_key];
    given.into_iter().filter(|is_given| *is_given).count()
}

/// Reads or generates the key that the options ask for. Writes nothing.
pub(super) fn plan(options: &Setup, installation: &Installation) -> Result<Option<RecoveryKey>> {
    match choices(options) {
        0 => {
            return Err(CommandError::usage(
                "a new group needs a recovery key for its backups, and setup does not keep the private key here",
                "give a public key as --recovery-key, or say where a new private key goes with --recovery-key-out \
                 FILE (- prints it). A group with --no-recovery-key has no backups",
            ));
        }
        1 => {}
        _ => {
            let what = "--recovery-key, --recovery-key-out and --no-recovery-key exclude each other";
            return Err(CommandError::usage(what, "use one of them"));
        }
    }
    let given = |key: &[u8]| RecoveryKey { public: to_pem("PUBLIC KEY", key), private: None };
    let Some(out) = &options.recovery_key_out else {
        return Ok(options.public_recovery_key()?.map(|key| given(key)));
    };
    let earlier = installation.read(files::RECOVERY_PUBLIC_KEY).ok();
    // A failed attempt has written the file, which the operator may have copied since.
    if let Some(earlier) = &earlier
        && out.is_file()
        && let Ok(key) = read_private(&[out.to_path_buf()]).map(|key| given(key.public()))
        && key.public == **earlier
    {
        return Ok(Some(key));
    }
    let (destination, key) = (destination(out, options, installation)?, generate()?);
    if earlier.is_some() {
        eprintln!("note: the group gets a new recovery key, and not that of the earlier attempt");
    }
    let private = Some((Zeroizing::new(to_pem("PRIVATE KEY", &key)), destination));
    Ok(Some(RecoveryKey { private, ..given(PrivateKeySource::Pkcs8(key).open()?.public()) }))
}

fn destination(out: &Path, options: &Setup, installation: &Installation) -> Result<Destination> {
    let refuse = |why: String| {
        let help =
            "name a new file on a removable disk or a pipe, or give only a public key as --recovery-key";
        CommandError::usage(format!("--recovery-key-out {}: {why}", out.display()), help)
    };
    if out == Path::new(STANDARD_OUTPUT) {
        return match options.serve {
            true => Err(refuse("with --serve, the private key would be in the member's log".into())),
            false => Ok(Destination::StandardOutput),
        };
    }
    if fs::metadata(out).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        return match options.serve && is_own_output(out) {
            true => Err(refuse("with --serve, the private key would be in the member's log".into())),
            false => Ok(Destination::Stream(out.into())),
        };
    }
    let dir = fs::canonicalize(directory_of(out)).map_err(|error| refuse(error.to_string()))?;
    // In the image, the default is the volume that has both of the others.
    for own in [directory_of(&installation.config), &installation.data, Path::new(DEFAULT_DATA)] {
        if fs::canonicalize(own).is_ok_and(|own| dir.starts_with(own)) {
            return Err(refuse(format!(
                "the private key must not stay with the member's files in {}",
                own.display()
            )));
        }
    }
    check_creatable(out).map_err(|problem| refuse(problem.message))?;
    Ok(Destination::NewFile(out.into()))
}

fn is_own_output(path: &Path) -> bool {
    is_same_file(path, std::io::stdout()) || is_same_file(path, std::io::stderr())
}

impl RecoveryKey {
    /// Writes a new private key. This precedes the creation of the group, so that no group has a key that nobody got.
    pub fn hand_over(&self) -> Result<()> {
        let Some((pem, destination)) = &self.private else { return Ok(()) };
        let written = match destination {
            Destination::NewFile(path) => return create_file(path, pem),
            Destination::Stream(path) => OpenOptions::new()
                .write(true)
                .open(path)
                .and_then(|mut stream| stream.write_all(pem.as_bytes())),
            Destination::StandardOutput => {
                let mut output = std::io::stdout().lock();
                output.write_all(pem.as_bytes()).and_then(|()| output.flush())
            }
        };
        written.map_err(|error| CommandError::io("writing the private recovery key", &error))?;
        eprintln!(
            "keep this private recovery key in a safe place: it is stored nowhere, and every restore needs it"
        );
        Ok(())
    }
}
