//! A key of a group: its names, its deletion, and the call that uses it.

use crate::Error;
use crate::partition::PartitionClient;
use crate::requests::Call;
use crate::runtime::Handle;
use keyraft_client::domain::{
    AttributeType, AttributeValue, KeyAlgorithm, Mechanism as TokenMechanism, ObjectId, UseKind,
};
use keyraft_client::objects::{NamedMechanism, Purpose, pair};
use keyraft_client::protocol::{SecretBytes, unextractable};
use keyraft_client::run_blocking;
use std::sync::Arc;
use zeroize::Zeroizing;

/// A secret key or a key pair of a group. It stays in the tokens.
#[derive(Clone, Debug)]
pub struct Key {
    pub(super) partition: Arc<PartitionClient>,
    pub(super) data: Arc<KeyData>,
}

#[derive(Debug)]
pub(super) struct KeyData {
    pub object: ObjectId,
    pub public: Option<ObjectId>,
    pub key_type: KeyAlgorithm,
    pub label: String,
    pub id: Vec<u8>,
    pub spki: Option<Vec<u8>>,
}

impl Handle for Key {
    fn client(&self) -> &PartitionClient {
        &self.partition
    }
}

impl Key {
    /// Its CKA_ID.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256).id([1, 2]))?;
    /// assert_eq!(key.id(), [1, 2]);
    /// # Ok(()) });
    /// ```
    pub fn id(&self) -> &[u8] {
        &self.data.id
    }

    /// Its label.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256().label("web"))?;
    /// assert_eq!(key.label(), "web");
    /// # Ok(()) });
    /// ```
    pub fn label(&self) -> &str {
        &self.data.label
    }

    /// Its type and size, by the name that [`KeySpec`](crate::KeySpec) parses, such as `ec:p256` or `aes:256`.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256())?;
    /// assert_eq!(key.algorithm(), "ec:p256");
    /// # Ok(()) });
    /// ```
    pub fn algorithm(&self) -> String {
        self.data.key_type.to_string()
    }

    /// Deletes the key in all tokens. A public key is deleted with it if it has the key's id or label, and belongs to no
    /// other key.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256))?;
    /// key.delete()?;
    /// assert!(group.keys()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. An operator gets [`Error::NotFinal`] if the key is deleted, but a member that is away may still use it.
    pub fn delete(self) -> Result<(), Error> {
        let _call = Call::begin();
        let mut last = Ok(());
        for object in std::iter::once(self.data.object).chain(self.own_public_key()?) {
            match run_blocking(self.partition.objects()?.delete(object)) {
                // The public key joins the same request for approval.
                Err(waits) if waits.approval.is_some() => last = Err(waits),
                deleted => deleted?,
            }
        }
        last?;
        self.partition.confirm_revocation()
    }

    /// Makes the key sensitive and not extractable for good, so that no caller can read or wrap it. An operator can do
    /// that to a protected key too.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256).extractable())?;
    /// key.restrict()?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The key is not modifiable, a KMIP client owns it, or see [`Error`]. An operator gets [`Error::NotFinal`] if the key
    /// is changed, but a member that is away may still give it out.
    pub fn restrict(&self) -> Result<(), Error> {
        let _call = Call::begin();
        run_blocking(self.partition.objects()?.set_attributes(self.data.object, &unextractable()))?;
        self.partition.confirm_revocation()
    }

    /// Asks the group, because the search that found this key may have left out other keys with its value.
    fn own_public_key(&self) -> Result<Option<ObjectId>, Error> {
        let Some(spki) = self.data.spki.clone() else { return Ok(None) };
        let template = [(AttributeType::PUBLIC_KEY_INFO, AttributeValue::Bytes(spki))].into();
        let (rows, _) = run_blocking(self.partition.objects()?.list(&template, usize::MAX))?;
        let private = rows.iter().find(|row| row.object == self.data.object);
        Ok(private.and_then(|private| pair::own_public_key(private, &rows)).map(|public| public.object))
    }

    pub(super) fn mechanism(&self, purpose: Purpose) -> Result<NamedMechanism, Error> {
        let found = NamedMechanism::default_for(self.data.key_type, purpose);
        found.ok_or_else(|| Error::Refused(format!("a key of type {} cannot do this", self.data.key_type)))
    }

    /// The object that verifies, encrypts and encapsulates.
    pub(super) fn public_object(&self) -> Result<ObjectId, Error> {
        if !self.data.key_type.is_pair() {
            return Ok(self.data.object);
        }
        let gone = || Error::NotFound(format!("the group has no public key of '{}'", self.data.label));
        self.data.public.ok_or_else(gone)
    }

    pub(super) fn operate(
        &self,
        object: ObjectId,
        kind: UseKind,
        mechanism: TokenMechanism,
        data: Vec<u8>,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let _call = Call::begin();
        let data = SecretBytes(Zeroizing::new(data));
        Ok(run_blocking(self.partition.objects()?.use_key(object, kind, mechanism, data))?.0.0)
    }
}
