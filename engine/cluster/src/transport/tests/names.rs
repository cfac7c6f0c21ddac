//! Members with host names: slow and failing name servers, and addresses that are silent.

use super::*;
use crate::transport::dialer::Dialer;
use keyraft_client::Resolver;
use std::io;
use std::net::SocketAddr;

/// The ports of a name such as `4711.4712.test:1`, on the loopback address.
fn ports_in_name(name: &str) -> io::Result<Vec<SocketAddr>> {
    let ports = name.split('.').map_while(|port| port.parse::<u16>().ok());
    Ok(ports.map(|port| ([127, 0, 0, 1], port).into()).collect())
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').expect("has a port").1
}

fn links_to(name: &str, resolver: Resolver, group: &Group, member: &Member) -> Links {
    Dialer::with_resolver(name, resolver);
    Links::new(group.member(CALLER), hello(CALLER), Arc::new(FixedDirectory(name.into(), member.key())))
}

#[tokio::test]
async fn lookup_may_take_longer_than_a_connection() {
    let (group, member) = start().await;
    let name = format!("{}.slow.test:1", port(&member.address));
    let slow: Resolver = |name| {
        std::thread::sleep(limits::CONNECT + limits::RECONNECT_MAX);
        ports_in_name(name)
    };
    let links = links_to(&name, slow, &group, &member);
    let is_named = || links.lookup_problem(SERVER).is_some_and(|why| why.contains("has not answered"));
    let (answer, joined, ()) = tokio::join!(
        call_raft(&links, b"slow"),
        JoinClient::connect(&name, member.key()),
        wait_until(is_named)
    );
    assert_eq!(answer, Ok(b"slow".to_vec()));
    joined.expect("a joining member connects too");
    assert_eq!(links.lookup_problem(SERVER), None);
}

#[tokio::test]
async fn silent_first_address_does_not_hide_the_second() {
    let (group, member) = start().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let first = silent.local_addr().expect("has an address").port();
    let name = |of| format!("{first}.{}.{of}.test:1", port(&member.address));
    let links = links_to(&name("member"), ports_in_name, &group, &member);
    Dialer::with_resolver(&name("joiner"), ports_in_name);
    let joiner = name("joiner");
    let (answer, joined) =
        tokio::join!(call_raft(&links, b"second"), JoinClient::connect(&joiner, member.key()));
    assert_eq!(answer, Ok(b"second".to_vec()));
    joined.expect("a joining member connects too");
    let next = Dialer::of(&joiner).addresses(TIMEOUT).await.expect("is known");
    assert_eq!(next[0].to_string(), member.address, "the next attempt begins where the member has answered");
}

#[tokio::test]
async fn failed_lookup_is_named_and_the_last_address_is_kept() {
    static WORKS: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
    let (group, member) = start().await;
    let name = format!("{}.failing.test:1", port(&member.address));
    let resolver: Resolver = |name| match WORKS.load(Ordering::SeqCst) {
        true => ports_in_name(name),
        false => Err(io::Error::other("no such name")),
    };
    let links = links_to(&name, resolver, &group, &member);
    let error = call_raft(&links, b"none").await.expect_err("has no address");
    assert!(error.to_string().contains("cannot be looked up: no such name"), "{error}");
    assert_eq!(links.lookup_problem(SERVER).as_deref(), Some("no such name"));
    assert!(!links.is_absent(SERVER), "the member may be running");

    for works in [true, false] {
        WORKS.store(works, Ordering::SeqCst);
        let looked_up = async {
            while Dialer::of(&name).lookup_problem().is_none() != works {
                links.wait_for_lookup(SERVER).await;
                sleep(limits::RECONNECT_MIN).await;
            }
        };
        timeout(TIMEOUT, looked_up).await.expect("is looked up again");
        links.forget(SERVER);
        assert_eq!(call_raft(&links, b"known").await, Ok(b"known".to_vec()));
    }
}
