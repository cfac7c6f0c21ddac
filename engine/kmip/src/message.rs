//! The header of a request, and the parts of a response.

use crate::Tag;
use crate::failure::{Failure, Reason, Result, unsupported};
use crate::ttlv::{Item, Value, secret};
use keyraft_core::limits;
use keyraft_protocol::SecretBytes;

/// A protocol version: major and minor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(pub i32, pub i32);

impl Version {
    /// It added Sensitive, Extractable, and a field for the tag of GCM.
    pub const V1_4: Self = Self(1, 4);
    /// It changed the encoding of attributes.
    pub const V2_0: Self = Self(2, 0);
    /// In the order of preference.
    pub const SUPPORTED: [Self; 7] =
        [Self(2, 1), Self::V2_0, Self::V1_4, Self(1, 3), Self(1, 2), Self(1, 1), Self(1, 0)];

    pub fn read(item: &Item) -> Result<Self> {
        let major = item.require(Tag::PROTOCOL_VERSION_MAJOR)?.integer()?;
        Ok(Self(major, item.require(Tag::PROTOCOL_VERSION_MINOR)?.integer()?))
    }

    /// The version of a request, if it is supported.
    pub fn of_request(request: &Item) -> Result<Self> {
        let version = Self::read(request.require(Tag::REQUEST_HEADER)?.require(Tag::PROTOCOL_VERSION)?)?;
        if !Self::SUPPORTED.contains(&version) {
            return Err(unsupported(format!("KMIP {}.{}", version.0, version.1)));
        }
        Ok(version)
    }

    pub fn item(self) -> Item {
        let numbers =
            [Tag::PROTOCOL_VERSION_MAJOR.integer(self.0), Tag::PROTOCOL_VERSION_MINOR.integer(self.1)];
        Tag::PROTOCOL_VERSION.structure(numbers)
    }
}

impl Failure {
    /// The reason that a client of this version gets. Clients of KMIP 2.0 rely on Object Not Found after a Destroy.
    pub fn reason_in(&self, version: Version) -> Reason {
        let is_destroyed = self.tombstone.is_some() && version > Version::V2_0;
        match self.reason {
            reason if version < Version::V2_0 => reason.in_kmip_1(version.1),
            Reason::ObjectNotFound if is_destroyed => Reason::ObjectDestroyed,
            Reason::WrappingObjectNotFound if is_destroyed => Reason::WrappingObjectDestroyed,
            reason => reason,
        }
    }
}

/// What applies to all operations of a request.
pub(crate) struct Header {
    /// The password of the credential.
    pub pin: Option<SecretBytes>,
    pub response_max_bytes: usize,
    /// True if the operations after a failed one are executed.
    pub continues: bool,
    /// True if those before it would have to be undone.
    pub undoes: bool,
}

impl Header {
    pub fn read(request: &Item) -> Result<Self> {
        const CONTINUE: u32 = 1;
        const UNDO: u32 = 3;
        let header = request.require(Tag::REQUEST_HEADER)?;
        let count = request.all(Tag::BATCH_ITEM).count();
        if header.require(Tag::BATCH_COUNT)?.count()? != count
            || !(1..=limits::KMIP_BATCH_MAX).contains(&count)
        {
            let text =
                format!("Batch Count must be the number of items, from 1 to {}", limits::KMIP_BATCH_MAX);
            return Err(Reason::InvalidMessage.because(text));
        }
        let after_error = header.optional(Tag::BATCH_ERROR_CONTINUATION_OPTION, Item::enumeration)?;

        let mut credentials = header.all(Tag::AUTHENTICATION).flat_map(|item| item.all(Tag::CREDENTIAL));
        let password = credentials.find_map(|item| item.get(Tag::CREDENTIAL_VALUE)?.get(Tag::PASSWORD));
        let requested = header.optional(Tag::MAXIMUM_RESPONSE_SIZE, Item::count)?;
        Ok(Self {
            pin: password.map(Item::text).transpose()?.map(|pin| secret(pin.as_bytes())),
            response_max_bytes: requested.unwrap_or(usize::MAX).min(limits::KMIP_MESSAGE_MAX_BYTES),
            continues: after_error == Some(CONTINUE),
            undoes: after_error == Some(UNDO) && count > 1,
        })
    }
}

/// The result of an operation. `request` is its batch item, unless the whole message is refused.
pub(crate) fn batch_item(version: Version, request: Option<&Item>, result: Result<Vec<Item>>) -> Item {
    let repeated = [Tag::OPERATION, Tag::UNIQUE_BATCH_ITEM_ID].map(|tag| request?.get(tag).cloned());
    let outcome = match result {
        Ok(payload) => vec![Tag::RESULT_STATUS.enumeration(0), Tag::RESPONSE_PAYLOAD.structure(payload)],
        Err(failure) => {
            let reason = failure.reason_in(version);
            vec![
                Tag::RESULT_STATUS.enumeration(1),
                Tag::RESULT_REASON.enumeration(reason as u32),
                Tag::RESULT_MESSAGE.text(&failure.message),
            ]
        }
    };
    Tag::BATCH_ITEM.structure(repeated.into_iter().flatten().chain(outcome))
}

pub(crate) fn response(version: Version, now: i64, items: Vec<Item>) -> Item {
    let count = Tag::BATCH_COUNT.integer(items.len().try_into().expect("a batch is short"));
    let header =
        Tag::RESPONSE_HEADER.structure([version.item(), Tag::TIME_STAMP.with(Value::DateTime(now)), count]);
    Tag::RESPONSE_MESSAGE.structure([header].into_iter().chain(items))
}
