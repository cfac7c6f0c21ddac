//! The topology that an application fetches from a member, or reads from its cache.

use crate::run::fuzz;
use crate::samples::{MEMBER, bytes, reads};
use keyraft_client::tls::{OwnCertificate, Renewed};
use keyraft_client::topology::{sign, verify};
use keyraft_client::trust::{KnownMembers, Trust};
use keyraft_core::codec::decode;
use keyraft_core::domain::{ClusterEpoch, GroupId, HostConfig, LogIndex, Ports, Server};
use keyraft_engine::transport::pki;
use keyraft_protocol::{ListedState, SignedTopology, Topology, TopologyMember, TopologyVersion};

#[test]
fn no_altered_topology_is_accepted() {
    let servers =
        vec![Server::Member(MEMBER), Server::Address { host: "proxy".into(), ports: Ports::single(1) }];
    let (certificate, key) = pki::new_authority(GroupId([1; 8])).expect("creates");
    let signer = OwnCertificate::new(&certificate, &key, Renewed::default()).expect("belong together");
    let topology = Topology {
        version: TopologyVersion { epoch: ClusterEpoch(1), index: LogIndex(70_000), period: 700 },
        members: vec![TopologyMember {
            member: MEMBER,
            name: "a".into(),
            address: "a:7400".into(),
            tls: pki::fingerprint(&certificate).expect("is a certificate"),
            state: ListedState::InSync,
        }],
        host_config: Some(HostConfig { servers, ..HostConfig::default() }),
        authority: certificate.clone(),
        is_authority_exposed: false,
        certificate: Some(certificate),
    };
    let trust = Trust::new((&topology).into());
    let seeds = vec![
        bytes(&sign(&topology, &signer).expect("signs")),
        bytes(&topology),
        keyraft_node::encoding::authority_pem(&topology).into_bytes(),
    ];
    fuzz(seeds, move |bytes| {
        let signed = decode::<SignedTopology>(bytes, bytes.len()).ok();
        let verified = signed.and_then(|signed| verify(&signed, &trust).ok());
        verified.inspect(|verified| assert_eq!(*verified, topology)).is_some()
            | reads::<Topology>(bytes)
            | KnownMembers::from_pem(bytes).is_ok()
    });
}
