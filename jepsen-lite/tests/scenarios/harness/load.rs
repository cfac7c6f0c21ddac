//! Calls that are repeated in the background, with their times.

use super::group::Group;
use super::operator::{encrypt, random, secret};
use keyraft_client::failover::GroupClient;
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::ObjectId;
use keyraft_core::limits::OVERALL;
use keyraft_jepsen_lite::sim::entropy::elapsed;
use keyraft_jepsen_lite::sim::parts::{ClientConfig, NetworkIo, PIN, lock};
use keyraft_protocol::ApiError;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The pause between two calls of a load.
pub const LOAD_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub struct Call<T> {
    pub start: Duration,
    pub end: Duration,
    pub result: T,
}

/// Repeats a call until it is dropped.
pub struct Load<T>(Arc<Mutex<Vec<Call<T>>>>);

/// An application that encrypts, with the failover of the PKCS#11 module.
pub type Application = Load<Result<(), ApiError>>;

impl Group {
    pub fn repeat<T: Send + 'static, F: Future<Output = T> + Send>(
        &self,
        mut call: impl FnMut() -> F + Send + 'static,
    ) -> Load<T> {
        let load = Load(Arc::default());
        let calls = load.0.clone();
        self.simulation.client_host.spawn(async move {
            while Arc::strong_count(&calls) > 1 {
                let (start, result) = (elapsed(), call().await);
                lock(&calls).push(Call { start, end: elapsed(), result });
                tokio::time::sleep(LOAD_PAUSE).await;
            }
        });
        load
    }

    /// Uses a key again and again with a member's own token.
    pub fn repeat_use_at(
        &self,
        member: usize,
        key: ObjectId,
    ) -> Load<Result<Vec<u8>, keyraft_protocol::FailureKind>> {
        let socket = self.socket(member);
        self.repeat(move || socket.clone().use_key(key))
    }

    /// Starts an application that knows only this member, or all.
    pub fn application(&mut self, only: Option<usize>, key: ObjectId) -> Application {
        let all = ClientConfig::local(&self.simulation);
        self.application_with(only.map_or(all.clone(), |member| all.for_member(member)).client(OVERALL), key)
    }

    /// Starts an application, and waits for its login and its first call.
    pub fn application_with(&mut self, client: GroupClient<NetworkIo>, key: ObjectId) -> Application {
        let objects = Arc::new(ObjectClient::new(client, random()).with_pin(secret(PIN)));
        let application = self.repeat(move || {
            let objects = objects.clone();
            async move { encrypt(&objects, key).await.map(drop) }
        });
        self.longest_call(&application);
        application
    }

    /// Waits for the end of the current call, and takes the calls so far.
    #[track_caller]
    pub fn calls<T>(&mut self, load: &Load<T>) -> Vec<Call<T>> {
        let ended = lock(&load.0).len();
        self.wait_until(|_| lock(&load.0).len() > ended);
        std::mem::take(&mut lock(&load.0))
    }

    /// The longest of [`Group::calls`], none of which may have failed.
    #[track_caller]
    pub fn longest_call<T: Debug, E: Debug>(&mut self, load: &Load<Result<T, E>>) -> Duration {
        let calls = self.calls(load);
        let failed = calls.iter().find(|call| call.result.is_err());
        assert!(failed.is_none(), "{failed:?}");
        calls.iter().map(|call| call.end - call.start).max().expect("one has ended")
    }

    /// The members that use keys for applications in the next second, as far as the one at `at` reaches them.
    pub fn serving(&mut self, at: usize) -> Vec<usize> {
        let since = keyraft_core::clock::Clock.unix();
        self.advance(Duration::from_secs(1));
        let rows = self.operations(at, 200);
        let uses = rows.iter().filter(|row| row.at >= since && row.kind == "encrypt" && row.code == 0);
        uses.map(|row| self.index(row.by)).collect::<BTreeSet<_>>().into_iter().collect()
    }
}
