//! The arguments of `demo`.

use crate::cli::values;
use crate::exit::Result;
use crate::output::to_json;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Run a group on this machine, to demonstrate a failover or for your own trials
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("lasting").args(["start", "keep"]))]
pub struct Demo {
    /// Start a lasting group in this directory instead of the demonstration, and print how to reach it. If the group
    /// exists, start those of its members that are not running
    #[arg(long, value_name = "DIR", conflicts_with_all = ["dir", "keep"])]
    pub start: Option<PathBuf>,
    /// Stop the group in this directory. Its keys stay there
    #[arg(long, value_name = "DIR")]
    #[arg(conflicts_with_all = ["start", "dir", "keep", "members", "token", "label", "pin", "so_pin", "http"])]
    pub stop: Option<PathBuf>,
    /// Working directory of the demonstration. It must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the group running after the demonstration, and print how to reach it
    #[arg(long)]
    pub keep: bool,
    #[command(flatten)]
    pub(super) settings: Settings,
    /// The ids of the arguments on the command line, because a setting's value does not show whether it is the default.
    #[arg(skip)]
    given: Vec<String>,
}

/// What a group is created with.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub(super) struct Settings {
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    pub members: u8,
    /// "embedded", or the path or name of a PKCS#11 library, such as libsofthsm2.so
    #[arg(long, default_value = "embedded", value_name = "FILE")]
    pub token: String,
    /// Label of the token that applications see
    #[arg(long, default_value = "demo", value_parser = values::label)]
    pub label: String,
    /// User PIN of the group and of the members' tokens
    #[arg(long, default_value = "1234-demo", value_parser = pin)]
    pub pin: String,
    /// Security officer's PIN of the group and of the members' tokens
    #[arg(long, default_value = "5678-demo", value_parser = pin)]
    pub so_pin: String,
    /// Give the members of a lasting group ports for OpenBao's API, and add the client 'web' for them
    #[arg(long, requires = "lasting")]
    #[serde(default)]
    pub http: bool,
}

impl Demo {
    pub(crate) fn note_given(&mut self, matches: &ArgMatches) {
        let is_given = |id: &String| matches.value_source(id) == Some(ValueSource::CommandLine);
        self.given = matches.ids().map(ToString::to_string).filter(is_given).collect();
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.keep || self.start.is_some()
    }

    /// A given flag whose value differs from the setting of an existing group.
    pub(super) fn contradiction(&self, existing: &Settings) -> Option<String> {
        let (wanted, existing) = (to_json(&self.settings), to_json(existing));
        self.given
            .iter()
            .find(|id| wanted[id] != existing[id])
            .map(|id| format!("--{}", id.replace('_', "-")))
    }
}

fn pin(text: &str) -> Result<String, String> {
    // SoftHSM and the embedded token accept 4 to 255 bytes.
    if (4..=255).contains(&text.len()) && !text.chars().any(char::is_control) {
        return Ok(text.to_string());
    }
    Err("use 4 to 255 bytes of text without control characters".into())
}
