//! A program that keeps one key ring of the library open. For the model, its versions are keys of the default partition.
//! The library needs real sockets, so a simulated life changes the ring by commands, and uses it through the client.

use super::operator::{Check, Checked, Life, Ring};
use super::site::block_on;
use super::state::{
    Change, DEFAULT, Key, Permissions, Place, RING, place_of_version, predictable, version_in,
};
use keyraft::blocking::{Group, KeyRing};
use keyraft::{Error, KeySpec, KeyVersion};
use keyraft_client::objects::{ObjectClient, rings};
use keyraft_core::domain::Feature;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::Requests;
use keyraft_protocol::ApiError;
use std::path::PathBuf;

const NAME: &str = "life";
const ASSOCIATED_DATA: &[u8] = b"a row";

impl Ring {
    fn open(&mut self, sockets: &[PathBuf]) -> Result<&KeyRing, Error> {
        let ring = self.handle.take().map_or_else(|| Group::connect(sockets)?.find_key_ring(NAME), Ok)?;
        Ok(self.handle.insert(ring))
    }

    /// Creates the ring if it has no version.
    fn rotate(&mut self, sockets: &[PathBuf]) -> Result<(), Error> {
        match self.open(sockets).and_then(KeyRing::rotate) {
            Err(Error::NotFound(_)) => Group::connect(sockets)?.key_ring(NAME, KeySpec::aes(256)).map(drop),
            rotated => rotated.map(drop),
        }
    }
}

fn as_command_error(error: Error) -> CommandError {
    match error {
        Error::Undecided(why) => CommandError::new(Exit::TryAgain, why, "the change may still happen"),
        Error::Unavailable(why) => CommandError::new(Exit::TryAgain, why, ""),
        other => CommandError::new(Exit::Refused, other, ""),
    }
}

impl Life<'_> {
    /// A step of the ring while the group is OK and no rule guards it. Its versions then go through all other steps.
    pub fn calm_ring_step(&mut self, at: usize, verb: &str, serial: u32) -> Checked {
        if self.is_ring_calm(at) { self.ring_step(at, verb, serial) } else { Ok(()) }
    }

    fn is_ring_calm(&mut self, at: usize) -> bool {
        self.is_ok
            && self.confirmed.get(&at).is_some_and(|view| !view.state.is_guarded(DEFAULT))
            && self.latest_status(at).is_some_and(|status| status.supports(Feature::RingSettings))
    }

    fn crypt(&mut self, at: usize, encrypts: bool, input: &[u8]) -> Result<Vec<u8>, Error> {
        if !self.site.is_simulated() {
            let ring = self.ring.open(&self.site.socket_paths())?;
            return match encrypts {
                true => ring.encrypt(input, ASSOCIATED_DATA),
                false => ring.decrypt(input, ASSOCIATED_DATA).map(|data| data.to_vec()),
            };
        }
        let (socket, ring) = (self.site.socket(at), rings::Ring::new(NAME.parse().expect("is a name")));
        let objects = ObjectClient::new(Requests::new(&socket, self.patience(3)), 0);
        let result = block_on(self.site, async {
            match encrypts {
                true => ring.encrypt_with_header(&objects, input, ASSOCIATED_DATA).await,
                false => ring.decrypt_any(&objects, input, ASSOCIATED_DATA).await.map(|data| data.to_vec()),
            }
        });
        result.map_err(|error| ApiError::from(error).into())
    }

    /// Changes the ring, encrypts `serial`, and decrypts all ciphertexts. `serial` is also the value of a new version.
    pub fn ring_step(&mut self, at: usize, verb: &str, serial: u32) -> Checked {
        let Some(keys) = self.certain_keys(at) else { return Ok(()) };
        let mut numbers = Vec::from_iter(keys.iter().filter_map(|key| version_in(&key.place.label)));
        numbers.sort_unstable();
        let sockets = self.site.socket_paths();
        let is_command = serial % 2 == 1 || self.site.is_simulated();
        match (verb, &numbers[..]) {
            ("rotate", _) => {
                self.values.generate(serial);
                self.values.next_version = serial;
                let place = place_of_version(numbers.last().map_or(1, |newest| newest + 1));
                let key = Key { place, value: serial, protected: false, permits: Permissions::USUAL };
                let line =
                    format!("key-ring {} {NAME}", if numbers.is_empty() { "create" } else { "rotate" });
                let rotate = |life: &mut Self| match is_command {
                    false => life.ring.rotate(&sockets).map_err(as_command_error),
                    true => life.command(at, &line).map(drop),
                };
                self.change_by(at, &Change::Create(key), true, rotate)?;
            }
            // A call that retires several versions may stop between them, which the model cannot express.
            ("retire", &[oldest, next, ..]) if oldest < next => {
                let retire = |life: &mut Self| {
                    if is_command {
                        return life.command(at, &format!("key-ring retire {NAME} --below {next}")).map(drop);
                    }
                    let retired = life.ring.open(&sockets).and_then(|ring| ring.retire_below(next));
                    retired.map(drop).map_err(as_command_error)
                };
                self.change_by(
                    at,
                    &Change::Delete { place: place_of_version(oldest), force: false },
                    true,
                    retire,
                )?;
            }
            ("restore", _) => self.restore_version(at)?,
            ("limit", &[_, .., newest]) => self.raise_and_lower_minimum(at, newest)?,
            _ => {}
        }
        self.check()?;
        self.certain_keys(at).map_or(Ok(()), |keys| self.use_ring(at, &keys, serial))
    }

    /// Meanwhile no earlier version decrypts, not even for a handle that knows nothing of the minimum.
    fn raise_and_lower_minimum(&mut self, at: usize, minimum: u32) -> Checked {
        if !self.is_ring_calm(at) {
            return Ok(());
        }
        let set = |number: u32| format!("key-ring set {NAME} --min-decryption-version {number}");
        let is_raised = self.command(at, &set(minimum)).is_ok();
        for (ciphertext, ..) in self.ring.ciphertexts.clone() {
            let is_below =
                is_raised && KeyVersion::of(&ciphertext).is_ok_and(|version| version.number() < minimum);
            match self.crypt(at, false, &ciphertext) {
                Ok(_) if is_below => {
                    return Check::Effects.fails(format!("a version below the minimum {minimum} decrypts"));
                }
                Err(Error::Refused(_)) if is_below => self.count("ciphertexts below the minimum"),
                _ => {}
            }
        }
        let is_lowered = self.command(at, &set(1)).is_ok();
        self.ring.may_have_minimum |= !(is_raised && is_lowered);
        Ok(())
    }

    /// Restores a retired version that is kept.
    fn restore_version(&mut self, at: usize) -> Checked {
        let versions = self.values.versions.borrow().clone();
        let possible = self.model.possible();
        let is_kept =
            |value: u32| possible.iter().all(|one| one.state.deleted.iter().any(|key| key.value == value));
        let Some((label, _)) = versions.into_iter().find(|(_, value)| is_kept(*value)) else { return Ok(()) };
        let line = format!("key restore {label}");
        let place = Place { partition: DEFAULT.into(), label: predictable(label) };
        // The model cannot tell apart two versions with one number.
        let is_alone = possible.iter().all(|one| {
            one.state.keys.iter().chain(&one.state.deleted).filter(|key| key.place == place).count() == 1
        });
        if is_alone { self.change(at, &line, &Change::Undelete(place)) } else { Ok(()) }
    }

    /// Processes on a busy machine can be too slow, so any call may be unavailable or undecided.
    fn use_ring(&mut self, at: usize, keys: &[Key], serial: u32) -> Checked {
        let exists = |value: u32| keys.iter().any(|key| key.value == value);
        let is_empty = keys.iter().all(|key| version_in(&key.place.label).is_none());
        let plaintext = serial.to_be_bytes();
        match self.crypt(at, true, &plaintext) {
            Ok(ciphertext) => {
                let version = KeyVersion::of(&ciphertext).or_else(|error| Check::Effects.fails(error))?;
                let value = self.values.versions.borrow().get(&format!("{RING}/{version}")).copied();
                let Some(value) = value.filter(|value| exists(*value)) else {
                    return Check::Effects
                        .fails(format!("the key ring encrypts with {version}, which does not exist"));
                };
                self.ring.ciphertexts.push((ciphertext, value, plaintext));
            }
            Err(Error::NotFound(_)) if is_empty => {}
            Err(Error::Unavailable(_) | Error::Undecided(_)) => {}
            Err(error) => return Check::Effects.fails(format!("the key ring does not encrypt: {error}")),
        }
        for (ciphertext, value, plaintext) in self.ring.ciphertexts.clone() {
            match (self.crypt(at, false, &ciphertext), exists(value)) {
                (Ok(data), true) if data == plaintext => self.count("ciphertexts decrypted"),
                (Err(Error::NotFound(_)), false) => self.count("ciphertexts without their version"),
                (Err(Error::Unavailable(_) | Error::Undecided(_)), _) => {}
                (Err(Error::Refused(_)), _) if self.ring.may_have_minimum => {}
                (result, exists) => {
                    let key = format!(
                        "the {} version with value {value}",
                        if exists { "existing" } else { "missing" }
                    );
                    return Check::Effects.fails(format!("{plaintext:?} under {key} decrypts to {result:?}"));
                }
            }
        }
        Ok(())
    }
}
