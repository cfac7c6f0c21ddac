//! Register, of objects in clear and of wrapped keys.

use super::create_ops::{FIELDS, overriding};
use super::wrapping::{Wrapping, key_template, needs_no_encoding};
use crate::Tag;
use crate::attributes::template::{new_object, with_owner_and_defaults};
use crate::attributes::{self, OF_OBJECT, read_list};
use crate::failure::{Reason, Result, name_in_use};
use crate::object::key_block::OPAQUE;
use crate::object::{self, algorithm, key_block};
use crate::operation::Call;
use crate::slot::Settings;
use crate::ttlv::Item;
use cryptoki_sys::{CKK_GENERIC_SECRET, CKM_RSA_PKCS};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, ObjectClass, ObjectId,
};
use keyraft_protocol::{ApiError, CreatedObject, KeyRef, Persistence, SlotRequest};

fn check_readable(attributes: &Item) -> Result<()> {
    let protections = [Tag::SENSITIVE.boolean(true), Tag::EXTRACTABLE.boolean(false)];
    if attributes.fields().iter().any(|item| protections.contains(item)) {
        Err(needs_no_encoding())
    } else {
        Ok(())
    }
}

impl Call<'_> {
    pub async fn register(&mut self) -> Result<Vec<Item>> {
        let (class, tag) = object::read_type(self.payload.require(Tag::OBJECT_TYPE)?)?;
        let value = self.payload.require(tag)?;
        self.payload.allow_only(&[&[Tag::OBJECT_TYPE, tag], &FIELDS[..]].concat())?;
        let id = match value.get(Tag::KEY_BLOCK).and_then(|block| block.get(Tag::KEY_WRAPPING_DATA)) {
            Some(data) => Box::pin(self.register_wrapped(class, value, data)).await?,
            None => self.register_clear(class, value).await?,
        };
        Ok(vec![self.created(id)])
    }

    async fn register_clear(&self, class: ObjectClass, value: &Item) -> Result<ObjectId> {
        let (attributes, number) = self.registered_attributes(class, value)?;
        let object = key_block::read(class, value, number)?;
        let settings = self.settings().await?;
        let template =
            self.registered_template(class, object.algorithm(), value, &attributes, settings).await?;
        self.create_one(&object, &template, settings, None).await
    }

    async fn register_wrapped(&self, class: ObjectClass, value: &Item, data: &Item) -> Result<ObjectId> {
        let settings = self.settings().await?;
        let wrapping = self.read_wrapping(data, ObjectClass::PrivateKey).await?;
        let (attributes, number) = self.registered_attributes(class, value)?;
        if wrapping.is_encoded {
            check_readable(&attributes)?;
            let value = self.decode_key_value(value, &attributes, &wrapping).await?;
            // The Key Value can have further attributes.
            check_readable(&self.registered_attributes(class, &value)?.0)?;
            return self.register_clear(class, &value).await;
        }
        if !class.is_resident() {
            return Err(
                Reason::EncodingOptionError.because(format!("wrapped {} needs TTLV Encoding", value.tag))
            );
        }
        let block = value.require(Tag::KEY_BLOCK)?;
        // Otherwise Get, Register and Get would return a sensitive key in clear.
        if attributes.fields().contains(&Tag::SENSITIVE.boolean(false)) {
            return Err(Reason::PermissionDenied.because("a key that is wrapped with No Encoding stays sensitive: leave out Sensitive = false, or register it in clear"));
        }
        let mut attributes =
            overriding(attributes.fields().to_vec(), &[Tag::SENSITIVE.boolean(true)]).fields().to_vec();
        attributes.extend(block.get(Tag::CRYPTOGRAPHIC_LENGTH).cloned());
        let attributes = Tag::ATTRIBUTES.structure(attributes);
        let key = self.wrapped_key_type(class, block, number, &attributes, &wrapping).await?;
        let mut template = self.registered_template(class, Some(key), value, &attributes, settings).await?;
        template.extend(key_template(class, key.key_type()));
        template.insert(A::TOKEN, V::Bool(true));
        if key.is_pair() {
            let id = getrandom::u64().map_err(|error| Reason::GeneralFailure.because(error))?;
            template.insert(A::ID, V::Bytes(id.to_be_bytes().to_vec()));
            // Otherwise the default would let a key sign whose Cryptographic Usage Mask forbids that.
            template.insert(A::SIGN_RECOVER, V::Bool(false));
        }
        let by = Box::new(wrapping.unwrap_method(block, template)?);
        let request =
            |change| Ok(SlotRequest::Create { change, keep: Persistence::Replicated, by: by.clone() });
        match self.objects.change(request).await?.created().map_err(ApiError::from)?[..] {
            [CreatedObject { key: KeyRef::Object(id), .. }] => Ok(id),
            [] => Err(name_in_use()),
            _ => Err(ApiError::unexpected_answer().into()),
        }
    }

    /// Only a token sees the size of a wrapped key. It first unwraps it as a sensitive session key, so that a request that
    /// contradicts the key is refused before anything is stored.
    async fn wrapped_key_type(
        &self,
        class: ObjectClass,
        block: &Item,
        number: Option<u32>,
        attributes: &Item,
        wrapping: &Wrapping,
    ) -> Result<KeyAlgorithm> {
        block.allow_only(&key_block::FIELDS)?;
        key_block::wrapped_format(class, Some(block.require(Tag::KEY_FORMAT_TYPE)?.enumeration()?))?;
        let lacks = |tag: Tag| Reason::MissingData.because(format!("the wrapped key lacks {tag}"));
        let key_type = algorithm::key_type(number.ok_or_else(|| lacks(Tag::CRYPTOGRAPHIC_ALGORITHM))?)?;
        // Some tokens answer wrong padding with random bytes, which only their length tells from an HMAC key.
        if (wrapping.mechanism.number, key_type) == (CKM_RSA_PKCS, CKK_GENERIC_SECRET) {
            attributes.get(Tag::CRYPTOGRAPHIC_LENGTH).ok_or_else(|| lacks(Tag::CRYPTOGRAPHIC_LENGTH))?;
        }
        let (_, record) =
            self.create_session_key(wrapping.unwrap_method(block, key_template(class, key_type))?).await?;
        Ok(record.algorithm.ok_or_else(ApiError::unexpected_answer)?)
    }

    /// The attributes in all places of the request, and the key's Cryptographic Algorithm.
    fn registered_attributes(&self, class: ObjectClass, value: &Item) -> Result<(Item, Option<u32>)> {
        let in_block = |tag| value.get(Tag::KEY_BLOCK)?.get(tag);
        let mut attributes = read_list(self.payload, OF_OBJECT)?;
        if let Some(key_value) = in_block(Tag::KEY_VALUE) {
            let inner: Vec<_> = attributes::read_all(key_value)?
                .into_iter()
                .filter(|item| !attributes.contains(item))
                .collect();
            attributes.extend(inner);
        }
        // Only the client knows the length of an opaque key.
        let is_opaque = class != ObjectClass::Data
            && in_block(Tag::KEY_FORMAT_TYPE) == Some(&Tag::KEY_FORMAT_TYPE.enumeration(OPAQUE));
        attributes.retain(|item| {
            item.tag != Tag::KEY_FORMAT_TYPE && !(is_opaque && item.tag == Tag::CRYPTOGRAPHIC_LENGTH)
        });
        let of_key = in_block(Tag::CRYPTOGRAPHIC_ALGORITHM).filter(|_| class != ObjectClass::Data);
        let attributes = overriding(attributes, of_key.cloned().as_slice());
        let number =
            of_key.or(attributes.get(Tag::CRYPTOGRAPHIC_ALGORITHM)).map(Item::enumeration).transpose()?;
        Ok((attributes, number))
    }

    async fn registered_template(
        &self,
        class: ObjectClass,
        key: Option<KeyAlgorithm>,
        value: &Item,
        attributes: &Item,
        settings: Settings,
    ) -> Result<Attributes> {
        let in_block = |tag| value.get(Tag::KEY_BLOCK)?.get(tag);
        let mut edit = new_object(class, key, attributes.fields(), settings, self.now)?;
        let mut kind = value.get(Tag::SECRET_DATA_TYPE);
        if value.tag == Tag::OPAQUE_OBJECT {
            kind = Some(value.require(Tag::OPAQUE_DATA_TYPE)?);
        }
        for item in kind.into_iter().chain(in_block(Tag::KEY_FORMAT_TYPE).filter(|_| settings.is_readable()))
        {
            edit.store(item.tag.enumeration(item.enumeration()?));
        }
        // Get wraps the key anew. The wrapped key itself is not stored, because other clients could read and unwrap it.
        if let Some(data) = in_block(Tag::KEY_WRAPPING_DATA) {
            edit.store(data.clone());
            edit.store(self.wrapping_group().await?);
        }
        let template = edit.finish()?;
        Ok(if class.is_resident() { with_owner_and_defaults(&template) } else { template })
    }
}
