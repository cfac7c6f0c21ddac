//! The arguments of `demo`.

use crate::cli::values;
use crate::exit::Result;
use clap::Args;
use std::collections::BTreeMap;
use std::path::PathBuf;

const MEMBERS: u8 = 3;
const TOKEN: &str = "embedded";
const LABEL: &str = "demo";
const PIN: &str = "1234-demo";
const SO_PIN: &str = "5678-demo";

/// Run a group on this machine, to demonstrate a failover or for your own trials
#[derive(Debug, Args)]
pub struct Demo {
    /// Start a lasting group in this directory instead of the demonstration, and print how to reach it. If the group
    /// exists, start those of its members that are not running
    #[arg(long, value_name = "DIR", conflicts_with_all = ["dir", "keep"])]
    pub start: Option<PathBuf>,
    /// Stop the group in this directory. Its keys stay there
    #[arg(long, value_name = "DIR")]
    #[arg(conflicts_with_all = ["start", "dir", "keep", "members", "token", "label", "pin", "so_pin"])]
    pub stop: Option<PathBuf>,
    /// Number of members
    #[arg(long, default_value_t = MEMBERS, value_parser = clap::value_parser!(u8).range(3..=7))]
    pub members: u8,
    /// Working directory of the demonstration. It must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the group running after the demonstration, and print how to reach it
    #[arg(long)]
    pub keep: bool,
    /// "embedded", or the path or name of a PKCS#11 library, such as libsofthsm2.so
    #[arg(long, default_value = TOKEN, value_name = "FILE")]
    pub token: String,
    /// Label of the group's virtual token
    #[arg(long, default_value = LABEL, value_parser = values::label)]
    pub label: String,
    /// User PIN of the members' tokens and of the group's virtual token
    #[arg(long, default_value = PIN, value_parser = pin)]
    pub pin: String,
    /// Security officer's PIN of the members' tokens and of the group's virtual token
    #[arg(long, default_value = SO_PIN, value_parser = pin)]
    pub so_pin: String,
}

impl Demo {
    /// True if the group outlives the command.
    pub fn is_lasting(&self) -> bool {
        self.keep || self.start.is_some()
    }

    /// The options of the group that differ from their defaults, by flag.
    pub fn chosen(&self) -> BTreeMap<String, String> {
        let (members, usual_members) = (self.members.to_string(), MEMBERS.to_string());
        let options = [
            ("--members", &members, usual_members.as_str()),
            ("--token", &self.token, TOKEN),
            ("--label", &self.label, LABEL),
            ("--pin", &self.pin, PIN),
            ("--so-pin", &self.so_pin, SO_PIN),
        ];
        let chosen = options.into_iter().filter(|(_, value, default)| value != default);
        chosen.map(|(flag, value, _)| (flag.into(), value.clone())).collect()
    }
}

fn pin(text: &str) -> Result<String, String> {
    // SoftHSM and the embedded token accept 4 to 255 bytes.
    if (4..=255).contains(&text.len()) && !text.chars().any(char::is_control) {
        return Ok(text.to_string());
    }
    Err("use 4 to 255 bytes of text without control characters".into())
}
