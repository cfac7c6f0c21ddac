//! Connects the features of a member, and starts their tasks. A feature can only use those that are created before it.

use super::MemberConfig;
use super::compat::store_upgrades;
use super::records::store_group_size;
use crate::access::Access;
use crate::access_tokens::AccessTokens;
use crate::addresses::Addresses;
use crate::admission::{Admission, DomainStore};
use crate::approvals::Approvals;
use crate::audit::AuditLog;
use crate::backup::Backups;
use crate::ceremony::Ceremonies;
use crate::context::{Context, Tasks};
use crate::data_dir::Identity;
use crate::diagnostics::Diagnostics;
use crate::diagnostics::operation_log::OperationLog;
use crate::discovery::{Discovery, Processes};
use crate::distribution::Distributor;
use crate::envelope::EnvelopeKeys;
use crate::key_copy::KeyCopies;
use crate::key_restore::KeyRestores;
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::logins::Logins;
use crate::objects::Objects;
use crate::own_slot::OwnSlot;
use crate::primary::{NodeHealth, Primary};
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::reconciler::{ObjectIndex, Progress, Reconciler, Replica, watch_token};
use crate::requests::{Dispatcher, Service};
use crate::rotation::Rotation;
use crate::router::Router;
use crate::scrub::Scrubber;
use crate::serving::Serving;
use crate::transport::PortCertificate;
use keyraft_client::tls::OwnCertificate;
use keyraft_state::State;
use keyraft_token::Token;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Full comparisons that wait for a member's reconciler.
const COMPARISONS_MAX: usize = 8;
/// Requests to prepare objects that wait for it. A primary sends one at a time, unless it has stopped waiting.
const PREPARATIONS_MAX: usize = 4;

/// What a member has opened and checked before it runs.
pub(super) struct Parts {
    pub cx: Arc<Context>,
    pub token: Token,
    pub keys: Arc<EnvelopeKeys>,
    pub progress: Arc<Progress>,
    pub local_changes: Arc<LocalChanges>,
    pub discovery: Arc<Discovery>,
    pub domains: DomainStore,
    pub certificate: Arc<OwnCertificate>,
    pub ports: Vec<Arc<PortCertificate>>,
    pub state_at_start: State,
    pub key_file: Option<std::path::PathBuf>,
    pub responder: Option<crate::formation::Responder>,
}

pub(super) fn assemble(
    parts: Parts,
    config: &MemberConfig,
    identity: &Identity,
    tasks: &mut Tasks,
) -> Service {
    let Parts {
        cx,
        token,
        keys,
        progress,
        local_changes,
        discovery,
        domains,
        certificate,
        state_at_start,
        ..
    } = parts;
    let index = Arc::new(ObjectIndex::default());
    let (comparisons, comparison_requests) = mpsc::channel(COMPARISONS_MAX);
    let (preparations, preparation_requests) = mpsc::channel(PREPARATIONS_MAX);
    let node_health =
        NodeHealth::new(config.dir.clone(), config.monitored_interfaces.clone(), cx.clock.now());
    let shared_socket = (!config.socket_users.is_empty()).then(|| config.socket.clone());
    let socket = std::path::absolute(&config.socket).unwrap_or_default().display().to_string();
    let deployment = config.deployment.clone().map(|it| keyraft_protocol::Deployment { socket, ..it });

    let quorum = feature!(Quorum, cx, progress);
    let keyring = feature!(Keyring, cx, keys);
    let replica = Arc::new(Replica {
        me: cx.me,
        group: cx.group,
        state: cx.state.clone(),
        token: token.clone(),
        keys: keys.clone(),
        local_changes: local_changes.clone(),
        index: index.clone(),
    });
    let scrubber = feature!(Scrubber, cx, replica, progress, quorum, comparisons, config.dir);
    let processes = feature!(Processes, cx, discovery, identity.roster);
    let audit = AuditLog::new(&cx, &index, &quorum, Some((keyring.clone(), token.clone())), &config.dir);
    let quotas = feature!(Quotas, cx, quorum);
    let primary = Arc::new(Primary::new(
        cx.clone(),
        progress.clone(),
        quorum.clone(),
        audit.clone(),
        preparations,
        node_health,
    ));
    let serving = Arc::new(Serving::new(
        cx.clone(),
        progress.clone(),
        quorum.clone(),
        processes.clone(),
        primary.clone(),
        cx.clock.now(),
    ));
    let router = feature!(Router, cx, audit);
    let access = feature!(Access, cx, quorum, keyring, processes, audit, quotas, primary, certificate);
    let rotation =
        feature!(Rotation, cx, token, keys, local_changes, quorum, keyring, audit, serving, config.dir);
    let ceremonies = feature!(Ceremonies, cx, token, index, local_changes, quorum, keyring, audit, rotation);
    let logins = feature!(Logins, cx, keys, quorum, keyring, quotas, serving);
    let access_tokens =
        feature!(AccessTokens, cx, quorum, audit, quotas, primary, serving, router, config.key_fetcher);
    let addresses = feature!(Addresses, cx, primary, serving);
    let admission = Arc::new(Admission::new(
        cx.clone(),
        token.clone(),
        index.clone(),
        discovery.clone(),
        quorum.clone(),
        keyring.clone(),
        processes.clone(),
        primary.clone(),
        access.clone(),
        domains,
    ));
    let backups = feature!(Backups, cx, token, quorum, keyring, router, local_changes, certificate);
    let operation_log = Arc::new(OperationLog::new(cx.clone(), cx.clock.unix()));
    let diagnostics = feature!(
        Diagnostics,
        cx,
        token,
        keys,
        index,
        progress,
        local_changes,
        quorum,
        processes,
        audit,
        keyring,
        primary,
        serving,
        addresses,
        operation_log,
        scrubber,
        config.socket_users,
        shared_socket,
        parts.ports,
        parts.key_file,
        deployment
    );
    let objects = feature!(
        Objects,
        cx,
        token,
        keys,
        index,
        quorum,
        keyring,
        audit,
        quotas,
        primary,
        serving,
        router,
        rotation,
        logins,
        operation_log
    );
    let distributor = Arc::new_cyclic(|this| {
        Distributor::new(
            cx.clone(),
            quorum.clone(),
            serving.clone(),
            router.clone(),
            operation_log.clone(),
            objects.clone(),
            this.clone(),
        )
    });
    let own_slot =
        feature!(OwnSlot, cx, token, index, local_changes, quorum, keyring, serving, objects, comparisons);
    let approvals = feature!(Approvals, cx, quorum, keyring, router, objects);
    let key_restores = feature!(KeyRestores, cx, quorum, keyring, objects);
    let key_copies =
        feature!(KeyCopies, cx, token, quorum, keyring, serving, rotation, admission, objects, ceremonies);

    audit.audit_start();
    tasks.spawn(audit.clone().complete_open_records());
    let me = cx.me;
    let reconciler = Reconciler {
        replica,
        state_at_start: Some(state_at_start),
        progress: progress.clone(),
        confirmed: quorum.confirmation(),
        comparisons: comparison_requests,
        preparations: preparation_requests,
        metrics: operation_log.metrics().clone(),
        reporter: primary.clone(),
        clock: cx.clock,
    };
    tasks.spawn_graceful(|stop| reconciler.run(stop));
    tasks.spawn_graceful(|stop| watch_token(token.clone(), progress, comparisons, cx.clock, stop));
    tasks.spawn_graceful_at_once(|stop| audit.clone().write_audit_log(stop));
    tasks.spawn_graceful_at_once(|stop| store_upgrades(cx.clone(), config.dir.clone(), identity.level, stop));
    tasks.spawn_graceful(|stop| store_group_size(cx.clone(), config.dir.clone(), stop));
    tasks.spawn(quorum.clone().confirm_loop(discovery.has_checked_own_address.subscribe()));
    tasks.spawn_at_once(
        processes.clone().introduce_process(discovery.directory.listed(me).map(|(address, _)| address)),
    );
    tasks.spawn_at_once(processes.clone().update_peer_rosters());
    tasks.spawn(access.clone().certificate_loop());
    for port in parts.ports {
        tasks.spawn(access.clone().port_certificate_loop(port));
    }
    tasks.spawn(logins.clone().reencrypt_pins_loop());
    tasks.spawn(logins.clone().expire_old_pins_loop());
    tasks.spawn(own_slot.clone().undo_overruled_deletions_loop());
    tasks.spawn(distributor.clone().maintain_process_tables());
    tasks.spawn(diagnostics.clone().monitor_leader());
    tasks.spawn(diagnostics.clone().compare_with_refusing_members());
    tasks.spawn(approvals.clone().expire_requests_loop());
    tasks.spawn(scrubber.clone().run());
    tasks.spawn_at_once(cx.consensus.clone().reclaim_disk_loop());
    tasks.spawn(backups.clone().close_abandoned_loop());
    access_tokens.spawn_tasks(tasks);
    primary.spawn_tasks(tasks);
    serving.spawn_tasks(tasks);
    rotation.spawn_tasks(tasks);
    objects.spawn_tasks(tasks);
    ceremonies.spawn_tasks(tasks);

    let dispatcher = Dispatcher {
        cx,
        token,
        quorum,
        processes,
        audit,
        quotas,
        primary,
        serving,
        router,
        access,
        access_tokens,
        rotation,
        logins,
        addresses,
        admission,
        backups,
        ceremonies,
        operation_log,
        diagnostics,
        objects,
        distributor,
        own_slot,
        key_copies,
        key_restores,
        approvals,
        scrubber,
        responder: parts.responder,
    };
    Service(Arc::new(dispatcher))
}
