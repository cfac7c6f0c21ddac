//! The messages and exit codes for a device that does not seal or unseal.

use crate::exit::{CommandError, Exit};
use keyraft_engine::member::StartError;
use keyraft_token::{PinKeyError, TokenError};

pub(super) fn device_error(error: PinKeyError) -> CommandError {
    let may_be_away = match &error {
        PinKeyError::Token(error) => error.may_be_temporary(),
        PinKeyError::NoToken(_) => true,
        PinKeyError::Unusable(_) => false,
    };
    key_error(may_be_away, error)
}

pub(super) fn login_error(error: StartError) -> CommandError {
    match error {
        StartError::Token(TokenError::PinLocked) => {
            key_error(false, "the device has locked its PIN: unlock it with the vendor's tool")
        }
        StartError::Token(TokenError::WrongPin) | StartError::PinRefusedBefore(_) => CommandError {
            help: "this is the device's PIN from pin-source".into(),
            ..key_error(false, error)
        },
        StartError::Token(ref cause) => key_error(error.is_token_unavailable(), cause),
        _ => key_error(error.is_token_unavailable(), error),
    }
}

pub(super) fn key_error(may_be_away: bool, what: impl std::fmt::Display) -> CommandError {
    CommandError::new(
        if may_be_away { Exit::TryAgain } else { Exit::Token },
        format!("token.pin_key: {what}"),
        "check the device, and that the member's user and unit may use it. If its key is lost, stop the member, move \
         'token' out of the data directory, and run 'keyraft token seal-pin' with a new key, then 'keyraft recover'",
    )
}
