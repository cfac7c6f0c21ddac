//! Creates and finds the keys of a group.

use super::key::{Key, KeyData};
use crate::link::Link;
use crate::partition::PartitionClient;
use crate::requests::{Call, Requests};
use crate::runtime::Handle;
use crate::{ConnectOptions, Error, KeySpec};
use keyraft_client::domain::{AttributeType, AttributeValue, Attributes, ObjectClass};
use keyraft_client::failover::ClientOptions;
use keyraft_client::objects::{NewObject, ObjectRow, pair};
use keyraft_client::protocol::{Condition, SecretBytes};
use keyraft_client::{Sockets, limits, run_blocking};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The keys of a group. Clones share the connections, and may be used by several threads.
#[derive(Clone)]
pub struct Group(pub(super) Arc<PartitionClient>);

impl Handle for Group {
    fn client(&self) -> &PartitionClient {
        &self.0
    }
}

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
    /// ```
    /// # doc_group::blocking(|_| {
    /// let group = keyraft::blocking::Group::connect(["a/keyraft.sock", "b/keyraft.sock"])?;
    /// assert!(group.keys()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// No member is named.
    pub fn connect(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Result<Self, Error> {
        Self::connect_with(sockets.into_iter().fold(ConnectOptions::new(), ConnectOptions::member))
    }

    /// The same with a login, a timeout, or members on other machines.
    ///
    /// ```
    /// # doc_group::blocking(|_| {
    /// let options = keyraft::ConnectOptions::new().member("a/keyraft.sock").pin("1234-user");
    /// assert!(keyraft::blocking::Group::connect_with(options)?.keys()?.is_empty());
    /// # Ok(()) });
    /// ```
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
        Ok(Self(Arc::new(PartitionClient::new(Arc::new(Requests::new(link, options)), pin, partition)?)))
    }

    /// Generates a key in the tokens of all members. Once this returns, the key survives the loss of any minority of the
    /// members.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256().label("web"))?;
    /// assert!(key.public_key().is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn generate(&self, spec: KeySpec) -> Result<Key, Error> {
        self.create(&NewObject::Generated(spec.key_type), &spec)
    }

    /// Imports a key: the value of a secret key, or a private key in PKCS#8 (DER).
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.import(keyraft::KeySpec::aes(256).label("old"), &[7; 32])?;
    /// assert_eq!(key.algorithm(), "aes:256");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn import(&self, spec: KeySpec, value: &[u8]) -> Result<Key, Error> {
        let value = SecretBytes(Zeroizing::new(value.to_vec()));
        self.create(&NewObject::Key(spec.key_type, value), &spec)
    }

    fn create(&self, object: &NewObject, spec: &KeySpec) -> Result<Key, Error> {
        let _call = Call::begin();
        let objects = self.0.creating(spec.is_protected)?;
        let rows = run_blocking(objects.create(object, &spec.attributes))?;
        let mut keys = self.keys_of(rows);
        keys.pop().ok_or_else(|| Error::Refused("the group created no key".into()))
    }

    /// The key with this label.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256().label("web"))?;
    /// assert_eq!(group.find("web")?.public_key(), key.public_key());
    /// assert!(matches!(group.find("mail"), Err(keyraft::Error::NotFound(_))));
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # doc_group::blocking(|group| {
    /// let first = group.find_or_generate("web", keyraft::KeySpec::ec_p256())?;
    /// let again = group.find_or_generate("web", keyraft::KeySpec::ec_p256())?;
    /// assert_eq!(first.public_key(), again.public_key());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] names how the existing key differs. There are several keys with this label, or see [`Error`].
    pub fn find_or_generate(&self, label: &str, spec: KeySpec) -> Result<Key, Error> {
        let _call = Call::begin();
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
            let objects = self.0.creating(spec.is_protected)?;
            if let Some(rows) = run_blocking(objects.create_together(&new, &condition))? {
                return Self::only_key(label, self.keys_of(rows));
            }
        }
        Err(Error::Refused(format!("other programs keep changing the objects with the label '{label}'")))
    }

    /// The only key among the objects with a label, if it is what `spec` describes.
    pub(super) fn only_matching_key(
        &self,
        label: &str,
        rows: Vec<ObjectRow>,
        spec: &KeySpec,
    ) -> Result<Key, Error> {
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

    fn with_label(&self, label: &str) -> Result<Vec<Key>, Error> {
        let label = AttributeValue::Bytes(label.as_bytes().to_vec());
        self.list(&Attributes::from([(AttributeType::LABEL, label)]))
    }

    /// All secret and private keys.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.generate(keyraft::KeySpec::ec_p256().label("web"))?;
    /// let keys = group.keys()?;
    /// assert_eq!(keys.iter().map(|key| key.label()).collect::<Vec<_>>(), ["web"]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn keys(&self) -> Result<Vec<Key>, Error> {
        let (_call, mut rows) = (Call::begin(), Vec::new());
        // A search for all objects would also read the content of every value.
        for class in [ObjectClass::SecretKey, ObjectClass::PrivateKey, ObjectClass::PublicKey] {
            let template = [(AttributeType::CLASS, AttributeValue::Number(class.number()))].into();
            rows.extend(run_blocking(self.0.objects()?.list(&template, usize::MAX))?.0);
        }
        rows.sort_by_key(|row| row.object);
        Ok(self.keys_of(rows))
    }

    fn list(&self, template: &Attributes) -> Result<Vec<Key>, Error> {
        let _call = Call::begin();
        Ok(self.keys_of(run_blocking(self.0.objects()?.list(template, usize::MAX))?.0))
    }

    /// The secret and private keys among these objects, with the public keys that belong to them.
    pub(super) fn keys_of(&self, rows: Vec<ObjectRow>) -> Vec<Key> {
        let (public, rest): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.class == ObjectClass::PublicKey);
        let key = |row: ObjectRow| {
            let spki = row.bytes(AttributeType::PUBLIC_KEY_INFO).map(<[u8]>::to_vec);
            let public = pair::other_half(&row, &public).map(|half| half.object);
            let label =
                String::from_utf8_lossy(row.bytes(AttributeType::LABEL).unwrap_or_default()).into_owned();
            let id = row.bytes(AttributeType::ID).unwrap_or_default().to_vec();
            let data = KeyData { object: row.object, public, key_type: row.algorithm?, label, id, spki };
            Some(Key { partition: self.0.clone(), data: Arc::new(data) })
        };
        rest.into_iter().filter_map(key).collect()
    }
}
