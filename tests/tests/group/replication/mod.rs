//! How keys travel between tokens.

pub(crate) mod cloning; // groups without an SMK, and copies between groups
mod domains; // cloning domains
pub(crate) mod rotation; // the rotation of the SMK
