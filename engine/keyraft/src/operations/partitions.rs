//! Partitions and their PINs. The group itself refuses invalid settings and PINs, and the deletion of a partition that
//! has objects.

use super::request;
use keyraft_client::domain::{Name, PartitionChange, PartitionSettings, Role};
use keyraft_client::limits::PARTITION_NAME_MAX_BYTES;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::{ApiError, ClientRequest, PartitionRow, SecretBytes, typed};
use std::time::Duration;

/// Creates a partition. Unless `settings` say otherwise, it keeps deleted objects as long as `default` does.
pub async fn create(
    group: &ObjectClient<impl SendRequest>,
    name: &Name,
    mut settings: PartitionSettings,
) -> Result<(), ApiError> {
    if settings.keep_deleted_seconds.is_none() {
        let rows = request(group, typed::partitions()).await?;
        settings.keep_deleted_seconds =
            rows.iter().find(|row| row.id.is_default()).map(|row| row.keep_deleted_seconds);
    }
    group.change_partition(name, PartitionChange::Create(settings)).await
}

/// The partition with this name, if there is one.
pub async fn find(group: &impl SendRequest, name: &Name) -> Result<Option<PartitionRow>, ApiError> {
    Ok(request(group, typed::partitions()).await?.into_iter().find(|row| row.name == *name))
}

/// Sets a PIN. Returns the seconds for which the old one stays valid.
pub async fn set_pin(
    group: &impl SendRequest,
    partition: Name,
    role: Role,
    pin: SecretBytes,
    keep_old: Duration,
) -> Result<u64, ApiError> {
    let keep_old_seconds = whole_seconds(keep_old);
    request(group, typed::change(ClientRequest::SetPin { partition, role, pin, keep_old_seconds })).await?;
    Ok(keep_old_seconds)
}

/// Rounds up, because no time at all means that nothing is kept.
pub(crate) fn whole_seconds(time: Duration) -> u64 {
    time.as_secs().saturating_add((time.subsec_nanos() > 0).into())
}

/// The PKCS#11 URI of a partition's token (RFC 7512). A group's label can be longer than a token's.
pub fn token_uri(row: &PartitionRow) -> String {
    let label = &row.label[..row.label.floor_char_boundary(PARTITION_NAME_MAX_BYTES)];
    format!("pkcs11:token={}", percent_encode(label.trim_end_matches(' ')))
}

/// Percent-encodes a part of a URI.
pub fn percent_encode(text: &str) -> String {
    const ENCODED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    percent_encoding::utf8_percent_encode(text, ENCODED).to_string()
}
