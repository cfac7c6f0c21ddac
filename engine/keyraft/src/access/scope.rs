//! Grants that name keys, rings and values.

use super::clients::parse_client;
use super::grants::ClientRole;
#[cfg(feature = "hsm-member")]
use super::new_client::NewClient;
use crate::calls::Call;
use crate::error::{Error, parse_name};
use crate::group::Admin;
use keyraft_client::domain::{self, PartitionChange};
use keyraft_macros::interface;

/// What a client may use of a partition. All else is refused or invisible, on every interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantScope(pub(super) Option<domain::GrantScope>);

impl GrantScope {
    /// Reads entries as `keyraft client grant --allow` takes them:
    ///
    /// - `key:LABEL=OPERATIONS` and `ring:NAME=OPERATIONS`, with `encrypt`, `decrypt`, `sign`, `verify`, `wrap`, `unwrap`,
    ///   `derive`, `extract` and `manage`, separated by commas
    /// - `values:PREFIX=OPERATIONS`, with `read` and `write`
    /// - or only `all`, for the whole partition
    ///
    /// # Errors
    /// An entry is invalid, or they name nothing or more than 64 things.
    pub fn new(entries: &[impl AsRef<str>]) -> Result<Self, Error> {
        domain::GrantScope::parse(entries).map(Self).map_err(Error::Refused)
    }

    /// Its entries, sorted, with one for each name.
    pub fn entries(&self) -> Vec<String> {
        self.0.as_ref().map_or_else(|| vec![domain::GrantScope::ALL.into()], domain::GrantScope::entries)
    }

    fn for_role(self, role: ClientRole) -> Result<Option<domain::GrantScope>, Error> {
        self.0
            .iter()
            .try_for_each(|scope| scope.check_role(role.stored()))
            .map_err(|why| Error::Refused(why.into()))?;
        Ok(self.0)
    }
}

/// # Scopes
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{ClientRole, GrantScope, Group, KeySpec};
///
/// let admin = group.admin();
/// admin.set_user_pin("default", "a long random PIN").await?;
/// group.key_ring("orders", KeySpec::aes(256)).await?;
/// let only_encrypts = GrantScope::new(&["ring:orders=encrypt"])?;
/// let shop = admin.add_scoped_client("shop", "default", ClientRole::User, only_encrypts).await?;
///
/// let as_shop = Group::connect_with(shop.connect_options().pin("a long random PIN"))?;
/// let ring = as_shop.find_key_ring("orders").await?;
/// let ciphertext = ring.encrypt(b"an order", b"").await?;
/// assert!(ring.decrypt(&ciphertext, b"").await.is_err());
///
/// let both = GrantScope::new(&["ring:orders=encrypt", "ring:orders=decrypt"])?;
/// admin.grant_scope("shop", "default", ClientRole::User, both).await?;
/// assert_eq!(*ring.decrypt(&ciphertext, b"").await?, b"an order");
/// assert_eq!(admin.clients().await?[0].scopes["default"].entries(), ["ring:orders=encrypt,decrypt"]);
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// Gives a client exactly this role and this scope in a partition. If that takes anything away, the client's session
    /// objects end, and it can no longer renew its leases and locks. [`Admin::grant`] leaves a scope as it is.
    ///
    /// # Errors
    /// The scope has `write` or `manage` for a user, or see [`Admin::grant`].
    pub async fn grant_scope(
        &self,
        call: &Call,
        client: &str,
        partition: &str,
        role: ClientRole,
        scope: GrantScope,
    ) -> Result<(), Error> {
        let change = PartitionChange::GrantScope(parse_client(client)?, role.stored(), scope.for_role(role)?);
        call.revoking(call.operator()?.change_partition(&parse_name(partition)?, change)).await
    }

    /// Like [`Admin::add_client`], for a client that never has more of the partition than this scope.
    ///
    /// # Errors
    /// Like [`Admin::add_client`] and [`Admin::grant_scope`].
    #[cfg(feature = "hsm-member")]
    pub async fn add_scoped_client(
        &self,
        call: &Call,
        name: &str,
        partition: &str,
        role: ClientRole,
        scope: GrantScope,
    ) -> Result<NewClient, Error> {
        let (group, name, partition) = (call.of_operator()?, parse_name(name)?, parse_name(partition)?);
        let (scope, granted) = (scope.for_role(role)?, group.find_partition(&partition).await?);
        let purpose = domain::Certification::AddClient { partition, role: role.stored(), host_config: None };
        NewClient::certify(group, &name, granted.as_slice(), &purpose, scope).await
    }
}
