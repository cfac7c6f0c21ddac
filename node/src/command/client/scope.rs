//! The option `--allow` of `client add` and `client grant`.

use crate::command::prelude::*;
use keyraft_client::objects::rings;
use keyraft_core::domain::{ClientRole, GrantScope, ScopeKind};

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

    /// Notes each `key:NAME` that may mean a ring. The grant is made, so a search that fails only costs the note.
    pub(super) async fn with_notes(
        &self,
        client: Requests<'_>,
        partition: &Name,
        mut view: CommandOutput,
    ) -> CommandOutput {
        let has_keys = self.allow.iter().any(|entry| entry.starts_with("key:"));
        let Some(scope) = GrantScope::parse(&self.allow).ok().flatten().filter(|_| has_keys) else {
            return view;
        };
        let search = async {
            let objects = client.in_partition(partition).await?.objects()?;
            rings::list(&objects).await
        };
        for ring in search.await.unwrap_or_default() {
            let name = ring.name.as_str();
            if scope.names(ScopeKind::Key, name) && !scope.names(ScopeKind::Ring, name) {
                view.text += &format!(
                    "\nnote: key:{name} allows nothing with the key ring '{name}'. For that, write ring:{name}"
                );
            }
        }
        view
    }
}
