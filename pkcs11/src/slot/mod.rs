//! A partition as a slot: the application's identity, its login, and its session objects.

pub(crate) mod attribute_cache;
pub(crate) mod group_slots; // the slots of a group's partitions
pub(crate) mod member_slot; // a slot for a single member
pub(crate) mod object; // session objects // the attributes of the group's objects

use crate::config::{GroupConfig, MemberConfig};
use crate::group_client::{BlockingGroupClient, GroupCallError};
use crate::mechanism;
use crate::rv::{Result, Rv, debug_log};
use attribute_cache::AttributeCache;
use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_RANDOM_NO_RNG, CKR_TOKEN_NOT_PRESENT, CKR_USER_NOT_LOGGED_IN};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeRecord, ClientId, LoginMethod, MechanismInfo, ObjectId, PartitionId};
use keyraft_client::health::CallClass;
use keyraft_client::protocol::{
    Answer, ApiError, ApiResult, Change, ClientRequest, KeyRef, RetryAdvice, Role, SecretBytes, SlotAnswer,
    SlotCall, SlotInfo, SlotName, SlotRequest,
};
use keyraft_client::session::{CallResult, Reply, SendRequest, Session};
use keyraft_client::{limits, run_blocking};
use member_slot::MemberSlot;
use object::{Object, ObjectContent, SessionObjects};
use parking_lot::{Mutex, ReentrantMutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// If no member has returned information about the group, the next request is sent after this time.
const INFO_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Timeout for the first information about the group. Without it, a program does not find the token and fails. So
/// there must be time for another connection after one has timed out, as happens behind a load balancer.
pub(crate) const FIRST_INFO_TIMEOUT: Duration = limits::CONNECT.saturating_mul(3);
/// Timeout for requests for information about the group whose answer is not essential.
pub(crate) const QUICK_INFO_TIMEOUT: Duration = Duration::from_millis(100);

/// A partition of a group as a slot.
pub(crate) struct Slot {
    /// CK_SLOT_ID
    pub id: u64,
    /// How calls name it.
    pub name: SlotName,
    /// See [`GroupConfig::generate_ivs`].
    pub generate_ivs: bool,
    /// See [`GroupConfig::list_rsa_and_ec_only`].
    pub list_rsa_and_ec_only: bool,
    /// See [`GroupConfig::token_labels`].
    pub token_labels: Arc<BTreeMap<String, String>>,
    pub session_objects: SessionObjects,
    /// Additional state if this is the slot of a single member.
    pub member_slot: Option<MemberSlot>,
    /// Shared by all partitions of the group.
    pub group: Arc<BlockingGroupClient>,
    /// When the last request for information timed out. Shared too, so that a program does not wait for each slot.
    last_info_timeout: Arc<Mutex<Option<Instant>>>,
    /// How much of the next such timeout lists of slots have used up, and when. Shared too.
    info_waited: Arc<Mutex<Option<(Duration, Instant)>>>,
    /// True if the last answer of a member was that this client has no grant.
    is_refused: AtomicBool,
    /// The request ids and the login, which all PKCS#11 sessions of the slot share.
    pub client: Session,
    /// Held during C_SetPIN. It is reentrant because the group may reject the ticket of that call too.
    pin_change: ReentrantMutex<()>,
    state: Mutex<State>,
    /// The cached attributes of the group's objects.
    pub attribute_cache: AttributeCache,
}

#[derive(Default)]
struct State {
    info: Option<Arc<GroupInfo>>,
    /// Until when `info` counts as current.
    info_expires: Option<Instant>,
    /// When the last login or change ended. Each may have changed the states of the PINs.
    info_invalidated: Option<Instant>,
}

impl State {
    fn current_info(&self, now: Instant) -> Option<Arc<GroupInfo>> {
        self.info.clone().filter(|_| self.info_expires.is_some_and(|expires| now < expires))
    }

    fn invalidate_info(&mut self) {
        self.info_expires = None;
        self.info_invalidated = Some(Clock.now());
    }
}

pub(crate) struct GroupInfo {
    /// The information as returned by a member, without the mechanisms.
    pub info: SlotInfo,
    /// The mechanisms that members execute.
    pub member_mechanisms: Arc<[MechanismInfo]>,
    /// The mechanisms of the slot, by number.
    pub mechanisms: Arc<[MechanismInfo]>,
}

impl GroupInfo {
    pub fn new(mut info: SlotInfo) -> Self {
        let mechanisms = mechanism::slot_mechanisms(&info.mechanisms).into();
        Self { member_mechanisms: std::mem::take(&mut info.mechanisms).into(), mechanisms, info }
    }

    /// That of another token with the same mechanisms.
    pub fn with_info(&self, info: SlotInfo) -> Self {
        Self { info, member_mechanisms: self.member_mechanisms.clone(), mechanisms: self.mechanisms.clone() }
    }

    pub fn label(&self) -> String {
        member_slot::label(&self.info)
    }

    pub fn serial(&self, partition: PartitionId) -> String {
        if partition.is_default() {
            member_slot::serial(&self.info)
        } else {
            partition.serial(self.info.group)
        }
    }

    pub fn mechanism(&self, number: u64) -> Option<&MechanismInfo> {
        self.mechanisms.binary_search_by_key(&number, |info| info.number).ok().map(|at| &self.mechanisms[at])
    }
}

impl Slot {
    /// The slot of a group's partition `default`.
    pub fn new(config: &GroupConfig) -> Self {
        let GroupConfig { generate_ivs, list_rsa_and_ec_only, .. } = *config;
        Self {
            generate_ivs,
            list_rsa_and_ec_only,
            token_labels: config.token_labels.clone(),
            ..Self::build(config.slot, Arc::new(BlockingGroupClient::new(config)))
        }
    }

    pub fn of_member(config: &MemberConfig) -> Self {
        Self {
            name: SlotName::Member,
            member_slot: Some(MemberSlot::new(config)),
            ..Self::new(&config.group)
        }
    }

    /// The slot of another partition of the same group.
    pub fn of_partition(&self, id: u64, partition: PartitionId) -> Self {
        let slot = Self::build(id, self.group.clone());
        Self {
            name: partition.into(),
            generate_ivs: self.generate_ivs,
            list_rsa_and_ec_only: self.list_rsa_and_ec_only,
            token_labels: self.token_labels.clone(),
            last_info_timeout: self.last_info_timeout.clone(),
            info_waited: self.info_waited.clone(),
            ..slot
        }
    }

    fn build(id: u64, group: Arc<BlockingGroupClient>) -> Self {
        Self {
            id,
            name: SlotName::Default,
            generate_ivs: false,
            list_rsa_and_ec_only: false,
            token_labels: Arc::default(),
            session_objects: SessionObjects::default(),
            member_slot: None,
            group,
            last_info_timeout: Arc::default(),
            info_waited: Arc::default(),
            is_refused: AtomicBool::new(false),
            client: Session::default(),
            pin_change: ReentrantMutex::default(),
            state: Mutex::default(),
            attribute_cache: AttributeCache::default(),
        }
    }

    /// A call that does not wait for a pending login.
    fn slot_call(&self, request: SlotRequest) -> SlotCall {
        SlotCall { slot: self.name, ..self.client.slot_call(self.client.ticket(), request) }
    }

    /// The role, even if the login is not completed yet.
    pub fn role(&self) -> Option<Role> {
        self.client.role()
    }

    pub fn login(&self, role: Role, pin: &[u8]) -> Result<()> {
        run_blocking(self.client.log_in(self, role, pin))?;
        if self.client.ticket().is_none() {
            debug_log(&"no member is reachable to log in now: the next call that reaches one logs in");
        }
        Ok(())
    }

    /// False if the group is known to require a PIN from this client. A missing PIN must not count as a wrong one.
    pub fn may_log_in_without_pin(&self) -> bool {
        !self.refresh_group_info().is_ok_and(|group| group.info.login == LoginMethod::Pin)
    }

    /// Checks the user's PIN without changing the login.
    pub fn verify_pin(&self, pin: &[u8]) -> Result<()> {
        Ok(run_blocking(self.client.verify_pin(self, pin))?)
    }

    /// C_Logout. Deletes private session objects.
    pub fn logout(&self) -> Result<()> {
        self.role().ok_or(Rv(CKR_USER_NOT_LOGGED_IN))?;
        self.clear_login();
        Ok(())
    }

    pub fn clear_login(&self) {
        self.client.log_out(self);
    }

    pub fn request(&self, request: SlotRequest, class: CallClass) -> CallResult {
        run_blocking(self.client.call(self, class, || request.clone()))
    }

    pub fn request_with_keys(
        &self,
        class: CallClass,
        keys: &[&Object],
        request: impl Fn(Vec<KeyRef>) -> SlotRequest,
    ) -> Result<Reply> {
        self.with_key_refs(keys, |keys| {
            Ok(run_blocking(self.client.call(self, class, || request(keys.clone())))?)
        })
    }

    /// Sends a change, which is executed once even if it has to be repeated.
    pub fn change(&self, request: impl Fn(Change) -> SlotRequest) -> Result<Reply> {
        let reply = run_blocking(self.client.change(self, |change| Ok(request(change))));
        self.attribute_cache.record_change(Clock.now());
        Ok(reply?)
    }

    /// The same for a change that refers to keys.
    pub fn change_with_keys(
        &self,
        keys: &[&Object],
        request: impl Fn(Change, Vec<KeyRef>) -> SlotRequest,
    ) -> Result<Reply> {
        self.with_key_refs(keys, |keys| self.change(|change| request(change, keys.clone())))
    }

    /// Changes the PIN of the role that is logged in, or that of the user.
    pub fn set_pin(&self, old: &SecretBytes, new: &SecretBytes) -> Result<()> {
        let _changing = self.pin_change.lock();
        let role = self.role().unwrap_or(Role::User);
        let answer =
            self.change(|change| SlotRequest::SetPin { change, old: old.clone(), new: new.clone() })?;
        // The old ticket became invalid with the old PIN. The login continues with the new one.
        self.client.record_new_pin(role, &new.0, answer.ticket().ok());
        Ok(())
    }

    /// Information about the group, which is requested once.
    pub fn group_info(&self) -> Result<Arc<GroupInfo>> {
        self.check_granted()?;
        if let Some(known) = self.state.lock().info.clone() {
            return Ok(known);
        }
        Ok(self.request_group_info(Duration::MAX)?)
    }

    /// Takes over the state of a forked process's parent, except what another thread was changing at the time
    /// of the fork.
    pub fn inherit(&self, parent: &Self) {
        self.is_refused.store(parent.is_refused.load(Ordering::Relaxed), Ordering::Relaxed);
        self.attribute_cache.inherit(&parent.attribute_cache);
        if let Some(known) = parent.state.try_lock()
            && known.info.is_some()
        {
            self.state.lock().info.clone_from(&known.info);
            *self.last_info_timeout.lock() = parent.last_info_timeout.try_lock().and_then(|at| *at);
        }
    }

    /// Removes the login and the idle connections that a forked child has inherited.
    pub fn release_inherited(&self) {
        self.client.wipe_login_in_child();
        self.group.close_idle_in_child();
        self.member_slot.iter().for_each(MemberSlot::close_idle_in_child);
    }

    /// True if the token is present: unless its grant is known to be missing, or its single member is silent.
    pub fn is_present(&self) -> bool {
        self.member_slot.as_ref().is_none_or(|member| member.is_present(self.slot_call(SlotRequest::Info)))
            && self.check_granted().is_ok()
    }

    /// Precedes answers that need no member. After a refusal it asks one, because the grant may be back.
    pub fn check_granted(&self) -> Result<()> {
        if self.is_refused.load(Ordering::Relaxed) {
            self.ask_briefly(true, Duration::MAX, |limit| self.request_group_info(limit))
                .map_err(|_| Rv(CKR_TOKEN_NOT_PRESENT))?;
        }
        Ok(())
    }

    /// Sessions, their objects and the login outlast a grant, because few programs would create them again.
    pub fn record_grant(&self, is_granted: bool) {
        self.is_refused.store(!is_granted, Ordering::Relaxed);
        if !is_granted {
            self.attribute_cache.clear(Clock.now());
        }
    }

    fn record_outcome(&self, result: &CallResult) {
        match result {
            Ok(_) if self.is_refused.load(Ordering::Relaxed) => self.record_grant(true),
            Err(error) if error.is_not_granted() => self.record_grant(false),
            _ => {}
        }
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
        let info = {
            let state = self.state.lock();
            if let Some(info) = state.current_info(Clock.now()) {
                return Ok(info);
            }
            state.info.clone()
        };
        if let Some(info) = info.clone().filter(|_| self.timed_out_recently()) {
            return Ok(info);
        }
        match self.ask_briefly(info.is_some(), Duration::MAX, |limit| self.request_group_info(limit)) {
            Err(error) if error.is_temporary() => info.ok_or_else(|| error.into()),
            result => Ok(result?),
        }
    }

    /// Requests the partitions of this client. `is_known` is true if there is an earlier list.
    pub fn request_partitions(&self, is_known: bool, limit: Duration) -> CallResult {
        let is_known = is_known || self.state.lock().info.is_some();
        let call = self.client.slot_call(None, SlotRequest::Partitions);
        let reply = self
            .ask_briefly(is_known, limit, |limit| self.group.call_within(limit, call, CallClass::Search))?;
        *self.last_info_timeout.lock() = None;
        Ok(self.record_reply(reply))
    }

    fn timed_out_recently(&self) -> bool {
        self.last_info_timeout
            .lock()
            .is_some_and(|at| Clock.now().saturating_duration_since(at) < INFO_RETRY_PAUSE)
    }

    /// Gives a request for information its timeout, which is shorter if there is an earlier answer.
    /// If `limit` ends it early, the next request waits only for the rest.
    fn ask_briefly<T>(
        &self,
        is_known: bool,
        limit: Duration,
        ask: impl FnOnce(Duration) -> CallResult<T>,
    ) -> CallResult<T> {
        if self.timed_out_recently() {
            return ask(QUICK_INFO_TIMEOUT);
        }
        let recent = self.info_waited.lock().take().filter(|(_, at)| Clock.now() < *at + limits::OVERALL);
        let waited = recent.map_or(Duration::ZERO, |(waited, _)| waited);
        let timeout = if is_known { limits::TOKEN_INFO } else { FIRST_INFO_TIMEOUT };
        let limit = limit.min(timeout.saturating_sub(waited)).max(QUICK_INFO_TIMEOUT);
        let result = ask(limit);
        if result.as_ref().is_err_and(GroupCallError::is_temporary) {
            if waited + limit + QUICK_INFO_TIMEOUT < timeout {
                *self.info_waited.lock() = Some((waited + limit, Clock.now()));
            } else {
                *self.last_info_timeout.lock() = Some(Clock.now());
            }
        }
        result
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

    fn request_group_info(&self, limit: Duration) -> CallResult<Arc<GroupInfo>> {
        let requested = Clock.now();
        let reply = self.group.call_within(limit, self.slot_call(SlotRequest::Info), CallClass::Search);
        self.record_outcome(&reply);
        let info = GroupInfo::new(self.record_reply(reply?).info()?);
        *self.last_info_timeout.lock() = None;
        Ok(self.record_info(info, requested, requested + limits::TOKEN_INFO_REUSE))
    }

    /// Keeps the information that a member has returned.
    pub fn record_info(&self, info: GroupInfo, requested: Instant, expires: Instant) -> Arc<GroupInfo> {
        let mut state = self.state.lock();
        // Another thread may have logged in while this answer was on its way.
        state.info_expires = state.info_invalidated.is_none_or(|at| at < requested).then_some(expires);
        state.info.insert(Arc::new(info)).clone()
    }

    /// Learns from the reply to a [`Slot::slot_call`].
    fn record_reply(&self, reply: Reply) -> Reply {
        self.client.record_index(&reply);
        self.session_objects.record_generation(reply.body.generation);
        reply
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
        let reply =
            self.request(request, CallClass::Search).inspect_err(|_| self.attribute_cache.remove(object))?;
        let readable = matches!(reply.body.answer, SlotAnswer::Records(_)).then_some(requested);
        let records = reply.records(object)?;
        let records: Vec<_> = records.into_iter().map(|(id, record)| (id, Arc::new(record))).collect();
        let record = records.iter().find(|(id, _)| *id == object).map(|(_, record)| record.clone());
        self.attribute_cache.insert(records, readable);
        record.ok_or(Rv(CKR_DEVICE_ERROR))
    }

    /// The current attributes of an object.
    pub fn record(&self, object: &Object) -> Result<Arc<AttributeRecord>> {
        match object {
            Object::Replicated(id) => self.read(*id),
            Object::Session(object) => self.check_granted().map(|()| object.content().record),
        }
    }

    /// Executes a call that refers to keys. Session objects are sent by name first, and with their encrypted form
    /// if the member does not have them.
    pub fn with_key_refs<E>(
        &self,
        keys: &[&Object],
        call: impl Fn(Vec<KeyRef>) -> std::result::Result<Reply, E>,
    ) -> std::result::Result<Reply, E> {
        let key_refs = |with_sealed| keys.iter().map(|key| key.key_ref(with_sealed)).collect::<Vec<_>>();
        let answer = call(key_refs(false))?;
        keys.iter().for_each(|key| self.reseal_if_outdated(key));
        // The module has no threads. Each call takes one idle object along, so that none of them pauses for all.
        if let Some(idle) = self.session_objects.next_to_reseal() {
            self.reseal_if_outdated(&idle);
        }
        if answer.needs_sealed() { call(key_refs(true)) } else { Ok(answer) }
    }

    /// If this fails, the object keeps its old form, which members usually still accept. A later call tries again.
    fn reseal_if_outdated(&self, object: &Object) {
        let Object::Session(object) = object else { return };
        if !self.session_objects.is_outdated(object) {
            return;
        }
        let ObjectContent { name, sealed, .. } = object.content();
        let call = self.slot_call(SlotRequest::Reseal { name, sealed: Box::new(sealed) });
        let reply = self.group.call_once(call, CallClass::Quick);
        match reply.and_then(|reply| Ok(self.record_reply(reply).resealed()?)) {
            Ok(sealed) => {
                object.replace_sealed(name, sealed);
                // The member may not have imported the new generation yet.
                self.session_objects.reseal_later(object);
            }
            Err(error) => {
                debug_log(&error);
                if ApiError::from(error).retry_advice() != RetryAdvice::Fail {
                    self.session_objects.reseal_later(object);
                }
            }
        }
    }
}

/// Its futures block the thread.
impl SendRequest for Slot {
    fn send(&self, request: ClientRequest) -> impl Future<Output = ApiResult<Answer>> + Send {
        self.group.0.send(request)
    }

    async fn send_call(&self, mut call: SlotCall, class: CallClass) -> CallResult {
        call.slot = self.name;
        let reply = match call.request {
            // The old ticket remains valid, so this does not wait for members to return.
            SlotRequest::Renew => self.group.call_once(call, class),
            _ => self.group.call_within(Duration::MAX, call, class),
        };
        self.record_outcome(&reply);
        if class == CallClass::Slow {
            self.state.lock().invalidate_info();
        }
        reply.inspect(|reply| self.session_objects.record_generation(reply.body.generation))
    }

    async fn new_client_id(&self, _: &Session) -> CallResult<ClientId> {
        let current = self.state.lock().current_info(Clock.now());
        let born = current.map_or_else(|| self.request_group_info(Duration::MAX), Ok)?.info.applied;
        let nonce = getrandom::u64().map_err(|error| ApiError::pkcs11(CKR_RANDOM_NO_RNG, error))?;
        Ok(ClientId { born, nonce })
    }

    fn login_ended(&self) {
        self.attribute_cache.clear(Clock.now());
        self.session_objects.remove_private();
    }

    fn wait_for_pin_change(&self) {
        drop(self.pin_change.lock());
    }
}
