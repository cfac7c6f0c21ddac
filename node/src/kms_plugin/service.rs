//! `Status`, `Encrypt` and `Decrypt`. None of them creates a key: a new one would hide the loss of the old one.

use super::KmsPlugin;
use super::key_id::KeyId;
use super::messages::{Data, Encrypted, Health};
use crate::output::printable;
use keyraft::operations::group_epoch;
use keyraft::{ConnectOptions, Error, Group, KeyRing, KeyVersion};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};
use zeroize::Zeroizing;

/// The ciphertexts in etcd depend on it, so it never changes. It keeps the socket from decrypting other programs' data.
const ASSOCIATED_DATA: &str = "kubernetes-kms-v2";
/// The API server refuses a ciphertext of more than 1,024 bytes, and a key ring adds 44.
const PLAINTEXT_MAX_BYTES: usize = 1024 - 44;
const PROBE: &[u8] = b"health check";

pub(super) struct Service {
    group: Group,
    name: String,
    ring: OnceLock<KeyRing>,
    /// The newest id that the API server may know.
    newest: Mutex<Option<KeyId>>,
    /// The result of the last check, so that only changes are logged.
    logged: Mutex<String>,
}

impl Service {
    /// Reads the client's files, and sends nothing yet.
    pub fn connect(plugin: &KmsPlugin, pin: &str, timeout: Option<Duration>) -> Result<Self, Error> {
        let path = &plugin.client_config;
        let Ok([options]) = <[_; 1]>::try_from(ConnectOptions::all_from_file(path)?) else {
            return Err(Error::Refused(format!(
                "{} has several groups: use a file with one",
                path.display()
            )));
        };
        let mut options = options.pin(pin);
        if let Some(partition) = &plugin.partition {
            options = options.partition(partition.to_string());
        }
        if let Some(timeout) = timeout {
            options = options.timeout(timeout);
        }
        Ok(Self {
            group: Group::connect_with(options)?,
            name: plugin.key.to_string(),
            ring: OnceLock::new(),
            newest: Mutex::default(),
            logged: Mutex::default(),
        })
    }

    pub async fn status(self: Arc<Self>, (): (), deadline: Option<Instant>) -> Result<Health, Status> {
        // An answer with an id would extend the life of the API server's data key, whatever its `healthz` says.
        let key_id = self.check(deadline).await.map_err(|error| grpc_status(&error))?.to_string();
        Ok(Health { version: "v2".into(), healthz: "ok".into(), key_id })
    }

    pub async fn encrypt(
        self: Arc<Self>,
        plaintext: Data,
        deadline: Option<Instant>,
    ) -> Result<Encrypted, Status> {
        let plaintext = Zeroizing::new(plaintext.bytes);
        if !(1..=PLAINTEXT_MAX_BYTES).contains(&plaintext.len()) {
            return Err(Status::invalid_argument(format!(
                "a plaintext has 1 to {PLAINTEXT_MAX_BYTES} bytes"
            )));
        }
        let (ciphertext, id) = before(deadline, self.encrypt_with_newest(&plaintext))
            .await
            .map_err(|e| failed("Encrypt", &e))?;
        Ok(Encrypted { ciphertext, key_id: id.to_string() })
    }

    pub async fn decrypt(
        self: Arc<Self>,
        ciphertext: Data,
        deadline: Option<Instant>,
    ) -> Result<Data, Status> {
        let plaintext = async { self.ring().await?.decrypt(ciphertext.bytes, ASSOCIATED_DATA).await };
        Ok(Data { bytes: before(deadline, plaintext).await.map_err(|e| failed("Decrypt", &e))?.to_vec() })
    }

    /// The id of the newest key, after it has encrypted and decrypted.
    pub async fn check(&self, deadline: Option<Instant>) -> Result<KeyId, Error> {
        let round_trip = async {
            let (ciphertext, id) = self.encrypt_with_newest(PROBE).await?;
            self.ring().await?.decrypt(ciphertext, ASSOCIATED_DATA).await.map(|_| id)
        };
        let result = before(deadline, round_trip).await;
        let line = match &result {
            Ok(id) => format!("key id: {id}"),
            Err(error) => format!("not healthy: {}", printable(&error.to_string())),
        };
        if std::mem::replace(&mut *self.logged.lock(), line.clone()) != line {
            eprintln!("{line}");
        }
        result
    }

    async fn encrypt_with_newest(&self, plaintext: &[u8]) -> Result<(Vec<u8>, KeyId), Error> {
        let earlier = *self.newest.lock();
        let encrypt = async {
            let ring = self.ring().await?;
            // Otherwise the ring would notice a rotation only after some seconds.
            ring.current().await?;
            ring.encrypt(plaintext, ASSOCIATED_DATA).await
        };
        let (ciphertext, epoch) = tokio::join!(encrypt, group_epoch(&self.group));
        let ciphertext = ciphertext?;
        let id = KeyId { version: KeyVersion::of(&ciphertext)?, epoch: epoch? };
        if let Some(earlier) = earlier.filter(|earlier| !id.may_follow(*earlier)) {
            return Err(Error::Unavailable(format!(
                "the key ring has gone back from {earlier} to {id}. If 'keyraft status' shows no member that is cut \
                 off, a key was deleted: run 'keyraft key restore key-ring/{}/{}', or restart the plugin to give up \
                 what that key has encrypted",
                self.name, earlier.version
            )));
        }
        let mut newest = self.newest.lock();
        if newest.is_none_or(|newest| id.may_follow(newest)) {
            *newest = Some(id);
        }
        Ok((ciphertext, id))
    }

    async fn ring(&self) -> Result<&KeyRing, Error> {
        if let Some(ring) = self.ring.get() {
            return Ok(ring);
        }
        let ring = self.group.find_key_ring(&self.name).await?;
        Ok(self.ring.get_or_init(|| ring))
    }
}

/// The message has no figures, so that an outage is one change of health.
async fn before<T>(
    deadline: Option<Instant>,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(deadline) = deadline else { return call.await };
    tokio::time::timeout_at(deadline, call).await.unwrap_or_else(|_| {
        let text = "no member of the group has served the call within its caller's timeout: run 'keyraft status', and \
                    check that this machine reaches the members";
        Err(Error::Unavailable(text.into()))
    })
}

fn failed(call: &str, error: &Error) -> Status {
    eprintln!("{call} has failed: {}", printable(&error.to_string()));
    grpc_status(error)
}

fn grpc_status(error: &Error) -> Status {
    let code = match error {
        Error::InvalidCiphertext(_) => Code::InvalidArgument,
        Error::NotFound(_) => Code::NotFound,
        Error::Unavailable(_) | Error::Undecided(_) => Code::Unavailable,
        _ => Code::FailedPrecondition,
    };
    Status::new(code, error.to_string())
}
