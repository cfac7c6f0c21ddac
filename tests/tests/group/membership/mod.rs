//! Members that come, move and go, and their roles.

mod finality; // revocations while a member is away
mod members; // removed members
pub(crate) mod moves; // new addresses, and copies of members
mod replacement; // members that take the places of others
mod service_modes; // active-passive and distributed
mod standby; // standby members and recovery
