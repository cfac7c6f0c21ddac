//! What the security officer does: creates a token, and sets the user's PIN.

use super::library::SlotLock;
use super::library::{self, load};
use super::slot::{create_embedded, find, list_slots, log_in};
use crate::backend::{Module, TokenInfo, User};
use crate::embedded::embedded_dir;
use crate::embedded::pin_stretching::Stretching;
use crate::error::Fault;
use crate::{ModuleSource, Pin, Result, SlotChoice, TokenConfig, TokenError, TokenSettings};
use cryptoki_sys::{
    CKF_TOKEN_INITIALIZED, CKF_USER_PIN_INITIALIZED, CKR_FUNCTION_NOT_SUPPORTED, CKR_PIN_INCORRECT,
    CKR_PIN_INVALID, CKR_PIN_LEN_RANGE,
};

const USE_VENDOR_TOOL: &str = "Create the token with its vendor's tool, and omit --create-token";

/// Sets the user's PIN to the configured one as the security officer, which unlocks it. Blocks.
///
/// # Errors
/// No PIN is configured, the token is open or does not answer, or it refuses one of the PINs.
pub fn unlock(config: &TokenConfig, so_pin: &Pin) -> Result<()> {
    let pin = config.pin.as_ref().ok_or(TokenError::BadInput("no PIN is configured for the token"))?;
    let _library = library::hold();
    let (module, slot) = find(config)?;
    let _slot_lock = SlotLock::take(module, slot)?;
    let stretching = Stretching::of(&config.source)?;
    set_user_pin(module, slot, &stretching.apply(so_pin)?, &stretching.apply(pin)?)
}

/// Checks that no token exists where a new one should be created. Changes nothing. Blocks.
///
/// # Errors
/// A token exists, or the library cannot be used.
pub fn refuse_existing(config: &TokenConfig, label: &str) -> Result<()> {
    match &config.source {
        ModuleSource::Library { path } => {
            match find_by_label(load(path, config.settings.initialize_args.as_deref())?, label)? {
                Some(_) => {
                    let found = format!("there is a token with the label '{label}'");
                    let advice = "use another token.label, or remove that token with the vendor's tool";
                    Err(TokenError::Exists { found, advice })
                }
                None => Ok(()),
            }
        }
        ModuleSource::Embedded { dir } => {
            if std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
                let found = format!("there is an embedded token in the directory {}", dir.display());
                let advice = "remove that directory, and with it every key in it";
                return Err(TokenError::Exists { found, advice });
            }
            Ok(())
        }
        #[cfg(feature = "test-hooks")]
        ModuleSource::Model(_) => Ok(()),
    }
}

/// Continues an interrupted [`initialize`], and creates what is missing. Blocks.
///
/// # Errors
/// Like [`initialize`].
pub fn finish_initialize(config: &TokenConfig, label: &str, so_pin: &Pin, pin: &Pin) -> Result<()> {
    match &config.source {
        ModuleSource::Library { path } => {
            let module = load(path, config.settings.initialize_args.as_deref())?;
            match find_by_label(module, label)? {
                Some((slot, info)) if info.flags & CKF_USER_PIN_INITIALIZED == 0 => {
                    set_user_pin(module, slot, so_pin, pin)
                }
                Some(_) => Ok(()),
                None => create(config, label, so_pin, pin),
            }
        }
        // The directory exists completely or not at all.
        _ if refuse_existing(config, label).is_err() => Ok(()),
        _ => create(config, label, so_pin, pin),
    }
}

/// The token of a library with this label. A slot that fails may have it, and a second one would stop its member.
fn find_by_label(module: &'static Module, label: &str) -> Result<Option<(u64, TokenInfo)>> {
    let (tokens, failures) = list_slots(module)?;
    let found =
        tokens.into_iter().find(|(_, info)| info.flags & CKF_TOKEN_INITIALIZED != 0 && info.label == label);
    if found.is_none() && !failures.is_empty() {
        return Err(TokenError::MayExist { label: label.into(), failures: failures.join("; ") });
    }
    Ok(found)
}

/// Creates a token on a free slot of a library, or in a directory. Blocks.
///
/// # Errors
/// The library or directory cannot be used, there is no free slot, or the token refuses a PIN.
pub fn initialize(source: &ModuleSource, label: &str, so_pin: &Pin, pin: &Pin) -> Result<()> {
    let (source, slot, settings) = (source.clone(), SlotChoice::Only, TokenSettings::default());
    create(
        &TokenConfig { source, slot, pin: None, residency: None, fips: None, settings },
        label,
        so_pin,
        pin,
    )
}

fn create(config: &TokenConfig, label: &str, so_pin: &Pin, pin: &Pin) -> Result<()> {
    if label.is_empty() || label.len() > 32 {
        return Err(TokenError::BadInput("a token's label has 1 to 32 bytes"));
    }
    refuse_existing(config, label)?;
    match &config.source {
        ModuleSource::Library { path } => {
            let module = load(path, config.settings.initialize_args.as_deref())?;
            let tokens = list_slots(module)?.0.into_iter();
            let blank = tokens.filter(|(_, info)| info.flags & CKF_TOKEN_INITIALIZED == 0);
            let blank: Vec<_> =
                blank.map(|(slot, info)| (slot, format!("{} {}", info.manufacturer, info.model))).collect();
            initialize_slot(module, choose_blank_slot(&blank, &config.slot)?, label, so_pin, pin)
        }
        ModuleSource::Embedded { dir } => embedded_dir::create(dir, |dir| {
            Stretching::with_new(dir, |stretching| {
                let (so_pin, pin) = (stretching.apply(so_pin)?, stretching.apply(pin)?);
                create_embedded(dir, |module, slot| initialize_slot(module, slot, label, &so_pin, &pin))
            })
        }),
        #[cfg(feature = "test-hooks")]
        ModuleSource::Model(token) => {
            let module = token.module();
            match super::slot::model_slot(module, &SlotChoice::Only) {
                Ok(_) => {
                    let found = "the simulated token is initialized".to_string();
                    Err(TokenError::Exists { found, advice: "use another one" })
                }
                Err(_) => initialize_slot(module, 0, label, so_pin, pin),
            }
        }
    }
}

/// Chooses among slots and the makes of their blank tokens. A proxy shows the devices of several vendors, and only the
/// operator knows which is meant.
fn choose_blank_slot(blank: &[(u64, String)], choice: &SlotChoice) -> Result<u64> {
    let (reason, advice) = match (choice, blank) {
        (SlotChoice::Number(number), _) if blank.iter().any(|(slot, _)| slot == number) => {
            return Ok(*number);
        }
        (SlotChoice::Number(number), _) => (
            format!("slot {number} has no blank token"),
            "Correct token.slot, or omit --create-token to use a token that exists",
        ),
        (_, []) => ("no slot is free for a new token".to_string(), USE_VENDOR_TOOL),
        (_, [(slot, make), others @ ..]) if others.iter().all(|(_, other)| other == make) => {
            return Ok(*slot);
        }
        _ => {
            let names: Vec<_> = blank.iter().map(|(slot, make)| format!("{make:?} in slot {slot}")).collect();
            (
                format!("there are blank tokens of several makes: {}", names.join(", ")),
                "Choose one with token.slot",
            )
        }
    };
    Err(TokenError::NotSetUp { reason, advice })
}

fn initialize_slot(module: &'static Module, slot: u64, label: &str, so_pin: &Pin, pin: &Pin) -> Result<()> {
    module.init_token(slot, so_pin.expose(), label).map_err(explain)?;
    set_user_pin(module, slot, so_pin, pin)
}

/// The error for a failure of C_InitToken or C_InitPIN.
fn explain(fault: Fault) -> TokenError {
    let advice = match (fault.call, fault.code) {
        ("C_InitToken", CKR_PIN_INCORRECT) => {
            "It refuses the security officer's PIN. Some tokens, such as openCryptoki's, need the one that the \
             factory has set, and others a longer one"
        }
        ("C_InitToken", CKR_PIN_INVALID | CKR_PIN_LEN_RANGE) => {
            "Give the security officer a PIN with a length and characters that the token allows"
        }
        (_, CKR_PIN_INCORRECT..=CKR_PIN_LEN_RANGE) => {
            "Configure a user PIN with a length and characters that the token allows"
        }
        ("C_InitToken", CKR_FUNCTION_NOT_SUPPORTED) => USE_VENDOR_TOOL,
        _ => return fault.into(),
    };
    TokenError::NotSetUp { reason: TokenError::from(fault).to_string(), advice }
}

fn set_user_pin(module: &'static Module, slot: u64, so_pin: &Pin, pin: &Pin) -> Result<()> {
    let session = module.open(slot)?;
    log_in(&session, User::SecurityOfficer, Some(so_pin))?;
    session.init_pin(pin.expose()).map_err(explain)?;
    Ok(session.logout()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_token_is_not_guessed_among_several_makes() {
        let blank = [(3, "Soft"), (4, "Soft"), (9, "Card")].map(|(slot, make)| (slot, make.to_string()));
        let refusal = |blank, choice| choose_blank_slot(blank, &choice).unwrap_err().to_string();
        assert_eq!(choose_blank_slot(&blank[..2], &SlotChoice::Only).unwrap(), 3);
        assert_eq!(choose_blank_slot(&blank, &SlotChoice::Number(9)).unwrap(), 9);
        assert!(
            refusal(&blank[..], SlotChoice::Only).ends_with("\"Card\" in slot 9. Choose one with token.slot")
        );
        assert!(refusal(&blank[..], SlotChoice::Number(5)).contains("slot 5 has no blank token"));
        assert!(refusal(&[], SlotChoice::Only).ends_with(USE_VENDOR_TOOL));
    }

    #[test]
    fn refused_creation_names_the_call_and_whose_pin_it_was() {
        for (call, code, advice) in [
            ("C_InitToken", CKR_PIN_INCORRECT, "factory"),
            ("C_InitToken", CKR_PIN_LEN_RANGE, "security officer"),
            ("C_InitPIN", CKR_PIN_LEN_RANGE, "user PIN"),
            ("C_InitToken", CKR_FUNCTION_NOT_SUPPORTED, "vendor's tool"),
        ] {
            let text = explain(Fault { call, code }).to_string();
            assert!(text.contains(call) && text.contains(advice) && !text.contains("token.label"), "{text}");
        }
    }
}
