//! What is kept of a client between its requests and across its connections. Everything is kept under the client's
//! name, so no client sees what another one has listed.

use crate::failure::{Failure, Result};
use crate::member::{Client, Sender};
use hyper::StatusCode;
use keyraft_client::objects::ObjectClient;
use keyraft_client::objects::rings::{Listing, Ring, RingName, RingResult};
use keyraft_core::domain::{ApplicationName, LoginMethod, Name, PartitionId};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, SecretBytes};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The sessions that a member keeps, and its lists of a client's partitions.
const SESSIONS_MAX: usize = 4096;
/// The versions of all rings whose listings it keeps.
const KEPT_VERSIONS_MAX: usize = 4 * limits::RING_VERSIONS_MAX;

/// The sessions of all connections. They must not outlast a run of the member, because a restore reuses the indexes
/// of the log and the ids of objects.
#[derive(Default)]
pub struct Sessions {
    logins: Mutex<BTreeMap<(ApplicationName, PartitionId), ObjectClient<()>>>,
    listed: Mutex<Listed>,
    rings: Mutex<Rings>,
}

/// The rings that clients have used, each with the number of its versions.
#[derive(Default)]
struct Rings {
    by_name: BTreeMap<(ApplicationName, PartitionId, RingName), (Arc<Ring>, usize)>,
    versions: usize,
}

/// What holds as long as the member's change marker is the same.
#[derive(Default)]
struct Listed {
    marker: u64,
    /// The oldest grant first.
    partitions: BTreeMap<ApplicationName, Partitions>,
}

type Partitions = Arc<[(Name, PartitionId)]>;

/// A client in one of its partitions, for one request.
pub(crate) struct Session {
    pub objects: ObjectClient<Sender>,
    client: ApplicationName,
    marker: Option<u64>,
}

impl Sessions {
    /// `marker` was read before the first call of the request.
    pub(crate) async fn open(
        &self,
        client: Client,
        namespace: Option<&str>,
        marker: Option<u64>,
    ) -> Result<Session> {
        let kept = self.with_listed(marker, |listed| listed.partitions.get(&client.name).cloned()).flatten();
        let partition = match kept.and_then(|granted| select(&granted, namespace)) {
            Some(partition) => partition,
            None => Box::pin(self.find_partition(&client, namespace, marker)).await?,
        };
        let (mut logins, key) = (self.logins.lock(), (client.name.clone(), partition));
        let kept = logins.get(&key).map(|login| login.through(client.sender.clone()));
        if let Some(objects) = kept.filter(|objects| objects.login_refusal().is_none()) {
            return Ok(Session { objects, client: client.name, marker });
        }
        let nonce =
            getrandom::u64().map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
        let no_pin = SecretBytes(Vec::new().into());
        let objects = ObjectClient::new(client.sender, nonce).in_partition(partition).with_pin(no_pin);
        insert_bounded(&mut logins, key, objects.through(()));
        Ok(Session { objects, client: client.name, marker })
    }

    async fn find_partition(
        &self,
        client: &Client,
        namespace: Option<&str>,
        marker: Option<u64>,
    ) -> Result<PartitionId> {
        let name = &client.name;
        let no_pin = SecretBytes(Vec::new().into());
        let asking = ObjectClient::new(&client.sender, 0).with_pin(no_pin);
        let (rows, may_be_stale) = asking.request_partitions().await?;
        // A login without a PIN would count as one with a wrong PIN, and lock the client out.
        if rows.iter().filter_map(|row| row.token.as_ref()).any(|info| info.login != LoginMethod::Certificate)
        {
            return Err(Failure::denied(format_args!(
                "the client '{name}' logs in with a PIN, which HTTP requests lack: run 'keyraft client set {name} \
                 --login certificate'"
            )));
        }
        let granted: Partitions = rows.into_iter().map(|row| (row.name, row.id)).collect();
        self.with_listed(marker, |listed| {
            insert_bounded(&mut listed.partitions, name.clone(), granted.clone())
        });
        select(&granted, namespace).ok_or_else(|| {
            let which = namespace.map(|namespace| format!(" '{namespace}'")).unwrap_or_default();
            let text = format!(
                "the client '{name}' has no partition{which}: an operator gives it one with 'keyraft client grant'"
            );
            let error = ApiError::new(FailureKind::Forbidden, text);
            Failure::from(if may_be_stale { error.unconfirmed() } else { error })
        })
    }

    /// A ring that exists, with a listing that has every change of it that was answered before the request.
    pub(crate) async fn open_ring(
        &self,
        session: &Session,
        name: RingName,
        ring_marker: Option<u64>,
    ) -> RingResult<(Ring, Listing)> {
        let key = (session.client.clone(), session.objects.partition(), name);
        let kept = self.rings.lock().by_name.get(&key).cloned();
        let (shared, counted) = kept.unwrap_or_else(|| (Arc::new(Ring::new(key.2.clone())), 0));
        let ring = shared.follow(session.marker.zip(ring_marker).map(|(grants, ring)| grants + ring));
        let listing = ring.open(&session.objects).await?;
        let versions = listing.versions.len();
        if versions != counted {
            let mut rings = self.rings.lock();
            if rings.versions + versions > KEPT_VERSIONS_MAX {
                *rings = Rings::default();
            }
            let replaced = rings.by_name.insert(key, (shared, versions)).map_or(0, |(_, count)| count);
            rings.versions = rings.versions + versions - replaced;
        }
        Ok((ring, listing))
    }

    /// Whatever `work` adds was listed after `marker` was read, so it is at least as recent.
    fn with_listed<T>(&self, marker: Option<u64>, work: impl FnOnce(&mut Listed) -> T) -> Option<T> {
        let (marker, mut listed) = (marker?, self.listed.lock());
        if listed.marker != marker {
            *listed = Listed { marker, ..Listed::default() };
        }
        Some(work(&mut listed))
    }
}

fn select(granted: &[(Name, PartitionId)], namespace: Option<&str>) -> Option<PartitionId> {
    let namespace = namespace.map(str::parse::<Name>).transpose().ok()?;
    granted.iter().find(|(name, _)| namespace.as_ref().is_none_or(|wanted| wanted == name)).map(|(_, id)| *id)
}

/// Starting anew drops the entries of clients that have gone, and costs each of the others a few calls.
fn insert_bounded<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    if map.len() >= SESSIONS_MAX {
        map.clear();
    }
    map.insert(key, value);
}
