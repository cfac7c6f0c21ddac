//! The embedded token. Tests, first trials, and members without an HSM need a token that requires no installation.
//!
//! The token is kryoptic-lib 1.5.4 (Apache-2.0), which is linked into the program, together with a vendored OpenSSL
//! (openssl-sys, openssl-src) and SQLite (rusqlite, bundled). keyraft calls it through its PKCS#11 function list, like
//! any vendor's library. Apart from the code that loads it, keyraft treats it differently from other tokens in only
//! three cases: to work around its defects and its slowness, for post-quantum keys, and in locked groups.
//!
//! The system's libcrypto is not used: Ed25519 needs OpenSSL 3.2 and Debian 12 has 3.0, so members that were built on
//! different systems would support different keys.
//!
//! keyraft also uses the same OpenSSL outside of tokens, through the `openssl` crate, for what aws-lc lacks. There,
//! OpenSSL computes public keys, checks points and signatures on all curves, and finds the primes of an RSA key
//! (`engine/token/src/key_math.rs`). The client and the PKCS#11 module do not link OpenSSL.
//!
//! A program that enables only the library's feature `hsm-member` has no kryoptic and no SQLite. It does these
//! computations with the system's OpenSSL, whose configuration keyraft leaves alone.
//!
//! The lock file selects OpenSSL 3.6 for the program and the packages. A program that uses the library has its own lock
//! file, and gets OpenSSL 4 from openssl-sys 0.9.119 on. keyraft does not pin openssl-sys, because Cargo permits only
//! one version of it in a program. `dev/outside.sh` runs a member with the newest version.
//!
//! # What follows from kryoptic
//!
//! - kryoptic's state is global to a process. All members in one process share one loader, which declares the directory
//!   of each token to kryoptic before the token is opened.
//! - Using a token object is slow, and the time grows with the number of objects. So keys are stored in this token as
//!   session objects, and imported again from the replicated state at each start. These objects belong to a session
//!   that is used for nothing else.
//! - Every operation takes the token's write lock, which is not fair. Imports are paced, so that they do not block
//!   signing, and the keys that are used most have copies with other locks (`engine/token/src/embedded/shards.rs`).
//! - Every operation builds its key for OpenSSL anew. No attribute spares it that, and signing has no functions for
//!   messages, which would keep one operation for many signatures. The same holds for kryoptic 1.5.5.
//! - kryoptic's OpenSSL would read a configuration file of the system, which can load foreign code. keyraft switches
//!   this off when it starts. In builds from the checkout, OpenSSL is also compiled with `OPENSSL_NO_AUTOLOAD_CONFIG`,
//!   and with a configuration directory that does not exist.
//! - A write to the token survives a power failure only with SQLite's EXTRA synchronous mode, which is set when the
//!   token is opened (`engine/token/src/embedded/sqlite_sync.rs`). The program's other databases keep their mode.
//! - In a debug build, an arithmetic overflow in kryoptic ends the process. So members check lengths before the token
//!   sees them, and the tests run with the overflow checks.
//! - Cargo ignores `.cargo/config.toml` and the profiles when keyraft is a git dependency. So no safety measure may
//!   depend on these settings. `dev/outside.sh` tests such builds.
//! - If the process is killed while a token is created, the token is unusable. So a token is created in a temporary
//!   directory, which is then renamed.
//! - The build needs libclang, perl and make. `dev/openssl-configure` leaves out what no token uses (TLS, CMS, engines,
//!   old ciphers), which shortens the build of OpenSSL.

pub(crate) mod embedded_dir; // creates the directory of an embedded token atomically
pub(crate) mod pin_stretching; // makes guesses of the embedded token's PINs expensive
pub(crate) mod shards; // copies of keys that let all processors begin operations
#[cfg(feature = "embedded")]
pub(crate) mod slots; // kryoptic's slots
pub(crate) mod spare_sessions; // sessions of the embedded token during a slow call
#[cfg(feature = "embedded")]
pub(crate) mod sqlite_sync; // makes the writes of the embedded token durable
