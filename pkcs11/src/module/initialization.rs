//! The initialisation of the module in this process. A forked child is not initialised until it calls
//! C_Initialize. It then uses the configuration of its parent, because it may run as another user with
//! another environment, and never uses its parent's connections. After C_Finalize the file is read again if
//! this process may read it, because some daemons reload their configuration this way.

use crate::config::{self, Config, ConfigNotFound};
use crate::module::Module;
use crate::rv::{Result, Rv, debug_log, enable_debug, note_standard_error, print_message};
use crate::slot::group_slots::SlotMemories;
use arc_swap::ArcSwapOption;
use cryptoki_sys::{
    CK_C_INITIALIZE_ARGS, CKF_OS_LOCKING_OK, CKR_ARGUMENTS_BAD, CKR_CANT_LOCK,
    CKR_CRYPTOKI_ALREADY_INITIALIZED, CKR_CRYPTOKI_NOT_INITIALIZED, CKR_GENERAL_ERROR,
};
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

struct Initialised {
    process: u32,
    config: Arc<Config>,
    /// True if the configuration was inherited from the parent process. This process may be unable to read
    /// the file.
    inherited: bool,
    /// None after C_Finalize.
    module: Option<Arc<Module>>,
    /// What that module had learned until C_Finalize.
    memories: SlotMemories,
}

/// Read without a lock, because a lock that another thread holds during a fork would never be released in the
/// child.
static CURRENT: ArcSwapOption<Initialised> = ArcSwapOption::const_empty();

/// The initialised module of this process, which has this id.
pub(crate) fn current(own_id: u32) -> Result<Arc<Module>> {
    find_current(own_id).map_err(|why| {
        enable_debug();
        debug_log(&why);
        Rv(CKR_CRYPTOKI_NOT_INITIALIZED)
    })
}

fn find_current(own_id: u32) -> std::result::Result<Arc<Module>, &'static str> {
    match CURRENT.load().as_deref() {
        Some(Initialised { module: Some(module), process, .. }) if *process == own_id => Ok(module.clone()),
        Some(Initialised { module: Some(_), .. }) => Err(
            "this process has not called C_Initialize since its fork. The sessions and the login of its parent do \
             not exist here: call C_Initialize, open a session, and log in",
        ),
        Some(_) => Err("C_Initialize was not called again after C_Finalize"),
        None => Err("C_Initialize was not called"),
    }
}

/// C_Initialize. Reads the configuration, unless it was inherited from a parent process. Does not connect to
/// any member.
pub(crate) fn initialize(arguments: Option<CK_C_INITIALIZE_ARGS>) -> Result<()> {
    let process = std::process::id();
    if find_current(process).is_ok() {
        return Err(Rv(CKR_CRYPTOKI_ALREADY_INITIALIZED));
    }
    arguments.map_or(Ok(()), check_arguments)?;
    enable_debug();
    note_standard_error();
    let before = CURRENT.load_full();
    let inherited = before.as_ref().filter(|before| before.inherited || before.process != process);
    let config = match inherited {
        Some(before) if before.module.is_some() => before.config.clone(),
        Some(before) => reload_config(&before.config)?,
        None => Arc::new(read_config()?),
    };
    let module = Module::new(&config);
    let forked = before.as_ref().filter(|before| before.process != process);
    if let Some(parent) = forked.and_then(|parent| parent.module.as_ref()) {
        module.inherit(parent);
        module.inherit_memories(&parent.memories(true));
    } else if let Some(finalized) = &before {
        module.inherit_memories(&finalized.memories);
    }
    let (module, memories) = (Some(Arc::new(module)), SlotMemories::new());
    let next = Arc::new(Initialised { process, config, inherited: inherited.is_some(), module, memories });
    let found = CURRENT.compare_and_swap(&before, Some(next));
    if found.as_ref().map(Arc::as_ptr) != before.as_ref().map(Arc::as_ptr) {
        // Another thread has initialised the module at the same time.
        return Err(Rv(CKR_CRYPTOKI_ALREADY_INITIALIZED));
    }
    if let Some(parent) = before.filter(|before| before.process != process) {
        release_parent(parent);
    }
    Ok(())
}

/// Reads the configuration. Without a file there are no slots and no messages, because programs that load all
/// registered modules should not be disturbed. If the file exists but is only readable for other users, a
/// message is printed once on a terminal.
fn read_config() -> Result<Config> {
    static WAS_PRINTED: AtomicBool = AtomicBool::new(false);
    let path = match config::find() {
        Ok(path) => path,
        Err(ConfigNotFound::NoPermission(text)) if std::io::stderr().is_terminal() => {
            if !WAS_PRINTED.swap(true, Ordering::Relaxed) {
                print_message(&text);
            }
            return Ok(Config::default());
        }
        Err(ConfigNotFound::NoPermission(text) | ConfigNotFound::Missing(text)) => {
            debug_log(&text);
            return Ok(Config::default());
        }
    };
    config::load(&path).map_err(|text| {
        // Printed even without KEYRAFT_DEBUG, because nothing works until the problem is solved.
        print_message(&text);
        Rv(CKR_GENERAL_ERROR)
    })
}

/// Reads the file of the parent process again. If this process cannot read it, or if it is invalid, the
/// parent's configuration is used.
fn reload_config(before: &Arc<Config>) -> Result<Arc<Config>> {
    let Some(path) = &before.path else { return Ok(Arc::new(read_config()?)) };
    Ok(config::load(path).map_or_else(
        |text| {
            debug_log(&text);
            before.clone()
        },
        Arc::new,
    ))
}

/// Releases the resources that a forked child has inherited from its parent's module. Another thread may have
/// been changing any of them during the fork, so only those that were not locked are released: idle
/// connections, and a PIN that was not checked yet. Everything else is leaked.
fn release_parent(parent: Arc<Initialised>) {
    if let Some(module) = &parent.module {
        module.release_inherited();
    }
    std::mem::forget(parent);
}

/// This module uses the locks of the operating system and starts no threads. It cannot use only the mutexes
/// of an application.
fn check_arguments(arguments: CK_C_INITIALIZE_ARGS) -> Result<()> {
    let mutexes = [
        arguments.CreateMutex.is_some(),
        arguments.DestroyMutex.is_some(),
        arguments.LockMutex.is_some(),
        arguments.UnlockMutex.is_some(),
    ];
    match mutexes {
        _ if !arguments.pReserved.is_null() => Err(Rv(CKR_ARGUMENTS_BAD)),
        [false, false, false, false] => Ok(()),
        [true, true, true, true] if arguments.flags & CKF_OS_LOCKING_OK != 0 => Ok(()),
        [true, true, true, true] => Err(Rv(CKR_CANT_LOCK)),
        _ => Err(Rv(CKR_ARGUMENTS_BAD)),
    }
}

/// C_Finalize. Calls in progress are completed. The configuration is kept, because a child process that is
/// forked now may be unable to read the file.
pub(crate) fn finalize() -> Result<()> {
    let memories = current(std::process::id())?.memories(false);
    let finalized = CURRENT.load_full().map(|initialised| {
        Arc::new(Initialised { config: initialised.config.clone(), module: None, memories, ..*initialised })
    });
    CURRENT.store(finalized);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_is_read_again_after_c_finalize() {
        let path = std::env::temp_dir().join(format!("keyraft-again-{}.toml", std::process::id()));
        let write = |sockets: &str| {
            std::fs::write(&path, format!("[[group]]\nsockets = [{sockets}]\n")).expect("writes");
        };
        let members = |config: &Config| config.groups[0].sockets.len();
        write("\"/a\"");
        let before = Arc::new(config::load(&path).expect("is good"));
        write("\"/a\", \"/b\"");
        assert_eq!(members(&reload_config(&before).expect("reads")), 2);
        std::fs::remove_file(&path).expect("removes");
        assert_eq!(members(&reload_config(&before).expect("keeps the previous configuration")), 1);
    }
}
