//! A member's directory. It has the files `keyraft.toml`, `pin`, `sock` and `log`, the directories `data` and
//! `softhsm`, and the shim's `rules`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The path of SoftHSM in Debian.
pub const SOFTHSM: &str = "/usr/lib/softhsm/libsofthsm2.so";

/// The library of a member's token.
#[derive(Clone, Copy, Debug)]
pub enum TokenLibrary<'a> {
    /// The embedded token.
    Embedded,
    /// This library. If it is SoftHSM, its token is in the member's directory.
    Direct(&'a str),
    /// The same behind the shim, which simulates the faults of [`set_token_faults`].
    Shim {
        /// The shim.
        shim: &'a Path,
        /// The library that it calls.
        library: &'a str,
    },
}

/// The content of a new member's directory.
#[derive(Clone, Copy, Debug)]
pub struct MemberFiles<'a> {
    /// The member's name. The label of its token is `token-` with this name.
    pub name: &'a str,
    /// The address at which it listens.
    pub listen: &'a str,
    /// The library of its token.
    pub library: TokenLibrary<'a>,
    /// The PIN of its token.
    pub pin: &'a str,
    /// The name of its cloning domain.
    pub domain: &'a str,
    /// The file with the secret of that domain.
    pub domain_secret: &'a Path,
    /// Further sections of its configuration.
    pub sections: &'a str,
}

impl MemberFiles<'_> {
    /// Creates the directory with its files.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let Self { name, listen, library, pin, domain, domain_secret, sections } = *self;
        let tokens = dir.join("softhsm");
        create_private_dir(&tokens)?;
        write_private(&dir.join("pin"), pin)?;
        let (module, environment) = match library {
            TokenLibrary::Embedded => ("embedded".into(), String::new()),
            TokenLibrary::Direct(library) => {
                let conf = configure_softhsm(&tokens)?;
                (PathBuf::from(library), format!("environment = {{ SOFTHSM2_CONF = {conf:?} }}\n"))
            }
            TokenLibrary::Shim { shim, library } => {
                let (conf, rules) = (configure_softhsm(&tokens)?, dir.join("rules"));
                let environment = format!(
                    "environment = {{ SOFTHSM2_CONF = {conf:?}, KEYRAFT_SHIM_MODULE = {library:?}, \
                     KEYRAFT_SHIM_RULES = {rules:?} }}\n"
                );
                (shim.into(), environment)
            }
        };
        let text = format!(
            "{sections}[member]\nname = \"{name}\"\ndata = \"data\"\nlisten = \"{listen}\"\nsocket = \"sock\"\n\
             [token]\nmodule = {module:?}\nlabel = \"token-{name}\"\npin_file = \"pin\"\n{environment}\
             [domain]\nname = \"{domain}\"\nsecret_file = {domain_secret:?}\n"
        );
        write_private(&dir.join("keyraft.toml"), &text)
    }
}

/// Writes SoftHSM's configuration beside the directory of its tokens, and returns its path.
pub fn configure_softhsm(tokens: &Path) -> io::Result<PathBuf> {
    let conf = tokens.with_file_name("softhsm2.conf");
    let options = "objectstore.backend = file\nlog.level = ERROR\n";
    write_private(&conf, &format!("directories.tokendir = {}\n{options}", tokens.display()))?;
    Ok(conf)
}

/// Sets the faults that the shim simulates for the member in this directory: rules, or none.
pub fn set_token_faults(dir: &Path, rules: &str) -> io::Result<()> {
    replace_private(&dir.join("rules"), rules)
}

/// Creates a directory that only its owner can use, and those above it.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(about(path))
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(about(path))
}

/// The same atomically, for a file that a running process reads.
pub fn replace_private(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    write_private(&new, text)?;
    fs::rename(new, path).map_err(about(path))
}

/// Adds a path to an error.
pub(crate) fn about(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
