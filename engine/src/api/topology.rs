//! Tells applications about the members and their host configuration. Answers come from this member's own
//! state, because applications need them most when there is no quorum.

use super::Core;
use keyraft_client::topology;
use keyraft_core::domain::{ApplicationName, MemberId, Name, ServingRole};
use keyraft_protocol::{
    Answer, ApiError, FailureKind, ListedState, Topology, TopologyHint, TopologyMember, TopologyVersion,
};
use keyraft_state::{Member, State, SyncState};

impl Core {
    /// The signed topology with the requested host configuration, or else with the one that the application is
    /// bound to.
    pub(super) fn topology(
        &self,
        application: Option<&ApplicationName>,
        requested: Option<&Name>,
    ) -> Result<Answer, ApiError> {
        let read = self.state.read(|state| {
            let access = state.access();
            let name = requested.or_else(|| access.binding(application?));
            let topology = Topology {
                version: self.topology_version(state),
                members: state.members().map(listed_member).collect(),
                host_config: name.and_then(|name| access.host_config(name)).cloned(),
            };
            Some((topology, state.group()?.authority.clone()))
        });
        let (topology, authority) =
            read.ok_or_else(|| ApiError::new(FailureKind::NotInSync, "this member knows no group yet"))?;
        let signed = topology::sign(&topology, &self.authority_key(&authority)?);
        signed.map(Answer::Topology).map_err(|error| ApiError::new(FailureKind::Internal, error))
    }

    /// Adds the newest version of the topology to an answer of the virtual slot.
    pub(super) fn with_topology_hint(&self, application: &ApplicationName, mut answer: Answer) -> Answer {
        if let Answer::Slot(reply) = &mut answer {
            reply.topology = Some(self.state.read(|state| TopologyHint {
                version: self.topology_version(state),
                is_bound: state.access().binding(application).is_some(),
            }));
        }
        answer
    }

    fn topology_version(&self, state: &State) -> TopologyVersion {
        TopologyVersion { epoch: self.epoch, index: state.access().changed() }
    }
}

fn listed_member((member, row): (MemberId, &Member)) -> TopologyMember {
    let state = match (row.serving_role, &row.sync_state) {
        (ServingRole::Standby, _) => ListedState::Standby,
        (ServingRole::Active, SyncState::InSync) => ListedState::InSync,
        (ServingRole::Active, _) => ListedState::OutOfSync,
    };
    let info = &row.info;
    TopologyMember { member, name: info.name.clone(), address: info.address.clone(), tls: info.tls, state }
}
