//! Creates and finds the keys of a group.

use super::key::{Key, KeyData};
use crate::calls::Call;
use crate::group::Group;
use crate::{Error, KeySpec};
use keyraft_client::domain::{AttributeType, AttributeValue, ObjectClass};
use keyraft_client::limits;
use keyraft_client::objects::{NewObject, ObjectRow, pair};
use keyraft_client::protocol::{Condition, SecretBytes};
use keyraft_macros::interface;
use std::collections::BTreeMap;
use std::sync::Arc;
use zeroize::Zeroizing;

/// # Keys
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Error, KeySpec};
///
/// let web = group.generate(KeySpec::ec_p256().label("web")).await?;
/// assert_eq!(group.find("web").await?.public_key(), web.public_key());
/// assert_eq!(group.find_or_generate("web", KeySpec::ec_p256()).await?.public_key(), web.public_key());
/// assert!(matches!(group.find("mail").await, Err(Error::NotFound(_))));
///
/// group.import(KeySpec::aes(256).label("old"), vec![7; 32]).await?;
/// let keys = group.keys().await?;
/// assert_eq!(keys.iter().map(|key| key.algorithm()).collect::<Vec<_>>(), ["ec:p256", "aes:256"]);
/// # Ok(()) });
/// ```
#[interface]
impl Group {
    /// Generates a key in the tokens of all members. Once this returns, the key survives the loss of any minority of the
    /// members.
    pub async fn generate(&self, call: &Call, spec: KeySpec) -> Result<Key, Error> {
        self.create(call, &NewObject::Generated(spec.key_type), &spec).await
    }

    /// Imports a key: the value of a secret key, or a private key in PKCS#8 (DER).
    pub async fn import(&self, call: &Call, spec: KeySpec, #[secret] value: &[u8]) -> Result<Key, Error> {
        let value = SecretBytes(Zeroizing::new(value.to_vec()));
        self.create(call, &NewObject::Key(spec.key_type, value), &spec).await
    }

    async fn create(&self, call: &Call, object: &NewObject, spec: &KeySpec) -> Result<Key, Error> {
        let objects = &call.creating(spec.is_protected).await?;
        let rows = objects.create(object, &spec.attributes).await?;
        let mut keys = self.keys_of(rows);
        keys.pop().ok_or_else(|| Error::Refused("the group created no key".into()))
    }

    /// The key with this label.
    ///
    /// # Errors
    /// There is none, or there are several.
    pub async fn find(&self, call: &Call, label: &str) -> Result<Key, Error> {
        Self::only_key(label, self.keys_of(with_label(call, label).await?))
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
    pub async fn find_or_generate(&self, call: &Call, label: &str, spec: KeySpec) -> Result<Key, Error> {
        let spec = spec.label(label);
        let new = [(NewObject::Generated(spec.key_type), spec.attributes.clone())];
        for _ in 0..limits::CONDITION_TRIES {
            let rows = with_label(call, label).await?;
            let except = rows.iter().map(|row| row.object).collect();
            match self.only_matching_key(call, label, rows, &spec).await {
                Err(Error::NotFound(_)) => {}
                found => return found,
            }
            let condition = Condition { unused: [(AttributeType::LABEL, label.into())].into(), except };
            let objects = &call.creating(spec.is_protected).await?;
            if let Some(rows) = objects.create_together(&new, &condition).await? {
                return Self::only_key(label, self.keys_of(rows));
            }
        }
        Err(Error::Refused(format!("other programs keep changing the objects with the label '{label}'")))
    }

    /// The only key among the objects with a label, if it is what `spec` describes.
    pub(crate) async fn only_matching_key(
        &self,
        call: &Call,
        label: &str,
        rows: Vec<ObjectRow>,
        spec: &KeySpec,
    ) -> Result<Key, Error> {
        let key = Self::only_key(label, self.keys_of(rows.clone()))?;
        let own = rows.iter().filter(|row| row.object == key.data.object);
        let mut differences: Vec<String> = own.flat_map(|row| spec.differences(row)).collect();
        if spec.is_protected && !call.protecting().await?.protected().await?.contains(&key.data.object) {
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

    /// All secret and private keys.
    pub async fn keys(&self, call: &Call) -> Result<Vec<Key>, Error> {
        let mut rows = Vec::new();
        // A search for all objects would also read the content of every value.
        for class in [ObjectClass::SecretKey, ObjectClass::PrivateKey, ObjectClass::PublicKey] {
            let template = [(AttributeType::CLASS, AttributeValue::Number(class.number()))].into();
            rows.extend(call.objects().await?.list(&template, usize::MAX).await?.0);
        }
        rows.sort_by_key(|row| row.object);
        Ok(self.keys_of(rows))
    }

    /// The secret and private keys among these objects, with the public keys that belong to them.
    pub(crate) fn keys_of(&self, rows: Vec<ObjectRow>) -> Vec<Key> {
        // By their values, or each private key would be compared with all of them.
        let (mut public, mut rest) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for row in rows {
            match row.bytes(AttributeType::PUBLIC_KEY_INFO).map(<[u8]>::to_vec) {
                spki if row.class == ObjectClass::PublicKey => public.entry(spki).or_default().push(row),
                spki => rest.push((row, spki)),
            }
        }
        let key = |(row, spki): (ObjectRow, Option<Vec<u8>>)| {
            let public =
                public.get(&spki).and_then(|same| pair::other_half(&row, same)).map(|half| half.object);
            let label =
                String::from_utf8_lossy(row.bytes(AttributeType::LABEL).unwrap_or_default()).into_owned();
            let id = row.bytes(AttributeType::ID).unwrap_or_default().to_vec();
            let data = KeyData { object: row.object, public, key_type: row.algorithm?, label, id, spki };
            Some(Key { partition: self.0.clone(), data: Arc::new(data) })
        };
        rest.into_iter().filter_map(key).collect()
    }
}

async fn with_label(call: &Call, label: &str) -> Result<Vec<ObjectRow>, Error> {
    Ok(call.objects().await?.list_with(AttributeType::LABEL, label.as_bytes()).await?)
}
