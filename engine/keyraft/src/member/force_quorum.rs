//! Continues with one member after the loss of a majority. As in the command, the engine's `RecoveryPlan` decides
//! whether that is allowed, and says what is lost.

use super::ensure::SetupError;
use super::runtime::spawn_blocking;
use super::second_group::refuse_running_peer;
use crate::{Error, Member, MemberOptions};
use keyraft_client::domain::ClusterEpoch;
use keyraft_engine::member::{MemberConfig, RecoveryCheck, RecoveryPlan};
use keyraft_storage::Storage;
use tokio::runtime::Handle;

/// A stopped member with which a group can continue, and what that costs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survivor {
    /// The id of its group.
    pub group: String,
    /// The names of the other members, which are removed.
    pub removed: Vec<String>,
    /// Sentences for a person about what is or may be lost.
    pub warnings: Vec<String>,
    epoch: ClusterEpoch,
}

impl Survivor {
    fn new(check: &RecoveryCheck) -> Self {
        Self {
            group: check.group.to_string(),
            removed: check.lost.iter().map(|(_, name, ..)| name.clone()).collect(),
            warnings: check.warnings.clone(),
            epoch: check.epoch,
        }
    }
}

impl MemberOptions {
    /// Says what [`MemberOptions::force_quorum`] would do with this member, which must be stopped. Changes nothing.
    ///
    /// # Errors
    /// [`Error::Refused`] if a majority answers, or a [peer](MemberOptions::peers) that has already continued the group.
    /// [`Error::Member`] if the directory has no member, or that member runs.
    pub async fn examine_survivor(&self) -> Result<Survivor, Error> {
        self.with_plan(async |plan, _| Ok(Survivor::new(plan.check()))).await
    }

    /// Makes this stopped member the only one of its group, and starts it. This is for a majority that is lost for good.
    /// The others can return only with empty data directories, and **changes that only they had are lost**.
    ///
    /// Let a person decide this, for one member. Members that are only cut off look the same as lost ones, and would
    /// continue as a second group.
    ///
    /// ```
    /// # doc_group::with_options(async |_| {
    /// # use keyraft::{MemberOptions, Peers};
    /// # let [a, b] = [doc_group::address(), doc_group::address()];
    /// # let peers = Peers::new([&a, &b], "a long random secret that all peers share");
    /// # let [options, lost] = [("one", a), ("two", b)].map(|(dir, own)| MemberOptions::new(dir, own).name(dir).peers(peers.clone()));
    /// # let (member, lost) = tokio::try_join!(options.open(), lost.open())?;
    /// # member.ready().await?;
    /// # member.group().values().put("db/password", "first").await?;
    /// # lost.stop().await;
    /// member.stop().await;
    /// let survivor = options.examine_survivor().await?;
    /// assert_eq!(survivor.removed, ["two"]);
    /// println!("{}", survivor.warnings.join("\n"));
    ///
    /// let member = options.force_quorum(&survivor).await?;
    /// member.group().values().put("db/password", "second").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`MemberOptions::examine_survivor`], or `survivor` is of another group, or has been used. After an
    /// interruption, repeat both calls.
    pub async fn force_quorum(&self, survivor: &Survivor) -> Result<Member, Error> {
        let examined = (survivor.group.clone(), survivor.epoch);
        self.with_plan(async move |plan, config| {
            if (plan.check().group.to_string(), plan.check().epoch) != examined {
                let why = "the survivor is of another group, or has been used: call examine_survivor again";
                return Err(Error::Refused(why.into()));
            }
            Ok(plan.force_new_cluster(&config).await.map_err(SetupError::from)?)
        })
        .await?;
        let member = self.start().await?;
        member.wait_for_new_group().await;
        Ok(member)
    }

    /// This reads the whole log, so it gets a thread of its own. It continues if the future is dropped.
    async fn with_plan<T: Send + 'static>(
        &self,
        function: impl AsyncFnOnce(RecoveryPlan, MemberConfig) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (config, formation) = self.resolve_existing().await?;
        spawn_blocking(move || {
            let storage = Storage::open(&config.dir).map_err(SetupError::from)?;
            let runtime = Handle::current();
            let plan = runtime.block_on(RecoveryPlan::examine(&config, storage.log, storage.store));
            let plan = plan.map_err(SetupError::from)?;
            let own = (plan.check().group, plan.check().epoch);
            runtime.block_on(refuse_running_peer(&config, formation, Some(own)))?;
            runtime.block_on(function(plan, config))
        })
        .await
    }
}
