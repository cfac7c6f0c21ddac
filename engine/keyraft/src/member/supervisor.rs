//! Runs the member in this process, and starts it again when its token has to be opened anew or its disk was full.

use super::ensure::{SetupError, removed_before_start, storage_call};
use super::local_member::LocalMember;
use super::runtime::{BoxFuture, RAFT_RUNTIME, spawn_blocking};
use super::second_group::wait_for_reason_to_stop;
use keyraft_client::clock::Clock;
use keyraft_client::events::Event;
use keyraft_engine::formation::Formation;
use keyraft_engine::member::{Engine, FatalError, MemberConfig, RestartBackoff, try_token};
use keyraft_storage::{Storage, StorageError};
use keyraft_token::{ModuleSource, Token, reconnect};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Becomes true when the member's store is refused a write because the disk is full.
type DiskFull = Arc<AtomicBool>;

/// Starts the member. The token's library may have lost its connection since an earlier start.
pub(crate) async fn start_engine(
    config: &MemberConfig,
    formation: &Option<Formation>,
) -> Result<(Engine, DiskFull), SetupError> {
    match start_once(config.clone(), formation.clone()).await {
        Err(SetupError::Start(error)) if error.is_token_unavailable() => {
            let source = config.token.source.clone();
            spawn_blocking(move || reconnect(&source)).await;
            start_once(config.clone(), formation.clone()).await
        }
        result => result,
    }
}

/// Boxed, so that the member is compiled here, and not again in every program that awaits it.
fn start_once(
    config: MemberConfig,
    formation: Option<Formation>,
) -> BoxFuture<Result<(Engine, DiskFull), SetupError>> {
    Box::pin(async move {
        let storage = storage_call(Storage::open, &config.dir).await?;
        let config = MemberConfig { raft_runtime: Some(RAFT_RUNTIME.handle().clone()), ..config };
        Ok((
            Engine::start_after_check(config, formation, None, None, storage.log, storage.store).await?,
            storage.disk_full,
        ))
    })
}

/// Runs the member until `stop`. If it cannot continue, `failure` receives the reason.
pub(crate) async fn supervise(
    (mut engine, mut disk_full): (Engine, DiskFull),
    config: MemberConfig,
    formation: Option<Formation>,
    local: LocalMember,
    failure: watch::Sender<Option<String>>,
    mut stop: oneshot::Receiver<()>,
) {
    let mut backoff = RestartBackoff::default();
    loop {
        let (start, token, probed) = (Clock.now(), engine.token(), config.clone());
        let probe = move || try_after_reconnect(token.clone(), probed.clone());
        let error = tokio::select! {
            error = Box::pin(engine.failed_with_probe(&probe)) => error,
            () = removed_before_start(&config.dir, formation.as_ref()) => {
                let reason = "the member was removed from its group: stop it, and call open or form_group again".into();
                FatalError { reason, restart_helps: false }
            }
            reason = wait_for_reason_to_stop(engine.monitor(), &config, formation.as_ref()) => {
                tracing::error!(code = Event::OtherEpochRuns.code(), "the member stops: {reason}");
                local.stop();
                failure.send_replace(Some(reason));
                break;
            }
            _ = &mut stop => break,
        };
        // A call that hangs keeps the token for as long as this process runs.
        if !(error.restart_helps || disk_full.load(Ordering::Relaxed)) || engine.token().is_hung() {
            failure.send_replace(Some(error.reason));
            let _ = stop.await;
            break;
        }
        tracing::info!("restarting the member: {}", error.reason);
        local.replace(None);
        local.stop_engine(engine).await;
        let mut uptime = Clock.now().saturating_duration_since(start);
        let mut was_full = false;
        (engine, disk_full) = loop {
            tokio::select! {
                () = tokio::time::sleep(backoff.next(uptime)) => uptime = Duration::ZERO,
                _ = &mut stop => return,
            }
            match start_engine(&config, &formation).await {
                Ok(started) => break started,
                Err(SetupError::Start(error)) if error.is_token_unavailable() => {
                    tracing::info!("the member waits for its token: {error}");
                }
                Err(SetupError::Start(error)) if error.is_address_missing() => {
                    tracing::info!("the member waits for its address: {error}");
                }
                Err(SetupError::Storage(error)) if error.is_full() => {
                    if !std::mem::replace(&mut was_full, true) {
                        tracing::error!(
                            code = Event::DiskFull.code(),
                            "the member waits until there is free space: {error}"
                        );
                    }
                }
                // A task of the stopped member has not ended yet.
                Err(SetupError::Storage(StorageError::InUse { .. })) => {}
                Err(error) => {
                    local.stop();
                    failure.send_replace(Some(error.to_string()));
                    return;
                }
            }
        };
        local.replace(Some(&engine));
    }
    local.stop_engine(engine).await;
}

/// Closes a token that its library cannot use any more, and tries it with a new connection.
fn try_after_reconnect(token: Token, config: MemberConfig) -> BoxFuture<Option<Result<(), String>>> {
    Box::pin(async move {
        let source = config.token.source.clone();
        if !matches!(source, ModuleSource::Library { .. }) {
            return None;
        }
        token.close().await;
        spawn_blocking(move || reconnect(&source)).await;
        Some(try_token(&config).await.map_err(|error| error.to_string()))
    })
}
