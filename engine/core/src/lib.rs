//! What every part of keyraft shares: identifiers, keys and members as plain data, the codec, the clocks,
//! limits and the events in the log. It does no IO, except for [`atomic_file`], [`bounded_read`],
//! [`staged_file`], [`temporary`] and [`group_size`].

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod atomic_file; // small files with a checksum
pub mod bounded_read; // the only place that reads whole files
pub mod clock; // the only place that reads the clock
pub mod codec; // encoding and decoding
mod compat; // feature levels, and the released forms of these types
pub mod domain; // objects, attributes, members, options
pub mod duration; // durations as text
pub mod escape; // control characters in outputs
pub mod events; // events in the log
mod fields; // `fields!`, which declares the JSON of a result
pub mod free_space; // spares most checks of a disk with ample space
pub mod group_size; // the size of the group, for the advice after damage
pub mod hash; // SHA-2
pub mod key_encoding; // keys in DER
pub mod limits; // limits of the whole system
pub mod mutant; // deliberate defects, for tests only
pub mod names; // names that look like other names
pub mod simulation; // whether time and threads are simulated
pub mod staged_file; // creates and replaces files atomically
pub mod temporary; // temporary files and directories with a name
pub mod text; // text files and PEM, as editors save them
pub mod time_format; // times and durations in messages
