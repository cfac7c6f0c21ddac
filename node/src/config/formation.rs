//! The section for a group that forms itself.

use super::file::FormationFile;
use super::{Checked, config_error, secret_source};
use crate::exit::Result;
use crate::secret::SecretSource;
use keyraft_core::domain::Name;
use keyraft_engine::formation::{Formation, check_peers};
use std::collections::BTreeSet;
use std::path::Path;

/// A [`Formation`] whose secret is not read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormationSection {
    pub(crate) peers: BTreeSet<String>,
    secret: SecretSource,
    /// See [`Formation::rejoin`].
    pub rejoin: bool,
    pub(crate) only_join: bool,
    operators: Vec<Name>,
}

impl FormationSection {
    /// None if the section has no key.
    pub(super) fn check(dir: &Path, file: FormationFile, advertise: &str) -> Checked<Option<Self>> {
        if file == FormationFile::default() {
            return Ok(None);
        }
        let peers = check_peers(&file.peers, advertise).map_err(|why| {
            config_error(
                "formation.peers",
                why,
                "list the member.advertise of every member, also of this one",
            )
        })?;
        let secret = secret_source(
            dir,
            "formation.secret",
            file.secret_file,
            file.secret_env,
            file.secret_credential,
        )?;
        let operators = file.operators.iter().map(|name| {
            name.parse().map_err(|why| config_error("formation.operators", format!("has '{name}'"), why))
        });
        Ok(Some(Self {
            peers,
            secret,
            rejoin: file.rejoin,
            only_join: file.only_join,
            operators: operators.collect::<Checked<_>>()?,
        }))
    }

    pub(super) fn read(&self) -> Result<Formation> {
        let Self { peers, secret, rejoin, only_join, operators } = self.clone();
        Ok(Formation {
            peers,
            secret: secret.read_join_secret()?.1,
            rejoin,
            only_join,
            creation_request: None,
            operators,
        })
    }
}
