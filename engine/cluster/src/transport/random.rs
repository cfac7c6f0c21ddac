//! The only source of random bytes in this module.

use std::time::Duration;

/// Random bytes from the operating system, suitable for keys and nonces.
pub fn random_bytes<const N: usize>() -> Result<[u8; N], getrandom::Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

/// A random time between half of the pause and the full pause, so that members do not retry simultaneously.
pub(super) fn jitter(pause: Duration) -> Duration {
    // Without random bytes the full pause is used. Jitter does not need to be secret.
    random_bytes::<1>().map_or(pause, |[byte]| pause / 2 + pause / 2 * u32::from(byte) / 255)
}
