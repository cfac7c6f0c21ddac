//! A member's life, from its first session to its recovery.

use super::keys::{self, NEW, OLD};
use super::protection::check_protection;
use super::steps::{Steps, limitation};
use crate::checks::proofs::{CLONING, MEMBER_KEYS, RESTORE, TAKE_SMK};
use crate::workers::watchdog::Work;
use crate::{Finding, RecoveryKey, Result, SmkPresence, TokenError, TokenSettings};
use keyraft_core::domain::GroupId;
use std::sync::Arc;

/// A member opens sessions beyond the configured ones to diagnose errors and to verify keys.
const SPARE_SESSIONS: usize = 3;
const ALLOW_WRAPPING: &str =
    "Allow AES keys to be wrapped and unwrapped in the token's policy, also those that were unwrapped";
const OTHER_SMK: TokenError = TokenError::Differs("the SMK is another one afterwards");

/// Opens all sessions, and uses objects of another session and thread in each. Returns the number to configure, if
/// that is a lower one.
pub(super) async fn count_sessions(steps: &Steps<'_>, configured: usize) -> Result<Option<usize>> {
    let wanted = configured + SPARE_SESSIONS;
    let count = steps.token.with_session(Work::Batch, move |inner, _| {
        let (_exclusive, mut sessions) = (inner.object_lock.write(), Vec::new());
        // Those of the owner and of this thread are open.
        for open in 2..wanted {
            match inner.open_session() {
                Ok(session) => inner.run_health_check(&session).map(|()| sessions.push(session))?,
                Err(fault) => return Ok(Some((open, TokenError::from(fault)))),
            }
        }
        Ok(None)
    });
    let Some((open, error)) = steps.timed(Work::Batch, count).await? else {
        steps.observer.report(Finding::ok("sessions", format!("{wanted} share their objects")));
        return Ok(None);
    };
    let (step, fewest) = (format!("open more than {open} sessions"), *TokenSettings::SESSIONS.start());
    steps.token.check_health().await?;
    if open <= fewest {
        return Err(steps.fail(steps.token.explain(&step, &error, "Raise the token's limit of sessions")));
    }
    let fitting = (open - SPARE_SESSIONS).max(fewest);
    steps
        .observer
        .report(steps.token.explain(&step, &error, &format!("Set token.sessions = {fitting}")).limited());
    Ok(Some(fitting))
}

/// Returns true if another member has to create the key pairs.
pub(super) async fn rehearse_member(steps: &Steps<'_>) -> Result<bool> {
    let (token, recovery) = (&steps.token, RecoveryKey::fixed()?);
    token.set_group(GroupId([0; 8]));
    // The proofs bring their own remedies.
    let own = steps.require(MEMBER_KEYS, "", steps.timed(Work::Batch, token.prove_member_keys()).await)?;
    steps.require(TAKE_SMK, "", steps.timed(Work::Batch, token.prove_join()).await)?;

    // With the recovery key, this process knows the SMK, and can act as another member.
    let created = steps.timed(Work::Write, token.create_smk(OLD, Some(recovery.public()))).await;
    let smk = steps.require("create a group", ALLOW_WRAPPING, created)?;
    let backup = smk.recovery.unwrap_or_default();
    let value = recovery.decrypt(&backup)?;

    let admit = async {
        let wrapped =
            steps.timed(Work::Write, token.wrap_smk_for(OLD, &smk.self_blob, recovery.public())).await?;
        if recovery.decrypt(&wrapped)? == value { Ok(()) } else { Err(OTHER_SMK) }
    };
    steps.require("give the SMK to a new member", ALLOW_WRAPPING, admit.await)?;
    check_protection(steps, OLD, &value, &smk.self_blob).await?;

    let rotate = async {
        let next = steps.timed(Work::Write, token.generate_smk(vec![own.transport_key])).await?;
        steps.timed(Work::Write, token.import_smk(NEW, &next.wrapped[0], &next.self_blob)).await
    };
    steps.require("rotate the SMK", ALLOW_WRAPPING, rotate.await)?;
    let only_imports = keys::rehearse_key_types(steps, &value).await?;
    if only_imports {
        let remedy = "Give the group a member with the role full, or allow the export of private keys in the token's policy";
        steps.observer.report(limitation("create key pairs", "the token only imports them", remedy));
    }
    let retired = steps.timed(Work::Write, token.retire_smk(OLD)).await;
    steps.require("destroy the old SMK", "Let this user delete keys", retired)?;

    let restore = async {
        steps.timed(Work::Batch, token.prove_restore(recovery.public())).await?;
        let key = Arc::new(RecoveryKey::from_der(recovery.pkcs8()?)?);
        steps.timed(Work::Batch, token.restore_smk(OLD, &backup, &smk.self_blob, key)).await?;
        let presence = steps.timed(Work::Write, token.has_smk(OLD, &smk.self_blob)).await?;
        if presence == SmkPresence::Present { Ok(()) } else { Err(OTHER_SMK) }
    };
    steps.attempt(RESTORE, "Restore the group on another token", restore.await)?;
    steps.attempt(CLONING, "Use --replication smk", steps.timed(Work::Batch, token.prove_cloning()).await)?;
    Ok(only_imports)
}
