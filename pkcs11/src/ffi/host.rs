//! Shields the calling thread from a call, and the call from the thread's cancellation and from forks.

use corosensei::stack::DefaultStack;
use cryptoki_sys::{CK_RV, CKR_HOST_MEMORY};
use rustix::mm::{Advice, MapFlags, ProtFlags, mmap_anonymous};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

/// Only the pages that a call touches occupy memory. A TLS handshake of a debug build takes a quarter of it, and the rest
/// is for the resolver and for signal handlers.
const STACK_BYTES: usize = 512 * 1024;
/// A call stays on its thread's stack if this much of it is left.
const ROOM_BYTES: usize = 256 * 1024;
/// Without a limit, the main thread's stack seems to reach down to the heap, where coroutines may get their stacks later.
const THREAD_STACK_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// The same in glibc and musl.
const PTHREAD_CANCEL_DISABLE: c_int = 1;

unsafe extern "C" {
    fn pthread_setcancelstate(state: c_int, previous: *mut c_int) -> c_int;
    fn madvise(address: *mut c_void, bytes: usize, advice: c_int) -> c_int;
}

thread_local! {
    static STACK: Cell<Option<DefaultStack>> = const { Cell::new(None) };
    /// The addresses between which the thread's own stack has room for a call.
    static ROOM: Cell<Option<(usize, usize)>> = const { Cell::new(None) };
}

/// Runs a call on a stack with enough room. The C library would cancel the thread by unwinding, which Rust's frames do not
/// allow, so that waits until the call has returned.
pub(super) fn run_shielded(call: &mut dyn FnMut() -> CK_RV) -> CK_RV {
    let mut previous = 0;
    // SAFETY: the state is valid, and so is the pointer.
    unsafe { pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &raw mut previous) };
    // A garbage collector scans a thread from its stack pointer to the base of its stack, and crashes if those are apart.
    let rv = if has_room((&raw const previous).addr()) {
        run_on_thread_stack(call)
    } else {
        run_on_module_stack(call)
    };
    // SAFETY: as above.
    unsafe { pthread_setcancelstate(previous, &raw mut previous) };
    rv
}

/// False on a short stack, and on that of a coroutine, whose size is unknown.
fn has_room(address: usize) -> bool {
    let (first, last) = ROOM.get().unwrap_or_else(|| {
        let room = thread_stack().map_or((0, 0), |(lowest, highest)| (lowest + ROOM_BYTES, highest));
        ROOM.set(Some(room));
        room
    });
    (first..last).contains(&address)
}

/// The ends of the stack with which this thread was started. None for a main thread of glibc without /proc.
fn thread_stack() -> Option<(usize, usize)> {
    let (mut attributes, mut lowest, mut bytes) = (MaybeUninit::uninit(), std::ptr::null_mut(), 0);
    // SAFETY: the attributes are read and destroyed only after the first call has initialized them.
    let is_known = unsafe {
        libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) == 0 && {
            let result = libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut lowest, &raw mut bytes);
            libc::pthread_attr_destroy(attributes.as_mut_ptr());
            result == 0
        }
    };
    let highest = lowest.addr() + bytes;
    is_known.then(|| (highest - bytes.min(THREAD_STACK_MAX_BYTES), highest))
}

/// Inlined, the call's frame would become a part of its caller's, also on a short stack.
#[inline(never)]
fn run_on_thread_stack(call: &mut dyn FnMut() -> CK_RV) -> CK_RV {
    call()
}

/// Callers have as little as 32 KiB, some without a guard page.
fn run_on_module_stack(call: &mut dyn FnMut() -> CK_RV) -> CK_RV {
    // The kept one is gone when a destructor of the thread calls.
    let kept = STACK.try_with(Cell::take).ok().flatten();
    kept.map_or_else(|| DefaultStack::new(STACK_BYTES), Ok).map_or(CKR_HOST_MEMORY, |mut stack| {
        let rv = corosensei::on_stack(&mut stack, call);
        let _ = STACK.try_with(|kept| kept.set(Some(stack)));
        rv
    })
}

/// The id of this process. It is kept in a page that the kernel clears in a child, however that was forked.
pub(super) fn process_id() -> u32 {
    static KEPT: OnceLock<Option<&AtomicU32>> = OnceLock::new();
    // Nobody waits for the first caller, whose thread may not exist after a fork.
    static IS_FIRST: AtomicBool = AtomicBool::new(true);
    let kept =
        KEPT.get().or_else(|| IS_FIRST.swap(false, Relaxed).then(|| KEPT.get_or_init(cleared_by_fork)));
    let Some(Some(kept)) = kept else { return std::process::id() };
    if kept.load(Relaxed) == 0 {
        kept.store(std::process::id(), Relaxed);
    }
    kept.load(Relaxed)
}

/// None before Linux 4.14, and under an emulator that accepts any advice without following it.
fn cleared_by_fork() -> Option<&'static AtomicU32> {
    let (bytes, access) = (size_of::<u32>(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: a new page is aligned and filled with zeros. Nothing else refers to it, and it is never unmapped.
    unsafe {
        let page = mmap_anonymous(std::ptr::null_mut(), bytes, access, MapFlags::PRIVATE).ok()?;
        let accepts = |advice| madvise(page, bytes, advice) == 0;
        (!accepts(-1) && accepts(Advice::LinuxWipeOnFork as c_int)).then(|| AtomicU32::from_ptr(page.cast()))
    }
}
