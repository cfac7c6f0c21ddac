//! Executes calls that are read from standard input, one per line. Prints `ok ...` with the result, or `error
//! 0x.. FUNCTION`.

use crate::load::{Load, LoadKind};
use crate::raw::{
    CallError, CallResult, Module, OperationKind, Parameter, Value, become_other_user, close_descriptors,
    in_child,
};
use cryptoki_sys::{
    CK_OBJECT_HANDLE, CK_SESSION_HANDLE, CK_SLOT_ID, CKA_CLASS, CKA_LABEL, CKA_PRIVATE, CKA_TOKEN, CKA_VALUE,
    CKM_ECDSA_SHA3_256, CKM_ECDSA_SHA256, CKO_DATA, CKR_FUNCTION_REJECTED, CKR_OK, CKU_SO, CKU_USER,
};
use std::fs::File;
use std::io::{BufRead, Write};
use std::os::unix::fs::FileTypeExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Loads and initialises the module, and answers until the input ends.
pub fn run_commands(module: &str, label: &str, pin: &str) -> Result<(), String> {
    let module = Module::load(module)?;
    module.initialize().map_err(|error| format!("{error:x?}"))?;
    let slot = slot_of(&module, label).map_err(|error| format!("{error:x?}"))?;
    let slot = slot.ok_or_else(|| format!("no token is called '{label}'"))?;
    let load = Mutex::default();
    let runner = CommandRunner { module: Arc::new(module), slot, label: label.into(), pin: pin.into(), load };
    for line in std::io::stdin().lock().lines() {
        let line = line.map_err(|error| error.to_string())?;
        let words: Vec<&str> = line.split_whitespace().collect();
        let reply = match runner.execute(&words) {
            Some(Ok(text)) => format!("ok {text}"),
            Some(Err(error)) => format!("error {:#x} {}", error.code, error.by),
            None => format!("error 0 '{line}' is an unknown command"),
        };
        println!("{}", reply.trim_end());
        std::io::stdout().flush().map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// The slot whose token has this label.
pub fn slot_of(module: &Module, label: &str) -> CallResult<Option<CK_SLOT_ID>> {
    for slot in module.slots()? {
        if String::from_utf8_lossy(&module.token(slot)?.label).trim_end() == label {
            return Ok(Some(slot));
        }
    }
    Ok(None)
}

struct CommandRunner {
    module: Arc<Module>,
    slot: CK_SLOT_ID,
    label: String,
    pin: String,
    /// Threads in the background.
    load: Mutex<Option<Load>>,
}

fn format_value<T: ToString>(result: CallResult<T>) -> Option<CallResult<String>> {
    Some(result.map(|value| value.to_string()))
}

fn format_done(result: CallResult<()>) -> Option<CallResult<String>> {
    Some(result.map(|()| String::new()))
}

impl CommandRunner {
    /// None for an unknown command.
    fn execute(&self, words: &[&str]) -> Option<CallResult<String>> {
        let number = |at: usize| words.get(at).and_then(|word| word.parse::<u64>().ok());
        let session = || number(1).map(|handle| handle as CK_SESSION_HANDLE);
        let object = || number(2).map(|handle| handle as CK_OBJECT_HANDLE);
        let is_token_object = || words.get(2).map(|word| *word == "token");
        let bytes = |at: usize| words.get(at).map(|word| Value::Bytes(word.as_bytes()));
        let module = &self.module;
        match *words.first()? {
            "slot" => format_value(Ok(self.slot)),
            "slots" => format_value(module.slots().map(|slots| format!("{slots:?}"))),
            "init-pin" => format_done(module.init_pin(session()?, words.get(2)?)),
            "serial" => format_value(
                module.token(self.slot).map(|info| String::from_utf8_lossy(&info.serialNumber).into_owned()),
            ),
            "open" => format_value(module.open(self.slot, words.get(1) != Some(&"ro"))),
            "close" => format_done(module.close(session()?)),
            "state" => format_value(module.state(session()?)),
            "login" => {
                format_done(module.login(session()?, CKU_USER, words.get(2).unwrap_or(&self.pin.as_str())))
            }
            "login-so" => format_done(module.login(session()?, CKU_SO, words.get(2)?)),
            "restart" => format_done(module.finalize().and_then(|()| module.initialize())),
            "logout" => format_done(module.logout(session()?)),
            "aes" => format_value(module.aes(session()?, is_token_object()?, words.get(3)?)),
            "ec" => format_value(module.ec(session()?, is_token_object()?, words.get(3)?)),
            "sign" => format_value(module.sign(session()?, object()?)),
            "encrypt" => format_value(
                module.encrypt_zeros(session()?, object()?).map(|ciphertext| format!("{ciphertext:02x?}")),
            ),
            "export" => format_done(module.check_exports(session()?, is_token_object()?)),
            "oaep" => format_done(module.oaep(session()?, [object()?, number(3)?])),
            "gcm" => format_value(
                module.gcm(session()?, object()?, [number(3)? as u8; 12]).map(|iv| format!("{iv:?}")),
            ),
            "find" => format_value(module.find(session()?, words.get(2)?).map(|found| format!("{found:?}"))),
            "destroy" => format_done(module.destroy(session()?, object()?)),
            "data" => format_value(module.create(
                session()?,
                &[
                    (CKA_CLASS, Value::Number(CKO_DATA)),
                    (CKA_TOKEN, Value::Flag(true)),
                    (CKA_PRIVATE, Value::Flag(true)),
                    (CKA_LABEL, bytes(2)?),
                    (CKA_VALUE, bytes(3)?),
                ],
            )),
            "value" => format_value(match module.attributes(session()?, object()?, &[(CKA_VALUE, 256)]) {
                (CKR_OK, found) => {
                    Ok(String::from_utf8_lossy(&found[0].1[..found[0].0 as usize]).into_owned())
                }
                (code, _) => Err(CallError { code, by: "C_GetAttributeValue" }),
            }),
            "set-value" => format_done(module.set(session()?, object()?, &[(CKA_VALUE, bytes(3)?)])),
            "set-label" => format_done(module.set(session()?, object()?, &[(CKA_LABEL, bytes(3)?)])),
            "many-sessions" => format_value(self.many_sessions(number(1)?, number(2)? as CK_OBJECT_HANDLE)),
            "threads" => format_value(self.threads(number(1)?, number(2)?, number(3)? as CK_OBJECT_HANDLE)),
            "encrypt-init" => format_done(module.encrypt_init(session()?, object()?)),
            "encrypt-update" => {
                format_value(module.encrypt_part(session()?).map(|ciphertext| format!("{ciphertext:02x?}")))
            }
            "encrypt-final" => {
                format_value(module.encrypt_final(session()?).map(|ciphertext| format!("{ciphertext:02x?}")))
            }
            "sign-hashed" => {
                let mechanism =
                    if words.get(3) == Some(&"sha3") { CKM_ECDSA_SHA3_256 } else { CKM_ECDSA_SHA256 };
                let mechanism = (mechanism, Parameter::None);
                format_value(
                    module
                        .run(session()?, OperationKind::Sign, mechanism, object()?, b"data")
                        .map(|signature| signature.len()),
                )
            }
            "fork" => {
                format_value(self.fork(session()?, object()?, words.get(3).copied().unwrap_or_default()))
            }
            "fork-as-other-user" => format_value(self.fork_as_other_user(words.get(1) == Some(&"finalized"))),
            "start-load" => format_done(self.load(LoadKind::SigningAndChanges, number(1)?, object()?)),
            "start-signing" => format_done(self.load(LoadKind::PacedSigning, number(1)?, object()?)),
            "start-unpaced-signing" => {
                format_done(self.load(LoadKind::UnpacedSigning, number(1)?, object()?))
            }
            "load-signatures" => format_value(Ok(self.load_guard().as_ref()?.signatures())),
            "load-pauses" => {
                let (operations, changes) = self.load_guard().as_ref()?.pauses();
                format_value(Ok(format!("{operations} {changes}")))
            }
            "stop-load" => format_value(Ok(self.load_guard().take()?.end())),
            _ => None,
        }
    }

    fn load_guard(&self) -> MutexGuard<'_, Option<Load>> {
        self.load.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn load(&self, kind: LoadKind, threads: u64, key: CK_OBJECT_HANDLE) -> CallResult<()> {
        let load = Load::start(&self.module, self.slot, kind, threads, key)?;
        *self.load_guard() = Some(load);
        Ok(())
    }

    /// Opens this number of sessions, signs in the first, the last and every hundredth, and closes them.
    fn many_sessions(&self, count: u64, key: CK_OBJECT_HANDLE) -> CallResult<u64> {
        let sessions =
            (0..count).map(|_| self.module.open(self.slot, false)).collect::<CallResult<Vec<_>>>()?;
        let mut signatures = 0;
        for session in sessions.iter().step_by(100).chain(sessions.last()) {
            self.module.sign(*session, key)?;
            signatures += 1;
        }
        sessions.into_iter().try_for_each(|session| self.module.close(session))?;
        Ok(signatures)
    }

    /// Threads with a session each sign, create and delete keys this number of times.
    fn threads(&self, count: u64, rounds: u64, key: CK_OBJECT_HANDLE) -> CallResult<u64> {
        std::thread::scope(|scope| {
            let work = |thread: u64| {
                let session = self.module.open(self.slot, true)?;
                for _ in 0..rounds {
                    self.module.sign(session, key)?;
                    let label = format!("thread-{thread}");
                    let key = self.module.aes(session, false, &label)?;
                    self.module.encrypt_zeros(session, key)?;
                    let found = self.module.find(session, &label)?;
                    assert_eq!(found, [key], "a thread finds only its own key");
                    self.module.destroy(session, key)?;
                }
                self.module.close(session)
            };
            let threads: Vec<_> = (0..count).map(|thread| scope.spawn(move || work(thread))).collect();
            let mut succeeded = 0;
            for thread in threads {
                thread.join().expect("no thread panics")?;
                succeeded += 1;
            }
            Ok(succeeded)
        })
    }

    /// Tests a forked child. Each bit of the result is a successful check: the child cannot use its parent's
    /// session (1), can initialise the module (2), is not logged in then (4), can log in, find a key and use
    /// it (8), and can finalize the module (16). The parent can sign before and after that (32). An
    /// `other-user` has no environment, like the workers of a web server. A `daemon` opens its own files with
    /// the descriptors of its parent's connections. If the module closes one of them, the result is 0.
    fn fork(&self, session: CK_SESSION_HANDLE, key: CK_OBJECT_HANDLE, kind: &str) -> CallResult<u8> {
        const NOT_INITIALIZED: u64 = cryptoki_sys::CKR_CRYPTOKI_NOT_INITIALIZED;
        self.module.sign(session, key)?;
        let work = || {
            let mut passed = 0;
            if self.module.state(session).is_err_and(|error| error.code == NOT_INITIALIZED) {
                passed |= 1;
            }
            if self.module.initialize().is_ok() {
                passed |= 2;
            }
            let Ok(Some(slot)) = slot_of(&self.module, &self.label) else { return passed };
            let Ok(child_session) = self.module.open(slot, true) else { return passed };
            // CKS_RW_PUBLIC_SESSION
            if self.module.state(child_session) == Ok(2) {
                passed |= 4;
            }
            let signed = self
                .module
                .login(child_session, CKU_USER, &self.pin)
                .and_then(|()| self.module.sign(child_session, key));
            if signed.is_ok() {
                passed |= 8;
            }
            if self.module.finalize().is_ok() {
                passed |= 16;
            }
            passed
        };
        let child = in_child(|| match kind {
            "other-user" => {
                become_other_user();
                work()
            }
            "daemon" => {
                close_descriptors();
                let files: Vec<_> = (0..64).filter_map(|_| File::open("/dev/null").ok()).collect();
                let passed = work();
                let is_unchanged =
                    |file: &File| file.metadata().is_ok_and(|now| now.file_type().is_char_device());
                if files.len() == 64 && files.iter().all(is_unchanged) { passed } else { 0 }
            }
            _ => work(),
        });
        self.module.sign(session, key)?;
        Ok(child.unwrap_or(0) | 32)
    }

    /// Tests a forked child that has become another user: it finds its parent's token (1), or receives
    /// CKR_FUNCTION_REJECTED because it does not have the permission (2). If the parent calls C_Finalize
    /// before the fork, a member must also answer a search of the child. The parent initialises the module again.
    fn fork_as_other_user(&self, finalized: bool) -> CallResult<u8> {
        if finalized {
            self.module.finalize()?;
        }
        let child = in_child(|| {
            become_other_user();
            let search = |slot| self.module.find(self.module.open(slot, false)?, "unknown");
            match self.module.initialize().and_then(|()| slot_of(&self.module, &self.label)) {
                Ok(Some(slot)) if !finalized || search(slot).is_ok() => 1,
                Err(error) if error.code == CKR_FUNCTION_REJECTED => 2,
                Ok(_) | Err(_) => 0,
            }
        });
        if finalized {
            self.module.initialize()?;
        }
        Ok(child.unwrap_or(0))
    }
}
