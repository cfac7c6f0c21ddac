//! The library's blocking interface: as an application over TLS, and as an operator at the follower's socket.

use super::Setup;
use super::call::{
    Answer, Call, Interface, KeyKind, Lacking, ROTATED, SECRET_BYTES, VALUE_LIFE, WRAPPED_KEY, WRAPPING_KEY,
};
use crate::Fallible;
use crate::members::PIN;
use keyraft::blocking::{Group, Key, KeyRing, Watch};
use keyraft::{ConnectOptions, Derivation, Error, KeySpec, KeyWrap};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// That of a lock or a lease.
const LOCK_LIFE: Duration = Duration::from_secs(30);

pub struct Library {
    config: PathBuf,
    group: Group,
    operator: Group,
    keys: HashMap<String, Key>,
    ring: KeyRing,
    signing_ring: KeyRing,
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
            signing_ring: group.find_key_ring(KeyKind::P256.label())?,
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
            Call::PutExpiring(name, content) => {
                values.put_expiring(name, content, VALUE_LIFE).map(|_| Answer::Done)?
            }
            Call::PutLeased(name, content) => {
                let lease = values.lease(LOCK_LIFE)?;
                lease.put(name, content)?;
                lease.end().map(|()| Answer::Done)?
            }
            Call::GetFirst(name) => {
                Answer::Bytes(values.get_version(name, 1)?.ok_or("the version is missing")?.data().into())
            }
            Call::DeleteValue(name) => {
                values.delete(name)?.map(|_| Answer::Done).ok_or("the value is missing")?
            }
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
        let (aes, kem) = (KeyKind::Aes.label(), KeyKind::MlKem.label());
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
            Call::Rewrap(data) => Answer::Bytes(self.ring.rewrap(data, b"")?),
            Call::DataKey => {
                let (key, ciphertext) = self.ring.data_key(b"")?;
                Answer::Bytes([key.to_vec(), ciphertext].concat())
            }
            Call::RingSign(data) => Answer::Bytes(self.signing_ring.sign(data)?.into_bytes()),
            Call::RingVerify(data, signature) => {
                self.signing_ring.verify(data, signature).map(|()| Answer::Number(1))?
            }
            Call::Encapsulate => {
                let (ciphertext, secret) = self.key(kem)?.encapsulate()?;
                Answer::Bytes([secret.to_vec(), ciphertext].concat())
            }
            Call::Decapsulate(ciphertext) => Answer::Bytes(self.key(kem)?.decapsulate(ciphertext)?.to_vec()),
            Call::Unwrap(label, wrapped) => {
                let spec = KeySpec::aes(256).label(label);
                self.key(WRAPPING_KEY)?.unwrap_key(KeyWrap::AesKw, wrapped, spec).map(|_| Answer::Done)?
            }
            Call::Wrap => {
                Answer::Bytes(self.key(WRAPPING_KEY)?.wrap_key(KeyWrap::AesKw, &self.key(WRAPPED_KEY)?)?)
            }
            Call::Derive => {
                let key = self.key(KeyKind::P256.label())?;
                let with_itself = Derivation::ecdh(key.public_key().ok_or("the key is no pair")?);
                Answer::Bytes(key.derive_secret(with_itself, SECRET_BYTES)?.to_vec())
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
