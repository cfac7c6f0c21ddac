//! What nearly every command uses.

pub(crate) use super::action::{Action, Scope, needs_no_member, runtime};
pub(crate) use crate::cli::global::Global;
pub(crate) use crate::cli::help::Task;
pub(crate) use crate::exit::{CommandError, Exit, Result};
pub(crate) use crate::member_client::{Objects, Requests};
pub(crate) use crate::output::{self, CommandOutput, add_fields, printable, table};
pub(crate) use clap::{Args, Subcommand};
pub(crate) use keyraft_protocol::typed;
