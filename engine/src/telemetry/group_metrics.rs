//! The metrics of backups, ceremonies, revocations, partitions and certificates. They are built at each scrape, so what is gone
//! leaves no series. Pure.

use keyraft_core::domain::Resource;
use keyraft_protocol::{BackupStatus, Expiry, ExpiryKind, LockStatus, PartitionRow};
use keyraft_state::State;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// A metric's name, its help text, and its value for a partition.
type Column = (&'static str, &'static str, fn(&PartitionRow) -> Option<u64>);

const COLUMNS: [Column; 6] = [
    ("partition_objects", "Objects of a partition", |row| Some(row.usage.objects)),
    ("partition_bytes", "Stored size of a partition's objects", |row| Some(row.usage.bytes)),
    ("partition_deleted_objects", "Deleted objects that a partition keeps", |row| Some(row.deleted)),
    ("partition_quota_objects", "A partition's quota of objects", |row| {
        row.quotas.get(&Resource::Objects).copied()
    }),
    ("partition_quota_bytes", "A partition's quota of bytes", |row| {
        row.quotas.get(&Resource::Bytes).copied()
    }),
    ("partition_quota_calls", "A partition's quota of calls per second", |row| {
        row.quotas.get(&Resource::Calls).copied()
    }),
];

/// The metrics in Prometheus' text format.
pub fn group_metrics(
    state: &State,
    backup: BackupStatus,
    (suspended_clients, other_epochs): (usize, usize),
    lock: &LockStatus,
    partitions: &[PartitionRow],
    expiries: &[Expiry],
) -> Result<String, std::fmt::Error> {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let mut registry = Registry::with_prefix("keyraft");
    let last = backup.last.map_or(0, |at| at.0 / 1000);
    let has_newer_values = state.has_values_newer_than_backup();
    let is_running = lock.ceremony.is_some();
    let is_due = lock.rotation_due || !lock.waiting.is_empty() || (lock.is_rewrapping && !is_running);
    for (name, help, value) in [
        ("backup_possible", "1 if the group has a recovery key", backup.has_recovery_key.into()),
        ("backup_timestamp_seconds", "When the last backup was created, 0 if never", last),
        ("backup_newer_keys", "Secret and private keys that the last backup lacks", backup.newer_keys),
        ("backup_newer_values", "1 if a value was written after the last backup", has_newer_values.into()),
        ("suspended_clients", "Clients that wait to be resumed after a restore", suspended_clients as u64),
        ("suspended_operators", "Operators that are suspended", state.suspended_operators().count() as u64),
        ("other_epoch_members", "Running members on the other side of a restore", other_epochs as u64),
        ("locked", "1 if the group is locked", lock.smk.is_some().into()),
        ("ceremony_due", "1 if a member or a rotation waits for a ceremony", is_due.into()),
        ("ceremony_running", "1 while a ceremony runs", is_running.into()),
    ] {
        registry.register(name, help, ConstGauge::new(signed(value)));
    }
    let evicted = ConstCounter::new(state.evicted_keys());
    registry.register(
        "deleted_keys_evicted",
        "Deleted keys that were erased early for lack of room",
        evicted,
    );
    let lacking = Family::<[(&str, String); 1], Gauge>::default();
    // A series that only appears with the problem cannot be told from a mistyped one.
    for (member, _) in state.members() {
        lacking.get_or_create(&[("absent", member.to_string())]).set(0);
    }
    for machine in state.absent_machines().iter().filter(|machine| !machine.lacks.is_empty()) {
        lacking.get_or_create(&[("absent", machine.member.to_string())]).set(1);
    }
    registry.register(
        "revocation_not_final",
        "1 for each member that may serve without a revocation",
        lacking,
    );
    for (name, help, read) in COLUMNS {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        for (row, value) in partitions.iter().filter_map(|row| Some((row, read(row)?))) {
            family.get_or_create(&[("partition", row.name.to_string())]).set(signed(value));
        }
        registry.register(name, help, family);
    }
    let [needed, replaced] = [(); 2].map(|()| Family::<[(&str, String); 2], Gauge>::default());
    for Expiry { kind, name, at } in expiries {
        // A subject can contain anything, and can be in a chain twice.
        let name = name.replace(|c: char| c.is_control() || c == '"' || c == '\\', "_");
        let family = if *kind == ExpiryKind::Overlap { &replaced } else { &needed };
        let series = family.get_or_create(&[("kind", kind.label().into()), ("name", name)]);
        let seconds = signed(at.0 / 1000);
        series.set(if series.get() == 0 { seconds } else { seconds.min(series.get()) });
    }
    registry.register("certificate_expiry_timestamp_seconds", "When a certificate expires", needed);
    registry.register("certificate_replaced_timestamp_seconds", "When a replaced certificate ends", replaced);
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}
