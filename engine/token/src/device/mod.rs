//! The calls to a PKCS#11 library.
//!
//! `ffi` is the only way into the library. `session` lies above it: it turns standard templates into the token's
//! `dialect`, and checks what the token has made of them. A dialect may leave out an attribute that a token refuses, so
//! safety rests on that check and not on the template.
//!
//! # Why not the crate cryptoki
//!
//! keyraft must call vendors' tokens according to how they behave, not according to how the standard says they should.
//!
//! The crate cryptoki 0.12 is a good library for applications, but not sufficient for keyraft:
//!
//! - It does not support key wrap with padding under the number 0x210B, templates inside templates (UNWRAP_TEMPLATE),
//!   or mechanisms that it does not know.
//! - Reading several attributes fails completely if one of them is unavailable, as KEY_GEN_MECHANISM is after an
//!   import.
//! - Wrapping a key first asks for the length, so the token does the work twice. Some tokens return a wrong length.
//!
//! So this layer uses cryptoki-sys for the C types and numbers, and libloading for vendors' libraries. `ffi` contains
//! all `unsafe` blocks that call tokens, each with its reason. keyraft does not ask a token for the length of an
//! output. It passes a large buffer, so that it has to call the token only once. Attributes are read one by one, with
//! one exception: keyraft first tries to read the two flags of a key's protection in a single call. The price is some
//! hundred lines that must be correct, which the contract tests run with two different tokens.

pub(crate) mod attribute; // reads attributes, and tells errors of the device from missing ones
pub(crate) mod creation; // creates tokens, and sets their PINs
pub(crate) mod dialect; // the form in which a token wants its calls
pub(crate) mod ffi; // the interface to C
pub(crate) mod fips; // FIPS mode
pub(crate) mod key_uri; // PKCS#11 URIs
pub(crate) mod library; // which library and token a configuration names, and how libraries are loaded
pub(crate) mod raw; // templates and mechanisms as C structures
pub(crate) mod session; // creates keys in the token's dialect, and checks their protection
pub(crate) mod slot; // finds and opens tokens
pub(crate) mod tag; // identifies keyraft's objects in a token
pub(crate) mod temp_objects; // objects that do not last
pub(crate) mod template; // attribute templates
