//! The embedded token derives its storage key from a PIN in about a millisecond. So it gets an Argon2id hash in place of each
//! PIN. The salt and the costs are in a table of its database, which tokens of earlier releases lack.
//!
//! Unlike a device, a file cannot limit guesses, so their cost is all that protects a stolen copy. The stored costs are
//! bounded when they are read. Lowering them gains nothing, because the hash is then another one.

use crate::{ModuleSource, Pin, Result, TokenError};
use argon2::{Algorithm, Argon2, Params, Version};
use std::path::Path;
use zeroize::Zeroizing;

/// The minimum that OWASP recommends, as for the group's PINs.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// A damaged table must not take all memory or hours.
const MEMORY_MAX_KIB: u32 = 1024 * 1024;
const PASSES_MAX: u32 = 64;

/// What the PINs of a token pass through. Nothing for the tokens of vendors, which limit wrong attempts.
#[derive(Default)]
pub(crate) struct Stretching(Option<Costs>);

struct Costs {
    salt: [u8; 16],
    memory_kib: u32,
    passes: u32,
}

/// True if a guess of this embedded token's PIN costs an Argon2id hash.
pub fn is_pin_stretched(dir: &Path) -> bool {
    Stretching::of_embedded(dir).is_ok_and(|stretching| stretching.0.is_some())
}

impl Stretching {
    pub fn of(source: &ModuleSource) -> Result<Self> {
        if let ModuleSource::Embedded { dir } = source { Self::of_embedded(dir) } else { Ok(Self::default()) }
    }

    pub fn of_embedded(dir: &Path) -> Result<Self> {
        let costs = table::read(dir).map_err(|reason| folder_error(dir, &reason))?;
        if costs.as_ref().is_some_and(|costs| costs.memory_kib > MEMORY_MAX_KIB || costs.passes > PASSES_MAX)
        {
            return Err(folder_error(dir, "its costs are too high"));
        }
        Ok(Self(costs))
    }

    /// Runs the creation of an embedded token with new parameters, and stores them in its database.
    pub fn with_new(dir: &Path, create: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt).map_err(|error| folder_error(dir, &error.to_string()))?;
        let costs = || Costs { salt, memory_kib: MEMORY_KIB, passes: PASSES };
        create(&Self(Some(costs())))?;
        table::write(dir, &costs()).map_err(|reason| folder_error(dir, &reason))
    }

    /// The PIN as the token knows it.
    pub fn apply(&self, pin: &Pin) -> Result<Pin> {
        const INVALID: TokenError =
            TokenError::BadInput("the token's table keyraft_pin_stretching is damaged");
        let Some(Costs { salt, memory_kib, passes }) = &self.0 else { return Ok(pin.clone()) };
        let params = Params::new(*memory_kib, *passes, 1, None).map_err(|_| INVALID)?;
        let mut hash = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(pin.expose().as_bytes(), salt, &mut *hash)
            .map_err(|_| INVALID)?;
        Ok(Pin::new(data_encoding::HEXLOWER.encode(&*hash)))
    }
}

fn folder_error(dir: &Path, reason: &str) -> TokenError {
    TokenError::Folder {
        dir: dir.into(),
        reason: format!("the table keyraft_pin_stretching cannot be used: {reason}"),
    }
}

#[cfg(feature = "embedded")]
mod table {
    use super::{Costs, Path};
    use rusqlite::{Connection, OpenFlags};

    fn with_database<T>(
        dir: &Path,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> Result<T, String> {
        let database = Connection::open_with_flags(
            dir.join(crate::embedded::slots::DATABASE),
            OpenFlags::SQLITE_OPEN_READ_WRITE,
        );
        database.and_then(|database| work(&database)).map_err(|error| error.to_string())
    }

    pub fn read(dir: &Path) -> Result<Option<Costs>, String> {
        with_database(dir, |database| {
            if !database.table_exists(None::<&str>, "keyraft_pin_stretching")? {
                return Ok(None);
            }
            database.query_row("SELECT salt, memory_kib, passes FROM keyraft_pin_stretching", [], |row| {
                Ok(Some(Costs { salt: row.get(0)?, memory_kib: row.get(1)?, passes: row.get(2)? }))
            })
        })
    }

    pub fn write(dir: &Path, Costs { salt, memory_kib, passes }: &Costs) -> Result<(), String> {
        with_database(dir, |database| {
            let statement =
                "CREATE TABLE keyraft_pin_stretching AS SELECT ? AS salt, ? AS memory_kib, ? AS passes";
            database.execute(statement, (salt, memory_kib, passes)).map(drop)
        })
    }
}

/// Such a build refuses an embedded token before it gets here.
#[cfg(not(feature = "embedded"))]
mod table {
    use super::{Costs, Path};

    pub fn read(_: &Path) -> Result<Option<Costs>, String> {
        Err("this build has no embedded token".into())
    }

    pub fn write(dir: &Path, _: &Costs) -> Result<(), String> {
        read(dir).map(drop)
    }
}
