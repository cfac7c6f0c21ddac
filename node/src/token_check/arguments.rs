//! The arguments of `token check`.

use clap::Args;
use std::path::PathBuf;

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
