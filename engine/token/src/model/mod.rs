//! A simulated token. It replaces the C functions, so that all code above them is the real one.
//!
//! It supports AES keys, generic secrets, Ed25519 key pairs, and the member's own two RSA-3072 keys, which it takes
//! from a file instead of searching for primes. Other keys cannot be generated, so no member supports them. All random
//! numbers come from the `getrandom` crate: if that is seeded, every run produces the same bytes.
//!
//! It survives the members that use it. It can be lost, fail, return wrong results, lose its sessions, be
//! slow and hang.

pub(super) mod backend; // one interface for libraries and simulated tokens
mod cipher; // operations with secret keys
mod copies; // the keys in a simulated token, as tests see them
mod edwards; // Ed25519
mod oaep; // RSA-OAEP
mod objects; // objects, and the operations on them
mod session; // the PKCS#11 functions
#[cfg(test)]
mod tests;
mod workers; // executes tasks without threads

pub use oaep::use_test_keys;
pub(super) use oaep::{encrypt as encrypt_rsa, test_member_key};
pub(super) use workers::ModelWorkers;

use backend::Module;
use keyraft_core::simulation::pace::Pace;
use objects::Objects;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// A fault of a [`ModelToken`], until it is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenFault {
    /// Every call returns CKR_DEVICE_REMOVED and does nothing. The sessions work again afterwards, like those
    /// of a token behind a network. Together with [`ModelToken::wipe_sessions`] it simulates a token that was
    /// unplugged.
    Lost,
    /// Every call returns CKR_DEVICE_ERROR and does nothing.
    Fails,
    /// Every call that creates, changes or deletes an object succeeds, but returns CKR_FUNCTION_FAILED. Other
    /// operations and reads work.
    Lies,
}

/// A simulated token. Two are equal if they are the same token.
pub struct ModelToken {
    number: u8,
    state: Mutex<State>,
    pace: Pace,
}

#[derive(Default)]
struct State {
    fault: Option<TokenFault>,
    /// For each of the next calls in a session, whether it returns CKR_DEVICE_ERROR and does nothing.
    failing_calls: VecDeque<bool>,
    /// Counts the processes that used it. Calls of earlier processes are refused.
    process: u64,
    /// The interface for the current process. Leaked, like a loaded library.
    module: Option<&'static Module>,
    label: Option<String>,
    so_pin: Zeroizing<String>,
    pin: Option<Zeroizing<String>>,
    objects: Objects,
}

impl ModelToken {
    /// An uninitialised token. [`initialize`](super::initialize) gives it a label and a PIN. `number` selects
    /// its two RSA keys. There are 32 different pairs.
    pub fn new(number: u8) -> Arc<Self> {
        Arc::new(Self { number, state: Mutex::default(), pace: Pace::default() })
    }

    /// A healthy token with the PINs and objects of this one. [`ModelToken::reboot`] ends the copied sessions.
    pub fn copy(&self) -> Arc<Self> {
        let (original, copy) = (self.state.lock(), Self::new(self.number));
        let mut state = copy.state.lock();
        (state.label, state.objects) = (original.label.clone(), original.objects.clone());
        (state.so_pin, state.pin) = (original.so_pin.clone(), original.pin.clone());
        drop(state);
        copy
    }

    /// Sets a fault, or removes it with None. It applies to all further calls, including those of running
    /// tasks.
    pub fn set_fault(&self, fault: Option<TokenFault>) {
        self.state.lock().fault = fault;
    }

    /// Sets the duration of all further tasks, in virtual time.
    pub fn set_pause(&self, pause: Duration) {
        self.pace.set_time(pause);
    }

    /// While it hangs, no task ends, and it cannot be opened (CKR_DEVICE_ERROR, because opening cannot wait).
    /// Afterwards all tasks complete, including those whose callers have given up.
    pub fn set_hung(&self, hung: bool) {
        self.pace.set_hung(hung);
    }

    /// Removes its sessions, their objects and the login, like the reset of a token. Calls through the open
    /// handle find their sessions and object handles invalid until it is opened again.
    pub fn wipe_sessions(&self) {
        self.state.lock().objects.end_sessions();
    }

    /// The process that used it has ended: its sessions and their objects are removed, its remaining calls
    /// fail (CKR_CRYPTOKI_NOT_INITIALIZED), and the next process can open the token. Call this whenever a
    /// member is killed.
    pub fn reboot(&self) {
        let mut state = self.state.lock();
        state.process += 1;
        state.module = None;
        state.objects.end_sessions();
    }

    /// The token's interface for the current process.
    pub(super) fn module(self: &Arc<Self>) -> &'static Module {
        let mut state = self.state.lock();
        let process = state.process;
        state.module.get_or_insert_with(|| {
            Box::leak(Box::new(Module::Model(session::ModelModule::new(self.clone(), process))))
        })
    }

    /// The index of its first RSA key in the file.
    fn pairs(&self) -> usize {
        usize::from(self.number) * 2
    }
}

impl PartialEq for ModelToken {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ModelToken {}

impl fmt::Debug for ModelToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ModelToken({})", self.number)
    }
}
