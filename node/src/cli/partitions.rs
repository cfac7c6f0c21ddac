//! Command line for partitions.

use super::quotas::parse_quota;
use clap::{Args, Subcommand};
use keyraft_core::domain::{ClientRole, Name, PartitionSettings, Resource};
use keyraft_core::limits::KEEP_DELETED_MAX_SECONDS;
use std::path::PathBuf;

/// Commands for partitions.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// Create a partition. Applications see it as a token of its own
    Create {
        /// Its name, which is its token's label: 1 to 32 characters of a-z, 0-9 and '-'
        name: Name,
        /// File (mode 600) with its user PIN
        #[arg(long, value_name = "FILE")]
        pin_file: Option<PathBuf>,
        /// File (mode 600) with its security officer's PIN
        #[arg(long, value_name = "FILE")]
        so_pin_file: Option<PathBuf>,
        /// Its settings.
        #[command(flatten)]
        options: PartitionOptions,
    },
    /// List the partitions
    List,
    /// Show a partition's token, PKCS#11 URI, quotas and clients
    Show {
        /// Name of the partition
        name: Name,
    },
    /// Change a partition's quotas, how long it keeps deleted keys, or whether it takes unlocked keys
    Set {
        /// Name of the partition
        name: Name,
        /// In a locked group: whether further keys that are not locked may enter it
        #[arg(long, value_name = "RULE", value_parser = ["allow", "refuse"])]
        unlocked_keys: Option<String>,
        /// The settings that change.
        #[command(flatten)]
        options: PartitionOptions,
    },
    /// Delete an empty partition with its PINs and grants
    Delete {
        /// Name of the partition
        name: Name,
    },
}

/// The settings of a partition.
#[derive(Debug, Args)]
pub struct PartitionOptions {
    /// How long keys that are deleted from now on can be restored, such as 30d, or 'off'. A new partition has the
    /// time of 'default'
    #[arg(long, value_name = "DURATION", value_parser = parse_keep_deleted)]
    pub keep_deleted: Option<u64>,
    /// Token objects in it, or 'unlimited'. A key pair is two objects
    #[arg(long, value_name = "N", value_parser = |text: &str| parse_quota(Resource::Objects, text))]
    pub objects: Option<u64>,
    /// Total size of these objects, or 'unlimited'
    #[arg(long, value_name = "N", value_parser = |text: &str| parse_quota(Resource::Bytes, text))]
    pub bytes: Option<u64>,
    /// Calls per second of all its clients to each member, or 'unlimited'
    #[arg(long, value_name = "N", value_parser = |text: &str| parse_quota(Resource::Calls, text))]
    pub calls: Option<u64>,
}

impl PartitionOptions {
    /// The settings that were given.
    pub fn settings(&self) -> PartitionSettings {
        let given =
            [(Resource::Objects, self.objects), (Resource::Bytes, self.bytes), (Resource::Calls, self.calls)];
        let quotas = given.into_iter().filter_map(|(resource, quota)| Some((resource, quota?))).collect();
        PartitionSettings { keep_deleted_seconds: self.keep_deleted, quotas }
    }
}

fn parse_keep_deleted(text: &str) -> Result<u64, String> {
    if text == "off" {
        return Ok(0);
    }
    let seconds = keyraft_core::duration::parse(text).ok().map(|time| time.as_secs());
    seconds
        .filter(|seconds| (1..=KEEP_DELETED_MAX_SECONDS).contains(seconds))
        .ok_or_else(|| format!("expected a time from 1s to {}d, or 'off'", KEEP_DELETED_MAX_SECONDS / 86_400))
}

pub(super) fn parse_role(text: &str) -> Result<ClientRole, &'static str> {
    let all = [ClientRole::User, ClientRole::Officer];
    all.into_iter().find(|role| role.to_string() == text).ok_or("expected user or officer")
}
