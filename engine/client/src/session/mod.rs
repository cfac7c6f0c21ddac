//! What a client keeps between its calls to the virtual slot: its request ids, the highest index that it has seen,
//! and its login. The PKCS#11 module, the library, the command line, KMIP and the simulated applications differ
//! only in their [`SendRequest`]. No lock is held during a call.
//!
//! No member has to remember a client, so the loss of a member costs no login. Each call brings what the member
//! needs. The *request id* lets the group execute a change once, and the watermark tells it which results it may
//! forget. The *seen index* keeps a member that is behind from showing the client an older state than it has seen.
//! The *ticket* proves the login to any member.

mod deletions; // the objects that are known to be deleted (pure)
mod login; // tickets, and PINs that wait for a member
mod reply; // answers by their type
mod request_ids; // numbers the changes (pure)

pub use deletions::key_names;
pub use reply::{Found, Reply, UnexpectedAnswer};

use crate::failover::GroupCallError;
use crate::health::CallClass;
use cryptoki_sys::{CKR_RANDOM_NO_RNG, CKR_USER_NOT_LOGGED_IN};
use deletions::{Deletions, Subject};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{ClientId, LogIndex};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, FailureKind, Role, SecretBytes, SlotAnswer, SlotCall,
    SlotRequest, Ticket,
};
use login::{AcceptedPins, KeptPin, Login, PinLogin};
use parking_lot::Mutex;
use request_ids::RequestIds;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The result of a call to the group.
pub type CallResult<T = Reply> = Result<T, GroupCallError>;

/// Sends requests to a group. A [`Session`] uses the provided methods, which suit a client that knows nothing but
/// its requests.
pub trait SendRequest: Sync {
    /// Sends a request, and repeats it if that can help. A change is executed once however often it is sent.
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send;

    /// Sends a call of a session. Its class may depend on the key, which the request does not show.
    fn send_call(&self, call: SlotCall, _class: CallClass) -> impl Future<Output = CallResult> + Send {
        async { Ok(self.send(ClientRequest::Slot(Box::new(call))).await?.try_into()?) }
    }

    /// An identity that no other client has, born at the group's current index.
    fn new_client_id(&self, session: &Session) -> impl Future<Output = CallResult<ClientId>> + Send {
        async {
            let info = session.send(self, None, SlotRequest::Info, CallClass::Search).await?.info()?;
            let nonce = getrandom::u64().map_err(|error| ApiError::pkcs11(CKR_RANDOM_NO_RNG, error))?;
            Ok(ClientId { born: info.applied, nonce })
        }
    }

    /// Drops what only a logged-in user may see.
    fn login_ended(&self) {}

    /// Waits while another thread changes the PIN. The group rejects the old ticket before that thread has the new one.
    fn wait_for_pin_change(&self) {}
}

/// One client of the virtual slot. Several threads may use it at the same time.
#[derive(Default)]
pub struct Session {
    seen: AtomicU64,
    ids: Mutex<RequestIds>,
    login: Mutex<Login>,
    kept_pin: Option<KeptPin>,
    memory: SharedMemory,
}

/// The memory of several sessions.
pub type SharedMemory = Arc<Mutex<Memory>>;

/// What a process has learned about a partition. It outlasts a login, a fork and C_Finalize.
#[derive(Clone, Default)]
pub struct Memory {
    deletions: Deletions,
    accepted_pins: AcceptedPins,
}

/// A change in progress. Once it is dropped, it is never repeated.
pub struct OpenChange<'a> {
    /// Its request id and watermark.
    pub change: Change,
    ids: &'a Mutex<RequestIds>,
}

impl Drop for OpenChange<'_> {
    fn drop(&mut self) {
        self.ids.lock().close(self.change.request);
    }
}

impl Session {
    /// Sends a request with the login.
    pub async fn call(
        &self,
        group: &impl SendRequest,
        class: CallClass,
        request: impl Fn() -> SlotRequest,
    ) -> CallResult {
        self.with_login(group, |ticket| self.send(group, ticket, request(), class)).await
    }

    /// Sends a change with the login. It is executed once however often it has to be repeated.
    pub async fn change(
        &self,
        group: &impl SendRequest,
        request: impl Fn(Change) -> CallResult<SlotRequest>,
    ) -> CallResult {
        let request = &request;
        let change = |ticket: Option<Ticket>| {
            self.with_change_id(group, move |change| {
                let ticket = ticket.clone();
                async move { self.send(group, ticket, request(change)?, CallClass::Slow).await }
            })
        };
        self.with_login(group, change).await
    }

    /// Calls `send` with the id for a new change.
    pub(crate) async fn with_change_id<T, F: Future<Output = CallResult<T>>>(
        &self,
        group: &impl SendRequest,
        send: impl Fn(Change) -> F,
    ) -> CallResult<T> {
        let open = self.open_change(group).await?;
        match send(open.change).await {
            // The group has dropped this client from its table. The change was not executed, because the failover
            // reports another error after a lost answer.
            Err(GroupCallError::Failed(failure)) if failure.kind == FailureKind::Expired => drop(open),
            result => return result,
        }
        self.ids.lock().clients.clear();
        let open = self.open_change(group).await?;
        send(open.change).await
    }

    /// Numbers a change.
    pub async fn open_change(&self, group: &impl SendRequest) -> CallResult<OpenChange<'_>> {
        let mut opened = self.ids.lock().open(None);
        if opened.is_none() {
            let new = group.new_client_id(self).await?;
            opened = self.ids.lock().open(Some(new));
        }
        Ok(OpenChange { change: opened.expect("a new client id is always accepted"), ids: &self.ids })
    }

    /// Sends a request with this ticket, whatever the state of the login is.
    pub async fn send(
        &self,
        group: &(impl SendRequest + ?Sized),
        ticket: Option<Ticket>,
        request: SlotRequest,
        class: CallClass,
    ) -> CallResult {
        let subject = Subject::of(&request, ticket.as_ref().is_some_and(|ticket| ticket.role == Role::User));
        let to_prove = self.memory.lock().deletions.to_prove(subject);
        for missing in to_prove {
            Box::pin(self.prove_existence(group, ticket.clone(), missing)).await?;
        }
        let mut result = group.send_call(self.slot_call(ticket, request), class).await;
        match &mut result {
            Ok(reply) => {
                self.record_index(reply);
                self.memory.lock().deletions.record_reply(subject, &mut reply.body);
            }
            Err(GroupCallError::Failed(failure)) => {
                self.memory.lock().deletions.record_failure(subject, failure)
            }
            Err(_) => {}
        }
        result
    }

    /// What this session has learned. In a forked child, the thread that holds its lock does not exist, so it is None then.
    pub fn memory(&self, is_forked: bool) -> Option<Memory> {
        let memory = if is_forked { self.memory.try_lock()? } else { self.memory.lock() };
        Some(memory.clone())
    }

    /// Continues with what an earlier session of this process or of its parent has learned.
    pub fn inherit(&self, memory: Memory) {
        *self.memory.lock() = memory;
    }

    /// Learns together with other sessions of the same partition.
    #[must_use]
    pub fn sharing(self, memory: SharedMemory) -> Self {
        Self { memory, ..self }
    }

    /// The call for a request, for callers that send it themselves.
    pub fn slot_call(&self, ticket: Option<Ticket>, request: SlotRequest) -> SlotCall {
        SlotCall { ticket, seen: LogIndex(self.seen.load(Ordering::Relaxed)), ..SlotCall::new(request) }
    }

    /// Makes later answers at least as recent as this one.
    pub fn record_index(&self, reply: &Reply) {
        self.seen.fetch_max(reply.body.index.0, Ordering::Relaxed);
    }
}

/// The login.
impl Session {
    /// A session that logs in as the user with its first call, and again when the group rejects its ticket.
    pub fn with_pin(pin: SecretBytes) -> Self {
        Self { kept_pin: Some(KeptPin { pin, refusal: OnceLock::new() }), ..Self::default() }
    }

    /// Why the group has refused the PIN of [`Session::with_pin`].
    pub fn pin_refusal(&self) -> Option<&ApiError> {
        self.kept_pin.as_ref()?.refusal.get()
    }

    /// The role, even if the login is not completed yet.
    pub fn role(&self) -> Option<Role> {
        self.login.lock().role()
    }

    /// The ticket of a completed login.
    pub fn ticket(&self) -> Option<Ticket> {
        self.login.lock().ticket().cloned()
    }

    /// C_Login. If no member can be reached, a PIN that one has accepted before is kept and the function succeeds,
    /// because libp11, and therefore the workers of nginx and Apache, never retry a failed C_Login. Replaces a login
    /// that the group does not accept any more, and a pending one with another PIN.
    pub async fn log_in(&self, group: &impl SendRequest, role: Role, pin: &[u8]) -> CallResult<()> {
        self.revalidate_login(group).await;
        let pin_login = Arc::new(PinLogin::new(role, pin));
        let replaced = self.login.lock().check_replaceable(&pin_login)?;
        let next = match self.request_ticket(group, &pin_login).await {
            Ok(ticket) => Login::logged_in(ticket),
            Err(error) if error.is_temporary() => {
                if !self.memory.lock().accepted_pins.contains(&pin_login) {
                    return Err(error);
                }
                Login::Pending(pin_login.clone())
            }
            Err(error) => {
                if let Some(replaced) = replaced {
                    self.end_login_if(group, |login| login.is_pending(&replaced));
                }
                return Err(error);
            }
        };
        let mut login = self.login.lock();
        // Another thread may have logged in in the meantime.
        login.check_replaceable(&pin_login)?;
        *login = next;
        Ok(())
    }

    /// Checks the user's PIN without changing the login.
    pub async fn verify_pin(&self, group: &impl SendRequest, pin: &[u8]) -> CallResult<()> {
        self.request_ticket(group, &PinLogin::new(Role::User, pin)).await.map(drop)
    }

    /// Ends the login, if there is one.
    pub fn log_out(&self, group: &impl SendRequest) {
        self.end_login_if(group, |_| true);
    }

    /// Wipes the login that a forked child has inherited, unless another thread held its lock during the fork.
    pub fn wipe_login_in_child(&self) {
        if let Some(mut login) = self.login.try_lock() {
            *login = Login::LoggedOut;
        }
    }

    /// Records that this client has changed a PIN. A client that is logged in gets a ticket for the new one.
    pub fn record_new_pin(&self, role: Role, pin: &[u8], ticket: Option<Ticket>) {
        let salt = self.ids.lock().clients.first().map_or(0, |client| client.nonce);
        self.memory.lock().accepted_pins.insert(role, pin, salt);
        if let Some(ticket) = ticket {
            *self.login.lock() = Login::logged_in(ticket);
        }
    }

    /// The ticket for the next call, after a login if one is pending or the PIN is kept.
    pub async fn complete_login(&self, group: &impl SendRequest) -> CallResult<Option<Ticket>> {
        let pending = match &*self.login.lock() {
            Login::LoggedIn { ticket, .. } => return Ok(Some(ticket.clone())),
            Login::Pending(login) => Some(login.clone()),
            Login::LoggedOut => None,
        };
        // Rare steps are boxed, so that the future of every call stays small.
        match (pending, &self.kept_pin) {
            (Some(pending), _) => Box::pin(self.complete_pending(group, &pending)).await,
            (None, Some(kept)) => Box::pin(self.log_in_with_kept(group, kept)).await.map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Executes a call with the login. If the group does not accept the login any more, it ends here too. The call
    /// is repeated once if another thread has replaced the login in the meantime, or if the PIN is kept.
    async fn with_login<F: Future<Output = CallResult>>(
        &self,
        group: &impl SendRequest,
        call: impl Fn(Option<Ticket>) -> F,
    ) -> CallResult {
        let used = self.complete_login(group).await?;
        let rejected = match call(used.clone()).await {
            Ok(reply) => {
                // After an answer, so that a call during an outage does not wait twice. A new ticket has made the
                // old one invalid.
                if !matches!(reply.body.answer, SlotAnswer::Ticket(_))
                    && let Some(old) = self.take_due_renewal()
                {
                    // Tickets do not expire, so the old one remains valid if this fails.
                    let _ = Box::pin(self.renew(group, &old)).await;
                }
                return Ok(reply);
            }
            Err(error) if is_not_logged_in(&error) => error,
            Err(error) => return Err(error),
        };
        group.wait_for_pin_change();
        if self.ticket() == used {
            match &used {
                Some(ticket) if ticket.role == Role::User => self.end_login(group, ticket),
                // A security officer receives the same error for functions that are reserved for the user.
                Some(_) => Box::pin(self.revalidate_login(group)).await,
                None => {}
            }
            if self.kept_pin.is_none() {
                return Err(rejected);
            }
        }
        call(self.complete_login(group).await?).await
    }

    async fn complete_pending(
        &self,
        group: &impl SendRequest,
        pending: &Arc<PinLogin>,
    ) -> CallResult<Option<Ticket>> {
        match self.request_ticket(group, pending).await {
            Ok(ticket) => {
                let mut login = self.login.lock();
                // Another thread may have completed or ended it in the meantime.
                if login.is_pending(pending) {
                    *login = Login::logged_in(ticket);
                }
                Ok(login.ticket().cloned())
            }
            Err(error) if error.is_temporary() || error.is_not_granted() => Err(error),
            Err(error) => {
                if is_final(&error) {
                    self.end_login_if(group, |login| login.is_pending(pending));
                }
                // Only few functions may return the error of a wrong PIN.
                let text = format!("the login that waited for a member was refused: {error}");
                Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, text).into())
            }
        }
    }

    async fn log_in_with_kept(&self, group: &impl SendRequest, kept: &KeptPin) -> CallResult<Ticket> {
        if let Some(refusal) = kept.refusal.get() {
            return Err(refusal.clone().into());
        }
        let login = PinLogin::new(Role::User, &kept.pin.0);
        let ticket = self.request_ticket(group, &login).await;
        match &ticket {
            Ok(ticket) => *self.login.lock() = Login::logged_in(ticket.clone()),
            // Without a request id, the PIN was not sent.
            Err(error) if is_final(error) && login.request_id.get().is_some() => {
                kept.refusal.get_or_init(|| error.clone().into());
            }
            Err(_) => {}
        }
        ticket
    }

    async fn request_ticket(&self, group: &impl SendRequest, login: &PinLogin) -> CallResult<Ticket> {
        let next = self.open_change(group).await?.change.request;
        let attempt = *login.request_id.get_or_init(|| next);
        let request = SlotRequest::Login { role: login.role, pin: login.pin.clone(), attempt };
        let reply = self.send(group, self.ticket(), request, CallClass::Slow).await;
        let accepted = &mut self.memory.lock().accepted_pins;
        match &reply {
            Ok(_) => accepted.insert(login.role, &login.pin.0, attempt.client.nonce),
            Err(error) if is_final(error) && accepted.contains(login) => accepted.remove(login.role),
            Err(_) => {}
        }
        Ok(reply?.ticket()?)
    }

    /// The group has rejected this ticket, so its PIN is no longer valid either.
    fn end_login(&self, group: &impl SendRequest, ticket: &Ticket) {
        if self.ticket().as_ref() == Some(ticket) {
            self.memory.lock().accepted_pins.remove(ticket.role);
        }
        self.end_login_if(group, |login| login.ticket() == Some(ticket));
    }

    /// Ends the login if `is_meant` returns true, because another thread may have replaced it.
    fn end_login_if(&self, group: &impl SendRequest, is_meant: impl Fn(&Login) -> bool) {
        let mut login = self.login.lock();
        if is_meant(&login) {
            *login = Login::LoggedOut;
            drop(login);
            group.login_ended();
        }
    }

    /// Ends a login that the group does not accept any more, for example because somebody else has changed
    /// the PIN.
    async fn revalidate_login(&self, group: &impl SendRequest) {
        if let Some(ticket) = self.ticket()
            && self.renew(group, &ticket).await.is_err_and(|error| is_not_logged_in(&error))
        {
            group.wait_for_pin_change();
            self.end_login(group, &ticket);
        }
    }

    /// The ticket if it is old. Only one caller receives it.
    fn take_due_renewal(&self) -> Option<Ticket> {
        let now = Clock.now();
        match &mut *self.login.lock() {
            Login::LoggedIn { since, ticket } if now >= *since + limits::TICKET_RENEWAL => {
                *since = now;
                Some(ticket.clone())
            }
            _ => None,
        }
    }

    /// Requests a ticket with the MAC of the group's current ticket key. The member uses the group's latest state
    /// for this, as for a search.
    async fn renew(&self, group: &impl SendRequest, old: &Ticket) -> CallResult<()> {
        let new =
            self.send(group, Some(old.clone()), SlotRequest::Renew, CallClass::Search).await?.ticket()?;
        let mut login = self.login.lock();
        if login.ticket() == Some(old) {
            *login = Login::logged_in(new);
        }
        Ok(())
    }
}

/// True if the ticket is missing, invalid, or for another role.
fn is_not_logged_in(error: &GroupCallError) -> bool {
    matches!(error, GroupCallError::Failed(failure) if failure.ckr() == CKR_USER_NOT_LOGGED_IN)
}

/// True if not even a member that is up to date would accept the login later.
fn is_final(error: &GroupCallError) -> bool {
    !error.is_temporary()
        && !error.is_not_granted()
        && !matches!(error, GroupCallError::Failed(failure) if failure.is_unconfirmed())
}

#[cfg(test)]
impl Session {
    /// Makes the ticket old enough to be renewed.
    pub(crate) fn backdate_ticket(&self) {
        if let Login::LoggedIn { since, .. } = &mut *self.login.lock() {
            *since -= limits::TICKET_RENEWAL;
        }
    }
}
