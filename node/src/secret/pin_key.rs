//! `token.pin_key`: the key of a device seals the embedded token's PIN. It seals the domain's secret too, because
//! that secret and a copy of the data directory get all keys from the other members.

use std::path::PathBuf;
use std::time::Duration;

use keyraft_core::atomic_file;
use keyraft_engine::member::{StartError, log_in_to_device};
use keyraft_token::{KeyUri, Pin, PinKeyDevice, PinKeyError, SealedSecret, TokenError};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::exit::{CommandError, Exit, Result};

const FILE_MAX_BYTES: usize = 16 * 1024;

/// A command reads its secrets several times, but the device is asked once.
static UNSEALED: Mutex<Option<(PinKey, MemberSecrets)>> = Mutex::new(None);

/// The key that seals a member's secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinKey {
    /// The key.
    pub uri: KeyUri,
    /// The member's data directory.
    pub data: PathBuf,
    /// How long the device may take.
    pub timeout: Duration,
}

/// What is sealed, with a line break between the two.
#[derive(Clone)]
pub(crate) struct MemberSecrets {
    pub pin: Zeroizing<String>,
    pub domain_secret: Zeroizing<String>,
}

impl PinKey {
    /// The file is in the token's directory, so that both are moved together.
    pub(crate) fn file(&self) -> PathBuf {
        self.data.join("token/sealed-pin")
    }

    /// Encrypts the secrets, and proves that the device decrypts them.
    pub(crate) fn seal(&self, device_pin: Option<Pin>, secrets: &MemberSecrets) -> Result<SealedSecret> {
        let text = Zeroizing::new([secrets.pin.as_str(), secrets.domain_secret.as_str()].join("\n"));
        self.call_device(device_pin, move |device| device.seal(text.as_bytes())).map_err(|error| {
            CommandError::new(Exit::Token, error.message, "nothing was changed. Check the device and the URI")
        })
    }

    pub(crate) fn store(&self, sealed: &SealedSecret) -> Result<()> {
        atomic_file::write(&self.file(), sealed, FILE_MAX_BYTES)
            .map_err(|error| CommandError::new(Exit::Unexpected, error, "run this command again"))
    }

    /// Decrypts the stored secrets. The exit code is [`Exit::TryAgain`] if the device may only be away.
    pub(crate) fn unseal(&self, device_pin: impl FnOnce() -> Result<Option<Pin>>) -> Result<MemberSecrets> {
        let mut unsealed = UNSEALED.lock();
        if let Some((_, secrets)) = unsealed.as_ref().filter(|(key, _)| key == self) {
            return Ok(secrets.clone());
        }
        let stored =
            atomic_file::read(&self.file(), FILE_MAX_BYTES).map_err(|error| key_error(false, error))?;
        let sealed: SealedSecret = stored.ok_or_else(|| {
            let what = format!("token.pin_key: there is no sealed PIN in {}", self.file().display());
            CommandError::new(Exit::Config, what, "run 'keyraft token seal-pin'")
        })?;
        let text = self.call_device(device_pin()?, move |device| device.unseal(&sealed))?;
        let parts = str::from_utf8(&text).ok().and_then(|text| text.split_once('\n'));
        let (pin, secret) = parts.ok_or_else(|| key_error(false, "the sealed PIN has an unknown format"))?;
        let secrets = MemberSecrets { pin: pin.to_string().into(), domain_secret: secret.to_string().into() };
        *unsealed = Some((self.clone(), secrets.clone()));
        Ok(secrets)
    }

    /// Logs in and works on a separate thread, because the library may hang.
    fn call_device<T: Send + 'static>(
        &self,
        pin: Option<Pin>,
        work: impl FnOnce(&PinKeyDevice) -> Result<T, PinKeyError> + Send + 'static,
    ) -> Result<T> {
        let Self { uri, data, timeout } = self.clone();
        let call = move || {
            let mut device = PinKeyDevice::connect(&uri).map_err(device_error)?;
            log_in_to_device(&data, &mut device, pin.as_ref()).map_err(login_error)?;
            work(&device).map_err(device_error)
        };
        let (sender, result) = std::sync::mpsc::sync_channel(1);
        let thread =
            std::thread::Builder::new().name("pin-key".into()).spawn(move || drop(sender.send(call())));
        thread.map_err(|e| CommandError::io("starting a thread", &e))?;
        result.recv_timeout(timeout).map_err(|_| key_error(true, TokenError::Hangs(timeout.as_secs())))?
    }
}

// The messages and exit codes for a device that does not seal or unseal.

fn device_error(error: PinKeyError) -> CommandError {
    let may_be_away = match &error {
        PinKeyError::Token(error) => error.may_be_temporary(),
        PinKeyError::NoToken(_) => true,
        PinKeyError::Unusable(_) => false,
    };
    key_error(may_be_away, error)
}

fn login_error(error: StartError) -> CommandError {
    match error {
        StartError::Token(TokenError::PinLocked) => {
            key_error(false, "the device has locked its PIN: unlock it with the vendor's tool")
        }
        StartError::Token(TokenError::WrongPin) | StartError::PinRefusedBefore(_) => CommandError {
            help: "this is the device's PIN from pin-source".into(),
            ..key_error(false, error)
        },
        StartError::Token(ref cause) => key_error(error.is_token_unavailable(), cause),
        _ => key_error(error.is_token_unavailable(), error),
    }
}

fn key_error(may_be_away: bool, what: impl std::fmt::Display) -> CommandError {
    CommandError::new(
        if may_be_away { Exit::TryAgain } else { Exit::Token },
        format!("token.pin_key: {what}"),
        "check the device, and that the member's user and unit may use it. If its key is lost, stop the member, move \
         'token' out of the data directory, and run 'keyraft token seal-pin' with a new key, then 'keyraft recover'",
    )
}
