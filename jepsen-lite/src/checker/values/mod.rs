//! The checkers of values.

mod linear; // linearizability of each name
mod reads; // listings are states, and no read is too old
mod revisions; // each write has one revision, in the order of time
mod watches; // watches miss, invent and repeat nothing
mod writes; // the writes that any client has seen

#[cfg(test)]
mod tests;

use super::{Analysis, Finding};
use writes::KnownWrites;

pub(super) fn check(analysis: &Analysis<'_>, budget: u64) -> [Finding; 5] {
    let writes = KnownWrites::of(&analysis.value_calls);
    [
        linear::check(analysis, &writes, budget),
        revisions::check(analysis, &writes),
        reads::check_listings(analysis, &writes),
        reads::check_age(analysis, &writes),
        watches::check(analysis, &writes),
    ]
}
