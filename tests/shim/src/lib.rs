//! A PKCS#11 module that passes every call to a real one and simulates a faulty token: slow, failing,
//! returning wrong errors, hanging or crashing. Tests and benchmarks place it between a member and its token.
//! It is not part of a member.
//!
//! It is configured by environment variables:
//!
//! | variable | meaning |
//! | --- | --- |
//! | `KEYRAFT_SHIM_MODULE` | the real module. By default SoftHSM in Debian |
//! | `KEYRAFT_SHIM_RULES` | the file with the rules. Without it, or if it does not exist, there are none |
//! | `KEYRAFT_SHIM_PROFILE` | emulates a vendor's device: the name or path of a profile (tests/shim/profiles/README.md) |
//! | `KEYRAFT_SHIM_TRACE` | prints the profile's rule for each call that it refuses |
//! | `KEYRAFT_SHIM_PIN` | simulates a token with a protected authentication path, which has this PIN |
//! | `KEYRAFT_SHIM_FIPS` | simulates a token in FIPS mode: it has a validation object, and refuses what is not approved |
//! | `KEYRAFT_SHIM_OBJECTS` | simulates a token with space for this number of token and session objects |
//!
//! The file contains one rule per line. Empty lines and lines that start with `#` are ignored:
//!
//! ```text
//! FUNCTION WHAT [from N] [times M]
//! ```
//!
//! `FUNCTION` is a name such as `C_Sign`, or `*` for all functions. `WHAT` is one of
//!
//! | what | the call |
//! | --- | --- |
//! | `delay MS` | waits before it is executed. Calls wait in parallel |
//! | `serve MS` | takes this time, one call at a time for all functions with such a rule: a slow device |
//! | `overlap MS` | takes this time, in parallel with others, while the real module gets one at a time: an HSM with many sessions |
//! | `record` | appends its function to `RULES.calls`, and is executed like `serve 0` |
//! | `fail CKR` | is not executed, and returns this number (decimal, or hexadecimal with 0x) |
//! | `disconnect CKR` | and all later ones return this number until C_Initialize, like the client of a remote token |
//! | `lie CKR` | is executed, but returns this number |
//! | `reset` | follows a reset of the device: sessions are closed, the login has ended, handles are invalid |
//! | `count` | first writes the number of session keys that may only unwrap to `RULES.count`. No other process sees them |
//! | `hang` | waits until its rule is removed from the file, then is executed |
//! | `abort` | ends the process like a crash of the library |
//! | `exit STATUS` | ends the process with this exit status |
//!
//! A rule applies from its `N`th call (by default the first) to `M` calls (by default all), counted by this
//! process since the file has changed. The first matching rule is used. Each call reads the file again if it
//! has changed. Replace it by renaming a new file, so that it is never read incompletely. If the file is
//! invalid, every call returns `CKR_GENERAL_ERROR`, and the problem is printed to standard error.
//!
//! With a protected authentication path, the token's info has the flag `CKF_PROTECTED_AUTHENTICATION_PATH`.
//! C_Login of the user without a PIN succeeds, and one with a PIN is passed on.

mod emulation; // applies a profile to calls
mod faults; // simulates the faults
mod ffi; // the C interface
mod names; // the constants that profiles can name
mod profile; // what a vendor's device does with a call
mod profile_syntax; // reads profiles
mod real; // the real module
mod restrictions; // FIPS mode, and a limit of objects
pub mod rules; // the rules
#[cfg(test)]
mod tests;
