//! A common interface for PKCS#11 libraries and simulated tokens. In builds without simulations, `ffi` is
//! used directly under the same names.

use super::super::ffi;
use super::super::raw::RawMechanism;
use super::super::template::Template;
use super::session::{ModelModule, ModelSession};
use keyraft_core::domain::{AttributeType, Mechanism, MechanismInfo};
use std::path::Path;
use zeroize::Zeroizing;

pub(in super::super) use super::super::error::Fault;
pub(in super::super) use ffi::{Handle, Operation, TokenInfo, User};

/// Like the type in `ffi`.
pub(in super::super) enum Module {
    /// A loaded library.
    Library(ffi::Module),
    /// A simulated token.
    Model(ModelModule),
}

/// Like the type in `ffi`.
pub(in super::super) enum Session {
    /// A session of a loaded library.
    Library(ffi::Session),
    /// A session of a simulated token.
    Model(ModelSession),
}

/// Calls the same function for either kind.
macro_rules! either {
    ($kind:ident, $($name:ident ( $($argument:ident : $type:ty),* ) -> $result:ty;)*) => {
        impl $kind {
            $(pub fn $name(&self, $($argument: $type),*) -> $result {
                match self {
                    Self::Library(library) => library.$name($($argument),*),
                    Self::Model(model) => model.$name($($argument),*),
                }
            })*
        }
    };
}

impl Module {
    pub fn load(path: &Path) -> Result<Self, String> {
        ffi::Module::load(path).map(Self::Library)
    }

    #[cfg(feature = "embedded")]
    pub fn embedded() -> Result<Self, String> {
        ffi::Module::embedded().map(Self::Library)
    }

    pub fn initialize(&self, reserved: Option<&str>) -> Result<(), Fault> {
        match self {
            Self::Library(library) => library.initialize(reserved),
            Self::Model(_) => Ok(()),
        }
    }

    pub fn finalize(&self) -> Result<(), Fault> {
        match self {
            Self::Library(library) => library.finalize(),
            Self::Model(_) => Ok(()),
        }
    }

    pub fn open(&'static self, slot: u64) -> Result<Session, Fault> {
        match self {
            Self::Library(library) => library.open(slot).map(Session::Library),
            Self::Model(model) => model.open().map(Session::Model),
        }
    }
}

/// Only the embedded token's operations are run in two halves.
impl Session {
    const NOT_SIMULATED: Fault = Fault { call: "C_SignInit", code: cryptoki_sys::CKR_FUNCTION_NOT_SUPPORTED };

    pub fn begin(
        &self,
        operation: Operation,
        mechanism: &mut RawMechanism,
        key: Handle,
    ) -> Result<(), Fault> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.begin(operation, mechanism, key)
    }

    pub fn finish(
        &self,
        operation: Operation,
        mechanism: u64,
        data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Fault> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.finish(operation, mechanism, data)
    }
}

either! { Module,
    slots() -> Result<Vec<u64>, Fault>;
    token_info(slot: u64) -> Result<TokenInfo, Fault>;
    mechanisms(slot: u64) -> Result<Vec<MechanismInfo>, Fault>;
    init_token(slot: u64, so_pin: &str, label: &str) -> Result<(), Fault>;
}

either! { Session,
    login(user: User, pin: Option<&str>) -> Result<(), Fault>;
    logout() -> Result<(), Fault>;
    init_pin(pin: &str) -> Result<(), Fault>;
    generate(mechanism: &Mechanism, template: &Template) -> Result<Handle, Fault>;
    generate_pair(mechanism: &Mechanism, public: &Template, private: &Template) -> Result<(Handle, Handle), Fault>;
    create(template: &Template) -> Result<Handle, Fault>;
    wrap(mechanism: &Mechanism, wrapping: Handle, key: Handle) -> Result<Vec<u8>, Fault>;
    unwrap(mechanism: &Mechanism, unwrapping: Handle, wrapped: &[u8], template: &Template) -> Result<Handle, Fault>;
    derive(mechanism: &Mechanism, base: Handle, template: &Template) -> Result<Handle, Fault>;
    encapsulate(mechanism: &Mechanism, public: Handle, template: &Template) -> Result<(Handle, Vec<u8>), Fault>;
    decapsulate(mechanism: &Mechanism, private: Handle, ciphertext: &[u8], template: &Template) -> Result<Handle, Fault>;
    random(bytes: usize) -> Result<Zeroizing<Vec<u8>>, Fault>;
    digest_key(mechanism: &Mechanism, key: Handle) -> Result<Vec<u8>, Fault>;
    destroy(object: Handle) -> Result<(), Fault>;
    read(object: Handle, attribute: AttributeType) -> Result<Zeroizing<Vec<u8>>, Fault>;
    set_flag(object: Handle, attribute: AttributeType, value: bool) -> Result<(), Fault>;
    find(template: &Template) -> Result<Vec<Handle>, Fault>;
    run(operation: Operation, mechanism: &Mechanism, key: Handle, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Fault>;
    verify(mechanism: &Mechanism, key: Handle, data: &[u8], signature: &[u8]) -> Result<(), Fault>;
}
