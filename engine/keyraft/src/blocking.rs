//! The same interface for programs without async code. Every call blocks its thread, also inside async functions.
//!
//! ```no_run
//! use keyraft::{KeySpec, blocking::Group};
//!
//! let group = Group::connect(["/run/keyraft/a.sock", "/run/keyraft/b.sock"])?;
//! let key = group.generate(KeySpec::ec_p256().label("web"))?;
//! let signature = key.sign(b"message")?;
//! key.verify(b"message", &signature)?;
//! # Ok::<(), keyraft::Error>(())
//! ```

mod host_config; // host configurations

pub use host_config::{Cluster, HostConfig};

use crate::error::fill_random;
use crate::link::Link;
use crate::partition::PartitionClient;
use crate::{ConnectOptions, Error, KeySpec, Mechanism};
use keyraft_client::domain::{
    AttributeType, AttributeValue, Attributes, KeyAlgorithm, Mechanism as TokenMechanism, ObjectClass,
    ObjectId, UseKind,
};
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::{NamedMechanism, NewObject, ObjectRow, Purpose, ecdsa, pair};
use keyraft_client::protocol::{Condition, FailureKind, SecretBytes};
use keyraft_client::{Sockets, limits, run_blocking};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The keys of a group. Clones share the connections, and may be used by several threads.
///
/// ```no_run
/// use keyraft::{KeySpec, blocking::Group};
///
/// # fn example(pkcs8: &[u8]) -> Result<(), keyraft::Error> {
/// let group = Group::connect(["/run/keyraft/a.sock", "/run/keyraft/b.sock"])?;
/// let imported = group.import(KeySpec::ec_p384().label("old"), pkcs8)?;
/// let found = group.find("old")?;
/// assert_eq!(found.public_key(), imported.public_key());
/// let keys = group.keys()?;
/// # let _ = keys;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Group(Arc<PartitionClient>);

/// Without connections and credentials.
impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Group(..)")
    }
}

impl Group {
    /// Uses the members at these Unix sockets. Connects when a key is used. The program has to run as root or as the
    /// members' user. For other users and remote members, see [`ConnectOptions`].
    ///
    /// # Errors
    /// No member is named.
    pub fn connect(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Result<Self, Error> {
        Self::connect_with(sockets.into_iter().fold(ConnectOptions::new(), ConnectOptions::member))
    }

    /// The same with a login, a timeout, or members on other machines.
    ///
    /// # Errors
    /// Like [`Group::connect`]. A wrong PIN is reported when a key is used.
    pub fn connect_with(options: ConnectOptions) -> Result<Self, Error> {
        options.check()?;
        let client_options = options.client_options();
        let sockets = Sockets::new(options.members, |problem| tracing::debug!("{problem}"));
        Self::new(Link::Sockets(sockets), client_options, options.pin, options.partition.as_deref())
    }

    pub(crate) fn new(
        link: Link,
        options: ClientOptions,
        pin: Option<Zeroizing<String>>,
        partition: Option<&str>,
    ) -> Result<Self, Error> {
        Ok(Self(Arc::new(PartitionClient::new(Arc::new(GroupClient::new(link, options)), pin, partition)?)))
    }

    /// Generates a key in the tokens of all members. Once this returns, the key survives the loss of any minority of the
    /// members.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn generate(&self, spec: KeySpec) -> Result<Key, Error> {
        self.create(&NewObject::Generated(spec.key_type), &spec)
    }

    /// Imports a key: the value of a secret key, or a private key in PKCS#8 (DER).
    ///
    /// # Errors
    /// See [`Error`].
    pub fn import(&self, spec: KeySpec, value: &[u8]) -> Result<Key, Error> {
        let value = SecretBytes(Zeroizing::new(value.to_vec()));
        self.create(&NewObject::Key(spec.key_type, value), &spec)
    }

    fn create(&self, object: &NewObject, spec: &KeySpec) -> Result<Key, Error> {
        let objects = if spec.is_protected { self.0.protecting()? } else { self.0.objects()? };
        let rows = run_blocking(objects.create(object, &spec.attributes))?;
        let mut keys = self.keys_of(rows);
        keys.pop().ok_or_else(|| Error::Refused("the group created no key".into()))
    }

    /// The key with this label.
    ///
    /// # Errors
    /// There is none, or there are several.
    pub fn find(&self, label: &str) -> Result<Key, Error> {
        Self::only_key(label, self.with_label(label)?)
    }

    fn only_key(label: &str, mut found: Vec<Key>) -> Result<Key, Error> {
        match (found.pop(), found.is_empty()) {
            (Some(key), true) => Ok(key),
            (Some(_), false) => Err(Error::Ambiguous(label.into())),
            (None, _) => Err(Error::NotFound(format!("there is no key with the label '{label}'"))),
        }
    }

    /// The key with this label, or a new one if there is none. If several programs do this at the same time, they
    /// receive the same key.
    ///
    /// An existing key must have the type, size, id, protection and usages that `spec` names, and be extractable only
    /// if it says so. It must permit the functions of [`Key`] for its type, unless `spec` excludes them. It may be
    /// protected although `spec` is not. [`Group::find`] accepts any key.
    ///
    /// # Errors
    /// [`Error::Refused`] names how the existing key differs. There are several keys with this label, or see [`Error`].
    pub fn find_or_generate(&self, label: &str, spec: KeySpec) -> Result<Key, Error> {
        let spec = spec.label(label);
        let template = [(AttributeType::LABEL, AttributeValue::Bytes(label.into()))].into();
        let new = [(NewObject::Generated(spec.key_type), spec.attributes.clone())];
        for _ in 0..limits::CONDITION_TRIES {
            let (rows, _) = run_blocking(self.0.objects()?.list(&template, usize::MAX))?;
            let except = rows.iter().map(|row| row.object).collect();
            match self.only_matching_key(label, rows, &spec) {
                Err(Error::NotFound(_)) => {}
                found => return found,
            }
            let condition = Condition { unused: [(AttributeType::LABEL, label.into())].into(), except };
            let objects = if spec.is_protected { self.0.protecting()? } else { self.0.objects()? };
            match run_blocking(objects.create_together(&new, &condition)) {
                Ok(Some(rows)) => return Self::only_key(label, self.keys_of(rows)),
                Ok(None) => {}
                Err(failure) if failure.kind == FailureKind::Unsupported => {
                    return self.generate_and_keep_first(label, spec);
                }
                Err(failure) => return Err(failure.into()),
            }
        }
        Err(Error::Refused(format!("other programs keep changing the objects with the label '{label}'")))
    }

    /// The only key among the objects with a label, if it is what `spec` describes.
    fn only_matching_key(&self, label: &str, rows: Vec<ObjectRow>, spec: &KeySpec) -> Result<Key, Error> {
        let key = Self::only_key(label, self.keys_of(rows.clone()))?;
        let own = rows.iter().filter(|row| row.object == key.data.object);
        let mut differences: Vec<String> = own.flat_map(|row| spec.differences(row)).collect();
        if spec.is_protected && !run_blocking(self.0.protecting()?.protected())?.contains(&key.data.object) {
            differences.push("it is not protected (see 'keyraft key protect')".into());
        }
        if differences.is_empty() {
            return Ok(key);
        }
        Err(Error::Refused(format!(
            "the existing key '{label}' is not the requested one: {}. Use another label, or a KeySpec that describes it",
            differences.join("; ")
        )))
    }

    /// For groups below feature level 5, which check no conditions.
    fn generate_and_keep_first(&self, label: &str, spec: KeySpec) -> Result<Key, Error> {
        let own = self.generate(spec.clone())?;
        let template = [(AttributeType::LABEL, AttributeValue::Bytes(label.into()))].into();
        let (mut rows, _) = run_blocking(self.0.objects()?.list(&template, usize::MAX))?;
        let first = self.keys_of(rows.clone()).iter().map(|key| key.data.object).min();
        if first.is_none_or(|first| first == own.data.object) {
            return Ok(own);
        }
        own.discard(spec.is_protected)?;
        rows.retain(|row| Some(row.object) == first || row.class == ObjectClass::PublicKey);
        self.only_matching_key(label, rows, &spec)
    }

    fn with_label(&self, label: &str) -> Result<Vec<Key>, Error> {
        let label = AttributeValue::Bytes(label.as_bytes().to_vec());
        self.list(&Attributes::from([(AttributeType::LABEL, label)]))
    }

    /// All secret and private keys.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn keys(&self) -> Result<Vec<Key>, Error> {
        self.list(&Attributes::new())
    }

    fn list(&self, template: &Attributes) -> Result<Vec<Key>, Error> {
        Ok(self.keys_of(run_blocking(self.0.objects()?.list(template, usize::MAX))?.0))
    }

    /// The secret and private keys among these objects, with the public keys that belong to them.
    fn keys_of(&self, rows: Vec<ObjectRow>) -> Vec<Key> {
        let (public, rest): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.class == ObjectClass::PublicKey);
        let key = |row: ObjectRow| {
            let spki = row.bytes(AttributeType::PUBLIC_KEY_INFO).map(<[u8]>::to_vec);
            let public = pair::other_half(&row, &public).map(|half| half.object);
            let label =
                String::from_utf8_lossy(row.bytes(AttributeType::LABEL).unwrap_or_default()).into_owned();
            let id = row.bytes(AttributeType::ID).unwrap_or_default().to_vec();
            let data = KeyData { object: row.object, public, key_type: row.algorithm?, label, id, spki };
            Some(Key { group: self.clone(), data: Arc::new(data) })
        };
        rest.into_iter().filter_map(key).collect()
    }
}

/// A secret key or a key pair of a group. It stays in the tokens.
///
/// ```no_run
/// use keyraft::{KeySpec, Mechanism, blocking::Group};
///
/// # fn example(group: &Group, sha256_of_a_large_file: &[u8]) -> Result<(), keyraft::Error> {
/// let signer = group.generate(KeySpec::rsa(3072).label("releases").sign_only())?;
/// let signature = signer.sign_with(Mechanism::RsaPkcsSha256, b"message")?;
/// signer.verify_with(Mechanism::RsaPkcsSha256, b"message", &signature)?;
/// let signature = signer.sign_digest(Mechanism::RsaPssSha256, sha256_of_a_large_file)?;
/// signer.verify_digest(Mechanism::RsaPssSha256, sha256_of_a_large_file, &signature)?;
/// println!("{}: {} bytes of SubjectPublicKeyInfo", signer.label(), signer.public_key().map_or(0, <[u8]>::len));
///
/// let cipher = group.generate(KeySpec::aes(256))?;
/// let encrypted = cipher.encrypt(b"secret")?;
/// assert_eq!(**cipher.decrypt(&encrypted)?, *b"secret");
/// println!("deleting the key with CKA_ID {:?}", cipher.id());
/// cipher.delete()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Key {
    group: Group,
    data: Arc<KeyData>,
}

#[derive(Debug)]
struct KeyData {
    object: ObjectId,
    public: Option<ObjectId>,
    key_type: KeyAlgorithm,
    label: String,
    id: Vec<u8>,
    spki: Option<Vec<u8>>,
}

impl Key {
    /// Its CKA_ID.
    pub fn id(&self) -> &[u8] {
        &self.data.id
    }

    /// Its label.
    pub fn label(&self) -> &str {
        &self.data.label
    }

    /// Its type and size, by the name that [`KeySpec`] parses, such as `ec:p256` or `aes:256`.
    pub fn algorithm(&self) -> String {
        self.data.key_type.to_string()
    }

    /// The public key of a pair, SubjectPublicKeyInfo in DER (RFC 5280). None for secret keys.
    pub fn public_key(&self) -> Option<&[u8]> {
        self.data.spki.as_deref()
    }

    /// Signs a message of at most 1 MiB, or of any length by HMAC, with the usual mechanism of its type: ECDSA with the
    /// hash of the curve's size, EdDSA, RSA-PSS with SHA-256, HMAC with the key's own hash or else SHA-256, or ML-DSA or
    /// SLH-DSA with an empty context. ECDSA signatures are in DER, as X.509 and TLS use them.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_with_context(&[], message)
    }

    /// Signs a message with this mechanism.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_with(&self, mechanism: Mechanism, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_input(mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec()))
    }

    /// Checks a signature of [`Key::sign`].
    ///
    /// # Errors
    /// [`Error::InvalidSignature`] if it does not belong to this message and key.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_with_context(&[], message, signature)
    }

    /// Checks a signature of [`Key::sign_with`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub fn verify_with(&self, mechanism: Mechanism, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_input(mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec()), signature)
    }

    /// Signs a message with an ML-DSA or SLH-DSA key, for one purpose: the signature is valid only with the same
    /// `context`, which has at most 255 bytes.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_with_context(&self, context: &[u8], message: &[u8]) -> Result<Vec<u8>, Error> {
        let mechanism = self.mechanism(Purpose::Sign)?;
        let token_mechanism = mechanism.with_context(Some(self.data.key_type), context)?;
        self.sign_input(token_mechanism, mechanism.token_input(message.to_vec()))
    }

    /// Checks a signature of [`Key::sign_with_context`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub fn verify_with_context(&self, context: &[u8], message: &[u8], signature: &[u8]) -> Result<(), Error> {
        let mechanism = self.mechanism(Purpose::Sign)?;
        let token_mechanism = mechanism.with_context(Some(self.data.key_type), context)?;
        self.verify_input(token_mechanism, mechanism.token_input(message.to_vec()), signature)
    }

    /// Signs the digest of a message that is too large for [`Key::sign`]. `mechanism` names the hash function of the
    /// digest, and its length must fit. Only ECDSA and RSA keys can do this.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_digest(&self, mechanism: Mechanism, digest: &[u8]) -> Result<Vec<u8>, Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.sign_input(token_mechanism, input)
    }

    /// Checks a signature with the digest of the message.
    ///
    /// # Errors
    /// Like [`Key::verify`] and [`Key::sign_digest`].
    pub fn verify_digest(&self, mechanism: Mechanism, digest: &[u8], signature: &[u8]) -> Result<(), Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.verify_input(token_mechanism, input, signature)
    }

    /// Encrypts data with AES-GCM or RSA-OAEP. AES encrypts up to 128 MiB, with a random nonce in front of the
    /// result. RSA encrypts a short value such as another key.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn encrypt(&self, data: &[u8]) -> Result<Vec<u8>, Error> {
        let mechanism = self.mechanism(Purpose::Encrypt)?;
        let mut output = vec![0; mechanism.prefix_bytes()];
        fill_random(&mut output)?;
        let token_mechanism = mechanism.mechanism(&output, &[]);
        let (key, data) = (self.public_object()?, SecretBytes(data.to_vec().into()));
        let (encrypted, _) = run_blocking(self.group.0.objects()?.encrypt_with_any_iv(
            key,
            token_mechanism,
            &mut output,
            data,
        ))?;
        output.extend_from_slice(&encrypted.0);
        Ok(output)
    }

    /// Decrypts what [`Key::encrypt`] returned. The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn decrypt(&self, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let mechanism = self.mechanism(Purpose::Encrypt)?;
        let parts = data.split_at_checked(mechanism.prefix_bytes());
        let (prefix, data) = parts.ok_or_else(|| Error::Refused("the encrypted data is too short".into()))?;
        self.operate(self.data.object, UseKind::Decrypt, mechanism.mechanism(prefix, &[]), data.to_vec())
    }

    /// Creates a secret of 32 bytes with an ML-KEM key. Returns the ciphertext for [`Key::decapsulate`], and the secret,
    /// which is wiped from memory when it is dropped. The group stores neither.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn encapsulate(&self) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        let shared = run_blocking(
            self.group.0.objects()?.encapsulate(self.public_object()?, Some(self.data.key_type)),
        )?;
        Ok((shared.ciphertext, shared.secret.0))
    }

    /// Recovers the secret that a sender has encapsulated with the public key. A ciphertext that was changed, or is for
    /// another key of the same type, is not an error: ML-KEM then returns another secret.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (object, key_type) = (self.data.object, Some(self.data.key_type));
        Ok(run_blocking(self.group.0.objects()?.decapsulate(object, key_type, ciphertext))?.secret.0)
    }

    /// Deletes the key in all tokens. A public key is deleted with it if it has the key's id or label, and belongs to no
    /// other key.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn delete(self) -> Result<(), Error> {
        for object in std::iter::once(self.data.object).chain(self.own_public_key()?) {
            run_blocking(self.group.0.objects()?.delete(object))?;
        }
        Ok(())
    }

    /// Asks the group, because the search that found this key may have left out other keys with its value.
    fn own_public_key(&self) -> Result<Option<ObjectId>, Error> {
        let Some(spki) = self.data.spki.clone() else { return Ok(None) };
        let template = [(AttributeType::PUBLIC_KEY_INFO, AttributeValue::Bytes(spki))].into();
        let (rows, _) = run_blocking(self.group.0.objects()?.list(&template, usize::MAX))?;
        let private = rows.iter().find(|row| row.object == self.data.object);
        Ok(private.and_then(|private| pair::own_public_key(private, &rows)).map(|public| public.object))
    }

    /// Deletes a key that was never handed out.
    fn discard(self, is_protected: bool) -> Result<(), Error> {
        let objects = self.group.0.objects()?;
        for object in std::iter::once(self.data.object).chain(self.data.public) {
            if is_protected {
                run_blocking(objects.force_delete(object))?;
            } else {
                run_blocking(objects.delete(object))?;
            }
            run_blocking(objects.purge_if_kept(object))?;
        }
        Ok(())
    }

    pub(crate) fn key_type(&self) -> KeyAlgorithm {
        self.data.key_type
    }

    fn mechanism(&self, purpose: Purpose) -> Result<NamedMechanism, Error> {
        let found = NamedMechanism::default_for(self.data.key_type, purpose);
        found.ok_or_else(|| Error::Refused(format!("a key of type {} cannot do this", self.data.key_type)))
    }

    /// The object that verifies, encrypts and encapsulates.
    fn public_object(&self) -> Result<ObjectId, Error> {
        if !self.data.key_type.is_pair() {
            return Ok(self.data.object);
        }
        let gone = || Error::NotFound(format!("the group has no public key of '{}'", self.data.label));
        self.data.public.ok_or_else(gone)
    }

    fn sign_input(&self, mechanism: TokenMechanism, input: Vec<u8>) -> Result<Vec<u8>, Error> {
        let signature = self.operate(self.data.object, UseKind::Sign, mechanism, input)?;
        Ok(match self.data.key_type {
            KeyAlgorithm::Ec(_) => ecdsa::to_der(&signature),
            _ => signature.to_vec(),
        })
    }

    fn verify_input(&self, mechanism: TokenMechanism, input: Vec<u8>, signature: &[u8]) -> Result<(), Error> {
        let signature = match self.data.key_type {
            KeyAlgorithm::Ec(curve) => ecdsa::from_der(signature, curve).ok_or(Error::InvalidSignature)?,
            _ => signature.to_vec(),
        };
        self.operate(self.public_object()?, UseKind::Verify(signature), mechanism, input).map(drop)
    }

    fn operate(
        &self,
        object: ObjectId,
        kind: UseKind,
        mechanism: TokenMechanism,
        data: Vec<u8>,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let data = SecretBytes(Zeroizing::new(data));
        Ok(run_blocking(self.group.0.objects()?.use_key(object, kind, mechanism, data))?.0.0)
    }
}

fn digest_operation(mechanism: Mechanism, digest: &[u8]) -> Result<(TokenMechanism, Vec<u8>), Error> {
    mechanism.for_digest(digest).ok_or_else(|| {
        let (name, length) = (mechanism.name(), digest.len());
        Error::Refused(format!("{name} cannot sign a digest of {length} bytes"))
    })
}
