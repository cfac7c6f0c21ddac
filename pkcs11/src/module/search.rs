//! Searches for objects.

use crate::attribute;
use crate::rv::{Result, Rv};
use crate::session::{Search, Session};
use cryptoki_sys::{CKK_EC, CKK_RSA, CKO_PRIVATE_KEY, CKO_PUBLIC_KEY, CKR_OPERATION_ACTIVE};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeType as A, AttributeValue as V, Attributes, ObjectId};
use keyraft_client::health::CallClass;
use keyraft_client::key_encoding::normalize_search;
use keyraft_client::protocol::{Role, SlotRequest};
use keyraft_client::run_blocking;
use keyraft_client::session::{CallResult, Found, key_names};
use std::collections::VecDeque;

pub(crate) fn find_init(session: &Session, mut template: Attributes) -> Result<()> {
    if session.is_searching() {
        return Err(Rv(CKR_OPERATION_ACTIVE));
    }
    session.slot.check_granted()?;
    normalize_search(&mut template);
    let is_listing = template.keys().all(|attribute| [A::CLASS, A::TOKEN].contains(attribute))
        && matches!(template.get(&A::CLASS), Some(V::Number(CKO_PRIVATE_KEY | CKO_PUBLIC_KEY)));
    let search = if session.slot.list_rsa_and_ec_only && is_listing {
        list_rsa_and_ec(session, &template)?
    } else {
        start(session, template)?
    };
    session.begin_search(search);
    Ok(())
}

/// A template has one key type, so the first search is completed before the second starts.
fn list_rsa_and_ec(session: &Session, template: &Attributes) -> Result<Search> {
    let of_type =
        |key_type| template.clone().into_iter().chain([(A::KEY_TYPE, V::Number(key_type))]).collect();
    let (mut rsa, mut ec) = match (start(session, of_type(CKK_RSA)), start(session, of_type(CKK_EC))) {
        (Ok(rsa), Ok(ec)) => (rsa, ec),
        // Without a member, each fails unless this application knows a key of its type.
        (Ok(known), Err(_)) | (Err(_), Ok(known)) if known.page.is_empty() && !known.found.is_empty() => {
            return Ok(known);
        }
        (Err(error), _) | (_, Err(error)) => return Err(error),
    };
    while rsa.continue_after.is_some() {
        find_more(session, &mut rsa)?;
    }
    ec.found.extend(rsa.found);
    Ok(ec)
}

fn start(session: &Session, mut template: Attributes) -> Result<Search> {
    let is_token = attribute::flag(&template, A::TOKEN);
    let mut found = VecDeque::new();
    if is_token != Some(true) {
        found.extend(session.slot.session_objects.find(&template, session.slot.role() == Some(Role::User)));
    }
    template.remove(&A::TOKEN);
    let mut search = Search { found, template, continue_after: None, started: Clock.now(), page: Vec::new() };
    if is_token != Some(false) {
        match first_page(session, &search.template) {
            // Programs search for their keys again after a fork, and never retry if that fails. So the known
            // objects are returned. Members still check every operation. In a group with fencing the search
            // fails, because the objects may have been deleted.
            Err(error) if error.is_temporary() && !session.slot.has_fencing() => {
                let known = cached_objects(session, &search.template);
                // An empty result would be unreliable.
                if known.is_empty() {
                    return Err(error.into());
                }
                search.found.extend(known.iter().map(|object| object.0));
            }
            result => {
                let page = confirm_absence(session, &search, result?)?;
                add_page(&mut search, page);
            }
        }
    }
    Ok(search)
}

/// The objects that this application knows, if no member answers.
fn cached_objects(session: &Session, template: &Attributes) -> Vec<ObjectId> {
    let with_private = session.slot.role() == Some(Role::User);
    session.slot.attribute_cache.matching(template, with_private)
}

/// A confirmed result also shows which of the known objects are gone.
fn first_page(session: &Session, template: &Attributes) -> CallResult<Found> {
    let (slot, known) = (&session.slot, cached_objects(session, template));
    let reply =
        slot.request(SlotRequest::Find { template: template.clone(), after: None }, CallClass::Search)?;
    let (index, page) = (reply.body.index, reply.found()?);
    if page.is_confirmed && !page.more {
        for object in known.into_iter().filter(|object| page.objects.binary_search(object).is_err()) {
            slot.attribute_cache.remove(object);
            slot.client.record_missing(object, index);
        }
    }
    Ok(page)
}

/// The group does not know the session objects, whose labels and ids count too.
fn confirm_absence(session: &Session, search: &Search, page: Found) -> CallResult<Found> {
    let slot = &*session.slot;
    let has_session_object = |name: &Attributes| !slot.session_objects.find(name, true).is_empty();
    if page.is_confirmed || key_names(&search.template).iter().any(has_session_object) {
        return Ok(page);
    }
    run_blocking(slot.client.confirm_absence(slot, &search.template, page))
}

fn find_more(session: &Session, search: &mut Search) -> CallResult<()> {
    let request =
        SlotRequest::Find { template: search.template.clone(), after: search.continue_after.take() };
    add_page(search, session.slot.request(request, CallClass::Search)?.found()?);
    Ok(())
}

fn add_page(search: &mut Search, Found { objects, more, .. }: Found) {
    search.continue_after = objects.last().copied().filter(|_| more);
    search.found.extend(objects.iter().map(|object| object.0));
    search.page = objects;
}

/// C_FindObjects: returns at most `max` handles.
pub(crate) fn find(session: &Session, max: usize) -> Result<Vec<u64>> {
    let mut search = session.take_search()?;
    while search.found.len() < max && search.continue_after.is_some() {
        find_more(session, &mut search)?;
    }
    let count = max.min(search.found.len());
    let handles = search.found.drain(..count).collect();
    session.begin_search(search);
    Ok(handles)
}

pub(crate) fn find_final(session: &Session) -> Result<()> {
    session.take_search().map(|_| ())
}
