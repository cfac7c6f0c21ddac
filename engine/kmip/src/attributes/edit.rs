//! Decides which changes of attributes KMIP permits, and collects the PKCS#11 attributes that make them.

use super::of_object::DEFAULT_POLICY;
use super::table::DATE_TAGS;
use super::table::{self, Access};
use super::usage;
use crate::Tag;
use crate::attributes::{self, GAP, Instance};
use crate::failure::{Failure, Reason, Result, unsupported};
use crate::object::{Object, label};
use crate::slot::Settings;
use crate::ttlv::{self, Item};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyState};
use keyraft_core::limits;

/// The attributes of a new object, or a change of them.
pub(crate) struct Edit {
    now: i64,
    settings: Settings,
    state: KeyState,
    /// The state without the effect of dates. A member whose clock is ahead must not make that permanent.
    stored_state: KeyState,
    /// What the object had before, and its CKA_KEYRAFT_KMIP_ATTRIBUTES. None for a new one.
    before: Option<(Vec<Item>, Vec<u8>)>,
    stored: Vec<Item>,
    pub changed: Attributes,
}

fn read_only(tag: Tag, change: &str) -> Failure {
    Reason::AttributeReadOnly.because(format!("a client cannot {change} the {tag} of an object"))
}

impl Edit {
    pub fn new_object(settings: Settings, now: i64) -> Self {
        // With a Last Change Date, a later change needs no room in a quota.
        let stored = vec![Tag::INITIAL_DATE.date(now), Tag::LAST_CHANGE_DATE.date(now)];
        Self {
            now,
            settings,
            state: KeyState::PreActive,
            stored_state: KeyState::PreActive,
            before: None,
            stored,
            changed: Attributes::new(),
        }
    }

    pub fn of(object: &Object, settings: Settings, now: i64) -> Self {
        let before = Some((object.attributes(now), object.stored_bytes().to_vec()));
        let stored = object.stored.fields().to_vec();
        Self {
            now,
            settings,
            state: object.state(now),
            stored_state: KeyState::of(&object.row.attributes),
            before,
            stored,
            changed: Attributes::new(),
        }
    }

    /// The instances that an attribute had before, by their index.
    fn instances(&self, name: &str) -> Vec<Item> {
        let all = self.before.iter().flat_map(|(attributes, _)| attributes);
        all.filter(|item| attributes::name(item) == name).cloned().collect()
    }

    /// The positions of an attribute's instances among the stored items.
    fn positions(&self, name: &str) -> Vec<usize> {
        (0..self.stored.len()).filter(|at| attributes::name(&self.stored[*at]) == name).collect()
    }

    /// The chosen instances with their indexes: at least one.
    fn select(&self, name: &str, which: &Instance) -> Result<Vec<(usize, Item)>> {
        let mut found: Vec<_> =
            self.instances(name).into_iter().enumerate().filter(|(_, item)| item.tag != GAP).collect();
        if found.is_empty() {
            return Err(Reason::AttributeNotFound.because(format!("the object has no {name:.64}")));
        }
        let one = match which {
            Instance::All => return Ok(found),
            Instance::Index(wanted) => found.iter().position(|(index, _)| index == wanted),
            Instance::Value(wanted) => found.iter().position(|(_, item)| item == wanted),
        };
        let missing = || {
            Reason::AttributeInstanceNotFound
                .because(format!("the object has no such instance of {name:.64}"))
        };
        Ok(vec![found.swap_remove(one.ok_or_else(missing)?)])
    }

    /// AddAttribute. Returns the index.
    pub fn add(&mut self, attribute: &Item) -> Result<usize> {
        let (tag, instances) = (attribute.tag, self.instances(&attributes::name(attribute)));
        let index = match table::check(attribute)? {
            Access::Multiple => instances.iter().position(|item| item.tag == GAP).unwrap_or(instances.len()),
            Access::Single
                if tag == Tag::NAME && instances.iter().any(|own| label(own) == label(attribute)) =>
            {
                return Err(Reason::NonUniqueNameAttribute.because("the object has this Name already"));
            }
            Access::Single | Access::Lasting
                if !instances.is_empty() && tag != Tag::OPERATION_POLICY_NAME =>
            {
                let text = format!("the object has its {tag} already: use ModifyAttribute");
                return Err(Reason::AttributeSingleValued.because(text));
            }
            _ => 0,
        };
        self.write(attribute, index, None).map(|()| index)
    }

    /// ModifyAttribute. Returns the index.
    pub fn modify(&mut self, attribute: &Item, which: &Instance) -> Result<usize> {
        let name = attributes::name(attribute);
        let [(index, old)] = &self.select(&name, which)?[..] else {
            let text =
                format!("{name:.64} has several instances: use ModifyAttribute with the Current Attribute");
            return Err(Reason::MultiValuedAttribute.because(text));
        };
        self.write(attribute, *index, Some(old)).map(|()| *index)
    }

    /// SetAttribute.
    pub fn set(&mut self, attribute: &Item) -> Result<usize> {
        match self.modify(attribute, &Instance::All) {
            Err(failure) if failure.reason == Reason::AttributeNotFound => self.add(attribute),
            result => result,
        }
    }

    /// DeleteAttribute. Returns the deleted instances with their indexes.
    pub fn delete(&mut self, name: &str, which: &Instance) -> Result<Vec<(usize, Item)>> {
        let (deleted, mut positions) = (self.select(name, which)?, self.positions(name));
        for (index, item) in &deleted {
            usage::check_unused(item)?;
            match (table::access(item.tag), positions.get(*index)) {
                _ if item.tag == Tag::NAME => _ = self.changed.insert(A::LABEL, V::Bytes(Vec::new())),
                (Some(Access::Single | Access::Multiple), Some(at)) => self.stored[*at] = GAP.text(name),
                _ => return Err(read_only(item.tag, "delete")),
            }
        }
        while let Some(last) = positions.pop_if(|at| self.stored[*at].tag == GAP) {
            self.stored.remove(last);
        }
        Ok(deleted)
    }

    /// Sets the instance with this index, whose value was `old`.
    fn write(&mut self, attribute: &Item, index: usize, old: Option<&Item>) -> Result<()> {
        let tag = attribute.tag;
        if matches!(table::check(attribute)?, Access::Server | Access::Initial) {
            return Err(read_only(tag, "set"));
        }
        match tag {
            Tag::NAME => {
                self.changed.insert(A::LABEL, label(attribute)?);
                let kind = attribute.optional(Tag::NAME_TYPE, Item::enumeration)?;
                self.store(Tag::NAME_TYPE.enumeration(kind.unwrap_or(1)));
            }
            Tag::OPERATION_POLICY_NAME if attribute.text()? == DEFAULT_POLICY => {}
            Tag::OPERATION_POLICY_NAME => {
                return Err(unsupported(format!("an {tag} other than '{DEFAULT_POLICY}'")));
            }
            Tag::SENSITIVE | Tag::EXTRACTABLE if old == Some(attribute) => {}
            Tag::SENSITIVE if attribute.boolean()? => _ = self.changed.insert(A::SENSITIVE, V::Bool(true)),
            Tag::EXTRACTABLE if !attribute.boolean()? => {
                _ = self.changed.insert(A::EXTRACTABLE, V::Bool(false))
            }
            Tag::SENSITIVE | Tag::EXTRACTABLE => return Err(read_only(tag, "weaken")),
            Tag::ORIGINAL_CREATION_DATE if old.is_some() => return Err(read_only(tag, "change")),
            Tag::USAGE_LIMITS => {
                old.map(usage::check_unused).transpose()?;
                self.store(usage::unused_limits(attribute)?);
            }
            _ if DATE_TAGS.contains(&tag) => self.set_date(tag, attribute.date()?, old)?,
            _ => {
                if tag == Tag::ATTRIBUTE {
                    attribute.require(Tag::VENDOR_IDENTIFICATION)?.text()?;
                    attribute.require(Tag::ATTRIBUTE_NAME)?.text()?;
                    attribute.require(Tag::ATTRIBUTE_VALUE)?;
                }
                // A new object can get thousands of attributes, and has none to replace.
                let positions = if self.before.is_some() {
                    self.positions(&attributes::name(attribute))
                } else {
                    Vec::new()
                };
                match positions.get(index) {
                    Some(at) => self.stored[*at] = attribute.clone(),
                    None => self.stored.push(attribute.clone()),
                }
            }
        }
        Ok(())
    }

    fn set_date(&mut self, tag: Tag, date: i64, old: Option<&Item>) -> Result<()> {
        let is_activation = tag == Tag::ACTIVATION_DATE;
        let refuse =
            |why| Err(Reason::WrongKeyLifecycleState.because(format!("the {tag} cannot be set: {why}")));
        if self.state > if is_activation { KeyState::PreActive } else { KeyState::Active } {
            return refuse(format!("the object is {} already", self.state));
        }
        if old.map(Item::date).transpose()?.is_some_and(|old| old <= self.now) {
            return refuse("it has passed".into());
        }
        // Other clients rely on "now" meaning now, even if their clock is ahead.
        let tolerance =
            if self.settings.is_readable() { 0 } else { limits::CLOCK_TOLERANCE.as_secs().cast_signed() };
        if is_activation && date <= self.now + tolerance {
            (self.state, self.stored_state) = (KeyState::Active, KeyState::Active);
        }
        self.store(tag.date(date));
        Ok(())
    }

    pub fn activate(&mut self) -> Result<()> {
        self.change_state(KeyState::Active, Tag::ACTIVATION_DATE)
    }

    pub fn revoke(&mut self, payload: &Item) -> Result<()> {
        const KEY_COMPROMISE: u32 = 2;
        const CA_COMPROMISE: u32 = 3;
        let reason = payload.require(Tag::REVOCATION_REASON)?;
        if matches!(
            reason.require(Tag::REVOCATION_REASON_CODE)?.enumeration()?,
            KEY_COMPROMISE | CA_COMPROMISE
        ) {
            self.change_state(KeyState::Compromised, Tag::COMPROMISE_DATE)?;
            let initial = self
                .stored
                .iter()
                .find(|item| item.tag == Tag::INITIAL_DATE)
                .and_then(|item| item.date().ok());
            if let Some(date) = payload.optional(Tag::COMPROMISE_OCCURRENCE_DATE, Item::date)?.or(initial) {
                self.store(Tag::COMPROMISE_OCCURRENCE_DATE.date(date));
            }
        } else {
            self.change_state(KeyState::Deactivated, Tag::DEACTIVATION_DATE)?;
        }
        self.store(reason.clone());
        Ok(())
    }

    fn change_state(&mut self, next: KeyState, date: Tag) -> Result<()> {
        if next <= self.state {
            return Err(
                Reason::WrongKeyLifecycleState.because(format!("the object is {} already", self.state))
            );
        }
        (self.state, self.stored_state) = (next, next);
        self.store(date.date(self.now));
        Ok(())
    }

    /// Stores the only item with this tag, without any check.
    pub fn store(&mut self, item: Item) {
        self.stored.retain(|old| old.tag != item.tag);
        self.stored.push(item);
    }

    /// The new state, without what else was recorded.
    pub fn state_only(&self) -> Attributes {
        [(A::STATE, self.stored_state.value())].into()
    }

    /// The attributes to set. The slot refuses them if another change has come first.
    pub fn finish(mut self) -> Result<Attributes> {
        let invalid =
            |error| Reason::InvalidField.because(format!("the attributes cannot be stored: {error}"));
        if let Some((_, previous)) = self.before.take() {
            // What a PKCS#11 application has written there must not be lost.
            ttlv::decode(&previous).map_err(invalid)?;
            self.store(Tag::LAST_CHANGE_DATE.date(self.now));
            self.changed.insert(A::KMIP_PREVIOUS, V::Bytes(previous));
        }
        let stored = ttlv::encode(&self.stored).to_vec();
        ttlv::decode(&stored).map_err(invalid)?;
        if stored.len() > limits::ATTRIBUTE_MAX_BYTES {
            let text =
                format!("the attributes of an object have at most {} bytes", limits::ATTRIBUTE_MAX_BYTES);
            return Err(Reason::InvalidField.because(text));
        }
        self.changed.extend([(A::KMIP_ATTRIBUTES, V::Bytes(stored)), (A::STATE, self.stored_state.value())]);
        Ok(self.changed)
    }
}
