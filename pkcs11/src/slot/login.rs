//! The login of an application to a slot. It survives the loss of members. If no member can be reached during
//! C_Login, the login is completed later.

use super::{Slot, unexpected_answer};
use crate::group_client::{GroupCallError, is_not_logged_in};
use crate::rv::{Result, Rv, debug_log};
use cryptoki_sys::{CKR_USER_ALREADY_LOGGED_IN, CKR_USER_ANOTHER_ALREADY_LOGGED_IN, CKR_USER_NOT_LOGGED_IN};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{LoginMethod, RequestId};
use keyraft_client::health::CallClass;
use keyraft_client::limits;
use keyraft_client::protocol::{ApiError, Role, SecretBytes, SlotAnswer, SlotCall, SlotRequest, Ticket};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The state of the login.
#[derive(Default)]
pub(super) enum Login {
    #[default]
    LoggedOut,
    /// No member answered during C_Login. The next call that reaches one completes it.
    Pending(Arc<PinLogin>),
    /// A member has accepted the PIN.
    LoggedIn {
        ticket: Ticket,
        /// When the ticket was received, or when its renewal was last attempted.
        since: Instant,
    },
}

impl Login {
    pub fn ticket(&self) -> Option<&Ticket> {
        match self {
            Self::LoggedIn { ticket, .. } => Some(ticket),
            Self::LoggedOut | Self::Pending(_) => None,
        }
    }

    fn logged_in(ticket: Ticket) -> Self {
        Self::LoggedIn { ticket, since: Clock.now() }
    }

    /// The role, even if the login is not completed yet.
    fn role(&self) -> Option<Role> {
        match self {
            Self::LoggedOut => None,
            Self::Pending(login) => Some(login.role),
            Self::LoggedIn { ticket, .. } => Some(ticket.role),
        }
    }

    /// An error if the application is already logged in. A pending login with another PIN is replaced and
    /// returned.
    fn check_replaceable(&self, next: &PinLogin) -> Result<Option<Arc<PinLogin>>> {
        match self {
            Self::LoggedOut => Ok(None),
            Self::Pending(login) if login.role == next.role && login.pin != next.pin => {
                Ok(Some(login.clone()))
            }
            login if login.role() == Some(next.role) => Err(Rv(CKR_USER_ALREADY_LOGGED_IN)),
            Self::Pending(_) | Self::LoggedIn { .. } => Err(Rv(CKR_USER_ANOTHER_ALREADY_LOGGED_IN)),
        }
    }

    /// True if this is the pending login.
    fn is_pending(&self, login: &Arc<PinLogin>) -> bool {
        matches!(self, Self::Pending(current) if Arc::ptr_eq(current, login))
    }
}

/// A login with a PIN, which is wiped with it.
pub(super) struct PinLogin {
    role: Role,
    pin: SecretBytes,
    /// Set at the first attempt, so that repeating it counts a wrong PIN only once.
    request_id: OnceLock<RequestId>,
}

impl PinLogin {
    fn new(role: Role, pin: &[u8]) -> Self {
        Self { role, pin: SecretBytes(pin.to_vec().into()), request_id: OnceLock::new() }
    }
}

impl Slot {
    /// The role, even if the login is not completed yet.
    pub fn role(&self) -> Option<Role> {
        self.state.lock().login.role()
    }

    /// C_Login. If no member can be reached, the PIN is kept and the function succeeds, because libp11, and
    /// therefore nginx and Apache, never retry a failed C_Login. Replaces a login that the group does not
    /// accept any more, and a pending one with another PIN.
    pub fn login(&self, role: Role, pin: &[u8]) -> Result<()> {
        self.revalidate_login();
        let pin_login = Arc::new(PinLogin::new(role, pin));
        let replaced = self.state.lock().login.check_replaceable(&pin_login)?;
        let login = match self.request_ticket(&pin_login) {
            Ok(ticket) => Login::logged_in(ticket),
            Err(error) if error.is_temporary() => {
                debug_log(&"no member is reachable to log in now: the next call that reaches one logs in");
                Login::Pending(pin_login.clone())
            }
            Err(error) => {
                if let Some(replaced) = replaced {
                    self.end_login_if(|login| login.is_pending(&replaced));
                }
                return Err(error.into());
            }
        };
        let mut state = self.state.lock();
        // Another thread may have logged in in the meantime.
        state.login.check_replaceable(&pin_login)?;
        state.login = login;
        Ok(())
    }

    /// False if the group is known to require a PIN from this client. A missing PIN must not count as a wrong one.
    pub fn may_log_in_without_pin(&self) -> bool {
        !self.refresh_group_info().is_ok_and(|group| group.info.login == LoginMethod::Pin)
    }

    /// Checks a PIN without changing the login.
    pub fn verify_pin(&self, role: Role, pin: &[u8]) -> Result<Ticket> {
        Ok(self.request_ticket(&PinLogin::new(role, pin))?)
    }

    fn request_ticket(&self, login: &PinLogin) -> std::result::Result<Ticket, GroupCallError> {
        let attempt_id = match login.request_id.get() {
            Some(attempt_id) => *attempt_id,
            None => {
                let client = self.client_id()?;
                let mut state = self.state.lock();
                state.last_sequence += 1;
                *login.request_id.get_or_init(|| RequestId { client, sequence: state.last_sequence })
            }
        };
        let request = SlotRequest::Login { role: login.role, pin: login.pin.clone(), attempt: attempt_id };
        let answer = self.call(self.slot_call(request), CallClass::Slow);
        self.state.lock().invalidate_info();
        match answer? {
            SlotAnswer::Ticket(ticket) => Ok(ticket),
            _ => Err(unexpected_answer()),
        }
    }

    /// Completes a pending login, and renews an old ticket.
    pub(super) fn ensure_login(&self) -> std::result::Result<(), GroupCallError> {
        let pending = match &self.state.lock().login {
            Login::Pending(login) => Some(login.clone()),
            Login::LoggedOut | Login::LoggedIn { .. } => None,
        };
        let Some(login) = pending else {
            self.renew_old_login();
            return Ok(());
        };
        match self.request_ticket(&login) {
            Ok(ticket) => {
                let mut state = self.state.lock();
                // Another thread may have completed or ended it in the meantime.
                if state.login.is_pending(&login) {
                    state.login = Login::logged_in(ticket);
                }
                Ok(())
            }
            Err(error) if error.is_temporary() => Err(error),
            Err(error) => {
                // A member that is up to date may still accept it.
                if !matches!(&error, GroupCallError::Failed(failure) if failure.is_unconfirmed()) {
                    self.end_login_if(|current| current.is_pending(&login));
                }
                // Only few functions may return the error of a wrong PIN.
                let text = format!("the login that waited for a member was refused: {error}");
                Err(GroupCallError::Failed(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, text)))
            }
        }
    }

    /// C_Logout. Deletes private session objects.
    pub fn logout(&self) -> Result<()> {
        if self.role().is_none() {
            return Err(Rv(CKR_USER_NOT_LOGGED_IN));
        }
        self.clear_login();
        Ok(())
    }

    /// Ends the login, if there is one.
    pub fn clear_login(&self) {
        self.end_login_if(|_| true);
    }

    /// Ends the login with this ticket, unless another thread has replaced it.
    fn end_login(&self, ticket: &Ticket) {
        self.end_login_if(|login| login.ticket() == Some(ticket));
    }

    /// Ends the login if `is_meant` returns true, because another thread may have replaced it.
    fn end_login_if(&self, is_meant: impl Fn(&Login) -> bool) {
        let mut state = self.state.lock();
        if !is_meant(&state.login) {
            return;
        }
        state.login = Login::LoggedOut;
        drop(state);
        self.attribute_cache.clear(Clock.now());
        self.session_objects.remove_private();
    }

    /// Ends a login that the group does not accept any more, for example because somebody else has changed
    /// the PIN.
    fn revalidate_login(&self) {
        if let Some(ticket) = self.ticket()
            && self.renew(&ticket).is_err_and(|error| is_not_logged_in(&error))
        {
            self.end_login(&ticket);
        }
    }

    /// Replaces the ticket after the PIN was changed.
    pub fn replace_ticket(&self, ticket: Ticket) {
        self.state.lock().login = Login::logged_in(ticket);
    }

    /// For tests: makes the ticket old enough to be renewed.
    #[cfg(test)]
    pub fn backdate_ticket(&self) {
        if let Login::LoggedIn { since, .. } = &mut self.state.lock().login {
            *since = since.checked_sub(limits::TICKET_RENEWAL).expect("is after the start of the clock");
        }
    }

    /// Renews an old ticket, so that it carries the MAC of the group's current ticket key. If that
    /// fails, the old ticket is still valid, because tickets do not expire.
    fn renew_old_login(&self) {
        let now = Clock.now();
        let ticket = match &mut self.state.lock().login {
            Login::LoggedIn { since, ticket }
                if now.saturating_duration_since(*since) >= limits::TICKET_RENEWAL =>
            {
                *since = now;
                ticket.clone()
            }
            _ => return,
        };
        // If this fails, the next call reports the error.
        let _ = self.renew(&ticket);
    }

    /// Requests a new ticket. The member uses the group's latest state for this, as for a search.
    fn renew(&self, old: &Ticket) -> std::result::Result<(), GroupCallError> {
        let call = SlotCall { ticket: Some(old.clone()), ..self.slot_call(SlotRequest::Renew) };
        if let SlotAnswer::Ticket(ticket) =
            self.update_seen_index(self.group.call_once(call, CallClass::Search))?
        {
            let mut state = self.state.lock();
            if state.login.ticket() == Some(old) {
                state.login = Login::logged_in(ticket);
            }
        }
        Ok(())
    }

    /// Executes a call with the login. If the group does not accept the login any more, it ends here too. If
    /// another thread has replaced it in the meantime, the call is repeated once.
    pub(super) fn call_and_drop_rejected_login<T>(
        &self,
        call: impl Fn() -> std::result::Result<T, GroupCallError>,
    ) -> std::result::Result<T, GroupCallError> {
        let used_ticket = self.ticket();
        let rejected = match call() {
            Err(error) if is_not_logged_in(&error) => error,
            result => return result,
        };
        if self.ticket() != used_ticket {
            return call();
        }
        match used_ticket {
            Some(ticket) if ticket.role == Role::User => self.end_login(&ticket),
            // A security officer receives the same error for functions that are reserved for the user.
            Some(_) => self.revalidate_login(),
            None => {}
        }
        Err(rejected)
    }
}
