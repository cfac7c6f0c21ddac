//! The supported operations, and the two that describe the server.

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::message::Version;
use crate::object::{Object, identifier};
use crate::object_type::OBJECT_TYPES;
use crate::slot::Slot;
use crate::ttlv::Item;
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::ObjectId;

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    DiscoverVersions,
    Query,
    /// These need a login.
    OnObjects(ObjectOperation),
}

#[derive(Clone, Copy)]
pub(crate) enum ObjectOperation {
    Create,
    CreateKeyPair,
    Register,
    Locate,
    Get,
    GetAttributes,
    AddAttribute,
    Activate,
    Revoke,
    Destroy,
    Encrypt,
    Decrypt,
    Sign,
    SignatureVerify,
    Mac,
    MacVerify,
    RngRetrieve,
    Hash,
}

use ObjectOperation as O;
use Operation::OnObjects;

/// The number of supported operations. The test of roles and partitions needs a row for each.
pub const OPERATION_COUNT: usize = 20;

const OPERATIONS: [(u32, Operation); OPERATION_COUNT] = [
    (0x01, OnObjects(O::Create)),
    (0x02, OnObjects(O::CreateKeyPair)),
    (0x03, OnObjects(O::Register)),
    (0x08, OnObjects(O::Locate)),
    (0x0A, OnObjects(O::Get)),
    (0x0B, OnObjects(O::GetAttributes)),
    (0x0D, OnObjects(O::AddAttribute)),
    (0x12, OnObjects(O::Activate)),
    (0x13, OnObjects(O::Revoke)),
    (0x14, OnObjects(O::Destroy)),
    (0x18, Operation::Query),
    (0x1E, Operation::DiscoverVersions),
    (0x1F, OnObjects(O::Encrypt)),
    (0x20, OnObjects(O::Decrypt)),
    (0x21, OnObjects(O::Sign)),
    (0x22, OnObjects(O::SignatureVerify)),
    (0x23, OnObjects(O::Mac)),
    (0x24, OnObjects(O::MacVerify)),
    (0x25, OnObjects(O::RngRetrieve)),
    (0x27, OnObjects(O::Hash)),
];

impl Operation {
    pub fn of_number(number: u32) -> Result<Self> {
        let found = OPERATIONS.iter().find(|(known, _)| *known == number).map(|(_, operation)| *operation);
        found.ok_or_else(|| {
            let text = format!("operation {number:#04x} is not supported: Query lists those that are");
            Reason::OperationNotSupported.because(text)
        })
    }
}

/// The versions that both sides support, or all of this server's if the client names none.
pub(crate) fn discover_versions(payload: &Item) -> Result<Vec<Item>> {
    let theirs = payload.all(Tag::PROTOCOL_VERSION).map(Version::read).collect::<Result<Vec<_>>>()?;
    let common = Version::SUPPORTED.into_iter().filter(|ours| theirs.is_empty() || theirs.contains(ours));
    Ok(common.map(Version::item).collect())
}

/// Functions for which there is nothing to report add nothing.
pub(crate) fn query(payload: &Item) -> Result<Vec<Item>> {
    const QUERY_OPERATIONS: u32 = 1;
    const QUERY_OBJECTS: u32 = 2;
    const QUERY_SERVER_INFORMATION: u32 = 3;
    let functions = payload.all(Tag::QUERY_FUNCTION).map(Item::enumeration).collect::<Result<Vec<_>>>()?;
    let mut items = Vec::new();
    if functions.contains(&QUERY_OPERATIONS) {
        items.extend(OPERATIONS.map(|(number, _)| Tag::OPERATION.enumeration(number)));
    }
    if functions.contains(&QUERY_OBJECTS) {
        items.extend(OBJECT_TYPES.map(|(_, number, _)| Tag::OBJECT_TYPE.enumeration(number)));
    }
    if functions.contains(&QUERY_SERVER_INFORMATION) {
        items.push(Tag::VENDOR_IDENTIFICATION.text(concat!("keyraft ", env!("CARGO_PKG_VERSION"))));
    }
    Ok(items)
}

/// An operation on objects, with what it needs from its request.
pub(crate) struct Call<'a> {
    pub objects: &'a ObjectClient<Slot>,
    pub version: Version,
    /// Seconds since 1970.
    pub now: i64,
    pub payload: &'a Item,
    /// The ID Placeholder: the object that an earlier operation of the batch has created or found.
    pub placeholder: &'a mut Option<ObjectId>,
}

impl Call<'_> {
    /// Returns the fields of the response's payload.
    pub async fn execute(mut self, operation: ObjectOperation) -> Result<Vec<Item>> {
        if matches!(operation, O::Create | O::CreateKeyPair | O::Register | O::Locate) {
            // If this fails, the following operations must not get an earlier object instead.
            *self.placeholder = None;
        }
        match operation {
            O::Create => self.create().await,
            O::CreateKeyPair => self.create_key_pair().await,
            O::Register => self.register().await,
            O::Locate => self.locate().await,
            O::Get => self.get().await,
            O::GetAttributes => self.get_attributes().await,
            O::AddAttribute => self.add_attribute().await,
            O::Activate => self.activate().await,
            O::Revoke => self.revoke().await,
            O::Destroy => self.destroy().await,
            O::Encrypt => self.encrypt().await,
            O::Decrypt => self.decrypt().await,
            O::Sign => self.sign().await,
            O::SignatureVerify => self.verify().await,
            O::Mac => self.mac().await,
            O::MacVerify => self.mac_verify().await,
            O::RngRetrieve => self.rng_retrieve().await,
            O::Hash => self.hash().await,
        }
    }

    /// The object that the payload names. `fields` are all others that the payload may have.
    pub fn object_id(&self, fields: &[Tag]) -> Result<ObjectId> {
        self.payload.allow_only(&[&[Tag::UNIQUE_IDENTIFIER], fields].concat())?;
        match (self.payload.get(Tag::UNIQUE_IDENTIFIER), *self.placeholder) {
            (None, Some(id)) => Ok(id),
            _ => identifier(self.payload.require(Tag::UNIQUE_IDENTIFIER)?),
        }
    }

    /// Reads that object, without a secret value.
    pub async fn object(&self, fields: &[Tag]) -> Result<Object> {
        Ok(Object::new(self.objects.read(self.object_id(fields)?).await?))
    }
}
