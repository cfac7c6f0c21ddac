//! The topology that an application fetches from a member, or reads from its cache.

use crate::run::fuzz;
use crate::samples::{MEMBER, bytes, reads};
use keyraft_client::topology::{sign, verify};
use keyraft_core::codec::decode;
use keyraft_core::domain::{ClusterEpoch, Fingerprint, GroupId, HostConfig, LogIndex, Ports, Server};
use keyraft_engine::transport::pki;
use keyraft_protocol::{ListedState, SignedTopology, Topology, TopologyMember, TopologyVersion};

#[test]
fn no_altered_topology_is_accepted() {
    let servers =
        vec![Server::Member(MEMBER), Server::Address { host: "proxy".into(), ports: Ports::single(1) }];
    let topology = Topology {
        version: TopologyVersion { epoch: ClusterEpoch(1), index: LogIndex(70_000) },
        members: vec![TopologyMember {
            member: MEMBER,
            name: "a".into(),
            address: "a:7400".into(),
            tls: Fingerprint([1; 32]),
            state: ListedState::InSync,
        }],
        host_config: Some(HostConfig { servers, ..HostConfig::default() }),
    };
    let (authority, key) = pki::new_authority(GroupId([1; 8])).expect("creates");
    let seeds = vec![bytes(&sign(&topology, &key).expect("signs")), bytes(&topology)];
    fuzz(seeds, move |bytes| {
        let signed = decode::<SignedTopology>(bytes, bytes.len()).ok();
        let verified = signed.and_then(|signed| verify(&signed, &authority).ok());
        verified.inspect(|verified| assert_eq!(*verified, topology)).is_some() | reads::<Topology>(bytes)
    });
}
