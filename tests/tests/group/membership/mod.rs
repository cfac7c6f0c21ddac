//! Members that come, move and go, and their roles.

mod members; // removed members
pub(crate) mod moves; // new addresses, and copies of members
mod replacement; // members that take the places of others
mod service_modes; // calls that are distributed
mod standby; // tokens that return or are replaced
