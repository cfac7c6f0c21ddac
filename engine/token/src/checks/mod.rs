//! What a token is tried for, with test keys.

pub(crate) mod finding; // the result of testing one thing that a token has to do
pub(crate) mod health; // the health check
pub(crate) mod known_answers; // keys in the standard encoding
pub(crate) mod parameters; // tests the parameters of mechanisms
pub(crate) mod proofs; // what `init` tries before a group depends on it
