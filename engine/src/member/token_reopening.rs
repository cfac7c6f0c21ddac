//! Decides when a token whose failure lasts is opened anew. That takes a restart of the member, so it waits until
//! the token answers again: until then, the member votes and forwards requests.

use crate::blocking::spawn_blocking;
use crate::reconciler::Progress;
use futures::future::BoxFuture;
use keyraft_core::limits;
use keyraft_token::{ModuleSource, SlotChoice};

/// Tests whether a new process finds the token. A library that has lost its connection may never find it again.
pub type TokenProbe = dyn Fn() -> BoxFuture<'static, bool> + Sync;

/// Resolves with the failure once it has lasted although the token answers.
pub(super) async fn wait_until_needed(
    progress: &Progress,
    token: &(ModuleSource, SlotChoice),
    probe: &TokenProbe,
) -> String {
    let mut failure = progress.lasting_failure();
    let mut pause = limits::HEALTH_CHECK_INTERVAL;
    loop {
        if failure.borrow_and_update().is_none() {
            pause = limits::HEALTH_CHECK_INTERVAL;
            // `progress` has the sender, so this ends only with a change.
            let _ = failure.changed().await;
        } else if is_found(token.clone()).await || probe().await {
            // The token may have just returned, with its sessions.
            tokio::time::sleep(limits::HEALTH_CHECK_INTERVAL * 2).await;
            let reason = failure.borrow().clone();
            if let Some(reason) = reason {
                return format!("the token answers, but still fails its health check: {reason}");
            }
        } else {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(limits::RESTART_MAX);
        }
    }
}

async fn is_found((source, slot): (ModuleSource, SlotChoice)) -> bool {
    let search = spawn_blocking(move || keyraft_token::identify(&source, &slot).is_ok());
    matches!(tokio::time::timeout(limits::HEALTH_CHECK_TIMEOUT, search).await, Ok(Ok(true)))
}
