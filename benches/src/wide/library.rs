//! The library's blocking interface: as an application over TLS, and as an operator at the follower's socket.

use super::Setup;
use super::call::{Answer, Call, Interface, KeyKind, Lacking, ROTATED, WRAPPED_KEY, WRAPPING_KEY};
use crate::Fallible;
use crate::members::PIN;
use keyraft::blocking::{Group, Key, KeyRing, Watch};
use keyraft::{ConnectOptions, Derivation, Error, KeySpec, KeyWrap};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LOCK_LIFE: Duration = Duration::from_secs(30);

pub struct Library {
    config: PathBuf,
    group: Group,
    operator: Group,
    keys: HashMap<String, Key>,
    ring: KeyRing,
    rotated: KeyRing,
    watch: Option<Watch>,
}

fn connect(config: &Path) -> Fallible<Group> {
    Ok(Group::connect_with(ConnectOptions::from_file(config)?.pin(PIN))?)
}

impl Library {
    pub fn open(setup: &Setup) -> Fallible<Self> {
        let group = connect(&setup.application)?;
        Ok(Self {
            config: setup.application.clone(),
            operator: Group::connect([setup.home.join("sock")])?,
            keys: HashMap::new(),
            ring: group.key_ring(KeyKind::Aes.label(), KeySpec::aes(256))?,
            rotated: group.key_ring(ROTATED, KeySpec::aes(256))?,
            watch: None,
            group,
        })
    }

    fn key(&mut self, label: &str) -> Fallible<Key> {
        if !self.keys.contains_key(label) {
            self.keys.insert(label.into(), self.group.find(label)?);
        }
        Ok(self.keys[label].clone())
    }

    fn use_values(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let values = self.group.values();
        Ok(match call {
            Call::Put(name, content) => values.put(name, content).map(|_| Answer::Done)?,
            Call::Get(name) => Answer::Bytes(values.get(name)?.ok_or("the value is missing")?.data().into()),
            Call::ListValues(prefix) => Answer::Number(values.names(prefix)?.len()),
            Call::Transact(names, content) => names
                .iter()
                .fold(values.txn(), |all, name| all.put(name, content))
                .commit()
                .map(|_| Answer::Done)?,
            Call::PutWatched(content) => {
                let watch = self.watch.take().map_or_else(|| values.watch_from_now("library-watched"), Ok)?;
                values.put("library-watched", content)?;
                Answer::Bytes(self.watch.insert(watch).recv()?.value.ok_or("a deletion")?.data().into())
            }
            Call::Lock => {
                let lock = values.lock("lock", LOCK_LIFE)?;
                let token = lock.token().to_string().parse()?;
                lock.release().map(|()| Answer::Number(token))?
            }
            _ => return Err(Lacking.into()),
        })
    }
}

impl Interface for Library {
    fn call(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let aes = KeyKind::Aes.label();
        Ok(match call {
            Call::Sign(kind, data) => Answer::Bytes(self.key(kind.label())?.sign(data)?),
            Call::Verify(kind, data, signature) => match self.key(kind.label())?.verify(data, signature) {
                Err(Error::InvalidSignature) => Answer::Number(0),
                verified => verified.map(|()| Answer::Number(1))?,
            },
            Call::Encrypt(data) => Answer::Bytes(self.key(aes)?.encrypt(data)?),
            Call::Decrypt(data) => Answer::Bytes(self.key(aes)?.decrypt(data)?.to_vec()),
            Call::RingEncrypt(data) => Answer::Bytes(self.ring.encrypt(data, b"")?),
            Call::RingDecrypt(data) => Answer::Bytes(self.ring.decrypt(data, b"")?.to_vec()),
            Call::Wrap => {
                Answer::Bytes(self.key(WRAPPING_KEY)?.wrap_key(KeyWrap::AesKw, &self.key(WRAPPED_KEY)?)?)
            }
            Call::Derive => {
                let key = self.key(KeyKind::P256.label())?;
                let with_itself = Derivation::ecdh(key.public_key().ok_or("the key is no pair")?);
                Answer::Bytes(key.derive_secret(with_itself, 32)?.to_vec())
            }
            Call::Create(kind, label) => {
                let spec = if kind.is_pair() { KeySpec::ec_p256() } else { KeySpec::aes(256) };
                self.keys.insert(label.into(), self.group.generate(spec.label(label))?);
                Answer::Done
            }
            Call::Import(label, value) => {
                self.group.import(KeySpec::aes(256).label(label), value).map(|_| Answer::Done)?
            }
            Call::Find(_, label) => match self.group.find(label) {
                Err(Error::NotFound(_)) => Answer::Number(0),
                found => found.map(|_| Answer::Number(1))?,
            },
            Call::List => Answer::Number(self.group.keys()?.len()),
            Call::Delete(label) => self.key(label)?.delete().map(|()| Answer::Done)?,
            Call::Rotate => Answer::Number(self.rotated.rotate()?.number().try_into()?),
            // The library logs in with its first call.
            Call::LogIn => connect(&self.config)?.find(aes).map(|_| Answer::Done)?,
            Call::Status => Answer::Number(self.operator.admin().status()?.members.len()),
            Call::Backup(file) => self.operator.admin().backup_to_file(file).map(|_| Answer::Done)?,
            _ => self.use_values(call)?,
        })
    }
}
