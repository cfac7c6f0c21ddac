//! Wraps keys for Get, and unwraps them for Register. Tokens do both, by the rules of C_WrapKey and C_UnwrapKey.
//!
//! With TTLV Encoding, what is wrapped is a structure around the key, which no token can write or read. So the port does
//! that, and hands the structure over as the value of a session key. This is only possible for a readable key.

use crate::failure::{Failure, Reason, Result, unsupported};
use crate::object::{Object, identifier, key_block};
use crate::operation::Call;
use crate::ttlv::{self, Item};
use crate::{Tag, mechanism};
use cryptoki_sys::CKK_GENERIC_SECRET;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Mechanism, ObjectClass,
};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, CreateMethod, CreatedObject, KeyRef, Persistence, SlotRequest};

/// Stored beside Key Wrapping Data: the group in which its identifier means the wrapping key. KMIP leaves this tag to vendors.
const WRAPPING_GROUP: Tag = Tag(0x54_0001);

/// What a Key Wrapping Specification or Key Wrapping Data says.
pub(crate) struct Wrapping {
    key: Object,
    pub mechanism: Mechanism,
    /// True for TTLV Encoding, which is the default.
    pub is_encoded: bool,
}

impl Wrapping {
    /// The call that unwraps the Key Value of a Key Block.
    pub fn unwrap_method(&self, block: &Item, template: Attributes) -> Result<CreateMethod> {
        let value = block.require(Tag::KEY_VALUE)?;
        // PyKMIP keeps the structure, and wraps the Key Material in it.
        let material = match value.fields() {
            [material @ Item { tag: Tag::KEY_MATERIAL, .. }] => material,
            _ => value,
        };
        let (wrapped, max) = (material.bytes()?.to_vec(), limits::WRAPPED_KEY_MAX_BYTES);
        if wrapped.len() > max {
            return Err(Reason::InvalidField.because(format!("a wrapped Key Value has at most {max} bytes")));
        }
        let unwrapping = KeyRef::Object(self.key.row.object);
        Ok(CreateMethod::Unwrap { mechanism: self.mechanism.clone(), unwrapping, wrapped, template })
    }
}

/// True if two values of CKA_KEYRAFT_KMIP_ATTRIBUTES have the same Key Wrapping Data. A client that could change it would
/// choose the key with which Get wraps for the owner.
pub fn keeps_wrapping(old: &[u8], new: &[u8]) -> bool {
    let data = |stored| {
        let mut items = ttlv::decode(stored).unwrap_or_default();
        items.retain(|item| [Tag::KEY_WRAPPING_DATA, WRAPPING_GROUP].contains(&item.tag));
        items
    };
    data(old) == data(new)
}

pub(crate) fn key_template(class: ObjectClass, key_type: u64) -> Attributes {
    [(A::CLASS, V::Number(class.number())), (A::KEY_TYPE, V::Number(key_type))].into()
}

fn readable_secret() -> Attributes {
    let mut template = key_template(ObjectClass::SecretKey, CKK_GENERIC_SECRET);
    template.extend([(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))]);
    template
}

pub(crate) fn needs_no_encoding() -> Failure {
    Reason::EncodingOptionError.because(
        "TTLV Encoding would take a sensitive key out of the token: use the Encoding Option No Encoding",
    )
}

impl Call<'_> {
    /// A client may name either key of a pair. `half` is the one that is needed.
    pub async fn read_wrapping(&self, specification: &Item, half: ObjectClass) -> Result<Wrapping> {
        const ENCRYPT: u32 = 1;
        const NO_ENCODING: u32 = 1;
        const TTLV_ENCODING: u32 = 2;
        specification.allow_only(&[
            Tag::WRAPPING_METHOD,
            Tag::ENCRYPTION_KEY_INFORMATION,
            Tag::ENCODING_OPTION,
        ])?;
        if specification.require(Tag::WRAPPING_METHOD)?.enumeration()? != ENCRYPT {
            return Err(unsupported("a Wrapping Method other than Encrypt"));
        }
        let is_encoded = match specification.optional(Tag::ENCODING_OPTION, Item::enumeration)? {
            None | Some(TTLV_ENCODING) => true,
            Some(NO_ENCODING) => false,
            Some(other) => {
                let text = format!("{} is not supported", Tag::ENCODING_OPTION.name_of(other));
                return Err(Reason::EncodingOptionError.because(text));
            }
        };
        let information = specification.require(Tag::ENCRYPTION_KEY_INFORMATION)?;
        let mut key = self.read_wrapping_key(information.require(Tag::UNIQUE_IDENTIFIER)?).await?;
        let tag = Tag::CRYPTOGRAPHIC_PARAMETERS;
        let parameters = match (information.get(tag), key.stored.get(tag)) {
            (None, Some(of_key)) => of_key,
            _ => information.require(tag)?,
        };
        let mechanism = mechanism::for_wrapping(parameters)?;
        if key.algorithm()?.is_pair() && key.row.class != half {
            let missing =
                format!("the partition lacks the other key of the pair of wrapping key {}", key.row.object);
            let other =
                self.other_half(&key).await?.ok_or(Reason::WrappingObjectNotFound.because(missing))?;
            key = self.read(other).await?;
        }
        Ok(Wrapping { key, mechanism, is_encoded })
    }

    async fn read_wrapping_key(&self, id: &Item) -> Result<Object> {
        let of_wrapping = |failure: Failure| match failure.reason {
            Reason::ObjectNotFound => Failure { reason: Reason::WrappingObjectNotFound, ..failure },
            _ => failure,
        };
        self.read(identifier(id).map_err(of_wrapping)?).await.map_err(of_wrapping)
    }

    pub async fn wrapping_group(&self) -> Result<Item> {
        let info = self.objects.call(SlotRequest::Info).await?.info().map_err(ApiError::from)?;
        Ok(WRAPPING_GROUP.bytes(&info.group.0))
    }

    pub async fn wrap_as_registered(
        &self,
        object: &Object,
        format: Option<u32>,
        data: &Item,
    ) -> Result<Item> {
        let group = self.wrapping_group().await?;
        let result = if object.stored.fields().contains(&group) {
            self.wrap(object, format, data).await
        } else {
            Err(Reason::WrappingObjectNotFound.because("its wrapping key is in another group"))
        };
        result.map_err(|mut failure| {
            failure.message = format!(
                "object {} cannot be wrapped as it was registered: {}. A Key Wrapping Specification can name another key",
                object.row.object, failure.message
            );
            failure
        })
    }

    /// The object for the response to Get.
    pub async fn wrap(&self, object: &Object, format: Option<u32>, specification: &Item) -> Result<Item> {
        let Wrapping { key: by, mechanism, is_encoded } =
            self.read_wrapping(specification, ObjectClass::PublicKey).await?;
        let (format, key) = if is_encoded {
            // The slot would apply these rules to the session key, and not to the object.
            let has_template = matches!(by.row.attributes.get(&A::WRAP_TEMPLATE), Some(V::Template(demands)) if !demands.is_empty());
            if has_template || object.flag(A::WRAP_WITH_TRUSTED) {
                return Err(Reason::EncodingOptionError
                    .because("one of the keys restricts wrapping, which is only checked with No Encoding"));
            }
            let format = format.unwrap_or(key_block::format_of(object));
            (format, self.encode_key_value(object, format).await?)
        } else {
            (key_block::wrapped_format(object.row.class, format)?, KeyRef::Object(object.row.object))
        };
        let request = SlotRequest::Wrap { mechanism, wrapping: KeyRef::Object(by.row.object), key };
        let wrapped = self.objects.call(request).await?.output().map_err(ApiError::from)?;
        self.charge_usage(&by, wrapped.0.len()).await?;
        Ok(key_block::write_wrapped(object, format, &wrapped.0, specification))
    }

    /// A session key whose value is the object's Key Value in TTLV.
    async fn encode_key_value(&self, object: &Object, format: u32) -> Result<KeyRef> {
        if object.flag(A::SENSITIVE) && object.flag(A::EXTRACTABLE) {
            return Err(needs_no_encoding());
        }
        let clear = self.value_in_clear(object, Some(format)).await?;
        let block =
            clear.get(Tag::KEY_BLOCK).ok_or_else(|| unsupported(format!("wrapping this {}", clear.tag)))?;
        let encoded = ttlv::encode(std::slice::from_ref(block.require(Tag::KEY_VALUE)?));
        if encoded.len() > limits::SECRET_MAX_BYTES {
            let text =
                format!("a Key Value with TTLV Encoding has at most {} bytes", limits::SECRET_MAX_BYTES);
            return Err(Reason::EncodingOptionError.because(text));
        }
        let mut template = readable_secret();
        template.insert(A::VALUE, V::Bytes(encoded.to_vec()));
        Ok(self.create_session_key(CreateMethod::Create { template }).await?.0)
    }

    /// A client may have forgotten to name No Encoding. If the length shows that, its key never leaves the token.
    async fn check_encoded_length(&self, block: &Item, wrapping: &Wrapping, key_bits: usize) -> Result<()> {
        let sensitive = key_template(ObjectClass::SecretKey, CKK_GENERIC_SECRET);
        let (_, record) = self.create_session_key(wrapping.unwrap_method(block, sensitive)?).await?;
        let bytes = record.algorithm.and_then(|key| key.secret_bytes()).map_or(0, usize::from);
        if bytes.is_multiple_of(8) && bytes >= key_bits / 8 + 2 * ttlv::HEADER_BYTES {
            return Ok(());
        }
        Err(Reason::EncodingOptionError.because("the length of the Key Value does not fit TTLV: if it is only the key, name the Encoding Option No Encoding"))
    }

    /// The object of a Register with TTLV Encoding, with its Key Value in clear.
    pub async fn decode_key_value(
        &self,
        value: &Item,
        attributes: &Item,
        wrapping: &Wrapping,
    ) -> Result<Item> {
        let block = value.require(Tag::KEY_BLOCK)?;
        let key_bits = match (value.tag, attributes.get(Tag::CRYPTOGRAPHIC_LENGTH)) {
            (Tag::SYMMETRIC_KEY, Some(length)) => length.count()?,
            (Tag::SYMMETRIC_KEY, None) => block.require(Tag::CRYPTOGRAPHIC_LENGTH)?.count()?,
            _ => 0,
        };
        self.check_encoded_length(block, wrapping, key_bits).await?;
        let (_, record) = self.create_session_key(wrapping.unwrap_method(block, readable_secret())?).await?;
        // The decoder's error could name bytes of the key.
        let decoded = ttlv::decode(record.bytes(A::VALUE)).unwrap_or_default();
        let [key_value @ Item { tag: Tag::KEY_VALUE, .. }] = &decoded[..] else {
            return Err(Reason::EncodingOptionError
                .because("the unwrapped Key Value is not TTLV: if it is only the key, name the Encoding Option No Encoding"));
        };
        let with = |parent: &Item, new: &Item| {
            parent.tag.structure(
                parent.fields().iter().map(|old| if old.tag == new.tag { new } else { old }).cloned(),
            )
        };
        Ok(with(value, &with(block, key_value)))
    }

    pub async fn create_session_key(&self, by: CreateMethod) -> Result<(KeyRef, AttributeRecord)> {
        let request =
            |change| Ok(SlotRequest::Create { change, keep: Persistence::Session, by: Box::new(by.clone()) });
        match self.objects.change(request).await?.created().map_err(ApiError::from)?.pop() {
            Some(CreatedObject { key, record: Some(record), .. }) => Ok((key, record)),
            _ => Err(ApiError::unexpected_answer().into()),
        }
    }
}
