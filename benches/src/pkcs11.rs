//! How fast a token imports keys by itself, which is the limit for everything that uses it.

use crate::members::TempDirectory;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, KeyType, ObjectClass};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use keyraft_core::clock::Clock;
use keyraft_node::demo::softhsm_conf;
use keyraft_node::exit::{CommandError, Exit};
use std::path::Path;
use std::process::Command;

/// Imports per second into a new SoftHSM token, measured by a separate process.
pub fn imports_per_second(parent: &Path, library: &Path, count: usize) -> Result<f64, CommandError> {
    let dir = TempDirectory::new(parent, "token", false)?;
    let conf = softhsm_conf(dir.path())?;
    let mut command = Command::new(keyraft_node::process::own_path()?);
    command.arg("--token-limit").arg(count.to_string()).arg("--softhsm").arg(library);
    let output = command.env("SOFTHSM2_CONF", conf).output();
    let output = output.map_err(|e| CommandError::io("measuring the token", &e))?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().parse().map_err(|_| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        CommandError::new(
            Exit::Token,
            format!("the token's own limit was not measured: {}", stderr.trim_end()),
            "",
        )
    })
}

/// Unwraps this number of P-256 private keys into the token.
pub fn unwraps_per_second(library: &Path, count: usize) -> Result<f64, CommandError> {
    measure_unwraps(library, count).map_err(|e| CommandError::new(Exit::Token, e, ""))
}

/// Initializes the first token of a library, and logs in.
pub fn create_token(library: &Path) -> Result<(Pkcs11, Slot, Session), cryptoki::error::Error> {
    let module = Pkcs11::new(library)?;
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK))?;
    let slot = module.get_all_slots()?[0];
    let (so_pin, pin) = (AuthPin::new("12345678".into()), AuthPin::new("1234".into()));
    module.init_token(slot, &so_pin, "limit")?;
    let slot = module.get_slots_with_initialized_token()?[0];
    let session = module.open_rw_session(slot)?;
    session.login(UserType::So, Some(&so_pin))?;
    session.init_pin(&pin)?;
    session.logout()?;
    session.login(UserType::User, Some(&pin))?;
    Ok((module, slot, session))
}

fn measure_unwraps(library: &Path, count: usize) -> Result<f64, cryptoki::error::Error> {
    let (_module, _, session) = create_token(library)?;
    let length = Attribute::ValueLen(32.into());
    let wrapping = [Attribute::Token(false), length, Attribute::Wrap(true), Attribute::Unwrap(true)];
    let wrapping = session.generate_key(&Mechanism::AesKeyGen, &wrapping)?;
    // The OID of P-256 in DER.
    let curve = Attribute::EcParams(vec![0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07]);
    let public = [Attribute::Token(false), curve];
    let private = [Attribute::Token(false), Attribute::Extractable(true), Attribute::Sensitive(false)];
    let (_, key) = session.generate_key_pair(&Mechanism::EccKeyPairGen, &public, &private)?;
    let wrapped = session.wrap_key(&Mechanism::AesKeyWrapPad, wrapping, key)?;
    let template = [
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Sign(true),
        Attribute::Class(ObjectClass::PRIVATE_KEY),
        Attribute::KeyType(KeyType::EC),
    ];
    let begin = Clock.now();
    for _ in 0..count {
        session.unwrap_key(&Mechanism::AesKeyWrapPad, wrapping, &wrapped, &template)?;
    }
    Ok(count as f64 / (Clock.now() - begin).as_secs_f64())
}
