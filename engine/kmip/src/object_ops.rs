//! The operations that create, find, read, change and destroy objects.

use crate::attributes::{self, COMMON, OF_OBJECT, OF_PRIVATE_KEY, OF_PUBLIC_KEY, read_list};
use crate::failure::{Reason, Result, unsupported};
use crate::key_block;
use crate::message::Version;
use crate::object::{
    Edit, Object, identifier, identifier_item, label, relies_on_defaults, with_owner_and_defaults,
};
use crate::object_type::{self, OBJECT_TYPES, object_type};
use crate::operation::Call;
use crate::ttlv::Item;
use crate::{Tag, algorithm, mechanism};
use cryptoki_sys::{CKR_ATTRIBUTE_READ_ONLY, CKR_ATTRIBUTE_TYPE_INVALID};
use keyraft_client::objects::{Found, NewObject};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, FeatureLevel, KeyState, ObjectClass,
};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};

/// GetAttributes returns these only on request, because PyKMIP cannot decode a response that contains them.
const ON_REQUEST: [Tag; 5] =
    [Tag::LINK, Tag::REVOCATION_REASON, Tag::EXTRACTABLE, Tag::ALWAYS_SENSITIVE, Tag::NEVER_EXTRACTABLE];

impl Call<'_> {
    pub async fn create(&mut self) -> Result<Vec<Item>> {
        self.payload.allow_only(&[&[Tag::OBJECT_TYPE], &OF_OBJECT[..]].concat())?;
        let class = object_type::class(self.payload.require(Tag::OBJECT_TYPE)?)?;
        let attributes = Tag::ATTRIBUTES.structure(read_list(self.payload, OF_OBJECT)?);
        let algorithm = algorithm::requested(&attributes)?;
        if class != ObjectClass::SecretKey || algorithm.is_pair() {
            return Err(
                Reason::InvalidField.because("Create makes symmetric keys: use CreateKeyPair or Register")
            );
        }
        let edit = Edit::new_object(class, Some(algorithm), attributes.fields(), self.now)?;
        Ok(vec![
            object_type(class),
            self.create_one(&NewObject::Generated(algorithm), &edit.finish()?).await?,
        ])
    }

    pub async fn create_key_pair(&mut self) -> Result<Vec<Item>> {
        self.payload.allow_only(&[COMMON, OF_PRIVATE_KEY, OF_PUBLIC_KEY].concat())?;
        let common = read_list(self.payload, COMMON)?;
        let with_common = |tags| -> Result<Item> {
            let own = Tag::ATTRIBUTES.structure(read_list(self.payload, tags)?);
            let names: Vec<String> = own.fields().iter().map(attributes::name).collect();
            let inherited = common.iter().filter(|attribute| !names.contains(&attributes::name(attribute)));
            Ok(Tag::ATTRIBUTES.structure(own.fields().iter().chain(inherited).cloned()))
        };
        let (private, public) = (with_common(OF_PRIVATE_KEY)?, with_common(OF_PUBLIC_KEY)?);
        let algorithm = algorithm::requested(&private)?;
        if !algorithm.is_pair() {
            return Err(
                Reason::InvalidField.because(format!("keys of type {algorithm} are no pairs: use Create"))
            );
        }
        let template =
            |class, list: &Item| Edit::new_object(class, Some(algorithm), list.fields(), self.now)?.finish();
        let private = template(ObjectClass::PrivateKey, &private)?;
        let public = template(ObjectClass::PublicKey, &public)?;
        let ids = self.objects.create_exactly(&NewObject::Generated(algorithm), &private, &public).await?;
        *self.placeholder = ids.first().copied();
        let tags = [Tag::PRIVATE_KEY_UNIQUE_IDENTIFIER, Tag::PUBLIC_KEY_UNIQUE_IDENTIFIER];
        Ok(tags.into_iter().zip(ids).map(|(tag, id)| identifier_item(tag, id)).collect())
    }

    pub async fn register(&mut self) -> Result<Vec<Item>> {
        let class = object_type::class(self.payload.require(Tag::OBJECT_TYPE)?)?;
        self.payload.allow_only(
            &[&[Tag::OBJECT_TYPE], &OF_OBJECT[..], &OBJECT_TYPES.map(|(.., tag)| tag)].concat(),
        )?;
        let value = key_block::registered(self.payload, class)?;
        let mut attributes = read_list(self.payload, OF_OBJECT)?;
        let in_block = value.get(Tag::KEY_BLOCK).and_then(|block| block.get(Tag::CRYPTOGRAPHIC_ALGORITHM));
        if let Some(algorithm) =
            in_block.filter(|item| class != ObjectClass::Data && !attributes.contains(item))
        {
            attributes.push(algorithm.clone());
        }
        let attributes = Tag::ATTRIBUTES.structure(attributes);
        let number = attributes.optional(Tag::CRYPTOGRAPHIC_ALGORITHM, Item::enumeration)?;
        let object = key_block::read(class, value, number)?;
        let mut edit = Edit::new_object(class, object.algorithm(), attributes.fields(), self.now)?;
        if let Some(data_type) = value.optional(Tag::SECRET_DATA_TYPE, Item::enumeration)? {
            edit.store(&Tag::SECRET_DATA_TYPE.enumeration(data_type));
        }
        let requested = edit.finish()?;
        if class.is_resident() {
            return Ok(vec![self.register_key(&object, &requested).await?]);
        }
        Ok(vec![self.create_one(&object, &requested).await?])
    }

    /// Registers a secret or private key. The primary decides whether keys can have an owner yet, because this member
    /// may not know the group's latest feature level.
    async fn register_key(&mut self, key: &NewObject, requested: &Attributes) -> Result<Item> {
        match self.create_one(key, &with_owner_and_defaults(requested)).await {
            Err(error) if error.ckr() == CKR_ATTRIBUTE_TYPE_INVALID => {}
            created => return Ok(created?),
        }
        if relies_on_defaults(requested) {
            return Err(Reason::FeatureNotSupported.because(format!(
                "the key was not registered: only a group at feature level {} can return it to this client and \
                 no other. Upgrade all members, or send both Sensitive and Extractable",
                FeatureLevel::THIRD
            )));
        }
        Ok(self.create_one(key, requested).await?)
    }

    /// Returns the Unique Identifier.
    async fn create_one(
        &mut self,
        object: &NewObject,
        template: &Attributes,
    ) -> std::result::Result<Item, ApiError> {
        let ids = self.objects.create_exactly(object, template, &Attributes::new()).await?;
        let id = *ids
            .first()
            .ok_or_else(|| ApiError::new(FailureKind::Internal, "the group has created nothing"))?;
        *self.placeholder = Some(id);
        Ok(identifier_item(Tag::UNIQUE_IDENTIFIER, id))
    }

    /// The slot's index finds objects by name and type. They are read to compare further attributes.
    pub async fn locate(&mut self) -> Result<Vec<Item>> {
        const ONLINE: i32 = 1;
        let payload = self.payload;
        let fields = [
            Tag::MAXIMUM_ITEMS,
            Tag::OFFSET_ITEMS,
            Tag::STORAGE_STATUS_MASK,
            Tag::ATTRIBUTE,
            Tag::ATTRIBUTES,
        ];
        payload.allow_only(&fields)?;
        if payload.optional(Tag::STORAGE_STATUS_MASK, Item::integer)?.is_some_and(|mask| mask & ONLINE == 0) {
            return Ok(Vec::new());
        }
        let offset = payload.optional(Tag::OFFSET_ITEMS, Item::count)?.unwrap_or(0);
        let end =
            offset.saturating_add(payload.optional(Tag::MAXIMUM_ITEMS, Item::count)?.unwrap_or(usize::MAX));
        let (template, others) = search(payload)?;
        let Found { objects: candidates, more, is_confirmed } = self.objects.search(&template, None).await?;
        if more {
            let text =
                format!("Locate compares at most {} objects: add a Name or Object Type", limits::FOUND_MAX);
            return Err(Reason::ResponseTooLarge.because(text));
        }
        let mut found = Vec::new();
        // KMIP returns the newest first.
        for id in candidates.into_iter().rev() {
            if found.len() == end {
                break;
            }
            if !others.is_empty() {
                let object = match self.objects.read(id).await {
                    Err(error) if error.is_not_found() => continue,
                    row => Object::new(row?),
                };
                if !object.matches(&others) {
                    continue;
                }
            }
            found.push(id);
        }
        let found = found.get(offset..).unwrap_or_default();
        // Clients take the result as complete, and ask no other server.
        if !is_confirmed && (found.is_empty() || !template.contains_key(&A::LABEL)) {
            let text = "no quorum of members is reachable, and this member may not know the newest objects";
            return Err(ApiError::new(FailureKind::NoQuorum, text).into());
        }
        *self.placeholder = found.first().copied().filter(|_| found.len() == 1);
        Ok(found.iter().map(|id| identifier_item(Tag::UNIQUE_IDENTIFIER, *id)).collect())
    }

    pub async fn get(&self) -> Result<Vec<Item>> {
        let id = self.object_id(&[Tag::KEY_FORMAT_TYPE, Tag::KEY_WRAPPING_SPECIFICATION])?;
        let format = self.payload.optional(Tag::KEY_FORMAT_TYPE, Item::enumeration)?;
        let specification = self.payload.get(Tag::KEY_WRAPPING_SPECIFICATION);
        let row =
            if specification.is_some() { self.objects.read(id).await } else { self.objects.fetch(id).await };
        let object = Object::new(row?);
        let value = match specification {
            None => key_block::write(&object, format)?,
            Some(specification) => {
                key_block::check_wrapped_format(object.row.class, format)?;
                let mechanism = mechanism::for_wrapping(specification)?;
                let wrapping = specification.require(Tag::ENCRYPTION_KEY_INFORMATION)?;
                let wrapping = identifier(wrapping.require(Tag::UNIQUE_IDENTIFIER)?)?;
                let wrapped = self.objects.wrap(object.row.object, wrapping, mechanism).await?;
                key_block::write_wrapped(&object, &wrapped.0, specification)
            }
        };
        Ok(vec![object_type(object.row.class), object.identifier(), value])
    }

    pub async fn get_attributes(&self) -> Result<Vec<Item>> {
        let object = self.object(&[Tag::ATTRIBUTE_NAME, Tag::ATTRIBUTE_REFERENCE]).await?;
        let names = attributes::requested_names(self.payload)?;
        let mut all = object.attributes(self.version);
        if names.contains(&Tag::LINK.to_string()) && object.stored.get(Tag::LINK).is_none() {
            all.extend(self.link_within_pair(&object).await?);
        }
        all.retain(|item| {
            if names.is_empty() {
                !ON_REQUEST.contains(&item.tag)
            } else {
                names.contains(&attributes::name(item))
            }
        });
        Ok([object.identifier()].into_iter().chain(attributes::write_list(self.version, all)).collect())
    }

    /// The keys of a pair have the same CKA_PUBLIC_KEY_INFO, wherever they were created.
    async fn link_within_pair(&self, key: &Object) -> Result<Option<Item>> {
        const PUBLIC_KEY_LINK: u32 = 0x102;
        const PRIVATE_KEY_LINK: u32 = 0x103;
        let (other, link_type, public) = match (key.row.class, key.row.bytes(A::PUBLIC_KEY_INFO)) {
            (ObjectClass::PrivateKey, Some(public)) => (ObjectClass::PublicKey, PUBLIC_KEY_LINK, public),
            (ObjectClass::PublicKey, Some(public)) => (ObjectClass::PrivateKey, PRIVATE_KEY_LINK, public),
            _ => return Ok(None),
        };
        let template = Attributes::from([
            (A::CLASS, V::Number(other.number())),
            (A::PUBLIC_KEY_INFO, V::Bytes(public.to_vec())),
        ]);
        let (found, _) = self.objects.find(&template, None).await?;
        Ok(found.first().map(|id| {
            let target = identifier_item(Tag::LINKED_OBJECT_IDENTIFIER, *id);
            Tag::LINK.structure([Tag::LINK_TYPE.enumeration(link_type), target])
        }))
    }

    pub async fn add_attribute(&self) -> Result<Vec<Item>> {
        let is_old = self.version < Version::V2_0;
        let field = self.payload.require(if is_old { Tag::ATTRIBUTE } else { Tag::NEW_ATTRIBUTE })?;
        let attribute = match field.fields() {
            _ if is_old => attributes::read_named(field)?,
            [attribute] => attribute.clone(),
            _ => return Err(Reason::InvalidField.because("New Attribute must contain one attribute")),
        };
        let before = self.change(&[field.tag], &|edit| edit.add(&attribute)).await?;
        let mut payload = vec![before.identifier()];
        if is_old {
            // KMIP 1 returns the attribute with its index, which follows from those before it.
            let all = before.attributes(self.version).into_iter().chain([attribute]).collect();
            payload.extend(attributes::write_list(self.version, all).pop());
        }
        Ok(payload)
    }

    pub async fn activate(&self) -> Result<Vec<Item>> {
        Ok(vec![self.change(&[], &|edit| edit.activate(self.now)).await?.identifier()])
    }

    pub async fn revoke(&self) -> Result<Vec<Item>> {
        let fields = [Tag::REVOCATION_REASON, Tag::COMPROMISE_OCCURRENCE_DATE];
        let failure = match self.change(&fields, &|edit| edit.revoke(self.payload)).await {
            Ok(object) => return Ok(vec![object.identifier()]),
            Err(failure) if failure.is_transient => return Err(failure),
            Err(failure) => failure,
        };
        // The reason and the date may not fit, for example because of a quota. That must not keep the key active.
        let object = self.object(&fields).await?;
        let mut edit = object.edit(self.now);
        edit.revoke(self.payload)?;
        self.objects.set_attributes(object.row.object, &edit.state_only()).await.map_err(|_| failure)?;
        Ok(vec![object.identifier()])
    }

    /// Reads, edits and writes the object, and starts again if another change came first. Returns the object as it was
    /// before.
    async fn change(
        &self,
        fields: &[Tag],
        apply: &(impl Fn(&mut Edit) -> Result<()> + Sync),
    ) -> Result<Object> {
        let mut tries = 1;
        loop {
            let object = self.object(fields).await?;
            let mut edit = object.edit(self.now);
            apply(&mut edit)?;
            match self.objects.set_attributes(object.row.object, &edit.finish()?).await {
                Ok(()) => return Ok(object),
                Err(error) if error.ckr() == CKR_ATTRIBUTE_READ_ONLY && tries < limits::SUPERSEDED_TRIES => {
                    tries += 1;
                    // Unlike a read, a search waits until this member has applied the change that came first.
                    let unique = object.row.bytes(A::UNIQUE_ID).unwrap_or_default().to_vec();
                    self.objects.find(&[(A::UNIQUE_ID, V::Bytes(unique))].into(), None).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub async fn destroy(&self) -> Result<Vec<Item>> {
        let object = self.object(&[]).await?;
        if object.state() == KeyState::Active {
            let text = format!("object {} is active: revoke it first", object.row.object);
            return Err(Reason::PermissionDenied.because(text));
        }
        self.objects.delete(object.row.object).await?;
        Ok(vec![object.identifier()])
    }
}

/// Splits the attributes of Locate into a template for the slot, and the others.
fn search(payload: &Item) -> Result<(Attributes, Vec<Item>)> {
    let mut wanted = payload.all(Tag::ATTRIBUTE).map(attributes::read_named).collect::<Result<Vec<_>>>()?;
    wanted.extend(read_list(payload, OF_OBJECT)?);
    if wanted.len() > limits::ATTRIBUTES_MAX {
        return Err(unsupported(format!("a search for more than {} attributes", limits::ATTRIBUTES_MAX)));
    }
    let (mut template, mut others) = (Attributes::new(), Vec::new());
    for attribute in wanted {
        match attribute.tag {
            Tag::NAME if !template.contains_key(&A::LABEL) => {
                template.insert(A::LABEL, label(&attribute)?);
            }
            Tag::OBJECT_TYPE if !template.contains_key(&A::CLASS) => {
                template.insert(A::CLASS, V::Number(object_type::class(&attribute)?.number()));
            }
            _ => others.push(attribute),
        }
    }
    Ok((template, others))
}
