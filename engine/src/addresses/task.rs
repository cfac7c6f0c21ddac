//! Virtual addresses: a member requests leases for them, and the primary grants them.

use super::{AddressHost, Holder, LeaseTable, PeerStates};
use crate::blocking::spawn_blocking;
use crate::context::{Context, unexpected_answer};
use crate::primary::Primary;
use crate::serving::Serving;
use crate::transport::{LinkError, VirtualListeners};
use keyraft_core::clock::BootTime;
use keyraft_core::domain::{MemberId, ServingRole, VirtualAddress};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    AddressLeaseRequest, AddressLeases, AddressState, ApiError, ApiResult, Channel, FailureKind,
    MemberAnswer, MemberRequest, Request, Response,
};
use parking_lot::Mutex;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

/// Timeout of a lease request. Slower answers could not renew a lease before the previous one ends.
const ADDRESS_REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

/// Why a member has not answered a request about addresses.
enum NoAnswer {
    /// It does not accept the sender as a member.
    Excluded,
    /// It cannot be reached, or cannot answer now.
    Unavailable,
}

fn unavailable(member: MemberId, why: &dyn std::fmt::Display) -> NoAnswer {
    debug!(%member, %why, "a request about virtual addresses has failed");
    NoAnswer::Unavailable
}

struct AddressTask {
    addresses: Arc<Addresses>,
    holder: Arc<Mutex<Holder>>,
    listeners: Option<VirtualListeners>,
}

impl AddressTask {
    async fn run(&self, stop: CancellationToken) -> io::Result<()> {
        let mut applied = self.addresses.cx.state.last_non_routine();
        let mut leadership = self.addresses.cx.consensus.leadership();
        while !stop.is_cancelled() {
            applied.mark_unchanged();
            leadership.mark_unchanged();
            if self.addresses.states.lock().is_empty() && self.addresses.own_addresses().is_empty() {
                tokio::select! {
                    Ok(()) = applied.changed() => continue,
                    () = stop.cancelled() => break,
                }
            }
            let start = Instant::now();
            let interval = self.run_round().await?;
            tokio::select! {
                () = sleep_until(start + interval) => {}
                Ok(()) = leadership.changed() => {}
                () = stop.cancelled() => break,
            }
        }
        self.hand_over().await
    }

    /// Returns the time from the start of this round to the next.
    async fn run_round(&self) -> io::Result<Duration> {
        self.prepare(self.addresses.address_refusal()).await?;
        match self.request_leases().await {
            Ok(answer) => return self.with_holder(move |holder, now| holder.accept(&answer, now)).await,
            Err(NoAnswer::Excluded) => self.with_holder(|holder, _| holder.note_excluded()).await?,
            Err(NoAnswer::Unavailable) => self.continue_without_primary().await?,
        }
        Ok(limits::LEASE_REQUEST_INTERVAL)
    }

    async fn continue_without_primary(&self) -> io::Result<()> {
        if !self.with_holder(Holder::note_no_answer).await? {
            return Ok(());
        }
        let addresses = &self.addresses;
        // Also members that are in no order, because they may know of this one's removal.
        let peers = addresses.cx.other_members();
        let ask = |peer| async move {
            (peer, addresses.ask_about_addresses(peer, MemberRequest::HealthReport).await)
        };
        let mut states = PeerStates::new();
        for (peer, answer) in futures::future::join_all(peers.into_iter().map(ask)).await {
            match answer {
                Ok(MemberAnswer::HealthReport(report)) => {
                    states.insert(peer, report.addresses);
                }
                Err(NoAnswer::Excluded) => return self.with_holder(|holder, _| holder.note_excluded()).await,
                Ok(_) | Err(NoAnswer::Unavailable) => {}
            }
        }
        self.with_holder(move |holder, now| holder.decide_without_quorum(&states, now)).await
    }

    /// Releases all addresses and tells the primary, so that the next holders need not wait for the leases to end.
    async fn hand_over(&self) -> io::Result<()> {
        if self.addresses.states.lock().is_empty() {
            return Ok(());
        }
        // This member may just have transferred the leadership, and a primary only ends a lease that it knows.
        self.run_round().await?;
        self.prepare(Some("the member is stopping".into())).await?;
        // Without an answer, the leases end by themselves.
        let _ = self.request_leases().await;
        Ok(())
    }

    async fn prepare(&self, refusal: Option<String>) -> io::Result<()> {
        let addresses = self.addresses.own_addresses();
        if let Some(listeners) = &self.listeners {
            listeners.retain(|ip| addresses.iter().any(|address| address.ip == ip));
        }
        let listen = |address: VirtualAddress| {
            let listening = self.listeners.as_ref().map_or(Ok(()), |listeners| listeners.listen(address.ip));
            (address, listening)
        };
        let addresses = addresses.into_iter().map(listen).collect();
        self.with_holder(move |holder, now| holder.prepare(addresses, refusal, now)).await
    }

    async fn request_leases(&self) -> Result<AddressLeases, NoAnswer> {
        let mut leadership = self.addresses.cx.consensus.leadership();
        let known = *leadership.borrow_and_update();
        let offers = self.holder.lock().offers(self.addresses.cx.clock.boot());
        let primary = known.leader.ok_or(NoAnswer::Unavailable)?;
        let request =
            self.addresses.send_address_offers(primary, AddressLeaseRequest { term: known.term, offers });
        tokio::select! {
            answer = timeout(ADDRESS_REQUEST_TIMEOUT, request) => {
                answer.unwrap_or(Err(NoAnswer::Unavailable))
            }
            // The lease may end before the request to a lost primary does.
            Ok(_) = leadership.wait_for(|now| now.term != known.term) => Err(NoAnswer::Unavailable),
        }
    }

    /// Runs a step that calls the kernel. An error means that it has panicked.
    async fn with_holder<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Holder, BootTime) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (addresses, holder) = (self.addresses.clone(), self.holder.clone());
        spawn_blocking(move || {
            let mut holder = holder.lock();
            let result = step(&mut holder, addresses.cx.clock.boot());
            *addresses.states.lock() = holder.states(addresses.cx.clock.boot());
            *addresses.findings.lock() = holder.findings();
            result
        })
        .await
    }
}

/// What a member keeps in memory about virtual addresses.
#[derive(derive_new::new)]
pub(crate) struct Addresses {
    cx: Arc<Context>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    /// The leases that it has granted as the primary.
    #[new(default)]
    leases: Mutex<LeaseTable>,
    /// A copy of [`Holder::states`], so that readers never wait for the kernel.
    #[new(default)]
    states: Mutex<Vec<(IpAddr, AddressState)>>,
    /// A copy of [`Holder::findings`].
    #[new(default)]
    findings: Mutex<Vec<String>>,
}

impl Addresses {
    /// At the primary: answers a member's request for leases.
    pub async fn grant_addresses(
        &self,
        to: MemberId,
        request: AddressLeaseRequest,
    ) -> ApiResult<AddressLeases> {
        let AddressLeaseRequest { term, offers } = request;
        if offers.len() > limits::ADDRESSES_MAX {
            return Err(ApiError::new(FailureKind::BadRequest, "the request names too many addresses"));
        }
        let not_primary = || {
            let text = format!("{} is not the primary of term {term}", self.cx.me);
            ApiError::new(FailureKind::NotPrimary { primary: None }, text)
        };
        let answer = self.cx.state.read(|state| {
            // The term and the time are read under the lock, so that neither goes back in the table.
            let mut leases = self.leases.lock();
            let leadership = self.cx.consensus.current_leadership();
            if !leadership.is_me || leadership.term != term {
                return Err(not_primary());
            }
            if leases.term() != term {
                *leases = LeaseTable::new(term);
            }
            Ok(leases.answer(state.access().addresses(), &state.in_sync(), to, &offers, self.cx.clock.now()))
        })?;
        if !answer.granted.is_empty() && self.primary.confirm_leadership().await? != term {
            return Err(not_primary());
        }
        Ok(answer)
    }

    async fn send_address_offers(
        &self,
        primary: MemberId,
        request: AddressLeaseRequest,
    ) -> Result<AddressLeases, NoAnswer> {
        if primary == self.cx.me {
            return self
                .grant_addresses(self.cx.me, request)
                .await
                .map_err(|failure| unavailable(primary, &failure));
        }
        match self.ask_about_addresses(primary, MemberRequest::AddressLeases(request)).await? {
            MemberAnswer::AddressLeases(answer) => Ok(answer),
            _ => Err(unavailable(primary, &unexpected_answer("it"))),
        }
    }

    async fn ask_about_addresses(
        &self,
        member: MemberId,
        request: MemberRequest,
    ) -> Result<MemberAnswer, NoAnswer> {
        let request = Request::Member(request);
        match self.cx.links.call(member, Channel::Heartbeat, request, ADDRESS_REQUEST_TIMEOUT).await {
            Ok(Response::Member(answer)) => Ok(answer),
            Err(LinkError::Refused(_)) => Err(NoAnswer::Excluded),
            // The answer to a sender that is not in the member list, until its connection is closed.
            Ok(Response::Failed(failure)) if failure.kind == FailureKind::NotInSync => {
                Err(NoAnswer::Excluded)
            }
            Ok(Response::Failed(failure)) => Err(unavailable(member, &failure)),
            Ok(_) => Err(unavailable(member, &unexpected_answer("it"))),
            Err(error) => Err(unavailable(member, &error)),
        }
    }

    /// The addresses whose order has this member.
    fn own_addresses(&self) -> Vec<VirtualAddress> {
        let is_own = |address: &&VirtualAddress| address.rank(self.cx.me).is_some();
        self.cx.state.read(|state| state.access().addresses().iter().filter(is_own).cloned().collect())
    }

    /// Why this member holds no address now. A passive member may hold one, because it forwards the calls.
    fn address_refusal(&self) -> Option<String> {
        let checked = match self.cx.state.read(|state| state.member(self.cx.me).map(|row| row.serving_role)) {
            Some(ServingRole::Active) => self.serving.check_may_answer(),
            Some(ServingRole::Standby) | None => self.serving.check_may_use_keys(),
        };
        checked.err().map(|failure| failure.message)
    }

    /// Holds the addresses that the primary grants to this member, and hands them over at `stop`. A simulated member has no
    /// `listeners`.
    pub async fn hold_addresses(
        self: Arc<Self>,
        host: Arc<dyn AddressHost>,
        listeners: Option<VirtualListeners>,
        stop: CancellationToken,
    ) {
        let holder = Arc::new(Mutex::new(Holder::new(self.cx.me, host)));
        if let Err(error) = (AddressTask { addresses: self.clone(), holder, listeners }).run(stop).await {
            self.states.lock().clear();
            error!(
                code = Event::BackgroundTaskFailed.code(), %error,
                "this member no longer holds virtual addresses: restart it"
            );
        }
    }

    pub fn address_states(&self) -> Vec<(IpAddr, AddressState)> {
        self.states.lock().clone()
    }

    pub fn address_findings(&self) -> Vec<String> {
        self.findings.lock().clone()
    }
}
