//! How many calls the module needs, counted at a simulated member.

mod listing; // number of calls for listing objects
mod partitions; // the slots of partitions
#[path = "../../../engine/client/src/failover/tests/simulated_member.rs"]
#[expect(dead_code, reason = "the tests of the failover use the rest")]
mod simulated_member;
mod start; // number of calls until a new process is logged in

use super::*;
use keyraft_client::balance::{Clusters, Ranking};
use keyraft_client::domain::{LogIndex, ObjectId};
use keyraft_client::protocol::{Principal, SlotAnswer, SlotRequest};
use simulated_member::{Behaviour, SimulatedMember};
use std::collections::BTreeMap;

fn group(members: &[SimulatedMember]) -> GroupConfig {
    GroupConfig {
        sockets: members.iter().map(|member| member.path.clone()).collect(),
        remote: None,
        slot: 0,
        timeout: Duration::from_secs(10),
        ranking: Ranking::LeastBusy,
        clusters: Clusters::single(members.len()),
        weights: BTreeMap::new(),
        replay_bytes_max: 100,
        ha_only: true,
        generate_ivs: false,
        list_rsa_and_ec_only: false,
        token_labels: Default::default(),
    }
}

#[test]
fn request_that_may_crash_members_is_a_device_error() {
    assert_eq!(Rv::from(GroupCallError::SuspectRequest(None)), Rv(CKR_DEVICE_ERROR));
}
