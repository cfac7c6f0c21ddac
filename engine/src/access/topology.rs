//! Tells applications about the members and their host configuration. Answers come from this member's own
//! state, because applications need them most when there is no quorum.

use super::Access;
use crate::context::internal;
use keyraft_client::topology;
use keyraft_core::domain::{ApplicationName, MemberId, Name, ServingRole};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailureKind, ListedState, Topology, TopologyHint, TopologyMember,
    TopologyVersion,
};
use keyraft_state::{Member, State, SyncState};

impl Access {
    /// The signed topology with the requested host configuration, or else with the one that the application is
    /// bound to.
    pub fn topology(
        &self,
        application: Option<&ApplicationName>,
        requested: Option<&Name>,
        renew: Option<&[u8]>,
    ) -> ApiResult<Answer> {
        let mut topology = self.current_topology(application, requested)?;
        if let Some(old) = renew {
            topology.certificate = self.renew_caller_certificate(old)?;
        }
        let signed = topology::sign(&topology, &self.certificate);
        signed.map(Answer::Topology).map_err(internal)
    }

    /// The same without a certificate and a signature.
    pub(super) fn current_topology(
        &self,
        application: Option<&ApplicationName>,
        requested: Option<&Name>,
    ) -> ApiResult<Topology> {
        let topology = self.cx.state.read(|state| {
            let access = state.access();
            let name = requested.or_else(|| access.binding(application?));
            Some(Topology {
                version: self.topology_version(state),
                members: state.members().map(listed_member).collect(),
                host_config: name.and_then(|name| access.host_config(name)).cloned(),
                authority: state.authority()?.certificate.clone(),
                is_authority_exposed: state.is_authority_exposed(),
                certificate: None,
            })
        });
        topology.ok_or_else(|| ApiError::new(FailureKind::NotInSync, "this member knows no group yet"))
    }

    /// Adds the newest version of the topology to an answer of the virtual slot.
    pub fn with_topology_hint(&self, mut answer: Answer) -> Answer {
        if let Answer::Slot(reply) | Answer::Operator { reply, .. } = &mut answer {
            reply.topology =
                Some(TopologyHint { version: self.cx.state.read(|state| self.topology_version(state)) });
        }
        answer
    }

    fn topology_version(&self, state: &State) -> TopologyVersion {
        TopologyVersion {
            epoch: self.cx.epoch,
            index: state.access().changed(),
            period: self.renewal_period(),
        }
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
