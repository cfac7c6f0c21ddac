//! Adds fingerprints to `key show` and `key list --json`.

use crate::command::prelude::*;
use keyraft_core::domain::{KeyFingerprint, NoFingerprint};

/// Adds the fingerprint of the object that `view` shows.
pub(crate) async fn add_to_object(
    objects: &Objects<'_>,
    object: ObjectId,
    view: &mut CommandOutput,
) -> Result<()> {
    for fingerprint in fetch(objects, &[object]).await? {
        // A row of the table would break it into two lines.
        view.text += &format!("\n\nfingerprint: {}", output::describe_fingerprint(&fingerprint));
        add_fields(&mut view.json, output::FingerprintFields::new(&fingerprint));
    }
    Ok(())
}

/// Adds the fingerprints to the JSON of a list.
pub(crate) async fn add_to_list(objects: &Objects<'_>, view: &mut CommandOutput) -> Result<()> {
    let Some(rows) = view.json["objects"].as_array_mut() else { return Ok(()) };
    let ids = Vec::from_iter(rows.iter().map(|row| ObjectId(row["object"].as_u64().unwrap_or_default())));
    for (row, fingerprint) in rows.iter_mut().zip(fetch(objects, &ids).await?) {
        add_fields(row, output::FingerprintFields::new(&fingerprint));
    }
    Ok(())
}

/// Asks the other members in sync for those that the first one's token has not computed.
pub(crate) async fn fetch(objects: &Objects<'_>, ids: &[ObjectId]) -> Result<Vec<KeyFingerprint>> {
    let needs_other_token = |found: &KeyFingerprint| matches!(found.value(), Err(NoFingerprint::Token(_)));
    let mut all = objects.fingerprints(ids).await?;
    if !all.iter().any(needs_other_token) {
        return Ok(all);
    }
    // The rest of the output must not wait long for a member that has just failed.
    let client = Requests { limit: objects.requests().limit.min(limits::ATTEMPT), ..*objects.requests() };
    let members = client.status().await.map(|status| status.members).unwrap_or_default();
    for member in members.iter().filter(|member| member.in_sync) {
        let (missing, places): (Vec<ObjectId>, Vec<_>) =
            ids.iter().copied().zip(&mut all).filter(|(_, found)| needs_other_token(found)).unzip();
        let answers =
            client.objects()?.at(Some(member.member)).fingerprints(&missing).await.unwrap_or_default();
        for (place, answer) in places.into_iter().zip(answers) {
            // A member that is behind does not know the key.
            if answer.value() != Err(&NoFingerprint::Gone) {
                *place = answer;
            }
        }
    }
    Ok(all)
}
