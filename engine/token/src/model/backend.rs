//! A common interface for PKCS#11 libraries and simulated tokens. In builds without simulations, `ffi` is
//! used directly under the same names.

use super::session::{ModelModule, ModelSession};
use crate::device::ffi;
use crate::device::raw::RawMechanism;
use crate::device::template::Template;
use keyraft_core::domain::{AttributeType, Mechanism, MechanismInfo, UseKind};
use std::path::Path;
use zeroize::Zeroizing;

pub(in super::super) use super::super::error::{CallResult, Fault};
pub(in super::super) use ffi::{Handle, Operation, TokenInfo, User};

/// Like the type in `ffi`.
pub(in super::super) enum Module {
    Library(ffi::Module),
    Model(ModelModule),
}

/// Like the type in `ffi`.
pub(in super::super) enum Session {
    Library(ffi::Session),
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

    pub fn initialize(&self, reserved: Option<&str>) -> CallResult<()> {
        match self {
            Self::Library(library) => library.initialize(reserved),
            Self::Model(_) => Ok(()),
        }
    }

    pub fn version(&self) -> CallResult<String> {
        match self {
            Self::Library(library) => library.version(),
            Self::Model(_) => Ok("simulated".into()),
        }
    }

    pub fn finalize(&self) -> CallResult<()> {
        match self {
            Self::Library(library) => library.finalize(),
            Self::Model(_) => Ok(()),
        }
    }

    pub fn open(&'static self, slot: u64) -> CallResult<Session> {
        match self {
            Self::Library(library) => library.open(slot).map(Session::Library),
            Self::Model(model) => model.open().map(Session::Model),
        }
    }
}

/// Only the embedded token's operations are run in two halves, and only its PINs are changed. Streams are not simulated.
impl Session {
    pub fn cancel_operations(&self) {
        if let Self::Library(session) = self {
            session.cancel_operations();
        }
    }

    const NOT_SIMULATED: Fault = Fault { call: "C_SignInit", code: cryptoki_sys::CKR_FUNCTION_NOT_SUPPORTED };

    pub fn set_pin(&self, old: &str, new: &str) -> CallResult<()> {
        let Self::Library(library) = self else {
            return Err(Fault { call: "C_SetPIN", ..Self::NOT_SIMULATED });
        };
        library.set_pin(old, new)
    }

    pub fn begin(&self, operation: Operation, mechanism: &mut RawMechanism, key: Handle) -> CallResult<()> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.begin(operation, mechanism, key)
    }

    pub fn begin_parts(&self, kind: &UseKind, mechanism: &mut RawMechanism, key: Handle) -> CallResult<()> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.begin_parts(kind, mechanism, key)
    }

    pub fn add_part(&self, kind: &UseKind, part: &[u8]) -> CallResult<Zeroizing<Vec<u8>>> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.add_part(kind, part)
    }

    pub fn finish_parts(&self, kind: &UseKind) -> CallResult<Zeroizing<Vec<u8>>> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.finish_parts(kind)
    }

    pub fn finish(
        &self,
        operation: Operation,
        mechanism: &Mechanism,
        data: &[u8],
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        let Self::Library(library) = self else { return Err(Self::NOT_SIMULATED) };
        library.finish(operation, mechanism, data)
    }
}

either! { Module,
    slots() -> CallResult<Vec<u64>>;
    token_info(slot: u64) -> CallResult<TokenInfo>;
    mechanisms(slot: u64) -> CallResult<Vec<MechanismInfo>>;
    init_token(slot: u64, so_pin: &str, label: &str) -> CallResult<()>;
}

either! { Session,
    login(user: User, pin: Option<&str>) -> CallResult<()>;
    logout() -> CallResult<()>;
    init_pin(pin: &str) -> CallResult<()>;
    generate(mechanism: &Mechanism, template: &Template) -> CallResult<Handle>;
    generate_pair(mechanism: &Mechanism, public: &Template, private: &Template) -> CallResult<(Handle, Handle)>;
    create(template: &Template) -> CallResult<Handle>;
    copy(object: Handle, template: &Template) -> CallResult<Handle>;
    wrap(mechanism: &Mechanism, wrapping: Handle, key: Handle) -> CallResult<Vec<u8>>;
    unwrap(mechanism: &Mechanism, unwrapping: Handle, wrapped: &[u8], template: &Template) -> CallResult<Handle>;
    derive(mechanism: &Mechanism, base: Handle, template: &Template) -> CallResult<Handle>;
    encapsulate(mechanism: &Mechanism, public: Handle, template: &Template) -> CallResult<(Handle, Vec<u8>)>;
    decapsulate(mechanism: &Mechanism, private: Handle, ciphertext: &[u8], template: &Template) -> CallResult<Handle>;
    random(bytes: usize) -> CallResult<Zeroizing<Vec<u8>>>;
    digest_key(mechanism: &Mechanism, key: Handle) -> CallResult<Vec<u8>>;
    destroy(object: Handle) -> CallResult<()>;
    read(object: Handle, attribute: AttributeType) -> CallResult<Zeroizing<Vec<u8>>>;
    has_flags(object: Handle, flags: [(AttributeType, bool); 2]) -> bool;
    set_flag(object: Handle, attribute: AttributeType, value: bool) -> CallResult<()>;
    find(template: &Template) -> CallResult<Vec<Handle>>;
    run(operation: Operation, mechanism: &Mechanism, key: Handle, data: &[u8]) -> CallResult<Zeroizing<Vec<u8>>>;
    verify(mechanism: &Mechanism, key: Handle, data: &[u8], signature: &[u8]) -> CallResult<()>;
}
