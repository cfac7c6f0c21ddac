//! The sources of secrets: a file, an environment variable, a systemd credential or a device. Never the command
//! line, which all users of the machine can read.

pub mod pin_key; // secrets that a device seals
mod purpose; // what a secret is for

use crate::exit::{CommandError, Exit};
use keyraft_core::bounded_read;
use keyraft_core::limits::SECRET_FILE_MAX_BYTES;
use keyraft_core::text;
use keyraft_custody::admission::JoinSecret;
use keyraft_engine::virtual_slot::pin;
use keyraft_protocol::SecretBytes;
use keyraft_token::Pin;
use pin_key::PinKey;
pub use purpose::SecretPurpose;
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex};
use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Has the password of an encrypted key file.
pub const KEY_PASSWORD_VARIABLE: &str = "KEYRAFT_KEY_PASSWORD";

/// A path, quoted for a shell if necessary.
pub fn shell_quote(path: &Path) -> String {
    keyraft_core::escape::shell_word(&path.display().to_string())
}

/// The source of a secret. Contains no secret itself.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum SecretSource {
    /// A file that others cannot read, or a pipe.
    #[display("file {}", _0.display())]
    File(PathBuf),
    /// An environment variable.
    #[display("environment variable {_0}")]
    Environment(String),
    /// A file in systemd's $CREDENTIALS_DIRECTORY.
    #[display("systemd credential {_0}")]
    Credential(String),
    /// A file that only a device decrypts. It has the token's PIN and the domain's secret.
    #[display("sealed file {}", key.file().display())]
    Sealed {
        /// The device's key.
        key: Box<PinKey>,
        /// The device's own PIN, if it needs one.
        device_pin: Option<Box<SecretSource>>,
    },
}

/// Reads the PIN of the device of [`SecretSource::Sealed`].
pub(crate) fn read_device_pin(source: Option<&SecretSource>) -> Result<Option<Pin>, CommandError> {
    source.map(|source| Ok(Pin::new(source.read(SecretPurpose::DevicePin)?.to_string()))).transpose()
}

/// The first specified source.
pub fn first_source(
    file: Option<&PathBuf>,
    environment: Option<&String>,
    credential: Option<&String>,
) -> Option<SecretSource> {
    let file = file.map(|path| SecretSource::File(path.clone()));
    file.or_else(|| environment.map(|name| SecretSource::Environment(name.clone())))
        .or_else(|| credential.map(|name| SecretSource::Credential(name.clone())))
}

fn secret_error(what: impl fmt::Display, remedy: impl fmt::Display) -> CommandError {
    CommandError::new(Exit::Config, what, remedy)
}

impl SecretSource {
    /// True if reading it calls a device.
    pub fn is_sealed(&self) -> bool {
        matches!(self, Self::Sealed { .. })
    }

    /// Reads the secret, without a line break at its end. A pipe can only be read once.
    pub fn read(&self, purpose: SecretPurpose) -> Result<Zeroizing<String>, CommandError> {
        self.read_from(purpose, |name| std::env::var_os(name))
    }

    /// Reads a join secret, and returns its text and its key.
    pub fn read_join_secret(&self) -> Result<(Zeroizing<String>, JoinSecret), CommandError> {
        let text = self.read(SecretPurpose::JoinSecret)?;
        let key =
            JoinSecret::new(text.as_bytes()).map_err(|error| secret_error(format!("{self}: {error}"), ""))?;
        Ok((text, key))
    }

    fn read_from(
        &self,
        purpose: SecretPurpose,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Zeroizing<String>, CommandError> {
        let option = purpose.option_name(self);
        let text = match self {
            Self::Sealed { key, device_pin } => {
                let secrets = key.unseal(|| read_device_pin(device_pin.as_deref()))?;
                return Ok(if purpose == SecretPurpose::DomainSecret {
                    secrets.domain_secret
                } else {
                    secrets.pin
                });
            }
            Self::File(path) => {
                secret_text(&read_private(path, purpose, SECRET_FILE_MAX_BYTES)?, self, purpose)?
            }
            Self::Environment(name) => {
                let value = environment(name).ok_or_else(|| {
                    secret_error(
                        format!("{option}: environment variable {name} is not set"),
                        format!("set {name}, or use a file with mode 600 instead"),
                    )
                })?;
                let not_text =
                    |_| secret_error(format!("{option}: {self} is not UTF-8 text"), "use UTF-8 text");
                Zeroizing::new(value.into_string().map_err(not_text)?)
            }
            Self::Credential(name) => {
                let dir = environment("CREDENTIALS_DIRECTORY").ok_or_else(|| {
                    secret_error(
                        format!("{option}: no $CREDENTIALS_DIRECTORY, so there is no credential '{name}'"),
                        format!("start the member with systemd and LoadCredential={name}:/path/to/file"),
                    )
                })?;
                let path = Path::new(&dir).join(name);
                let missing = |e| {
                    secret_error(
                        format!("{option}: cannot read the credential {}: {e}", path.display()),
                        format!("add it to the unit with LoadCredential={name}:/path/to/file"),
                    )
                };
                secret_text(&read_limited(&path, &option, SECRET_FILE_MAX_BYTES, missing)?, self, purpose)?
            }
        };
        // Its key does not depend on what an editor adds.
        if purpose == SecretPurpose::JoinSecret {
            return Ok(text);
        }
        let secret = text.strip_suffix('\n').map_or(text.as_str(), |t| t.strip_suffix('\r').unwrap_or(t));
        // Nobody can type an editor's byte order mark. Existing tokens and domains may have it in their secret.
        let secret = secret.strip_prefix('\u{feff}').filter(|_| purpose.is_new_pin()).unwrap_or(secret);
        if secret.is_empty() {
            return Err(secret_error(format!("{option}: {self} is empty"), "write the secret to it"));
        }
        if let (Self::File(_) | Self::Credential(_), Some(what)) = (self, invisible_part(secret)) {
            eprintln!("warning: {option}: {self} has {what}, which counts as a part of the secret");
        }
        Ok(Zeroizing::new(secret.to_string()))
    }
}

/// What an editor may have added. It cannot be removed, because the secret may be in use with it.
fn invisible_part(secret: &str) -> Option<&'static str> {
    let parts = [
        (secret.starts_with('\u{feff}'), "a byte order mark"),
        (secret.contains('\0'), "a zero byte, as in UTF-16"),
        (secret.trim() != secret, "a space or an empty line at its start or end"),
        (secret.contains(['\r', '\n']), "a second line"),
        (secret.contains(['\x1a', '\u{a0}', '\u{200b}', '\u{feff}']), "an invisible character"),
    ];
    parts.into_iter().find_map(|(is_present, what)| is_present.then_some(what))
}

/// UTF-16 without a byte order mark is also valid UTF-8, and existing tokens and domains have read it as that.
fn secret_text(
    file: &[u8],
    source: &SecretSource,
    purpose: SecretPurpose,
) -> Result<Zeroizing<String>, CommandError> {
    let utf8 = str::from_utf8(file).ok().map(|text| Zeroizing::new(text.to_string()));
    let utf16 = text::decode_utf16_secret(file).filter(|text| {
        file.len().is_multiple_of(2) && !text.is_empty() && !text.contains(['\0', '\u{fffd}'])
    });
    let text = if purpose.is_new_pin() { utf16.or(utf8) } else { utf8.or(utf16) };
    text.ok_or_else(|| {
        let option = purpose.option_name(source);
        secret_error(
            format!("{option}: {source} is not text in UTF-8 or UTF-16"),
            "use a text file with the secret",
        )
    })
}

/// Reads a file that only its owner and a group of this process can read.
pub(crate) fn read_private(
    path: &Path,
    purpose: SecretPurpose,
    max_bytes: usize,
) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let option = purpose.option_name(&SecretSource::File(path.into()));
    let shown = path.display();
    let file_error = |e: std::io::Error| match e.kind() {
        std::io::ErrorKind::NotFound => {
            secret_error(format!("{option}: there is no file {shown}"), purpose.creation_advice(path))
        }
        _ => secret_error(
            format!("{option}: cannot read file {shown}: {e}"),
            "use a text file with the secret that the member's user can read",
        ),
    };
    let metadata = std::fs::metadata(path).map_err(file_error)?;
    if metadata.is_dir() {
        return Err(secret_error(format!("{option}: {shown} is a directory"), "use a file"));
    }
    // The private recovery key is never mounted for a member.
    let is_shared_key = purpose == SecretPurpose::RecoveryKey && metadata.mode() & 0o077 != 0;
    if is_shared_key || keyraft_core::atomic_file::is_open_to_others(&metadata) {
        return Err(secret_error(
            format!("{option}: file {shown} can be read by others (mode {:03o})", metadata.mode() & 0o777),
            format!("chmod 600 {}", shell_quote(path)),
        ));
    }
    read_limited(path, &option, max_bytes, file_error)
}

/// Reads a file of at most `max_bytes`.
pub(crate) fn read_limited(
    path: &Path,
    option: &str,
    max_bytes: usize,
    file_error: impl Fn(io::Error) -> CommandError,
) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    bounded_read::file(path, max_bytes).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => secret_error(
            format!("{option}: file {} is longer than {max_bytes} bytes", path.display()),
            "use a file that contains only the secret",
        ),
        _ => file_error(error),
    })
}

/// The password of an encrypted key file: from `file`, the environment, or the terminal. It still has its line break
/// and its encoding, because `key_file::read` tries it with and without them.
pub fn key_file_password(file: Option<&Path>) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    if let Some(path) = file {
        return read_limited(path, "--password-file", SECRET_FILE_MAX_BYTES, |e| {
            let what = format!("--password-file: cannot read {}: {e}", path.display());
            CommandError::usage(what, "use a file that you can read")
        });
    }
    if let Some(value) = std::env::var_os(KEY_PASSWORD_VARIABLE) {
        return Ok(value.into_encoded_bytes().into());
    }
    ask_hidden("the file's password")?.ok_or_else(|| {
        CommandError::usage(
            "the file is encrypted, and there is no terminal to ask for its password",
            format!("add --password-file FILE, or set {KEY_PASSWORD_VARIABLE}"),
        )
    })
}

/// Asks for a secret without an echo, and returns it with its line break. None without a terminal.
pub(crate) fn ask_hidden(what: &str) -> Result<Option<Zeroizing<Vec<u8>>>, CommandError> {
    // Standard input may be the key. A script that has redirected both must not wait for an answer.
    let is_interactive = io::stdin().is_terminal() || io::stderr().is_terminal();
    match is_interactive.then(|| read_hidden_line(what)) {
        Some(Ok(line)) if line.ends_with(b"\n") => Ok(Some(line)),
        Some(Ok(_)) => Err(CommandError::new(Exit::Interrupted, "no password was entered", "")),
        None | Some(Err(_)) => Ok(None),
    }
}

fn read_hidden_line(what: &str) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let normal = termios::tcgetattr(&terminal)?;
    let mut hidden = normal.clone();
    // Ctrl-C ends the line instead of the process, which would leave the terminal without an echo.
    hidden.local_modes = (normal.local_modes | LocalModes::ICANON) - LocalModes::ECHO - LocalModes::ISIG;
    hidden.special_codes[SpecialCodeIndex::VEOL] = normal.special_codes[SpecialCodeIndex::VINTR];
    termios::tcsetattr(&terminal, OptionalActions::Now, &hidden)?;
    let mut line = Zeroizing::new(vec![0; SECRET_FILE_MAX_BYTES]);
    let length = write!(terminal, "Enter {what}: ").and_then(|()| terminal.read(&mut line));
    termios::tcsetattr(&terminal, OptionalActions::Now, &normal)?;
    writeln!(terminal)?;
    line.truncate(length?);
    Ok(line)
}

/// Reads a new PIN of the group's virtual token, and checks that it is allowed.
pub fn group_pin(source: &SecretSource, purpose: SecretPurpose) -> Result<SecretBytes, CommandError> {
    let pin = SecretBytes(Zeroizing::new(source.read(purpose)?.as_bytes().to_vec()));
    pin::check_new(&pin).map_err(|e| CommandError::usage(format!("{source}: {e}"), "use another PIN"))?;
    Ok(pin)
}

/// A new secret of this many random bytes, with twice as many digits.
pub fn random_hex(length: usize) -> Result<Zeroizing<String>, CommandError> {
    let mut bytes = Zeroizing::new(vec![0; length]);
    fill_random(&mut bytes)?;
    Ok(Zeroizing::new(data_encoding::HEXLOWER.encode(&bytes)))
}

/// Fills a buffer with random bytes.
pub fn fill_random(bytes: &mut [u8]) -> Result<(), CommandError> {
    aws_lc_rs::rand::fill(bytes).map_err(|_| {
        CommandError::new(Exit::Unexpected, "the operating system returned no random bytes", "try again")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn file(dir: &Path, name: &str, text: &[u8], mode: u32) -> PathBuf {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("writes");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("sets the mode");
        path
    }

    #[test]
    fn byte_order_mark_is_no_part_of_a_new_pin() {
        let source = SecretSource::Environment("PIN".into());
        let read = |purpose| source.read_from(purpose, |_| Some("\u{feff}1234\r\n".into())).expect("reads");
        assert_eq!(*read(SecretPurpose::NewPin), "1234");
        assert_eq!(*read(SecretPurpose::TokenPin), "\u{feff}1234");
    }

    /// Tokens and groups have been set up with these results, and would not open with others.
    #[test]
    fn files_keep_giving_the_same_secret() {
        let cases: [(&[u8], Option<[&str; 2]>); 12] = [
            (b"ab\r\n", Some(["ab", "ab"])),
            (b" ab\n\n", Some([" ab\n", " ab\n"])),
            (b"ab\r", Some(["ab\r", "ab\r"])),
            (b"\xEF\xBB\xBFa\xC3\xBC\n", Some(["\u{feff}aü", "aü"])),
            (b"\xFF\xFEa\0\xFC\0\r\0\n\0", Some(["aü", "aü"])),
            (b"\xFE\xFF\0a\0\xFC", Some(["aü", "aü"])),
            (b"a\0b\0", Some(["a\0b\0", "ab"])),
            (b"\0a\0b\0\n", Some(["\0a\0b\0", "ab"])),
            (b"abc\0", Some(["abc\0", "abc\0"])),
            (b"ab\x1a", Some(["ab\x1a", "ab\x1a"])),
            (b"a\xFC", None),
            (b"\xFF\xFEa\0\n", None),
        ];
        let dir = tempfile::tempdir().expect("creates a directory");
        for (bytes, expected) in cases {
            let source = SecretSource::File(file(dir.path(), "pin", bytes, 0o600));
            let read = |purpose| source.read(purpose).ok().map(|secret| secret.to_string());
            let [existing, new] = [SecretPurpose::TokenPin, SecretPurpose::NewPin].map(read);
            assert_eq!(existing.as_deref(), expected.map(|both| both[0]), "{bytes:?}");
            assert_eq!(new.as_deref(), expected.map(|both| both[1]), "{bytes:?}");
        }
    }

    #[test]
    fn additions_of_editors_are_noticed() {
        for secret in ["\u{feff}a", "a ", "a\0", "# the PIN\na", "a\x1a", "a\u{200b}"] {
            assert!(invisible_part(secret).is_some(), "{secret:?}");
        }
        assert_eq!(invisible_part("two wörds"), None);
    }

    #[test]
    fn secrets_are_read_from_every_source() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = file(dir.path(), "pin", b"1234\n", 0o600);
        let none = |_: &str| None;
        assert_eq!(
            SecretSource::File(path).read_from(SecretPurpose::TokenPin, none).as_deref().map(|s| s.as_str()),
            Ok("1234")
        );
        let environment = SecretSource::Environment("P".into());
        let read = environment.read_from(SecretPurpose::TokenPin, |name| (name == "P").then(|| "a b".into()));
        assert_eq!(read.as_deref().map(|s| s.as_str()), Ok("a b"));
        let home = dir.path().as_os_str().to_owned();
        let credential = SecretSource::Credential("pin".into());
        let read = credential.read_from(SecretPurpose::TokenPin, |name| {
            (name == "CREDENTIALS_DIRECTORY").then(|| home.clone())
        });
        assert_eq!(read.as_deref().map(|s| s.as_str()), Ok("1234"));
    }

    #[test]
    fn invalid_secrets_are_refused_with_advice() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let none = |_: &str| None;
        let cases = [
            (SecretSource::File(file(dir.path(), "open", b"1", 0o644)), "chmod 600"),
            (SecretSource::File(file(dir.path(), "empty", b"\n", 0o600)), "write the secret"),
            (SecretSource::File(file(dir.path(), "long", &[b'x'; 5000], 0o600)), "only the secret"),
            (SecretSource::File(file(dir.path(), "binary", &[0xff, 0xfe], 0o600)), "text file"),
            (SecretSource::File(dir.path().join("missing")), "openssl rand"),
            (SecretSource::File(dir.path().to_path_buf()), "use a file"),
            (SecretSource::Environment("NOPE".into()), "set NOPE"),
            (SecretSource::Credential("pin".into()), "LoadCredential=pin"),
        ];
        for (source, remedy) in cases {
            let problem = source.read_from(SecretPurpose::TokenPin, none).expect_err("is refused");
            assert_eq!(problem.exit, Exit::Config);
            assert!(problem.message.contains("token.pin"), "{problem}");
            assert!(problem.help.contains(remedy), "{source}: {problem}");
        }
    }

    #[test]
    fn secret_is_read_from_a_pipe() {
        let (read, mut write) = std::io::pipe().expect("creates a pipe");
        std::io::Write::write_all(&mut write, b"1234\n").expect("fits");
        drop(write);
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&read));
        let secret = SecretSource::File(path.into()).read(SecretPurpose::GroupPin);
        assert_eq!(secret.as_deref().map(|s| s.as_str()), Ok("1234"));
    }

    #[test]
    fn paths_are_quoted_for_a_shell() {
        assert_eq!(shell_quote(Path::new("/etc/keyraft/pin")), "/etc/keyraft/pin");
        assert_eq!(shell_quote(Path::new("it's $x")), r#""it's "'$x'"#);
    }
}
