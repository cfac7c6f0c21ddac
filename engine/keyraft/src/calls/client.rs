//! Chooses the partition of a group's keys with the first call, and keeps it.

use crate::error::{Error, fill_random};
use crate::long_polls::LongPolls;
use crate::operations::finality;
use crate::requests::Requests;
use keyraft_client::domain::{LogIndex, Name};
use keyraft_client::objects::ObjectClient;
use keyraft_client::protocol::SecretBytes;
use keyraft_client::run_blocking;
use std::fmt;
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

pub(crate) type Objects = ObjectClient<Arc<Requests>>;

/// A client of one partition.
pub(crate) struct PartitionClient {
    group: Arc<Requests>,
    /// None for an operator.
    pin: Option<Zeroizing<String>>,
    name: Option<Name>,
    objects: OnceLock<Objects>,
    protecting: OnceLock<Objects>,
    operator: OnceLock<Objects>,
    /// Where its watches wait.
    pub long_polls: LongPolls,
}

/// Without connections and credentials.
impl fmt::Debug for PartitionClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionClient").field("name", &self.name).finish_non_exhaustive()
    }
}

impl PartitionClient {
    pub fn new(
        group: Arc<Requests>,
        pin: Option<Zeroizing<String>>,
        name: Option<&str>,
    ) -> Result<Self, Error> {
        let name = name.map(str::parse::<Name>).transpose();
        let name = name.map_err(|why| Error::Refused(format!("the partition's name is invalid: {why}")))?;
        Ok(Self {
            group,
            pin,
            name,
            objects: OnceLock::new(),
            protecting: OnceLock::new(),
            operator: OnceLock::new(),
            long_polls: LongPolls::default(),
        })
    }

    /// Its way to the group.
    pub fn requests(&self) -> &Requests {
        &self.group
    }

    /// The partition's objects. No lock is held while the group is asked, so each caller has its own timeout.
    pub fn objects(&self) -> Result<&Objects, Error> {
        if let Some(objects) = self.objects.get() {
            return Ok(objects);
        }
        let mut objects = self.new_client()?;
        if self.name.is_some() || self.pin.is_some() {
            // The oldest grant is the first, so a later one changes nothing, also after a restart.
            let chosen = run_blocking(objects.find_partition(self.name.as_ref()))?;
            objects = objects.in_partition(chosen.ok_or_else(|| self.not_granted())?);
        }
        let objects = run_blocking(objects.remembering_with_process())?;
        Ok(self.objects.get_or_init(|| objects))
    }

    /// The same for the creation of protected keys.
    pub fn protecting(&self) -> Result<&Objects, Error> {
        if self.pin.is_some() {
            let text = "only operators create or check protected keys: connect without a PIN, or use 'keyraft key protect'";
            return Err(Error::Refused(text.into()));
        }
        let objects = self.new_client()?.in_partition(self.objects()?.partition()).protecting(true);
        Ok(self.protecting.get_or_init(|| objects))
    }

    /// The client that creates a key with or without protection.
    pub fn creating(&self, is_protected: bool) -> Result<&Objects, Error> {
        if is_protected { self.protecting() } else { self.objects() }
    }

    /// A client for the management of the whole group. It works even if the partition does not exist.
    pub fn operator(&self) -> Result<&Objects, Error> {
        if self.pin.is_some() {
            let text = "a user PIN does not permit managing the group: connect without a PIN, as root or the members' \
                        user at a socket, or with ConnectOptions::operator";
            return Err(Error::Refused(text.into()));
        }
        if let Some(objects) = self.operator.get() {
            return Ok(objects);
        }
        let objects = self.new_client()?;
        Ok(self.operator.get_or_init(|| objects))
    }

    /// Tells an operator if a deletion or a restriction is not final. Applications must not notice a member that is away.
    pub fn confirm_revocation(&self) -> Result<(), Error> {
        if self.is_operator() {
            run_blocking(finality::confirm(self.requests(), LogIndex(0)))?;
        }
        Ok(())
    }

    /// False for a client that logs in with a PIN.
    pub fn is_operator(&self) -> bool {
        self.pin.is_none()
    }

    fn new_client(&self) -> Result<Objects, Error> {
        let mut nonce = [0; 8];
        fill_random(&mut nonce)?;
        let objects = ObjectClient::new(self.group.clone(), u64::from_ne_bytes(nonce));
        Ok(match &self.pin {
            Some(pin) => objects.with_pin(SecretBytes(Zeroizing::new(pin.as_bytes().to_vec()))),
            None => objects,
        })
    }

    /// Not [`Error::NotFound`], which callers take for a missing key.
    fn not_granted(&self) -> Error {
        let name = self.name.as_ref().map(|name| format!(" '{name}'")).unwrap_or_default();
        Error::Refused(format!(
            "this client has no partition{name}: see 'keyraft partition list' and 'keyraft client grant'"
        ))
    }
}
