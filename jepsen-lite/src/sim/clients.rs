//! The simulated clients of the workload, each of which is a separate application. Half of them reach the group
//! as the run specifies, the others use a single member.

use super::access;
use super::access::ClientConfig;
use super::application::{Application, PIN, SessionObjects};
use super::network::Network;
use crate::history::{Event, Recorder, lock};
use crate::limits;
use crate::observations::KeyEvent;
use crate::op::{Call, WorkloadConfig};
use crate::workload::tenants::{TenantKeys, TenantWorker, WORKERS};
use crate::workload::values::{self, ValueWorker};
use crate::workload::{Client, KnownKeys};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Pause of a client that could not log in.
const LOGIN_PAUSE: Duration = Duration::from_millis(100);
/// Clients pause this much longer than in the workload, because simulated time costs nothing, unlike the
/// calls.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause between two calls about values, milliseconds.
const VALUE_PAUSE_MAX_MS: u64 = 400;
/// The time after the end of the workload in which the last change of the host configuration ends.
const LAST_CHANGE: Duration = Duration::from_millis(limits::CALL_TIMEOUT_MS);

/// The common state of all clients.
#[derive(derive_new::new)]
pub struct Clients {
    config: WorkloadConfig,
    client_config: ClientConfig,
    recorder: Arc<Recorder>,
    #[new(default)]
    known_keys: Mutex<KnownKeys>,
    #[new(default)]
    tenant_keys: Mutex<TenantKeys>,
    #[new(default)]
    value_calls: AtomicU64,
    #[new(default)]
    objects: SessionObjects,
    /// Receivers of events about keys, by member.
    key_events: Vec<mpsc::UnboundedSender<KeyEvent>>,
    #[new(default)]
    stop: AtomicBool,
    #[new(default)]
    ended: AtomicUsize,
}

impl Clients {
    /// No client starts another call.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// True until [`Clients::stop`].
    pub fn are_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// True once all clients have received their last answer.
    pub fn have_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
            == self.config.clients + self.tenant_workers() + self.value_workers()
    }

    /// The number of workers in tenants.
    pub fn tenant_workers(&self) -> usize {
        if self.config.workload.has_tenants() { WORKERS } else { 0 }
    }

    /// The task of one of them.
    pub async fn run_tenant_worker(self: Arc<Self>, network: Network, index: usize) {
        let record = |event| self.recorder.record(event);
        TenantWorker::new(network, record, &self.config, index)
            .run(&self.tenant_keys, || self.are_running())
            .await;
        self.ended.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of workers for values.
    pub fn value_workers(&self) -> usize {
        values::workers(&self.config)
    }

    /// The task of one of them.
    pub async fn run_value_worker(self: Arc<Self>, index: usize) {
        let config = self.config_for(values::member_of(&self.config, index));
        let group = config.client(Duration::from_millis(limits::CALL_TIMEOUT_MS));
        let record = |event| self.recorder.record(event);
        let worker = ValueWorker::new(group, PIN, record, self.config.seed, index, VALUE_PAUSE_MAX_MS);
        worker.run(&self.value_calls, || self.are_running()).await;
        self.ended.fetch_add(1, Ordering::Relaxed);
    }

    fn config_for(&self, member: Option<usize>) -> ClientConfig {
        member.map_or_else(|| self.client_config.clone(), |member| self.client_config.for_member(member))
    }

    /// The task of one client.
    pub async fn run_client(self: Arc<Self>, index: usize) {
        let mut client = Client::new(&self.config, index);
        let config = self.config_for(client.member());
        let group_client = config.client(Duration::from_millis(limits::CALL_TIMEOUT_MS));
        let application = Application::new(group_client, self.objects.clone(), self.config.seed);
        let mut revision = 0;
        while self.are_running() {
            tokio::time::sleep(Duration::from_millis(client.pause_ms()) * PAUSE_FACTOR).await;
            if !application.log_in().await {
                tokio::time::sleep(LOGIN_PAUSE).await;
                continue;
            }
            if !self.are_running() {
                break;
            }
            let call = client.next(&mut lock(&self.known_keys));
            self.recorder.record(Event::Call(client.process(), call.clone()));
            let ending = application.execute(&call).await;
            let key_event = KeyEvent::of(&call, &ending);
            self.recorder.record(client.end(&call, ending, &mut lock(&self.known_keys)));
            for (sender, key_event) in self.key_events.iter().zip(key_event.into_iter().cycle()) {
                // There is no receiver at the end of the run.
                let _ = sender.send(key_event);
            }
            let followed = access::revision_of(application.group_client());
            if std::mem::replace(&mut revision, followed) != followed {
                self.recorder.record(Event::HostConfigFollowed { client: index, revision: followed });
            }
        }
        if config.has_host_config() {
            tokio::time::sleep(LAST_CHANGE).await;
            // The answer to a search includes all acknowledged changes.
            application.execute(&Call::default()).await;
            let followed = access::revision_of(application.group_client());
            self.recorder.record(Event::HostConfigFollowed { client: index, revision: followed });
        }
        self.ended.fetch_add(1, Ordering::Relaxed);
    }
}
