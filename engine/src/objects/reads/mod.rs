//! C_GetSlotInfo, C_FindObjects and C_GetAttributeValue.

pub(crate) mod kmip; // what only the calls of KMIP clients need

use super::{Objects, SlotResult};
use crate::keyring::may_pass_by_value;
use crate::virtual_slot::{mechanisms, visible};
use cryptoki_sys::CKR_OBJECT_HANDLE_INVALID;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, Attributes, ClientRole, ContentKey, IsolatedService, LogIndex, ObjectId,
    PartitionId,
};
use keyraft_core::limits;
use keyraft_policy::key_uses::may_see;
use keyraft_policy::key_values::may_match;
use keyraft_policy::{Caller, ObjectFlags, Permit};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, GrantedPartition, RetryAdvice, SlotAnswer,
    SlotCall, SlotInfo,
};

/// The index of a search that no primary has confirmed, and whether it has found nothing.
fn unconfirmed_search(answer: &Answer) -> Option<(LogIndex, bool)> {
    let Answer::Slot(reply) = answer else { return None };
    let SlotAnswer::Found { objects, .. } = &reply.answer else { return None };
    reply.may_be_stale.then_some((reply.index, objects.is_empty()))
}

impl Objects {
    pub fn slot_info(&self, permit: &Permit<'_>, partition: PartitionId) -> ApiResult<Box<SlotInfo>> {
        let (user_pin, so_pin) = self.logins.pin_states(permit.who(), partition);
        let info = self.cx.state.read(|state| {
            let group = state.group()?;
            let by_value = |key| may_pass_by_value(state, key);
            Some(SlotInfo {
                group: group.id,
                label: state.token_label(partition)?,
                applied: state.applied(),
                mechanisms: mechanisms::of_group(state, &mechanisms::KeyRules::new(state, &by_value)),
                fences: state.options().isolated_service == IsolatedService::Fence,
                login: state.access().login_method(permit.who()),
                user_pin,
                so_pin,
                member: None,
            })
        });
        info.map(Box::new).ok_or_else(|| {
            ApiError::new(FailureKind::NotInSync, format!("{} does not know its group yet", self.cx.me))
        })
    }

    /// A caller's partitions, and whether this member may have missed a change of them.
    pub(super) async fn slot_partitions(&self, permit: &Permit<'_>) -> ApiResult<(SlotAnswer, bool)> {
        // Changes of grants wait for the members that serve, so these spare a new process the read index.
        // Without a primary, programs start without waiting for one, and ask the other members.
        let is_current = self.cx.has_primary_contact()
            && (self.serving.check_may_answer().is_ok() || self.quorum.catch_up(limits::FIND_WAIT).await);
        let mut partitions: Vec<GrantedPartition> = self.cx.state.read(|state| {
            let roles = match permit.is_operator() {
                true => state.partitions().map(|(id, _)| (id, ClientRole::Officer)).collect(),
                false => state.grants().of(permit.who()),
            };
            let granted = |(id, role)| {
                Some(GrantedPartition { id, name: state.partition(id)?.name.clone(), role, token: None })
            };
            roles.into_iter().filter_map(granted).collect()
        });
        if !permit.is_operator() {
            let mut default = *self.slot_info(permit, PartitionId::DEFAULT)?;
            for GrantedPartition { id, name, token, .. } in &mut partitions {
                let (user_pin, so_pin) = self.logins.pin_states(permit.who(), *id);
                let label = if id.is_default() { default.label.clone() } else { name.to_string() };
                let mechanisms = std::mem::take(&mut default.mechanisms);
                *token = Some(SlotInfo { label, mechanisms, user_pin, so_pin, member: None, ..default });
            }
        }
        Ok((SlotAnswer::Partitions(partitions), !is_current))
    }

    pub(super) async fn list_protected(&self, permit: &Permit<'_>, after: Option<ObjectId>) -> SlotAnswer {
        self.quorum.catch_up(limits::FIND_WAIT).await;
        self.cx.state.read(|state| {
            let mut protected = state.protected_after(permit.partition(), after);
            let objects = protected.by_ref().take(limits::FOUND_MAX).collect();
            SlotAnswer::Found { objects, more: protected.next().is_some() }
        })
    }

    /// Searches at the read index, so that everything that was acknowledged before is found. If there is no
    /// quorum and isolated members may serve, the member answers from its own state. An operator only gets
    /// this answer if it contains the requested objects: that others do not exist is not certain. Neither does
    /// a KMIP client, which asks no other member. Also returns whether a primary has confirmed the answer.
    pub(super) async fn slot_find(
        &self,
        call: &SlotCall,
        template: &Attributes,
        after: Option<ObjectId>,
        permit: &Permit<'_>,
    ) -> ApiResult<(SlotAnswer, bool)> {
        let no_quorum = || ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable");
        let patience = self.quorum.quorum_patience(limits::FIND_WAIT);
        let is_confirmed = match tokio::time::timeout(patience, self.quorum.wait_read_index_with_retry())
            .await
        {
            Ok(Ok(_)) => true,
            Ok(Err(failure)) if failure.retry_advice() == RetryAdvice::Fail => return Err(failure),
            Ok(Err(_)) | Err(_) => {
                self.serving.check_may_answer()?;
                if self.cx.state.read(|state| state.options().isolated_service) == IsolatedService::Fence {
                    return Err(no_quorum());
                }
                false
            }
        };
        let (objects, more) = self.locate(template, permit).await?.unwrap_or_else(|| {
            let page = self.cx.state.read(|state| {
                let active = |id| {
                    state.content_in(permit.partition(), id).is_some()
                        && state.object(id).is_some_and(|row| may_match(template, row.class, permit))
                };
                self.index.search(template, permit.sees_private(), after, limits::FOUND_MAX, active)
            });
            (page.objects, page.more)
        });
        let needs_confirmation = match permit.caller() {
            Caller::AnyOperator => template.is_empty() || objects.is_empty(),
            Caller::Kmip(_) => {
                // GetAttributes finds the Link within a pair by its public key, which must work without a quorum.
                let names = [AttributeType::LABEL, AttributeType::PUBLIC_KEY_INFO];
                !names.iter().any(|name| template.contains_key(name)) || objects.is_empty()
            }
            // Modules of level 2 ask other members only after an error.
            _ => objects.is_empty() && call.ranked && call.tries == 1,
        };
        if needs_confirmation && !is_confirmed {
            return Err(no_quorum());
        }
        self.quorum.wait_deletions_finished().await?;
        Ok((SlotAnswer::Found { objects, more }, is_confirmed))
    }

    /// Asks the other members for a caller that knows only this one, if an unconfirmed search has found nothing.
    /// Returns the first confirmed result, or else that of the newest state. Other answers stay as they are.
    pub(super) async fn confirm_empty_search(&self, call: &SlotCall, own: Answer) -> ApiResult<Answer> {
        let Some((mut newest, true)) = unconfirmed_search(&own).filter(|_| !call.ranked) else {
            return Ok(own);
        };
        let others = self.cx.other_members();
        // A member without a primary first waits for one.
        let limit = (limits::FIND_WAIT + limits::MEMBER_DEAD).min(call.time_left() / 2);
        let mut answers = FuturesUnordered::new();
        for member in others {
            answers.push(self.router.forward_to(member, ClientRequest::Slot(Box::new(call.clone())), limit));
        }
        let (mut best, mut is_empty, mut busy) = (own, true, None);
        while let Some(answer) = answers.next().await {
            match answer.map(|answer| (unconfirmed_search(&answer), answer)) {
                Ok((None, answer)) => return Ok(answer),
                // An older state may still have deleted keys.
                Ok((Some((index, found_nothing)), answer)) if index > newest => {
                    (best, newest, is_empty) = (answer, index, found_nothing);
                }
                // It runs, and may know the key.
                Err(failure) if failure.kind == FailureKind::Busy => busy = Some(failure),
                Ok(_) | Err(_) => {}
            }
        }
        busy.filter(|_| is_empty).map_or(Ok(best), Err)
    }

    pub async fn slot_read(&self, object: ObjectId, permit: &Permit<'_>) -> SlotResult {
        self.serving.wait_read_index_if_fenced().await?;
        let name = self.linearizable_lookup(permit.partition(), object, CKR_OBJECT_HANDLE_INVALID).await;
        let name = name.map_err(|failure| self.with_tombstone(failure, object, permit))?;
        let record = self.keyring.record(name)?;
        self.serving.check_lease()?;
        may_see(&ObjectFlags::of(&record), permit)?;
        Ok(SlotAnswer::Record(Box::new(visible(&record))))
    }

    /// Reads an object, and adds the readable attributes of the next objects.
    pub(super) async fn slot_read_ahead(
        &self,
        object: ObjectId,
        next: &[ObjectId],
        permit: &Permit<'_>,
    ) -> SlotResult {
        let first = self.slot_read(object, permit).await?;
        Ok(self.with_next((object, first), next, |id| {
            self.read_along(self.cx.active_content(permit.partition(), id)?, permit)
        }))
    }

    /// The attributes of an object that the caller may read but has not requested yet. None in case of any
    /// error.
    pub fn read_along(&self, name: ContentKey, permit: &Permit<'_>) -> Option<AttributeRecord> {
        let record = self.keyring.record(name).ok()?;
        may_see(&ObjectFlags::of(&record), permit).ok()?;
        Some(visible(&record))
    }

    /// Adds the attributes of the next objects to those of the requested object, as far as they are readable
    /// and fit. In a group with fencing every read is a separate call, so that reads are linearizable, and
    /// nothing is added.
    pub fn with_next(
        &self,
        (object, first): (ObjectId, SlotAnswer),
        next: &[ObjectId],
        read: impl Fn(ObjectId) -> Option<AttributeRecord>,
    ) -> SlotAnswer {
        match first {
            SlotAnswer::Record(record) if !self.cx.needs_lease() => {
                let next = next.iter().take(limits::READ_AHEAD_MAX - 1);
                let next = next.filter_map(|id| Some((*id, read(*id)?)));
                SlotAnswer::Records(fitting((object, *record), next))
            }
            first => first,
        }
    }
}

/// The first record, and the following ones that fit in the same answer.
fn fitting(
    first: (ObjectId, AttributeRecord),
    next: impl Iterator<Item = (ObjectId, AttributeRecord)>,
) -> Vec<(ObjectId, AttributeRecord)> {
    let mut bytes = first.1.value_bytes();
    let fits = |(_, record): &(ObjectId, AttributeRecord)| {
        bytes += record.value_bytes();
        bytes <= limits::READ_AHEAD_MAX_BYTES
    };
    std::iter::once(first).chain(next.take_while(fits)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{AttributeValue, ObjectClass};

    fn record(id: u64, bytes: usize) -> (ObjectId, AttributeRecord) {
        let attributes = [(AttributeType::VALUE, AttributeValue::Bytes(vec![0; bytes]))].into();
        (ObjectId(id), AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes })
    }

    fn ids(records: &[(ObjectId, AttributeRecord)]) -> Vec<u64> {
        records.iter().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn answer_contains_what_fits_but_at_least_one_object() {
        const HALF: usize = limits::READ_AHEAD_MAX_BYTES / 2;
        let next = || [record(2, HALF), record(3, 1), record(4, 1)].into_iter();
        assert_eq!(ids(&fitting(record(1, HALF - 1), next())), [1, 2, 3]);
        assert_eq!(ids(&fitting(record(1, HALF * 3), next())), [1]);
    }
}
