//! Access tokens and logins by JWT while members, clocks and issuers fail.

use crate::harness::*;
use futures::future::BoxFuture;
use keyraft_core::domain::{GroupOption, IsolatedService, LoginProof};
use keyraft_core::limits::{ISOLATION_GRACE, QUORUM_WAIT};
use keyraft_engine::access_tokens::KeyFetcher;
use keyraft_jepsen_lite::life::{HttpPort, Site, at_http_port};
use keyraft_launcher::issuer::{BINDING, Issuer};
use keyraft_protocol::{ApiError, FailureKind};
use serde_json::Value;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ISSUER: Issuer = Issuer(1);
const YEAR_MS: i64 = 365 * 86_400_000;
/// Members have then compared their clocks, and committed what they held.
const SETTLED: Duration = Duration::from_secs(3);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn command(group: &mut Group, at: usize, line: &str) -> Value {
    group.command(at, &Vec::from_iter(line.split(' ').map(String::from))).expect(line)
}

/// The client `api`, which the JWTs of [`ISSUER`] log in as.
fn bind(group: &mut Group, options: &str) {
    let keys = group.dir().join("keys");
    std::fs::write(&keys, ISSUER.jwks()).expect("is written");
    command(group, 0, "client add api --http");
    command(
        group,
        0,
        &format!("client bind-jwt api {BINDING} {}", options.replace("FILE", &keys.to_string_lossy())),
    );
}

fn call<T: Send + 'static, F: Future<Output = Result<T, ApiError>> + Send + 'static>(
    group: &mut Group,
    at: usize,
    call: impl FnOnce(HttpPort) -> F + Send + 'static,
) -> Result<T, FailureKind> {
    at_http_port(&mut **group, at, call).expect("runs").map_err(|failure| failure.kind)
}

fn log_in(group: &mut Group, at: usize, issuer: Issuer) -> Result<String, FailureKind> {
    let login = call(group, at, move |port| async move {
        port.tokens.log_in(LoginProof::Jwt { role: "api", jwt: &issuer.jwt("job") }, None).await?.1.await
    });
    login.map(|(text, _)| text.expose().into())
}

/// The seconds that a token has left at a member.
fn left(group: &mut Group, at: usize, token: &str) -> Result<u64, FailureKind> {
    let token = token.to_string();
    call(
        group,
        at,
        |port| async move { port.tokens.authenticate(&token).await.map(|valid| valid.seconds_left()) },
    )
}

fn renew(group: &mut Group, at: usize, token: &str, increment: u64) -> Result<u64, FailureKind> {
    let token = token.to_string();
    call(group, at, move |port| async move {
        port.tokens.renew(&token, Some(increment), None).await.map(|it| it.seconds_left())
    })
}

fn revoke(group: &mut Group, at: usize, token: &str) -> Result<(), FailureKind> {
    let token = token.to_string();
    call(group, at, |port| async move { port.tokens.revoke(&token).await })
}

#[test]
fn last_member_logs_in_and_renews_and_the_group_learns_of_it() {
    scenario(3, |group| {
        bind(group, "--keys FILE --ttl 20s --max-ttl 10m");
        let before = log_in(group, 0, ISSUER).expect("logs in");
        [0, 1].into_iter().for_each(|member| group.kill(member));
        assert!(left(group, 2, &before).is_ok());
        let (first, time) = group.timed(|group| log_in(group, 2, ISSUER).expect("is held"));
        assert_within(time, ..=QUORUM_WAIT + seconds(2));
        // A member waits for an election only during the first seconds after it has noticed the loss.
        group.advance(QUORUM_WAIT);
        let (second, time) = group.timed(|group| log_in(group, 2, ISSUER).expect("is held"));
        assert_within(time, ..=COMMIT * 10);
        assert_eq!([&before, &first].map(|token| renew(group, 2, token, 300)), [Ok(300), Ok(300)]);
        assert_eq!(revoke(group, 2, &first), Err(FailureKind::NoQuorum));
        assert_eq!(log_in(group, 2, Issuer(2)), Err(FailureKind::Forbidden));

        group.advance(seconds(21));
        assert_eq!(left(group, 2, &second), Err(FailureKind::Forbidden));
        [0, 1].into_iter().for_each(|member| group.restart(member));
        group.wait_in_sync();
        group.advance(SETTLED);
        for member in 0..3 {
            assert_eq!(
                [&before, &first, &second].map(|it| left(group, member, it).is_ok()),
                [true, true, false]
            );
        }
        assert!(renew(group, 1, &first, 86_400).is_ok_and(|left| (500..600).contains(&left)));
        assert_eq!(revoke(group, 1, &first), Ok(()));
        assert_eq!([0, 1, 2].map(|member| left(group, member, &first).is_ok()), [false; 3]);
    });
}

#[test]
fn held_login_is_renewed_at_any_moment_while_the_quorum_returns() {
    scenario(3, |group| {
        bind(group, "--keys FILE --ttl 2m");
        group.isolate(2);
        group.advance(2 * QUORUM_WAIT);
        let held = log_in(group, 2, ISSUER).expect("is held");
        group.heal();
        for _ in 0..100 {
            assert_ne!(renew(group, 2, &held, 300), Err(FailureKind::Forbidden));
            group.advance(Duration::from_millis(50));
        }
        group.wait_in_sync();
        group.advance(SETTLED);
        assert!(left(group, 0, &held).is_ok_and(|left| left > 120));
    });
}

#[test]
fn held_login_ends_with_a_revocation_that_its_member_has_missed_and_fencing_forbids_it() {
    scenario(3, |group| {
        bind(group, "--keys FILE");
        group.isolate(2);
        group.advance(2 * QUORUM_WAIT);
        let held = log_in(group, 2, ISSUER).expect("is held");
        let revocation = group.command(0, &["client", "revoke-token", "api", "--all"].map(String::from));
        assert_eq!(revocation.map_err(|error| error.exit), Err(keyraft_node::exit::Exit::NotFinal));
        assert_eq!([0, 2].map(|member| left(group, member, &held).is_ok()), [false, true]);
        group.heal();
        group.wait_in_sync();
        group.advance(SETTLED);
        assert_eq!([0, 2].map(|member| left(group, member, &held).is_ok()), [false, false]);
        assert_eq!(group.logged("KR1404"), 1);

        group.set(GroupOption::IsolatedService(IsolatedService::Fence));
        group.advance(SETTLED);
        let token = log_in(group, 2, ISSUER).expect("logs in");
        group.isolate(2);
        group.advance(2 * QUORUM_WAIT);
        assert_eq!(left(group, 2, &token), Err(FailureKind::NotInSync));
        assert_eq!(log_in(group, 2, ISSUER), Err(FailureKind::NoQuorum));
    });
}

#[test]
fn wrong_clock_of_the_primary_neither_erases_nor_extends_a_token() {
    for wrong in [YEAR_MS, -YEAR_MS] {
        scenario(3, |group| {
            group.machine(0).skew.set_wall(wrong);
            bind(group, "--keys FILE --ttl 10s");
            let short = log_in(group, 0, ISSUER).expect("logs in");
            let issued = command(group, 0, "client token api");
            let long = issued["token"].as_str().expect("is printed");
            assert_eq!(
                [0, 1].map(|member| left(group, member, &short).is_ok_and(|left| left <= 10)),
                [true; 2]
            );
            group.advance(seconds(11));
            assert_eq!([0, 1].map(|member| left(group, member, &short).is_ok()), [false; 2]);

            // Only a token that was not dropped can be revoked.
            let accessor =
                keyraft_core::domain::Accessor::of(keyraft_core::domain::Fingerprint::of(short.as_bytes()));
            group.advance(seconds(55));
            let revoke = ["client", "revoke-token", "api", &accessor.to_string()].map(String::from);
            assert_eq!(
                group.command(0, &revoke).map_err(|error| error.exit),
                Err(keyraft_node::exit::Exit::NotFound)
            );
            assert_eq!(
                [0, 1].map(|member| left(group, member, long).is_ok_and(|left| left < 3600)),
                [true; 2]
            );
        });
    }
}

/// The issuer whose keys are served, or None during an outage, and the number of requests.
#[derive(Default)]
struct Served(Mutex<(Option<Issuer>, usize)>);

impl KeyFetcher for Served {
    fn get<'a>(
        &'a self,
        url: &'a str,
        _: Option<&'a str>,
        _: usize,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        assert_eq!(url, "https://ci.test/keys");
        let mut served = self.0.lock().expect("is not poisoned");
        served.1 += 1;
        Box::pin(std::future::ready(served.0.map(|issuer| issuer.jwks().into()).ok_or("it is down".into())))
    }
}

#[test]
fn fetched_keys_follow_the_issuer_at_a_bounded_rate_and_bridge_its_outage() {
    scenario(1, |group| {
        let fetcher = Arc::new(Served::default());
        let serve =
            |issuer| std::mem::replace(&mut *fetcher.0.lock().expect("is not poisoned"), (issuer, 0)).1;
        serve(Some(Issuer(1)));
        group.kill(0);
        group.machine(0).config.key_fetcher = Some(fetcher.clone());
        group.restart(0);
        group.advance(ISOLATION_GRACE);
        bind(group, "--jwks-url https://ci.test/keys");
        group.advance(seconds(6));
        assert!((0..5).all(|_| log_in(group, 0, Issuer(1)).is_ok()));
        assert_eq!(serve(Some(Issuer(2))), 1);
        assert!(log_in(group, 0, Issuer(2)).is_ok());
        assert!((0..5).all(|_| log_in(group, 0, Issuer(1)) == Err(FailureKind::Forbidden)));
        assert_eq!(serve(Some(Issuer(3))), 1);

        // From here on, a second is a minute.
        group.machine(0).skew.set_rate(60_000_000);
        group.advance(seconds(11));
        assert_eq!(log_in(group, 0, Issuer(2)), Err(FailureKind::Forbidden));
        serve(None);
        group.advance(seconds(50));
        assert!(log_in(group, 0, Issuer(3)).is_ok() && group.logged("KR1403") > 0);
        group.advance(seconds(11));
        assert_eq!(log_in(group, 0, Issuer(3)), Err(FailureKind::Deadline));
    });
}
