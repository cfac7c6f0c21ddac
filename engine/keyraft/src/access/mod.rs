//! Who may use the group, and how much of it: clients, their grants and quotas, and the suspension of operators.
//!
//! The members enforce all of this, and the library only sends the changes. A client's private key is created in the
//! caller's process, and the group gets a signing request. So the group never has that key, and cannot send it again.
//!
//! A change that takes access away is not done when it is committed, because a member that is cut off may still serve
//! without it. Such a function therefore goes on to ask whether its change is final, and otherwise fails with
//! `Error::NotFinal`, although the change was made.

#[cfg(feature = "hsm-member")]
#[doc(hidden)]
pub mod client_folder; // the files of a client
pub(crate) mod clients;
#[cfg(feature = "hsm-member")]
#[doc(hidden)]
pub mod files; // writes credentials
pub(crate) mod finality; // whether a revocation is final
pub(crate) mod grants; // roles and quotas as arguments and results
pub(crate) mod http_logins; // access tokens and JWT bindings
#[cfg(feature = "hsm-member")]
pub(crate) mod new_client; // the credentials of a new client
#[doc(hidden)]
pub mod records; // the records of clients, also for the commands
pub(crate) mod scope; // grants that name keys, rings and values
