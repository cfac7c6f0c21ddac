//! A group as a slot: the application's identity, its login, and its session objects.

mod key_refs; // how calls refer to session objects
mod login; // the login of an application

use crate::attribute_cache::AttributeCache;
use crate::config::{GroupConfig, MemberConfig};
use crate::group_client::{BlockingGroupClient, GroupCallError, GroupCallResult};
use crate::mechanism;
use crate::member_slot::{self, MemberSlot};
use crate::object::{Object, SessionObjects};
use crate::rv::{Result, Rv};
use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_RANDOM_NO_RNG, CKR_TOKEN_NOT_PRESENT};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeRecord, ClientId, LogIndex, MechanismInfo, ObjectId, RequestId};
use keyraft_client::health::CallClass;
use keyraft_client::limits;
use keyraft_client::protocol::{
    ApiError, Change, FailureKind, KeyRef, SlotAnswer, SlotCall, SlotInfo, SlotReply, SlotRequest, Ticket,
};
use login::Login;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// If no member has returned information about the group, the next request is sent after this time.
const INFO_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Timeout for the first information about the group. Without it, a program does not find the token and fails. So
/// there must be time for another connection after one has timed out, as happens behind a load balancer.
const FIRST_INFO_TIMEOUT: Duration = limits::CONNECT.saturating_mul(3);
/// Timeout for requests for information about the group whose answer is not essential.
const QUICK_INFO_TIMEOUT: Duration = Duration::from_millis(100);

/// A group as a slot.
pub(crate) struct Slot {
    /// CK_SLOT_ID
    pub id: u64,
    /// The application's session objects.
    pub session_objects: SessionObjects,
    /// Additional state if this is the slot of a single member.
    pub member_slot: Option<MemberSlot>,
    group: BlockingGroupClient,
    seen_index: AtomicU64,
    state: Mutex<State>,
    /// The cached attributes of the group's objects.
    pub attribute_cache: AttributeCache,
}

#[derive(Default)]
struct State {
    info: Option<Arc<GroupInfo>>,
    /// Until when `info` counts as current.
    info_expires: Option<Instant>,
    /// The number of logins and changes that have ended. Each may have changed the states of the PINs.
    info_invalidations: u64,
    /// When the last request for information about the group timed out.
    last_info_timeout: Option<Instant>,
    client_id: Option<ClientId>,
    login: Login,
    last_sequence: u64,
    /// The sequences of changes in progress.
    open_changes: BTreeSet<u64>,
}

impl State {
    fn current_info(&self, now: Instant) -> Option<Arc<GroupInfo>> {
        self.info.clone().filter(|_| self.info_expires.is_some_and(|expires| now < expires))
    }

    fn invalidate_info(&mut self) {
        self.info_expires = None;
        self.info_invalidations += 1;
    }
}

/// Information about the group.
pub(crate) struct GroupInfo {
    /// The information as returned by a member.
    pub info: SlotInfo,
    /// The mechanisms of the slot, by number.
    pub mechanisms: Vec<MechanismInfo>,
}

impl GroupInfo {
    /// The token's label.
    pub fn label(&self) -> String {
        member_slot::label(&self.info)
    }

    /// The token's serial number.
    pub fn serial(&self) -> String {
        member_slot::serial(&self.info)
    }

    /// One mechanism of the slot.
    pub fn mechanism(&self, number: u64) -> Option<&MechanismInfo> {
        self.mechanisms.binary_search_by_key(&number, |info| info.number).ok().map(|at| &self.mechanisms[at])
    }
}

impl Slot {
    /// The slot of a group.
    pub fn new(config: &GroupConfig) -> Self {
        Self::build(config, None)
    }

    /// The slot of a single member.
    pub fn of_member(config: &MemberConfig) -> Self {
        Self::build(&config.group, Some(MemberSlot::new(config)))
    }

    fn build(config: &GroupConfig, member_slot: Option<MemberSlot>) -> Self {
        Self {
            id: config.slot,
            session_objects: SessionObjects::default(),
            member_slot,
            group: BlockingGroupClient::new(config),
            seen_index: AtomicU64::new(0),
            state: Mutex::default(),
            attribute_cache: AttributeCache::default(),
        }
    }

    fn slot_call(&self, request: SlotRequest) -> SlotCall {
        SlotCall {
            ticket: self.ticket(),
            seen: LogIndex(self.seen_index.load(Ordering::Relaxed)),
            to_member_slot: self.member_slot.is_some(),
            ..SlotCall::new(request)
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        self.state.lock().login.ticket().cloned()
    }

    fn call(&self, call: SlotCall, class: CallClass) -> std::result::Result<SlotAnswer, GroupCallError> {
        self.update_seen_index(self.group.call(call, class))
    }

    /// Updates the highest index that this application has seen.
    fn update_seen_index(
        &self,
        reply: std::result::Result<SlotReply, GroupCallError>,
    ) -> std::result::Result<SlotAnswer, GroupCallError> {
        let reply = reply?;
        self.seen_index.fetch_max(reply.index.0, Ordering::Relaxed);
        self.session_objects.record_generation(reply.generation);
        Ok(reply.answer)
    }

    /// Sends a request to the group.
    pub fn request(&self, request: SlotRequest, class: CallClass) -> Result<SlotAnswer> {
        Ok(self.try_request(request, class)?)
    }

    /// The same, for a caller that needs the reason of an error.
    pub fn try_request(
        &self,
        request: SlotRequest,
        class: CallClass,
    ) -> std::result::Result<SlotAnswer, GroupCallError> {
        self.ensure_login()?;
        self.call_and_drop_rejected_login(|| self.call(self.slot_call(request.clone()), class))
    }

    /// Sends a request that refers to keys.
    pub fn request_with_keys(
        &self,
        class: CallClass,
        keys: &[&Object],
        request: impl Fn(Vec<KeyRef>) -> SlotRequest,
    ) -> Result<SlotAnswer> {
        self.with_key_refs(keys, |keys| self.request(request(keys), class))
    }

    /// Sends a change, which is executed once even if it has to be repeated.
    pub fn change(&self, request: impl Fn(Change) -> SlotRequest) -> Result<SlotAnswer> {
        self.ensure_login()?;
        let attempt = || {
            let first = self.change_once(&request)?;
            match first.answer {
                // The group has dropped this client from its table, and the change was not executed: a new
                // identity is needed. If the answer to an attempt was lost, it may have been executed, and
                // only the caller can check that.
                Err(GroupCallError::Failed(failure))
                    if failure.kind == FailureKind::Expired && !first.answer_lost =>
                {
                    self.state.lock().client_id = None;
                    Ok(self.change_once(&request)?.answer?.answer)
                }
                answer => Ok(answer?.answer),
            }
        };
        Ok(self.call_and_drop_rejected_login(attempt)?)
    }

    fn change_once(
        &self,
        request: impl Fn(Change) -> SlotRequest,
    ) -> std::result::Result<GroupCallResult, GroupCallError> {
        let change = self.open_change()?;
        let result = self.group.call_detailed(self.slot_call(request(change)), CallClass::Slow);
        self.attribute_cache.record_change(Clock.now());
        let mut state = self.state.lock();
        state.open_changes.remove(&change.request.sequence);
        state.invalidate_info();
        drop(state);
        if let Ok(reply) = &result.answer {
            self.seen_index.fetch_max(reply.index.0, Ordering::Relaxed);
            self.session_objects.record_generation(reply.generation);
        }
        Ok(result)
    }

    /// The same for a change that refers to keys.
    pub fn change_with_keys(
        &self,
        keys: &[&Object],
        request: impl Fn(Change, Vec<KeyRef>) -> SlotRequest,
    ) -> Result<SlotAnswer> {
        self.with_key_refs(keys, |keys| self.change(|change| request(change, keys.clone())))
    }

    /// Information about the group, which is requested once.
    pub fn group_info(&self) -> Result<Arc<GroupInfo>> {
        if let Some(known) = self.state.lock().info.clone() {
            return Ok(known);
        }
        Ok(self.request_group_info(Duration::MAX)?)
    }

    /// Takes over the state of a forked process's parent, except what another thread was changing at the time
    /// of the fork.
    pub fn inherit(&self, parent: &Self) {
        self.attribute_cache.inherit(&parent.attribute_cache);
        if let Some(known) = parent.state.try_lock()
            && known.info.is_some()
        {
            let mut state = self.state.lock();
            (state.info, state.last_info_timeout) = (known.info.clone(), known.last_info_timeout);
        }
    }

    /// Removes the login and the idle connections that a forked child has inherited.
    pub fn release_inherited(&self) {
        if let Some(mut state) = self.state.try_lock() {
            state.login = Login::LoggedOut;
        }
        self.group.close_idle_in_child();
        self.member_slot.iter().for_each(MemberSlot::close_idle_in_child);
    }

    /// True if the token is present: always for a group, and while the member answers for a single member.
    pub fn is_present(&self) -> bool {
        self.member_slot.as_ref().is_none_or(|member| member.is_present(self.slot_call(SlotRequest::Info)))
    }

    /// An error if the token is not present.
    pub fn check_present(&self) -> Result<()> {
        if self.is_present() { Ok(()) } else { Err(Rv(CKR_TOKEN_NOT_PRESENT)) }
    }

    /// True if the token was inserted or removed since the last call.
    pub fn presence_changed(&self) -> bool {
        self.member_slot.as_ref().is_some_and(|member| member.presence_changed(self.is_present()))
    }

    /// slotDescription
    pub fn description(&self) -> String {
        self.member_slot.as_ref().map_or_else(|| "keyraft virtual slot".into(), MemberSlot::description)
    }

    /// Requests current information about the group, because the states of the PINs can change. The timeout
    /// is short, because programs query all tokens, including unused ones, several times in a row. If no
    /// member answers, the last information is returned, and no request is sent for a while.
    pub fn refresh_group_info(&self) -> Result<Arc<GroupInfo>> {
        let (info, last_timeout) = {
            let state = self.state.lock();
            if let Some(info) = state.current_info(Clock.now()) {
                return Ok(info);
            }
            (state.info.clone(), state.last_info_timeout)
        };
        let timed_out_recently =
            last_timeout.is_some_and(|at| Clock.now().saturating_duration_since(at) < INFO_RETRY_PAUSE);
        if let Some(info) = info.clone().filter(|_| timed_out_recently) {
            return Ok(info);
        }
        let limit = match info {
            _ if timed_out_recently => QUICK_INFO_TIMEOUT,
            Some(_) => limits::TOKEN_INFO,
            None => FIRST_INFO_TIMEOUT,
        };
        match self.request_group_info(limit) {
            Err(error) if error.is_temporary() => {
                if !timed_out_recently {
                    self.state.lock().last_info_timeout = Some(Clock.now());
                }
                info.ok_or_else(|| error.into())
            }
            result => Ok(result?),
        }
    }

    /// For tests: moves the time at which the information about the group expires.
    #[cfg(test)]
    pub fn set_info_expiry(&self, expires: Instant) {
        self.state.lock().info_expires.iter_mut().for_each(|old| *old = expires);
    }

    /// True if members do not answer without a quorum. The timeout of the request is short, because this
    /// option may have changed. If no member answers, the last information is used.
    pub fn has_fencing(&self) -> bool {
        let info =
            self.request_group_info(QUICK_INFO_TIMEOUT).ok().or_else(|| self.state.lock().info.clone());
        info.is_none_or(|info| info.info.fences)
    }

    fn request_group_info(&self, limit: Duration) -> std::result::Result<Arc<GroupInfo>, GroupCallError> {
        let (requested, invalidations) = (Clock.now(), self.state.lock().info_invalidations);
        let result = self.group.call_within(limit, self.slot_call(SlotRequest::Info), CallClass::Search);
        match self.update_seen_index(result.answer)? {
            SlotAnswer::Info(info) => {
                let mechanisms = mechanism::slot_mechanisms(&info.mechanisms);
                let info = Arc::new(GroupInfo { info: *info, mechanisms });
                let mut state = self.state.lock();
                (state.info, state.last_info_timeout) = (Some(info.clone()), None);
                // Another thread may have logged in while this answer was on its way.
                state.info_expires =
                    (state.info_invalidations == invalidations).then(|| requested + limits::TOKEN_INFO_REUSE);
                Ok(info)
            }
            _ => Err(unexpected_answer()),
        }
    }

    /// This application's client id in the group.
    fn client_id(&self) -> std::result::Result<ClientId, GroupCallError> {
        if let Some(client) = self.state.lock().client_id {
            return Ok(client);
        }
        let current = self.state.lock().current_info(Clock.now());
        let born = current.map_or_else(|| self.request_group_info(Duration::MAX), Ok)?.info.applied;
        let mut nonce = [0; 8];
        getrandom::fill(&mut nonce)
            .map_err(|error| GroupCallError::Failed(ApiError::pkcs11(CKR_RANDOM_NO_RNG, error)))?;
        let client = ClientId { born, nonce: u64::from_ne_bytes(nonce) };
        Ok(*self.state.lock().client_id.get_or_insert(client))
    }

    fn open_change(&self) -> std::result::Result<Change, GroupCallError> {
        let client = self.client_id()?;
        let mut state = self.state.lock();
        state.last_sequence += 1;
        let sequence = state.last_sequence;
        state.open_changes.insert(sequence);
        let watermark = state.open_changes.first().copied().unwrap_or(sequence);
        Ok(Change { request: RequestId { client, sequence }, watermark })
    }

    /// The attributes of an object of the group, requested from a member.
    pub fn read(&self, object: ObjectId) -> Result<Arc<AttributeRecord>> {
        self.fetch(object, SlotRequest::Read(object))
    }

    /// The same during a search, with the attributes of the objects that will probably be read next.
    pub fn read_ahead(&self, object: ObjectId, next: Vec<ObjectId>) -> Result<Arc<AttributeRecord>> {
        self.fetch(object, SlotRequest::ReadAhead { object, next })
    }

    fn fetch(&self, object: ObjectId, request: SlotRequest) -> Result<Arc<AttributeRecord>> {
        let requested = Clock.now();
        let (records, readable) = match self.request(request, CallClass::Search) {
            Ok(SlotAnswer::Record(record)) => (vec![(object, *record)], None),
            Ok(SlotAnswer::Records(records)) => (records, Some(requested)),
            Ok(_) => return Err(Rv(CKR_DEVICE_ERROR)),
            Err(rv) => {
                self.attribute_cache.remove(object);
                return Err(rv);
            }
        };
        let records: Vec<_> = records.into_iter().map(|(id, record)| (id, Arc::new(record))).collect();
        let record = records.iter().find(|(id, _)| *id == object).map(|(_, record)| record.clone());
        self.attribute_cache.insert(records, readable);
        record.ok_or(Rv(CKR_DEVICE_ERROR))
    }

    /// The current attributes of an object.
    pub fn record(&self, object: &Object) -> Result<Arc<AttributeRecord>> {
        match object {
            Object::Replicated(id) => self.read(*id),
            Object::Session(object) => Ok(object.content().record),
        }
    }
}

/// The error for an answer of an unexpected type.
pub(crate) fn unexpected_answer() -> GroupCallError {
    GroupCallError::Failed(ApiError::pkcs11(CKR_DEVICE_ERROR, "a member sent an unexpected answer"))
}
