//! Membership, and requests between members.

pub(crate) mod addresses; // leases for virtual addresses
pub(crate) mod formation; // requests between the holders of a join secret
pub(crate) mod join; // requests of joining members
pub(crate) mod member; // requests between members
pub(crate) mod process; // which process runs a member, and where
pub(crate) mod service; // who serves which callers
