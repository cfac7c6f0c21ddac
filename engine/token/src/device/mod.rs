//! The calls to a PKCS#11 library.
//!
//! `ffi` is the only way into the library. `session` lies above it: it turns standard templates into the token's
//! `dialect`, and checks what the token has made of them. A dialect may leave out an attribute that a token refuses, so
//! safety rests on that check and not on the template.

pub(crate) mod attribute; // reads attributes, and tells errors of the device from missing ones
pub(crate) mod creation; // creates tokens, and sets their PINs
pub(crate) mod dialect; // the form in which a token wants its calls
pub(crate) mod ffi; // the interface to C
pub(crate) mod fips; // FIPS mode
pub(crate) mod key_uri; // PKCS#11 URIs
pub(crate) mod library; // loads and reconnects the libraries of vendors
pub(crate) mod raw; // templates and mechanisms as C structures
pub(crate) mod session; // creates keys in the token's dialect, and checks their protection
pub(crate) mod slot; // finds and opens tokens
pub(crate) mod source; // which library and token are configured
pub(crate) mod tag; // identifies keyraft's objects in a token
pub(crate) mod temp_objects; // temporary session objects
pub(crate) mod template; // attribute templates
pub(crate) mod throwaway; // the objects of a rehearsal
