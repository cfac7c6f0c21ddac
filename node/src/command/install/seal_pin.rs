//! `token seal-pin`: gives the embedded token a random PIN that only `token.pin_key` decrypts. The token's
//! database is replaced last and atomically, so an interrupted command can be repeated.

use crate::config::Config;
use crate::engine::open_member_storage;
use crate::exit::{CommandError, Exit, Result};
use crate::output::CommandOutput;
use crate::secret::pin_key::MemberSecrets;
use crate::secret::{SecretPurpose, SecretSource, random_hex, read_device_pin};
use keyraft_core::bounded_read;
use keyraft_core::limits::STORED_FILE_MAX_BYTES;
use keyraft_core::staged_file::{StagedFile, sync_directory_of};
use keyraft_core::temporary::TemporaryPath;
use keyraft_custody::admission::Domain;
use keyraft_engine::member::{StartError, data_dir};
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig, TokenError};
use std::fs;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Random bytes in a PIN.
const PIN_BYTES: usize = 32;
const DATABASE: &str = "token.sql";
/// On a disk, a copy of the token under its old PINs would stay in the free blocks.
const MEMORY_DIR: &str = "/dev/shm";

/// Options of `token seal-pin`.
#[derive(Debug, clap::Args)]
pub struct SealPin {
    /// File (mode 600) with the secret of the cloning domain, which is sealed too
    #[arg(long, value_name = "FILE")]
    pub domain_secret_file: PathBuf,
    /// File (mode 600) with the security officer's PIN of an existing token. That PIN stops working
    #[arg(long = "token-so-pin-file", value_name = "FILE")]
    pub so_pin_file: Option<PathBuf>,
}

/// Creates a token with a sealed PIN, seals that of an existing one, or replaces the sealed secret of the domain.
pub async fn run(config: &Config, options: &SealPin) -> Result<CommandOutput> {
    let Some(SecretSource::Sealed { key, device_pin }) = &config.token_pin else {
        let what = format!("{} has no token.pin_key", config.path.display());
        let remedy =
            "set it to the PKCS#11 URI of an RSA key, in place of token.pin_file and domain.secret_file";
        return Err(CommandError::new(Exit::Config, what, remedy));
    };
    let read = |path: &Path, purpose| SecretSource::File(path.into()).read(purpose);
    let domain_secret = read(&options.domain_secret_file, SecretPurpose::SetupDomainSecret)?;
    Domain::new(config.domain.clone(), Zeroizing::new(domain_secret.as_bytes().to_vec()))
        .map_err(|e| CommandError::usage(format!("--domain-secret-file: {e}"), ""))?;
    let so_pin =
        options.so_pin_file.as_deref().map(|path| read(path, SecretPurpose::NewTokenSoPin)).transpose()?;
    let device_pin = read_device_pin(device_pin.as_deref())?;

    data_dir::prepare(&config.member.dir)?;
    let is_member = data_dir::check_vacant(&config.member.dir).is_err();
    // The store's lock keeps the member from using the token.
    let _store = if is_member { Some(open_member_storage(config).await?) } else { None };
    let dir = config.member.dir.join("token");
    let io_error = |e| CommandError::io(format_args!("writing the token in {}", dir.display()), &e);
    let exists = dir.join(DATABASE).try_exists().map_err(io_error)?;
    let (pin, database) = match (exists, &so_pin) {
        (true, None) if key.file().exists() => {
            let pin = key.unseal(|| Ok(device_pin.clone()))?.pin;
            check_sealed_pin(config, &pin)?;
            (pin, None)
        }
        (true, None) => {
            let what =
                "the token exists, and its security officer's PIN opens it too, so both PINs are replaced";
            return Err(CommandError::usage(
                what,
                "add --token-so-pin-file. 'keyraft setup' calls that file token-so-pin",
            ));
        }
        (false, Some(_)) => {
            let what = format!("there is no token in {}", dir.display());
            return Err(CommandError::usage(what, "omit --token-so-pin-file to create one"));
        }
        _ => {
            let (pin, so_pin) = (random_pin()?, so_pin.as_ref().map(|pin| Pin::new(pin.to_string())));
            (pin.expose().to_string().into(), Some(prepare_database(config, &dir, so_pin.as_ref(), &pin)?))
        }
    };
    let sealed = key.seal(device_pin, &MemberSecrets { pin, domain_secret })?;
    data_dir::prepare(&dir)?;
    if database.is_some() {
        set_aside(&key.file()).map_err(io_error)?;
    }
    key.store(&sealed)?;
    if let Some(database) = database {
        StagedFile::new(&dir.join(DATABASE), 0o600)
            .and_then(|file| file.with(&database)?.replace())
            .and_then(|_| sync_directory_of(&dir))
            .map_err(io_error)?;
    }
    let text = report(is_member, exists, so_pin.is_some());
    Ok(CommandOutput::new(text, Sealed { file: key.file().display().to_string(), token_created: !exists }))
}

/// After an interrupted command, the token still has its old PINs.
fn check_sealed_pin(config: &Config, pin: &str) -> Result<()> {
    let token = TokenConfig { slot: SlotChoice::Only, ..config.token_config(Some(Pin::new(pin.into()))) };
    keyraft_token::try_operations(&token).map_err(|error| match error {
        TokenError::WrongPin | TokenError::PinLocked => CommandError::new(
            Exit::Token,
            "the token refuses the sealed PIN. Nothing was changed",
            "if this command was interrupted, the old PINs still hold: add --token-so-pin-file. If token.sql was put back, \
             rename its sealed-pin.old-N to sealed-pin",
        ),
        error => StartError::from(error).into(),
    })
}

/// Keeps an earlier sealed PIN, because nothing else opens a database that was moved away.
fn set_aside(file: &Path) -> std::io::Result<()> {
    if file.try_exists()? {
        let mut names = (1u32..).map(|number| file.with_extension(format!("old-{number}")));
        let aside = names.find(|name| !name.exists()).expect("the numbers do not end");
        fs::rename(file, &aside)?;
        eprintln!("note: the earlier sealed PIN is now in {}", aside.display());
    }
    Ok(())
}

fn random_pin() -> Result<Pin> {
    Ok(Pin::new(random_hex(PIN_BYTES)?.to_string()))
}

/// The database of a new token with this PIN or, with `so_pin`, of a copy of the token in `dir`. The security
/// officer's PIN decrypts it too, so it gets one that nobody knows.
fn prepare_database(
    config: &Config,
    dir: &Path,
    so_pin: Option<&Pin>,
    pin: &Pin,
) -> Result<zeroize::Zeroizing<Vec<u8>>> {
    let io_error = |e| CommandError::io(format_args!("preparing the token in {MEMORY_DIR}"), &e);
    let token_error = |error| match error {
        TokenError::WrongPin | TokenError::PinLocked => CommandError::new(
            Exit::Token,
            "the token refuses the security officer's PIN. Nothing was changed",
            "correct --token-so-pin-file, or omit it if the PIN is already sealed",
        ),
        error => StartError::from(error).into(),
    };
    let memory = TemporaryPath::directory_in(MEMORY_DIR.as_ref()).map_err(io_error)?;
    let copy = memory.path().join("token");
    let source = ModuleSource::Embedded { dir: copy.clone() };
    if let Some(so_pin) = so_pin {
        // Opening the database rolls back a write that a crash has interrupted.
        keyraft_token::identify(&TokenConfig { slot: SlotChoice::Only, ..config.token_config(None) })
            .map_err(token_error)?;
        fs::create_dir(&copy)
            .and_then(|()| fs::copy(dir.join(DATABASE), copy.join(DATABASE)))
            .map_err(io_error)?;
        keyraft_token::replace_pins(&copy, so_pin, &random_pin()?, pin).map_err(token_error)?;
    } else {
        keyraft_token::initialize(&source, &config.new_token_label(), &random_pin()?, pin)
            .map_err(token_error)?;
    }
    bounded_read::file(copy.join(DATABASE), STORED_FILE_MAX_BYTES).map_err(io_error)
}

fn report(is_member: bool, token_existed: bool, had_clear_pin: bool) -> String {
    let next = match (is_member, token_existed) {
        (false, _) => "'keyraft init' or 'keyraft join', without --create-token",
        (true, false) => "'keyraft recover'",
        (true, true) => "'keyraft serve'",
    };
    let old_copies = "The old PINs no longer work: delete their files. Earlier copies of the token, also in the disk's \
                      free blocks, are not protected: see docs/how-to/seal-pin.md\n";
    format!(
        "sealed the token's PIN and the domain's secret. This protects the disk, not the running machine\n\
         Keep the domain's secret elsewhere, and remove its file and any private recovery key from this machine\n\
         {}Continue with {next}",
        if had_clear_pin { old_copies } else { "" }
    )
}

fields! {
    struct Sealed { file: String, token_created: bool }
}
