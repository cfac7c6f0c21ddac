//! The option `--allow` of `client add` and `client grant`.

use crate::command::prelude::*;
use keyraft_core::domain::{ClientRole, GrantScope};

/// What a grant names.
#[derive(Debug, Default, Args)]
pub struct Allow {
    /// Allow only this in the partition (repeatable): key:LABEL=OPERATIONS or ring:NAME=OPERATIONS, with encrypt, decrypt,
    /// sign, verify, wrap, unwrap, derive, extract and manage, or values:PREFIX=read,write. The entries replace all
    /// earlier ones, and 'all' gives the whole partition. Without this option, earlier entries stay
    #[arg(long, value_name = "ENTRY", requires = "partition")]
    pub allow: Vec<String>,
}

impl Allow {
    pub(super) fn is_given(&self) -> bool {
        !self.allow.is_empty()
    }

    /// None if it names nothing, or the whole partition.
    pub(super) fn scope(&self, role: ClientRole) -> Result<Option<GrantScope>> {
        if !self.is_given() {
            return Ok(None);
        }
        let scope =
            GrantScope::parse(&self.allow).map_err(|why| CommandError::usage(why, "correct --allow"))?;
        let checked = scope.iter().try_for_each(|scope| scope.check_role(role));
        checked.map(|()| scope).map_err(|why| CommandError::usage(why, "use --role officer"))
    }
}
