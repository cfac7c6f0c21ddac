//! What a library and its tokens say about themselves, without a login.

use super::steps::limitation;
use crate::backend::TokenInfo;
use crate::device::{library, slot};
use crate::{Finding, Result, TokenConfig, TokenError};
use cryptoki_sys::{CK_UNAVAILABLE_INFORMATION, CKF_DECRYPT, CKM_RSA_PKCS_OAEP};
use keyraft_core::domain::TokenIdentity;

/// An estimate for one copy of a private RSA-2048 key with its attributes.
const KEY_BYTES: u64 = 2048;

/// The configured token among the others.
pub(super) struct Environment {
    pub identity: TokenIdentity,
    pub decrypts_oaep: bool,
    pub findings: Vec<Finding>,
}

pub(super) fn describe(config: &TokenConfig) -> Result<Environment> {
    let _library = library::hold();
    let (module, chosen) = slot::find(config)?;
    let version = module.version().unwrap_or_else(|fault| TokenError::from(fault).to_string());
    let info = module.token_info(chosen)?;
    let mut findings =
        vec![Finding::ok("library", version), Finding::ok("token", describe_slot(chosen, &info))];
    if matches!(config.source, crate::ModuleSource::Library { .. }) {
        let (tokens, failures) = slot::list_slots(module)?;
        let others = tokens.iter().filter(|(slot, _)| *slot != chosen);
        findings.extend(others.map(|(slot, info)| Finding::ok("other token", describe_slot(*slot, info))));
        findings.extend(
            failures.into_iter().map(|failure| limitation("other token", failure, "A member ignores it")),
        );
    }
    findings
        .push(Finding::ok("space", describe_space(info.free_private_bytes, config.settings.session_copies)));
    let mechanisms = module.mechanisms(chosen)?;
    let decrypts_oaep =
        mechanisms.iter().any(|m| m.number == CKM_RSA_PKCS_OAEP && m.flags & CKF_DECRYPT != 0);
    Ok(Environment { identity: slot::identity_of(info), decrypts_oaep, findings })
}

fn describe_slot(slot: u64, info: &TokenInfo) -> String {
    let TokenInfo { label, manufacturer, model, serial, flags, pin_bytes: (shortest, longest), .. } = info;
    let sessions =
        reported(info.sessions_max).map_or("no session limit".into(), |most| format!("{most} sessions"));
    let longest = reported(*longest).map_or("or more".into(), |most| format!("to {most}"));
    format!(
        "'{label}' in slot {slot}: {manufacturer} {model}, serial {serial}, flags {flags:#x}, PINs of {shortest} \
         {longest} bytes, {sessions}"
    )
}

fn describe_space(free_bytes: u64, session_copies: bool) -> String {
    // NSS always says 1.
    let Some(bytes) = reported(free_bytes).filter(|bytes| *bytes > 1) else {
        return "the token gives no figure".into();
    };
    let keys = bytes / KEY_BYTES / if session_copies { 2 } else { 1 };
    format!("{bytes} bytes are free, for an estimated {keys} RSA-2048 keys")
}

/// None for the values by which tokens say "unlimited" or "unknown". Some do that with 32 bits.
fn reported(number: u64) -> Option<u64> {
    (![0, u32::MAX.into(), CK_UNAVAILABLE_INFORMATION].contains(&number)).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_counts_session_copies_and_ignores_unknown_figures() {
        assert!(describe_space(409_600, true).contains(" 100 RSA"));
        assert!(describe_space(409_600, false).contains(" 200 RSA"));
        assert_eq!(describe_space(u64::MAX, true), "the token gives no figure");
    }
}
