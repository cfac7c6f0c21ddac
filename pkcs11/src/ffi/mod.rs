//! The C interface, and the only module with `unsafe`. A panic is returned as CKR_GENERAL_ERROR and never unwinds
//! into C.

#![allow(unsafe_code, reason = "the C interface of the module")]

mod host; // the caller's stack, its cancellation, and its forks
#[macro_use]
mod entry; // turns a table of functions into entry points
mod input; // reads arguments
mod parameters; // reads mechanisms
mod results; // writes results

// The tables. They follow `entry`, which defines their macro.
mod functions; // all functions that the other two tables lack
mod general; // the general-purpose functions, and the lists of all functions
