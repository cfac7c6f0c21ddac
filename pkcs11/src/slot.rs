//! A group as a slot: the application's identity, its login, and its session objects.

mod key_refs; // how calls refer to session objects

use crate::attribute_cache::AttributeCache;
use crate::config::{GroupConfig, MemberConfig};
use crate::group_client::BlockingGroupClient;
use crate::mechanism;
use crate::member_slot::{self, MemberSlot};
use crate::object::{Object, SessionObjects};
use crate::rv::{Result, Rv, debug_log};
use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_RANDOM_NO_RNG, CKR_TOKEN_NOT_PRESENT, CKR_USER_NOT_LOGGED_IN};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeRecord, ClientId, LoginMethod, MechanismInfo, ObjectId};
use keyraft_client::health::CallClass;
use keyraft_client::limits;
use keyraft_client::protocol::{
    ApiError, Change, KeyRef, Role, SlotAnswer, SlotCall, SlotInfo, SlotName, SlotRequest,
};
use keyraft_client::run_blocking;
use keyraft_client::session::{CallResult, Reply, Session, Transport};

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// If no member has returned information about the group, the next request is sent after this time.
const INFO_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Timeout for the first information about the group. Without it, a program does not find the token and fails. So
/// there must be time for another connection after one has timed out, as happens behind a load balancer.
const FIRST_INFO_TIMEOUT: Duration = limits::CONNECT.saturating_mul(3);
/// Timeout for requests for information about the group whose answer is not essential.
pub(crate) const QUICK_INFO_TIMEOUT: Duration = Duration::from_millis(100);

/// A group as a slot.
pub(crate) struct Slot {
    /// CK_SLOT_ID
    pub id: u64,
    /// See [`GroupConfig::generate_ivs`].
    pub generate_ivs: bool,
    /// The application's session objects.
    pub session_objects: SessionObjects,
    /// Additional state if this is the slot of a single member.
    pub member_slot: Option<MemberSlot>,
    group: BlockingGroupClient,
    /// The request ids and the login, which all PKCS#11 sessions of the slot share.
    pub client: Session,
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
            generate_ivs: config.generate_ivs,
            session_objects: SessionObjects::default(),
            member_slot,
            group: BlockingGroupClient::new(config),
            client: Session::default(),
            state: Mutex::default(),
            attribute_cache: AttributeCache::default(),
        }
    }

    /// A call that does not wait for a pending login.
    fn slot_call(&self, request: SlotRequest) -> SlotCall {
        SlotCall {
            slot: if self.member_slot.is_some() { SlotName::Member } else { SlotName::Default },
            ..self.client.slot_call(self.client.ticket(), request)
        }
    }

    /// The role, even if the login is not completed yet.
    pub fn role(&self) -> Option<Role> {
        self.client.role()
    }

    /// C_Login.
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

    /// Ends the login, if there is one.
    pub fn clear_login(&self) {
        self.client.log_out(self);
    }

    /// Sends a request to the group.
    pub fn request(&self, request: SlotRequest, class: CallClass) -> CallResult {
        run_blocking(self.client.call(self, class, || request.clone()))
    }

    /// Sends a request that refers to keys.
    pub fn request_with_keys(
        &self,
        class: CallClass,
        keys: &[&Object],
        request: impl Fn(Vec<KeyRef>) -> SlotRequest,
    ) -> Result<Reply> {
        self.with_key_refs(keys, |keys| Ok(self.request(request(keys), class)?))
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
        self.client.wipe_login_in_child();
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

    fn request_group_info(&self, limit: Duration) -> CallResult<Arc<GroupInfo>> {
        let (requested, invalidations) = (Clock.now(), self.state.lock().info_invalidations);
        let reply = self.group.call_within(limit, self.slot_call(SlotRequest::Info), CallClass::Search)?;
        let info = self.record_reply(reply).info()?;
        let info = Arc::new(GroupInfo { mechanisms: mechanism::slot_mechanisms(&info.mechanisms), info });
        let mut state = self.state.lock();
        (state.info, state.last_info_timeout) = (Some(info.clone()), None);
        // Another thread may have logged in while this answer was on its way.
        state.info_expires =
            (state.info_invalidations == invalidations).then(|| requested + limits::TOKEN_INFO_REUSE);
        Ok(info)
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
            Object::Session(object) => Ok(object.content().record),
        }
    }
}

/// Its futures block the thread.
impl Transport for Slot {
    async fn send_call(&self, mut call: SlotCall, class: CallClass) -> CallResult {
        call.slot = if self.member_slot.is_some() { SlotName::Member } else { SlotName::Default };
        let reply = match call.request {
            // The old ticket remains valid, so this does not wait for members to return.
            SlotRequest::Renew => self.group.call_once(call, class),
            _ => self.group.call_within(Duration::MAX, call, class),
        };
        if class == CallClass::Slow {
            self.state.lock().invalidate_info();
        }
        reply.inspect(|reply| self.session_objects.record_generation(reply.body.generation))
    }

    async fn new_client_id(&self) -> CallResult<ClientId> {
        let current = self.state.lock().current_info(Clock.now());
        let born = current.map_or_else(|| self.request_group_info(Duration::MAX), Ok)?.info.applied;
        let nonce = getrandom::u64().map_err(|error| ApiError::pkcs11(CKR_RANDOM_NO_RNG, error))?;
        Ok(ClientId { born, nonce })
    }

    fn login_ended(&self) {
        self.attribute_cache.clear(Clock.now());
        self.session_objects.remove_private();
    }
}
