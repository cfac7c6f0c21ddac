//! A key of a group: its names, its deletion, and the call that uses it.

use crate::Error;
use crate::calls::{Call, Handle, PartitionClient};
use keyraft_client::domain::{AttributeType, KeyAlgorithm, Mechanism as TokenMechanism, ObjectId, UseKind};
use keyraft_client::objects::{NamedMechanism, Purpose, pair};
use keyraft_client::protocol::{SecretBytes, unextractable};
use keyraft_macros::interface;
use std::sync::Arc;
use zeroize::Zeroizing;

/// A secret key or a key pair of a group. It stays in the tokens.
///
/// ```
/// # doc_group::run(async |group| {
/// let key = group.generate(keyraft::KeySpec::aes(256).label("orders").id([1, 2]).extractable()).await?;
/// assert_eq!((key.label(), key.id()), ("orders", &[1, 2][..]));
/// assert_eq!(key.blocking().algorithm(), "aes:256");
///
/// key.restrict().await?;
/// key.delete().await?;
/// assert!(group.keys().await?.is_empty());
/// # Ok(()) });
/// ```
#[interface]
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(super) partition: Arc<PartitionClient>,
    pub(crate) data: Arc<KeyData>,
}

#[derive(Debug)]
pub(crate) struct KeyData {
    pub object: ObjectId,
    pub public: Option<ObjectId>,
    pub key_type: KeyAlgorithm,
    pub label: String,
    pub id: Vec<u8>,
    pub spki: Option<Vec<u8>>,
}

impl Handle for Key {
    fn client(&self) -> &Arc<PartitionClient> {
        &self.partition
    }
}

#[interface]
impl Key {
    /// Its CKA_ID.
    pub fn id(&self) -> &[u8] {
        &self.data.id
    }

    /// Its label.
    pub fn label(&self) -> &str {
        &self.data.label
    }

    /// Its type and size, by the name that [`KeySpec`](crate::KeySpec) parses, such as `ec:p256` or `aes:256`.
    pub fn algorithm(&self) -> String {
        self.data.key_type.to_string()
    }

    /// Deletes the key in all tokens. A public key is deleted with it if it has the key's id or label, and belongs to no
    /// other key.
    ///
    /// # Errors
    /// See [`Error`]. An operator gets [`Error::NotFinal`] if the key is deleted, but a member that is away may still use it.
    pub async fn delete(self, call: &Call) -> Result<(), Error> {
        let mut last = Ok(());
        for object in std::iter::once(self.data.object).chain(self.own_public_key(call).await?) {
            match call.objects().await?.delete(object).await {
                // The public key joins the same request for approval.
                Err(waits) if waits.approval.is_some() => last = Err(waits),
                deleted => deleted?,
            }
        }
        last?;
        call.confirm_revocation().await
    }

    /// Makes the key sensitive and not extractable for good, so that no caller can read or wrap it. An operator can do
    /// that to a protected key too.
    ///
    /// # Errors
    /// The key is not modifiable, a KMIP client owns it, or see [`Error`]. An operator gets [`Error::NotFinal`] if the key
    /// is changed, but a member that is away may still give it out.
    pub async fn restrict(&self, call: &Call) -> Result<(), Error> {
        call.objects().await?.set_attributes(self.data.object, &unextractable()).await?;
        call.confirm_revocation().await
    }

    /// Asks the group, because the search that found this key may have left out other keys with its value.
    async fn own_public_key(&self, call: &Call) -> Result<Option<ObjectId>, Error> {
        let Some(spki) = &self.data.spki else { return Ok(None) };
        let rows = call.objects().await?.list_with(AttributeType::PUBLIC_KEY_INFO, spki).await?;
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

    pub(super) async fn operate(
        &self,
        call: &Call,
        object: ObjectId,
        kind: UseKind,
        mechanism: TokenMechanism,
        data: Vec<u8>,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let data = SecretBytes(Zeroizing::new(data));
        Ok(call.objects().await?.use_key(object, kind, mechanism, data).await?.0.into_inner())
    }
}

impl crate::Key {
    /// The same key for blocking code, which [`SigningKey`](crate::SigningKey) needs.
    pub fn blocking(&self) -> &crate::blocking::Key {
        &self.0
    }
}
