//! Answers a Locate at the member, from its index. However many objects there are, the port needs one call.

use std::collections::BTreeSet;

use cryptoki_sys::{CKR_ACTION_PROHIBITED, CKR_FUNCTION_NOT_SUPPORTED};
use keyraft_client::objects::pair;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Fingerprint, ObjectClass, ObjectId,
};
use keyraft_core::limits;
use keyraft_policy::key_owner;
use keyraft_policy::key_values::{has_secret_value, withhold_from_search};
use keyraft_policy::object_flags::{FLAGS, ObjectFlags};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use zeroize::Zeroizing;

use crate::attributes::{of_object, table};
use crate::failure::Failure;
use crate::object::{Object, PAIR_LINKS, identifier, link};
use crate::search::Search;
use crate::ttlv::{self, Item, Value};
use crate::{Tag, add_digest};

/// The objects that a client can see, as a member has them.
pub trait IndexedObjects {
    /// All that have these attributes and terms, ascending.
    fn find(&self, template: &Attributes, terms: &[Term]) -> Vec<ObjectId>;

    /// See [`IndexEntry::outline`](crate::IndexEntry::outline). None if the object was deleted.
    fn outline(&self, object: ObjectId) -> Option<AttributeRecord>;

    /// The readable attributes. None if the object was deleted.
    ///
    /// # Errors
    /// The member cannot read it.
    fn read(&self, object: ObjectId) -> ApiResult<Option<AttributeRecord>>;

    /// The key of the client's first certificate.
    fn certificate(&self) -> Option<Fingerprint>;

    /// Lets other calls run during a long search.
    fn yield_now(&self) -> impl Future<Output = ()> + Send;
}

/// Executes a search whose template has CKA_KEYRAFT_KMIP_SEARCH. Returns the newest matches in ascending order, and
/// whether there may be older ones.
///
/// # Errors
/// FUNCTION_NOT_SUPPORTED if the result depends on an attribute that an object does not record.
pub async fn search_index(
    objects: &(impl IndexedObjects + Sync),
    template: &Attributes,
) -> ApiResult<(Vec<ObjectId>, bool)> {
    let (search, needed, now) = Search::of_template(template)
        .map_err(|failure| ApiError::new(FailureKind::BadRequest, failure.message))?;
    let run = Run::new(objects, &search, now);
    let (mut candidates, mut found) = (run.candidates()?, Vec::new());
    while found.len() < needed.min(limits::FOUND_MAX)
        && let Some(object) = candidates.pop()
    {
        found.extend(run.is_found(object)?.then_some(object));
        objects.yield_now().await;
    }
    // The count is optional, so it must neither delay the result for long nor make it fail.
    let rest = (candidates.len() <= limits::KMIP_COUNTED_READS_MAX).then(|| {
        let matches = candidates.iter().map(|object| Ok(run.is_found(*object)?.then_some(*object)));
        matches.filter_map(Result::transpose).collect::<ApiResult<Vec<_>>>().ok()
    });
    let rest = rest.flatten();
    let more = rest.is_none();
    Ok((rest.into_iter().flatten().chain(found.into_iter().rev()).collect(), more))
}

struct Run<'a, O> {
    objects: &'a O,
    search: &'a Search,
    now: i64,
    /// The part of the search that outlines can answer.
    in_outline: Search,
    /// In a search by Digest: the objects whose indexed Digest is another one.
    other_digests: Option<BTreeSet<ObjectId>>,
}

impl<'a, O: IndexedObjects> Run<'a, O> {
    fn new(objects: &'a O, search: &'a Search, now: i64) -> Self {
        let others = search.others.fields().iter().filter(|item| !has_terms(item.tag)).cloned();
        let in_outline = Search { template: Attributes::new(), others: Tag::ATTRIBUTES.structure(others) };
        let other_digests = search.others.get(Tag::DIGEST).map(|wanted| {
            let with = |digest| BTreeSet::from_iter(objects.find(&search.template, &terms_of(digest)));
            &with(&of_object::any_digest()) - &with(wanted)
        });
        Self { objects, search, now, in_outline, other_digests }
    }

    /// The objects that have the terms of the search, ascending.
    fn candidates(&self) -> ApiResult<Vec<ObjectId>> {
        let Search { template, others } = self.search;
        let is_exact = |item: &&Item| has_terms(item.tag) && !matches!(item.tag, Tag::DIGEST | Tag::LINK);
        let terms = Vec::from_iter(others.fields().iter().filter(is_exact).flat_map(terms_of));
        let mut candidates = self.objects.find(template, &terms);
        // One Link selects enough, and the others are compared later.
        if let Some(wanted) = others.get(Tag::LINK) {
            let mut linked = BTreeSet::from_iter(self.objects.find(template, &terms_of(wanted)));
            linked.extend(self.linked_within_pairs(wanted)?);
            candidates.retain(|object| linked.contains(object));
        }
        Ok(candidates)
    }

    /// The keys that may have this Link without storing it.
    fn linked_within_pairs(&self, wanted: &Item) -> ApiResult<Vec<ObjectId>> {
        let is_of_pair = |kind: &Item| kind.enumeration().is_ok_and(|kind| PAIR_LINKS.contains(&kind));
        if !wanted.all(Tag::LINK_TYPE).all(is_of_pair) {
            return Ok(Vec::new());
        }
        let Some(target) = wanted.get(Tag::LINKED_OBJECT_IDENTIFIER) else {
            let of =
                |class: ObjectClass| self.objects.find(&[(A::CLASS, V::Number(class.number()))].into(), &[]);
            return Ok([of(ObjectClass::PrivateKey), of(ObjectClass::PublicKey)].concat());
        };
        let target = identifier(target).map_or(Ok(None), |target| self.read(target))?;
        let halves = target.and_then(|target| target.other_half_template());
        Ok(halves.map(|template| self.objects.find(&template, &[])).unwrap_or_default())
    }

    fn is_found(&self, id: ObjectId) -> ApiResult<bool> {
        if !self.may_match(id) {
            return Ok(false);
        }
        let Some(object) = self.read(id)? else { return Ok(false) };
        let mut attributes = object.attributes(self.now);
        if self.search.others.get(Tag::LINK).is_some() {
            attributes.extend(self.link_within_pair(&object)?);
        }
        let unknown = |failure: Failure| ApiError::pkcs11(CKR_FUNCTION_NOT_SUPPORTED, failure.message);
        self.search.matches(&Tag::ATTRIBUTES.structure(attributes)).map_err(unknown)
    }

    fn may_match(&self, id: ObjectId) -> bool {
        let Some(outline) = self.objects.outline(id) else { return false };
        // The Digest of another client's key must make no difference.
        if self.other_digests.as_ref().is_some_and(|others| others.contains(&id))
            && key_owner::check_caller(&outline, self.objects.certificate(), CKR_ACTION_PROHIBITED).is_ok()
        {
            return false;
        }
        self.in_outline.others.fields().is_empty() || {
            let attributes = self.as_seen(id, outline).attributes(self.now);
            self.in_outline.matches(&Tag::ATTRIBUTES.structure(attributes)).unwrap_or(true)
        }
    }

    fn read(&self, id: ObjectId) -> ApiResult<Option<Object>> {
        Ok(self.objects.read(id)?.map(|record| self.as_seen(id, record)))
    }

    /// The object as GetAttributes would get it for this client.
    fn as_seen(&self, id: ObjectId, mut record: AttributeRecord) -> Object {
        let digest: fn(&mut AttributeRecord) = if self.other_digests.is_some() { add_digest } else { |_| {} };
        withhold_from_search(&mut record, self.objects.certificate(), digest);
        let mut object = Object::of_record(&record);
        object.row.object = id;
        object
    }

    fn link_within_pair(&self, key: &Object) -> ApiResult<Option<Item>> {
        let Some((link_type, template)) = key.missing_pair_link().zip(key.other_half_template()) else {
            return Ok(None);
        };
        let mut rows = Vec::new();
        for half in self.objects.find(&template, &[]) {
            rows.extend(self.read(half)?.map(|half| half.row.clone()));
        }
        Ok(pair::other_half(&key.row, &rows).map(|half| link(link_type, half.object)))
    }
}

// What a member's index keeps of an object's KMIP attributes. Both parts only select the objects that Locate then reads
// and compares, so they may admit too many objects, but never too few.
//
// Texts and structures become *terms*, which the index looks up by their hashes. The other attributes are ranges, masks,
// or depend on the time or the client. They are compared in an *outline*: the record without its long attributes.

/// One field of an attribute, together with the attribute's tag.
pub type Term = Zeroizing<Vec<u8>>;

/// What an outline needs beyond the flags and the label that the index has of every object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexEntry {
    stored: Box<[u8]>,
    owner: Box<[u8]>,
}

impl IndexEntry {
    /// The entry and the terms for the readable attributes of an object. Objects that KMIP has never touched get none, so
    /// that they cost neither time nor memory.
    pub fn of(record: &AttributeRecord) -> Option<(Self, Vec<Term>)> {
        let (stored, owner) = (record.bytes(A::KMIP_ATTRIBUTES), record.bytes(A::OWNER));
        if stored.is_empty() && owner.is_empty() && record.class != ObjectClass::Certificate {
            return None;
        }
        let mut record = record.clone();
        if has_secret_value(&record) {
            add_digest(&mut record);
        }
        let attributes = Object::of_record(&record).attributes(0);
        let terms = attributes.iter().filter(|item| has_terms(item.tag)).flat_map(terms_of).collect();
        let stored = match ttlv::decode(stored) {
            Ok(mut items) => {
                items.retain(|item| {
                    item.tag == Tag::NAME_TYPE || table::access(item.tag).is_some() && !has_terms(item.tag)
                });
                ttlv::encode(&items).as_slice().into()
            }
            // The dates before the rubbish still decide the State.
            Err(_) => stored.into(),
        };
        Some((Self { stored, owner: owner.into() }, terms))
    }

    pub fn outline(&self, traits: &ObjectFlags, label: &str) -> AttributeRecord {
        let flags =
            FLAGS.into_iter().filter(|flag| traits.flags.is_set(*flag)).map(|flag| (flag, V::Bool(true)));
        let texts = [(A::KMIP_ATTRIBUTES, &*self.stored), (A::OWNER, &*self.owner)];
        let texts =
            texts.into_iter().filter(|(_, bytes)| !bytes.is_empty()).chain([(A::LABEL, label.as_bytes())]);
        let texts = texts.map(|(attribute, bytes)| (attribute, V::Bytes(bytes.into())));
        let attributes = flags.chain(texts).chain([(A::STATE, traits.state.value())]).collect();
        AttributeRecord { class: traits.class, algorithm: traits.algorithm, attributes }
    }
}

/// True for the attributes that outlines lack.
pub(crate) fn has_terms(tag: Tag) -> bool {
    const TAGS: [Tag; 14] = [
        Tag::ALTERNATIVE_NAME,
        Tag::APPLICATION_SPECIFIC_INFORMATION,
        Tag::ATTRIBUTE,
        Tag::CERTIFICATE_LENGTH,
        Tag::COMMENT,
        Tag::CONTACT_INFORMATION,
        Tag::CRYPTOGRAPHIC_PARAMETERS,
        Tag::DESCRIPTION,
        Tag::DIGEST,
        Tag::LINK,
        Tag::NIST_KEY_TYPE,
        Tag::OBJECT_GROUP,
        Tag::PKCS12_FRIENDLY_NAME,
        Tag::REVOCATION_REASON,
    ];
    TAGS.contains(&tag) || table::is_part(tag)
}

/// An attribute that contains another one has all of its terms.
pub(crate) fn terms_of(attribute: &Item) -> Vec<Term> {
    let (mut terms, mut open) = (Vec::new(), vec![attribute]);
    while let Some(item) = open.pop() {
        match (&item.value, item.tag) {
            (Value::Structure(fields), _) => open.extend(fields),
            // These match without being equal.
            (_, Tag::CRYPTOGRAPHIC_USAGE_MASK | Tag::USAGE_LIMITS_TOTAL | Tag::USAGE_LIMITS_COUNT) => {}
            _ => terms.push(ttlv::encode(&[attribute.tag.structure([item.clone()])])),
        }
    }
    terms
}
