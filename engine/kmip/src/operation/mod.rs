//! The supported operations, and the two that describe the server.

pub(crate) mod attribute_ops;
pub(crate) mod create_ops; // creates objects
pub(crate) mod crypto_ops; // Encrypt, Decrypt, Sign, SignatureVerify, Hash, RNGRetrieve
pub(crate) mod multi_part; // operations whose data comes in several requests
pub(crate) mod object_ops; // finds and fetches objects, and changes their state
pub(crate) mod register; // Register
pub(crate) mod wrapping; // wrapped keys in Get and Register // reads and changes attributes

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::message::Version;
use crate::object::{OBJECT_TYPES, Object, identifier};
use crate::slot::{Settings, Slot};
use crate::ttlv::{Item, Value};
use futures::FutureExt;
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::ObjectId;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    DiscoverVersions,
    Query,
    /// These need a login.
    OnObjects(ObjectOperation),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectOperation {
    Create,
    CreateKeyPair,
    Register,
    Locate,
    Get,
    GetAttributes,
    AddAttribute,
    ReKey,
    Check,
    GetAttributeList,
    ModifyAttribute,
    DeleteAttribute,
    ObtainLease,
    SetAttribute,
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
    Log,
}

use ObjectOperation as O;
use Operation::OnObjects;

/// The number of supported operations. The test of roles and partitions needs a row for each.
pub const OPERATION_COUNT: usize = 28;

const OPERATIONS: [(u32, Operation); OPERATION_COUNT] = [
    (0x01, OnObjects(O::Create)),
    (0x02, OnObjects(O::CreateKeyPair)),
    (0x03, OnObjects(O::Register)),
    (0x04, OnObjects(O::ReKey)),
    (0x08, OnObjects(O::Locate)),
    (0x09, OnObjects(O::Check)),
    (0x0A, OnObjects(O::Get)),
    (0x0B, OnObjects(O::GetAttributes)),
    (0x0C, OnObjects(O::GetAttributeList)),
    (0x0D, OnObjects(O::AddAttribute)),
    (0x0E, OnObjects(O::ModifyAttribute)),
    (0x0F, OnObjects(O::DeleteAttribute)),
    (0x10, OnObjects(O::ObtainLease)),
    (0x31, OnObjects(O::SetAttribute)),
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
    (0x2C, OnObjects(O::Log)),
];

impl Operation {
    pub fn of_number(number: u32, version: Version) -> Result<Self> {
        let found = OPERATIONS.iter().find(|(known, _)| *known == number).map(|(_, operation)| *operation);
        // Clients of KMIP 1.0 use later operations of KMIP 1, but those of KMIP 2 have another encoding.
        found.filter(|_| number <= last_operation(version.max(Version::V1_4))).ok_or_else(|| {
            let text =
                format!("{} is not supported: Query lists those that are", Tag::OPERATION.name_of(number));
            Reason::OperationNotSupported.because(text)
        })
    }
}

/// The highest number of an operation in a version.
fn last_operation(version: Version) -> u32 {
    match version {
        Version(1, 0) => 0x1C,
        Version(1, 1) => 0x1E,
        Version(1, _) => 0x2B,
        _ => u32::MAX,
    }
}

/// The versions that both sides support, or all of this server's if the client names none.
pub(crate) fn discover_versions(payload: &Item) -> Result<Vec<Item>> {
    let theirs = payload.all(Tag::PROTOCOL_VERSION).map(Version::read).collect::<Result<Vec<_>>>()?;
    let common = Version::SUPPORTED.into_iter().filter(|ours| theirs.is_empty() || theirs.contains(ours));
    Ok(common.map(Version::item).collect())
}

/// Functions for which there is nothing to report add nothing.
pub(crate) fn query(payload: &Item, version: Version) -> Result<Vec<Item>> {
    const QUERY_OPERATIONS: u32 = 1;
    const QUERY_OBJECTS: u32 = 2;
    const QUERY_SERVER_INFORMATION: u32 = 3;
    let functions = payload.all(Tag::QUERY_FUNCTION).map(Item::enumeration).collect::<Result<Vec<_>>>()?;
    let mut items = Vec::new();
    if functions.contains(&QUERY_OPERATIONS) {
        let known = OPERATIONS.into_iter().filter(|(number, _)| *number <= last_operation(version));
        items.extend(known.map(|(number, _)| Tag::OPERATION.enumeration(number)));
    }
    if functions.contains(&QUERY_OBJECTS) {
        items.extend(OBJECT_TYPES.map(|(_, number, _)| Tag::OBJECT_TYPE.enumeration(number)));
    }
    if functions.contains(&QUERY_SERVER_INFORMATION) {
        items.push(Tag::VENDOR_IDENTIFICATION.text(concat!("keyraft ", env!("CARGO_PKG_VERSION"))));
        items.push(Tag::SERVER_INFORMATION.structure([]));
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
        let execution = match operation {
            O::Create => self.create().boxed(),
            O::CreateKeyPair => self.create_key_pair().boxed(),
            O::Register => self.register().boxed(),
            O::Locate => self.locate().boxed(),
            O::Get => self.get().boxed(),
            O::GetAttributes => self.get_attributes().boxed(),
            O::AddAttribute => self.add_attribute().boxed(),
            O::ReKey => self.rekey().boxed(),
            O::Check => self.check().boxed(),
            O::GetAttributeList => self.get_attribute_list().boxed(),
            O::ModifyAttribute => self.modify_attribute().boxed(),
            O::DeleteAttribute => self.delete_attribute().boxed(),
            O::ObtainLease => self.obtain_lease().boxed(),
            O::SetAttribute => self.set_attribute().boxed(),
            O::Activate => self.activate().boxed(),
            O::Revoke => self.revoke().boxed(),
            O::Destroy => self.destroy().boxed(),
            O::Encrypt => self.encrypt().boxed(),
            O::Decrypt => self.decrypt().boxed(),
            O::Sign => self.sign().boxed(),
            O::SignatureVerify => self.verify().boxed(),
            O::Mac => self.mac().boxed(),
            O::MacVerify => self.mac_verify().boxed(),
            O::RngRetrieve => self.rng_retrieve().boxed(),
            O::Hash => self.hash().boxed(),
            O::Log => self.log().boxed(),
        };
        execution.await
    }

    /// A message that the audit log would shorten is refused.
    async fn log(&self) -> Result<Vec<Item>> {
        self.payload.allow_only(&[Tag::LOG_MESSAGE])?;
        let (text, max) = (self.payload.require(Tag::LOG_MESSAGE)?.text()?, limits::AUDIT_TEXT_MAX_BYTES);
        if text.len() > max {
            return Err(Reason::InvalidField.because(format!("a Log Message has at most {max} bytes")));
        }
        self.objects.check_access().await?;
        self.objects.requests().log(self.objects.partition(), text).await.map(|()| Vec::new())
    }

    /// The object that the payload names. `fields` are all others that the payload may have.
    pub fn object_id(&self, fields: &[Tag]) -> Result<ObjectId> {
        const ID_PLACEHOLDER: Value = Value::Enumeration(1);
        self.payload.allow_only(&[&[Tag::UNIQUE_IDENTIFIER], fields].concat())?;
        match self.payload.get(Tag::UNIQUE_IDENTIFIER).filter(|item| item.value != ID_PLACEHOLDER) {
            Some(item) => identifier(item),
            None => self.placeholder.ok_or_else(|| {
                Reason::MissingData
                    .because("the request has no Unique Identifier, and the ID Placeholder is empty")
            }),
        }
    }

    /// Reads that object, without a secret value.
    pub async fn object(&self, fields: &[Tag]) -> Result<Object> {
        self.read(self.object_id(fields)?).await
    }

    pub async fn read(&self, id: ObjectId) -> Result<Object> {
        Ok(Object::new(self.objects.read(id).await?))
    }

    /// The settings for a change. Those of a member that is behind could make a key that its client cannot fetch.
    pub async fn settings(&self) -> Result<Settings> {
        let settings = self.objects.requests().settings(limits::OVERALL).await;
        Ok(settings
            .ok_or_else(|| ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable"))?)
    }
}
