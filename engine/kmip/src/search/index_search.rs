//! Answers a Locate at the member, from its index. However many objects there are, the port needs one call.

use super::index_entry::{Term, has_terms, terms_of};
use crate::attributes::digest;
use crate::failure::Failure;
use crate::object::{Object, PAIR_LINKS, identifier, link};
use crate::search::Search;
use crate::ttlv::Item;
use crate::{Tag, add_digest};
use cryptoki_sys::{CKR_ACTION_PROHIBITED, CKR_FUNCTION_NOT_SUPPORTED};
use keyraft_client::objects::pair;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Fingerprint, ObjectClass, ObjectId,
};
use keyraft_core::limits;
use keyraft_policy::key_owner;
use keyraft_policy::key_values::withhold_from_search;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use std::collections::BTreeSet;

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
            &with(&digest::any_digest()) - &with(wanted)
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
