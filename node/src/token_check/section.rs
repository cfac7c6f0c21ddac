//! The arguments of `token check`, and the section `token` of the configuration:
//! the one that is checked, and the one that is recommended.

use std::path::{Path, PathBuf};

use clap::Args;
use keyraft_token::rehearsal::{Suitability, TokenRole};
use toml::{Table, Value};

use crate::config::Config;
use crate::encoding::percent_encode;
use crate::exit::{CommandError, Result};
use crate::secret::SecretSource;

/// The variables by which known libraries find their configuration.
pub(super) const VENDOR_VARIABLES: [&str; 10] = [
    "CKNFAST_LOADSHARING",
    "CKNFAST_OVERRIDE_SECURITY_ASSURANCES",
    "CS_PKCS11_R3_CFG",
    "ChrystokiConfigurationPath",
    "NSS_LIB_PARAMS",
    "P11_KIT_SERVER_ADDRESS",
    "SOFTHSM2_CONF",
    "TPM2_PKCS11_STORE",
    "TPM2_PKCS11_TCTI",
    "YUBIHSM_PKCS11_CONF",
];

/// Completes a section, so that it is validated like a member's file. No data directory can have this path.
const NO_MEMBER: &str = "\n[member]\nname = 'check'\ndata = '/dev/null/data'\nlisten = '127.0.0.1:1'\n\
                         [domain]\nname = 'check'\nsecret_env = 'UNUSED'\n";

/// The configuration from the options, or else from the file, and its section as it is written.
pub(super) fn load(file: &Path, options: &TokenCheck) -> Result<(Config, Table)> {
    let (path, mut text) = match &options.module {
        Some(module) => ("the options".into(), to_text(from_options(module, options)?)),
        // A pipe would be empty when the process executes itself again.
        None if file.is_file() => Config::read(file)?,
        None => {
            let what = format!("no token is named, and there is no regular file {}", file.display());
            return Err(CommandError::usage(what, "add --module and --pin-file, or --config"));
        }
    };
    // `Config::parse` reports errors of the syntax.
    let mut sections: Table = text.parse().unwrap_or_default();
    let token = sections.remove("token").and_then(|token| token.as_table().cloned()).unwrap_or_default();
    if sections.is_empty() && !token.contains_key("pin_key") {
        text.push_str(NO_MEMBER);
    }
    Ok((Config::parse(&path, &text)?, token))
}

fn from_options(module: &str, options: &TokenCheck) -> Result<Table> {
    let absolute = |path: &Path| match std::path::absolute(path) {
        Ok(path) => Ok(path.display().to_string()),
        Err(error) => Err(CommandError::usage(format!("the path '{}': {error}", path.display()), "")),
    };
    let (is_embedded, mut pin_file) = (module == "embedded", options.pin_file.as_deref());
    if pin_file.is_none() && options.pin_env.is_none() && !options.protected_login {
        let missing = CommandError::usage(
            "the token's PIN is missing",
            "add --pin-file, --pin-env or --protected-login",
        );
        pin_file = Some(is_embedded.then_some(Path::new("pin")).ok_or(missing)?);
    }
    let mut environment = Table::new();
    let known = VENDOR_VARIABLES.into_iter().filter(|name| !is_embedded && std::env::var(name).is_ok());
    for name in known.map(String::from).chain(options.env.clone()) {
        // The argument is not repeated, because it may be NAME=secret.
        let unset = |_| {
            CommandError::usage("--env names a variable that is not set", "export it, and give only its name")
        };
        environment.insert(name.clone(), std::env::var(name).map_err(unset)?.into());
    }
    let texts = [
        ("module", Some(if is_embedded { module.into() } else { absolute(Path::new(module))? })),
        ("label", options.label.clone()),
        ("serial", options.serial.clone()),
        ("pin_file", pin_file.map(absolute).transpose()?),
        ("pin_env", options.pin_env.clone()),
        ("login", options.protected_login.then(|| "protected".into())),
        ("initialize_args", options.initialize_args.clone()),
    ];
    let mut token: Table =
        texts.into_iter().filter_map(|(key, text)| Some((key.into(), text?.into()))).collect();
    token.extend(options.slot.map(|slot| ("slot".into(), slot.into())));
    token.extend((!environment.is_empty()).then(|| ("environment".into(), environment.into())));
    Ok(token)
}

/// The section for the token's role. It has no dialect, because a member learns that at each start.
pub(super) fn recommend(mut section: Table, checked: &Config, found: &Suitability) -> Option<Table> {
    let label = &found.identity.label;
    match found.role {
        TokenRole::None => return None,
        TokenRole::Sealing => {
            let pin = match &checked.token_pin {
                Some(SecretSource::File(path)) => {
                    format!("&pin-source=file:{}", encode_path(path))
                }
                Some(SecretSource::Environment(name)) => {
                    format!("&pin-source=env:{}", percent_encode(name))
                }
                Some(SecretSource::Credential(name)) => {
                    format!("&pin-source=credential:{}", percent_encode(name))
                }
                _ => String::new(),
            };
            let module = encode_path(checked.member.module()?);
            let uri =
                format!("pkcs11:token={};object=keyraft?module-path={module}{pin}", percent_encode(label));
            section.retain(|key, _| key == "environment");
            section.extend([("module".into(), "embedded".into()), ("pin_key".into(), uri.into())]);
        }
        TokenRole::Full | TokenRole::Importing => {
            // Otherwise a second token of the library would keep the member from starting.
            let is_named = ["label", "serial", "slot"].iter().any(|key| section.contains_key(*key));
            let is_text = !label.is_empty() && !label.contains(|c: char| c.is_control() || c == '\u{fffd}');
            if checked.member.module().is_some() && !is_named && is_text {
                section.insert("label".into(), label.as_str().into());
            }
            section.extend(found.sessions.and_then(|n| Some(("sessions".into(), Value::try_from(n).ok()?))));
        }
    }
    Some(section)
}

fn encode_path(path: &Path) -> String {
    Vec::from_iter(path.to_string_lossy().split('/').map(percent_encode)).join("/")
}

/// Without the values that may contain secrets.
pub(super) fn redact(mut section: Table) -> Table {
    section.retain(|key, _| !["environment", "initialize_args"].contains(&key));
    section
}

pub(super) fn to_text(section: Table) -> String {
    Table::from_iter([("token".to_string(), section.into())]).to_string()
}

/// Options of `token check`.
#[derive(Debug, Args)]
pub struct TokenCheck {
    /// PKCS#11 library, or "embedded". By default the command checks the token in the configuration file. That file
    /// needs only its token section
    #[arg(long, value_name = "FILE")]
    pub module: Option<String>,
    /// Label of the token, if the library has several
    #[arg(long, requires = "module", group = "selector")]
    pub label: Option<String>,
    /// Serial number of the token, instead of its label
    #[arg(long, requires = "module", group = "selector")]
    pub serial: Option<String>,
    /// Slot of the token, instead of its label
    #[arg(long, requires = "module", group = "selector", value_name = "NUMBER")]
    pub slot: Option<i64>,
    /// File (mode 600) with the token's user PIN
    #[arg(long, requires = "module", group = "login", value_name = "FILE")]
    pub pin_file: Option<PathBuf>,
    /// Environment variable with the token's user PIN
    #[arg(long, requires = "module", group = "login", value_name = "NAME")]
    pub pin_env: Option<String>,
    /// The token asks for its PIN itself, for example on a keypad
    #[arg(long, requires = "module", group = "login")]
    pub protected_login: bool,
    /// Text for the library's C_Initialize. If it contains a secret, use a configuration file instead
    #[arg(long, requires = "module", value_name = "TEXT")]
    pub initialize_args: Option<String>,
    /// Environment variable that the library needs, to be copied into the printed section. Can be repeated
    #[arg(long, requires = "module", value_name = "NAME")]
    pub env: Vec<String>,
    /// Store the test keys in the token as a member does, and delete them afterwards. By default they are session
    /// objects
    #[arg(long)]
    pub write: bool,
    /// After the test, run a member's health checks until Ctrl-C. Meanwhile you can restart the device or leave it
    /// idle
    #[arg(long)]
    pub watch: bool,
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::TokenIdentity;

    use super::*;

    #[test]
    fn recommended_section_fits_the_role_and_quotes_the_label() {
        let section: Table =
            "module = '/a b.so'\npin_file = '/pin'\ninitialize_args = 'secret'".parse().unwrap();
        let parse = |section| Config::parse(Path::new("/k.toml"), &(to_text(section) + NO_MEMBER)).unwrap();
        let recommended = |role| {
            let [manufacturer, model, serial, label] = ["", "", "", "a\";id=1"].map(String::from);
            let identity = TokenIdentity { manufacturer, model, serial, label };
            let found = Suitability {
                identity,
                role,
                dialect: Vec::new(),
                sessions: Some(6),
                keeps_locked_keys: true,
            };
            recommend(section.clone(), &parse(section.clone()), &found)
        };
        let config = parse(recommended(TokenRole::Importing).unwrap());
        assert_eq!(
            (config.token_label.as_deref(), config.member.token.settings.sessions),
            (Some("a\";id=1"), 6)
        );
        let uri = "pkcs11:token=a%22%3Bid%3D1;object=keyraft?module-path=/a%20b.so&pin-source=file:/pin";
        let sealing = to_text(recommended(TokenRole::Sealing).unwrap());
        assert_eq!(sealing, format!("[token]\nmodule = \"embedded\"\npin_key = \"{uri}\"\n"));
        assert_eq!(recommended(TokenRole::None), None);
        assert!(!to_text(redact(section.clone())).contains("secret"));
    }
}
