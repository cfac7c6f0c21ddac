//! The listener on which the tests of virtual addresses rely.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::address_listener::AddressListener;
use keyraft_tests::network::Network;
use keyraft_tests::{Group, eventually, root};
use std::time::Duration;

#[tokio::test]
async fn listener_hears_two_holders_on_different_sides_of_a_partition() {
    if !root("a network namespace") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 2]);
    let network = Network::with_sites(&mut group, &[&[0], &[1]], Duration::from_millis(2));
    network.cut_between([0, 1]);
    network.cut(1);
    for (address, suffix) in [("10.77.0.100", "/24"), ("fd77::100", "/64 nodad")] {
        let listener = AddressListener::start(&network, &[address]);
        let add = format!("ip addr add dev eth0 {address}{suffix}");
        listener.wait_for(address, None).await;
        network.in_member(0, &add);
        listener.wait_for(address, Some(0)).await;
        assert!(listener.conflicts().is_empty());
        network.in_member(1, &add);
        let conflict = eventually(async || listener.conflicts().pop().ok_or("no conflict".into())).await;
        assert_eq!(conflict, format!("members {{0, 1}} answered for {address}"));
        network.set_link(0, false);
        listener.wait_for(address, Some(1)).await;
        network.set_link(0, true);
    }
}
