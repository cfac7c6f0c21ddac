//! Waits for rotations of the SMK.

use crate::{Group, eventually};
use keyraft_protocol::SmkStatus;
use std::time::Duration;

/// Waits until exactly these generations are live, and the last one has all objects.
pub async fn wait_for_generations(group: &Group, at: usize, expected: &[u32]) -> SmkStatus {
    eventually(async || {
        let smk = group.status(at).await.smk;
        let is_rewrapped = smk.generations.iter().rev().skip(1).all(|row| row.objects == 0);
        let is_equal = smk.generations.iter().map(|row| &row.generation.0).eq(expected);
        if is_rewrapped && is_equal { Ok(smk) } else { Err(format!("expected {expected:?}: {smk:?}")) }
    })
    .await
}

/// Waits for the end of a rotation for as long as it makes progress.
pub async fn wait_for_rotation(group: &Group, at: usize) {
    let mut remaining = u64::MAX;
    while remaining > 0 {
        remaining = eventually(async || {
            let generations = group.status(at).await.smk.generations;
            let old: u64 = generations.iter().rev().skip(1).map(|row| row.objects).sum();
            (old < remaining).then_some(old).ok_or(format!("{old} objects are not rewrapped"))
        })
        .await;
        // A status counts all objects, so asking without a pause would slow the rotation down.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let current = group.status(at).await.smk.generations.pop().expect("there is an SMK").generation;
    wait_for_generations(group, at, &[current.0]).await;
}
