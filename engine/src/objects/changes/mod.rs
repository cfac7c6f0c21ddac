//! Changes of the group's objects. They run at the primary. They are methods of [`Objects`](super::Objects), because they
//! pass the work of a token on to other members, and because one change can cause another.

mod attributes; // changes objects
mod create; // creates objects
mod delete; // deletes and restores objects
mod key_rings; // keeps the newest version of a ring the one that encrypts
mod partitions; // checks moves and protections
mod ring_schedule; // rotates key rings by their schedules
