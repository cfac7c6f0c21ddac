//! Random number generation functions.

use crate::module;
use cryptoki_sys::*;

functions! {
    // The tokens seed themselves, so the seed is ignored.
    C_SeedRandom(_session: Session, _seed: Bytes) => Ok(());
    C_GenerateRandom(session: Session, length: Random) => module::random(session, length);
}
