//! The login of an application to a slot. It survives the loss of members. If no member can be reached during
//! C_Login, the login is completed later, provided that a member has accepted this PIN before.

use crate::failover::GroupCallError;
use cryptoki_sys::{CKR_USER_ALREADY_LOGGED_IN, CKR_USER_ANOTHER_ALREADY_LOGGED_IN};
use keyraft_core::clock::Clock;
use keyraft_core::domain::RequestId;
use keyraft_core::hash::sha256;
use keyraft_protocol::{ApiError, Role, SecretBytes, Ticket};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use zeroize::Zeroizing;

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

    pub fn logged_in(ticket: Ticket) -> Self {
        Self::LoggedIn { ticket, since: Clock.now() }
    }

    /// The role, even if the login is not completed yet.
    pub fn role(&self) -> Option<Role> {
        match self {
            Self::LoggedOut => None,
            Self::Pending(login) => Some(login.role),
            Self::LoggedIn { ticket, .. } => Some(ticket.role),
        }
    }

    /// An error if the application is already logged in. A pending login with another PIN is replaced and
    /// returned.
    pub fn check_replaceable(&self, next: &PinLogin) -> Result<Option<Arc<PinLogin>>, GroupCallError> {
        let refusal = |code| Err(ApiError::pkcs11(code, "the application is logged in already").into());
        match self {
            Self::LoggedOut => Ok(None),
            Self::Pending(login) if login.role == next.role && login.pin != next.pin => {
                Ok(Some(login.clone()))
            }
            login if login.role() == Some(next.role) => refusal(CKR_USER_ALREADY_LOGGED_IN),
            Self::Pending(_) | Self::LoggedIn { .. } => refusal(CKR_USER_ANOTHER_ALREADY_LOGGED_IN),
        }
    }

    /// True if this is the pending login.
    pub fn is_pending(&self, login: &Arc<PinLogin>) -> bool {
        matches!(self, Self::Pending(current) if Arc::ptr_eq(current, login))
    }
}

/// A login with a PIN, which is wiped with it.
pub(super) struct PinLogin {
    pub role: Role,
    pub pin: SecretBytes,
    /// Set at the first attempt, so that repeating it counts a wrong PIN only once.
    pub request_id: OnceLock<RequestId>,
}

impl PinLogin {
    pub fn new(role: Role, pin: &[u8]) -> Self {
        Self { role, pin: SecretBytes(pin.to_vec().into()), request_id: OnceLock::new() }
    }
}

/// The user's PIN of a client that logs in by itself.
pub(super) struct KeptPin {
    pub pin: SecretBytes,
    /// A wrong PIN is tried once, because each attempt counts.
    pub refusal: OnceLock<ApiError>,
}

/// Salted hashes of the PIN that a member has accepted last for each role.
#[derive(Clone, Default)]
pub(super) struct AcceptedPins(Vec<(Role, u64, Zeroizing<[u8; 32]>)>);

impl AcceptedPins {
    pub fn insert(&mut self, role: Role, pin: &[u8], salt: u64) {
        self.remove(role);
        self.0.push((role, salt, salted_hash(salt, pin)));
    }

    pub fn remove(&mut self, role: Role) {
        self.0.retain(|(of, ..)| *of != role);
    }

    pub fn contains(&self, login: &PinLogin) -> bool {
        self.0
            .iter()
            .any(|(role, salt, hash)| *role == login.role && salted_hash(*salt, &login.pin.0) == *hash)
    }
}

fn salted_hash(salt: u64, pin: &[u8]) -> Zeroizing<[u8; 32]> {
    sha256(&Zeroizing::new([&salt.to_be_bytes()[..], pin].concat())).into()
}
