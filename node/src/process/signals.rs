//! Deletes the temporary paths of a command before a signal ends it. Most temporary files have no name and need nothing of
//! this, but the database of an embedded token needs a directory.

#![allow(
    unsafe_code,
    reason = "Rust has no safe way to read or reset the action of a signal, or to prepare a child"
)]

use crate::exit::Exit;
use futures::future::select_all;
use keyraft_core::temporary;
use libc::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGXCPU, SIGXFSZ, c_int};
use parking_lot::Mutex;
use std::io;
use std::os::unix::process::CommandExt;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals with which people, supervisors and limits end a process, apart from SIGKILL.
const ENDING: [c_int; 9] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGALRM, SIGUSR1, SIGUSR2, SIGXCPU, SIGXFSZ];

/// The signals that the command handles itself.
static HANDLED: Mutex<Vec<SignalKind>> = Mutex::new(Vec::new());

/// Receives a signal, which does not end the process any more.
pub(crate) fn receive(kind: SignalKind) -> io::Result<Signal> {
    let received = signal(kind)?;
    let mut handled = HANDLED.lock();
    if !handled.contains(&kind) {
        handled.push(kind);
    }
    Ok(received)
}

/// Returns when the terminal is closed, except under `nohup`. It must begin before the first temporary path exists.
pub(crate) async fn hangup() -> &'static str {
    match ends_process(&SIGHUP).then(|| receive(SignalKind::hangup())) {
        Some(Ok(mut signal)) => signal.recv().await,
        _ => std::future::pending().await,
    };
    "SIGHUP"
}

/// Whether the last SIGINT or SIGQUIT came from a terminal, and not from a process.
static IS_TYPED: AtomicBool = AtomicBool::new(false);

pub(super) fn is_typed(number: c_int) -> bool {
    [SIGINT, SIGQUIT].contains(&number) && IS_TYPED.load(Ordering::SeqCst)
}

/// Prepares [`is_typed`]. It must precede [`receive`], whose handler calls the earlier one, but does not tell the sender.
pub(super) fn note_senders(number: c_int) {
    extern "C" fn note(_: c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
        // SAFETY: with SA_SIGINFO, the kernel passes a valid structure.
        IS_TYPED.store(unsafe { (*info).si_code } == libc::SI_KERNEL, Ordering::SeqCst);
    }
    if [SIGINT, SIGQUIT].contains(&number) {
        // SAFETY: zeros are a valid value of this structure, and the handler only stores to an atomic variable.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            (action.sa_sigaction, action.sa_flags) = (note as *const () as usize, libc::SA_SIGINFO);
            libc::sigaction(number, &raw const action, std::ptr::null_mut());
        }
    }
}

/// Asks the kernel to kill the command's process when this thread ends.
pub(super) fn kill_with_parent(command: &mut std::process::Command) {
    let ask = || rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    // SAFETY: between fork and exec, this makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(move || ask().map_err(io::Error::from)) };
}

/// Takes effect with the first temporary path, so a command without any has no handler and no further thread.
pub(crate) fn clean_up_at_signals() {
    temporary::list_paths(|| {
        if let Err(error) = start_handler() {
            eprintln!("warning: a signal would leave temporary files behind: {error}");
        }
    });
}

/// The handler has a thread of its own, because the command may be waiting for its input or its output.
fn start_handler() -> io::Result<()> {
    let (started, result) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        let handled = tokio::runtime::Builder::new_current_thread().enable_io().build().and_then(|runtime| {
            runtime.block_on(async {
                let (numbers, mut signals) =
                    (Vec::from_iter(ENDING.into_iter().filter(ends_process)), Vec::new());
                for number in &numbers {
                    signals.push(signal(SignalKind::from_raw(*number))?);
                }
                let _ = started.send(Ok(()));
                while !signals.is_empty() {
                    let (_, index, _) = select_all(signals.iter_mut().map(|it| Box::pin(it.recv()))).await;
                    if !HANDLED.lock().contains(&SignalKind::from_raw(numbers[index])) {
                        end_by(numbers[index]);
                    }
                }
                Ok(())
            })
        });
        // Only an error still has a reader.
        let _ = started.send(handled);
    })?;
    result.recv().map_err(io::Error::other)?
}

/// False if it has a handler, or is ignored as under `nohup`.
pub(super) fn ends_process(number: &c_int) -> bool {
    // SAFETY: zeros are a valid value of this structure, and without a new action the call only fills it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(*number, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_DFL
    }
}

/// A shell ends its script only if the command has ended by the signal itself.
pub(super) fn end_by(number: c_int) -> ! {
    temporary::remove_all();
    // SAFETY: the default action runs no code of this process, and `_exit` runs none while other threads go on.
    unsafe {
        libc::signal(number, libc::SIG_DFL);
        libc::raise(number);
        // The first process of a container survives that.
        libc::_exit(Exit::Interrupted.code().into())
    }
}
