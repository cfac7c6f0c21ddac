//! Rotations and ceremonies.

pub(crate) mod ceremony; // locked groups
pub(crate) mod rotation; // the rotation of the SMK
