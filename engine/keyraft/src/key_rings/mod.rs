//! Named keys with versions. `engine/client/src/objects/rings` has their logic, and this is its public interface.

pub(crate) mod key_version; // the name of a version
pub(crate) mod ring;
pub(crate) mod settings;
mod signatures; // rings that sign
