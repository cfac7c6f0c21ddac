//! Makes random numbers and the time reproducible. This program replaces the functions of libc that return
//! them. They return real values until a simulation starts, and values that depend on the seed from then on.
//!
//! All random numbers of a member come from `getrandom`: nonces, names, keys, the order in hash maps, and the
//! seeds of tokio's and openraft's generators. The time comes from `clock_gettime`, or from tokio's paused
//! clock, which starts with it. Only C libraries that call the kernel directly are not affected (TLS keys and
//! signatures of certificates), and histories do not depend on them.
//!
//! Files are not synced in a simulation, which would spend most of its real time waiting for the audit logs.

#![allow(unsafe_code, reason = "the functions of libc for random numbers, the time and syncs")]

use rustix::io::Errno;
use rustix::rand::GetRandomFlags;
use rustix::time::ClockId;
use std::ffi::{c_int, c_uint, c_void};
use std::os::fd::BorrowedFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// True once a simulation has started.
static STARTED: AtomicBool = AtomicBool::new(false);
/// The state of the generator (splitmix64).
static STATE: AtomicU64 = AtomicU64::new(0);
/// Simulated time since the start, nanoseconds.
static NOW: AtomicU64 = AtomicU64::new(0);

/// The simulated wall clock when [`NOW`] is 0, seconds since 1970: the beginning of 2026.
const WALL_SECONDS: i64 = 1_767_225_600;
/// The monotonic clocks when [`NOW`] is 0, seconds. Greater than zero, because some code subtracts durations
/// from the current time.
const BOOT_SECONDS: i64 = 100_000;
const NANOS: u64 = 1_000_000_000;
/// CLOCK_REALTIME and CLOCK_REALTIME_COARSE.
const REAL_TIME: [c_int; 2] = [0, 5];

/// The first value of the simulated monotonic clock.
static FIRST: OnceLock<Instant> = OnceLock::new();

/// Starts the simulation: from now on, random numbers in this process depend on the seed, and [`set_now`]
/// sets the time. A thread may have cached random numbers before, so the simulation must run on a new thread.
#[expect(clippy::disallowed_methods, reason = "the simulated clock's first reading")]
pub fn begin(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
    STARTED.store(true, Ordering::Release);
    // The clock of every runtime starts with such a value, so it is the same for all.
    let _ = FIRST.set(Instant::now());
}

/// Sets the simulated time since the start.
pub fn set_now(now: Duration) {
    NOW.store(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

/// The simulated time since the start on the current machine.
#[expect(clippy::disallowed_methods, reason = "in a simulation this is the simulated time")]
pub fn elapsed() -> Duration {
    let now = match tokio::runtime::Handle::try_current() {
        // The runtime's clock also advances within a tick.
        Ok(_) => tokio::time::Instant::now().into_std(),
        Err(_) => Instant::now(),
    };
    now.saturating_duration_since(*FIRST.get_or_init(Instant::now))
}

fn next_random() -> u64 {
    const STEP: u64 = 0x9E37_79B9_7F4A_7C15;
    let mut z = STATE.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// The type for times in libc.
#[repr(C)]
struct TimeSpec {
    seconds: i64,
    nanos: i64,
}

unsafe extern "C" {
    fn __errno_location() -> *mut c_int;
}

fn set_errno(error: Errno) {
    // SAFETY: libc returns the address of this thread's errno, which is always valid.
    unsafe { *__errno_location() = error.raw_os_error() };
}

/// The function getrandom of libc.
///
/// # Safety
/// As in libc: `buffer` has `length` writable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees that the bytes are writable. They are not read.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<std::mem::MaybeUninit<u8>>(), length) };
    if STARTED.load(Ordering::Acquire) {
        for part in bytes.chunks_mut(8) {
            for (to, from) in part.iter_mut().zip(next_random().to_le_bytes()) {
                to.write(from);
            }
        }
        return isize::try_from(length).unwrap_or(isize::MAX);
    }
    match rustix::rand::getrandom(bytes, GetRandomFlags::from_bits_retain(flags)) {
        Ok((written, _)) => isize::try_from(written.len()).unwrap_or(isize::MAX),
        Err(error) => {
            set_errno(error);
            -1
        }
    }
}

/// The function clock_gettime of libc.
///
/// # Safety
/// As in libc: `time` is writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut TimeSpec) -> c_int {
    let result = if STARTED.load(Ordering::Acquire) {
        let now = NOW.load(Ordering::Relaxed);
        let start_seconds = if REAL_TIME.contains(&clock) { WALL_SECONDS } else { BOOT_SECONDS };
        let seconds = start_seconds.saturating_add(i64::try_from(now / NANOS).unwrap_or(i64::MAX));
        Ok(TimeSpec { seconds, nanos: i64::try_from(now % NANOS).unwrap_or(0) })
    } else {
        ClockId::try_from(clock).map(|clock| {
            let real = rustix::time::clock_gettime(clock);
            TimeSpec { seconds: real.tv_sec, nanos: real.tv_nsec }
        })
    };
    match result {
        Ok(result) => {
            // SAFETY: the caller guarantees that `time` is writable.
            unsafe { time.write(result) };
            0
        }
        Err(error) => {
            set_errno(error);
            -1
        }
    }
}

/// The function fsync of libc.
#[unsafe(no_mangle)]
extern "C" fn fsync(file: BorrowedFd<'_>) -> c_int {
    let result = if STARTED.load(Ordering::Acquire) { Ok(()) } else { rustix::fs::fsync(file) };
    result.map_err(set_errno).map_or(-1, |()| 0)
}

/// The function fdatasync of libc.
#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: BorrowedFd<'_>) -> c_int {
    fsync(file)
}
