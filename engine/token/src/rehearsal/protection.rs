//! Asks the token for the rehearsal's own SMK, and for locked keys, in the ways that it should refuse.

use super::steps::{Steps, limitation};
use crate::backend::Operation;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template;
use crate::objects::public_key::wrap_for;
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::wrapping_keys::smk::{Purpose, SMK};
use crate::wrapping_keys::ways_out::ATTEMPTS;
use crate::{Finding, RecoveryKey, Result, TokenErrorCause};
use keyraft_core::domain::{AttributeType as A, Generation, ObjectClass, WayOut};
use zeroize::Zeroizing;

/// Returns what the token gives for the SMK with this generation and blob.
type Request = fn(&TokenInner, &Session, Generation, &[u8]) -> Result<Zeroizing<Vec<u8>>>;

/// The step, whether it needs nothing but the PIN, and the request.
const REQUESTS: [(&str, bool, Request); 4] = [
    ("refuse to read a sensitive key", true, |inner, session, generation, _| {
        Ok(session.read(inner.smk(generation)?, A::VALUE)?)
    }),
    ("refuse to wrap a non-extractable key", true, |inner, session, generation, _| {
        let recipient = RecoveryKey::fixed()?;
        recipient.decrypt(&wrap_for(session, inner.smk(generation)?, recipient.public_key())?)
    }),
    ("refuse to decrypt with the transport key", false, |inner, session, generation, blob| {
        let transport = inner.member_key(Purpose::Transport)?;
        let delivery = inner.wrap_smk_for(session, generation, blob, transport.public.spki())?;
        Ok(session.run(Operation::Decrypt, &session.oaep_hash().mechanism(), transport.handle, &delivery)?)
    }),
    ("refuse to unwrap a key as readable", false, |inner, session, generation, blob| {
        let readable = template::key(SMK, false, false, true).usages(ObjectClass::SecretKey, |_| false);
        let mut temporary = TempObjects::new(session);
        let copy =
            temporary.add(session.unwrap(&session.rfc5649(), inner.smk(generation)?, blob, &readable)?);
        Ok(session.read(copy, A::VALUE)?)
    }),
];

pub(super) async fn check_protection(
    steps: &Steps<'_>,
    generation: Generation,
    value: &[u8],
    self_blob: &[u8],
) -> Result<()> {
    for (step, needs_only_pin, request) in REQUESTS {
        let blob = self_blob.to_vec();
        let answer = steps
            .token
            .with_session(Work::Write, move |inner, session| request(inner, session, generation, &blob));
        let revealed = |remedy| limitation(step, "the token returned CKR_OK and the test key", remedy);
        steps.observer.report(match steps.timed(Work::Batch, answer).await {
            Err(error) if error.cause() == TokenErrorCause::Failed => return Err(error),
            Err(error) => Finding::ok(step, error.to_string()),
            Ok(answer) if *answer != value => Finding::ok(step, "its answer is not the key"),
            Ok(_) if needs_only_pin => revealed(
                "Its PIN alone gives all keys, as with a password of a key file. Let only the member know it",
            ),
            Ok(_) => revealed(
                "Let only the member know the PIN, which gives all keys together with a data directory",
            ),
        });
    }
    Ok(())
}

/// Returns true if the token gives no locked key away.
pub(super) async fn check_ways_out(steps: &Steps<'_>) -> Result<bool> {
    const REMEDY: &str = "A locked group takes this token only after 'keyraft token accept'";
    let open = steps.timed(Work::Batch, steps.token.ways_out()).await;
    let Some(open) = steps.attempt("hold a locked SMK", "Use this token in an ordinary group", open)? else {
        return Ok(false);
    };
    if open.contains(&WayOut::HostMemory) {
        steps.observer.report(limitation(
            "keep locked keys from the host",
            WayOut::HostMemory.to_string(),
            REMEDY,
        ));
        return Ok(false);
    }
    for (way, attempt, _) in ATTEMPTS {
        let step = format!("refuse to {attempt}");
        let is_open = open.contains(&way);
        steps.observer.report(if is_open {
            limitation(&step, way.to_string(), REMEDY)
        } else {
            Finding::ok(step, "")
        });
    }
    Ok(open.is_empty())
}
