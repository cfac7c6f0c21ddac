//! What many commands use.

pub(crate) use super::action::{Action, Scope, needs_no_member, runtime};
pub(crate) use super::report::{print, with_findings, with_problem};
pub(crate) use crate::cli::global::{Global, confirm};
pub(crate) use crate::cli::help::Task;
pub(crate) use crate::cli::stream_path::StreamPath;
pub(crate) use crate::cli::values;
pub(crate) use crate::cli::values::MemberName;
pub(crate) use crate::config::Config;
pub(crate) use crate::encoding::hex;
pub(crate) use crate::exit::{CommandError, Exit, Result};
pub(crate) use crate::member_client::{Objects, Requests};
pub(crate) use crate::output::{self, CommandOutput, add_fields, printable, table};
pub(crate) use crate::time_format::format_utc;
pub(crate) use clap::{Args, Subcommand, ValueEnum};
pub(crate) use keyraft_core::clock::Clock;
pub(crate) use keyraft_core::domain::{MemberId, Name, ObjectId};
pub(crate) use keyraft_core::limits;
pub(crate) use keyraft_protocol::{ApiError, ClientRequest, FailureKind, GroupStatus, ObjectRow, typed};
pub(crate) use std::collections::BTreeMap;
pub(crate) use std::path::{Path, PathBuf};
pub(crate) use std::time::Duration;
