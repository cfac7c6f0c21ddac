//! The metrics that state a member's status. They only format the answers that it gives to `keyraft status`, so the two
//! cannot disagree. They are built at each scrape, so what is gone leaves no series. Pure.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{MemberId, Resource};
use keyraft_protocol::{
    BackupStatus, Expiry, ExpiryKind, GroupStatus, LockStatus, MemberHealthReport, OpenItems, PartitionRow,
    ScrubStatus, TokenHealth,
};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// What a member can say without asking another.
pub struct OwnStatus {
    pub group: GroupStatus,
    pub health: MemberHealthReport,
    pub conflicts: Vec<MemberId>,
    pub scrub: ScrubStatus,
    pub now: UnixMillis,
    pub backup: BackupStatus,
    pub clients_newer_than_backup: u64,
    pub suspended_rules: u64,
    pub open_items: OpenItems,
    pub lock: LockStatus,
    pub expiries: Vec<Expiry>,
    pub partitions: Vec<PartitionRow>,
    /// A leader that has lost its quorum learns of no other, but must not count as a primary.
    pub leads_a_quorum: bool,
    pub evicted_keys: u64,
    pub token_queue: u64,
    pub token_calls: u64,
}

/// The name, help text and value of each gauge without labels. A new one is one more row.
fn gauges(own: &OwnStatus) -> Vec<(&'static str, &'static str, u64)> {
    let OwnStatus { group, health, scrub, now, backup, lock, open_items, .. } = own;
    // A date in the future would keep the alerts about old ones silent.
    let seconds = |at: Option<UnixMillis>| at.filter(|at| at.age(*now).is_some()).map_or(0, |at| at.0 / 1000);
    let callers = health.callers.iter().flatten();
    let applications = callers.filter(|it| it.kind.is_application() && it.connections > 0).count() as u64;
    let key_holders = group.members.iter().filter(|row| row.has_private_recovery_key).count() as u64;
    let knowing = group
        .absent_machines
        .iter()
        .filter(|it| !it.valid_secrets(health.join_secret.into_iter()).is_empty());
    let in_sync = group.members.iter().filter(|row| row.in_sync).count() as u64;
    let is_primary = own.leads_a_quorum && group.primary == Some(group.answered_by);
    let (token_works, has_conflict) = (health.token == TokenHealth::Healthy, !own.conflicts.is_empty());
    let (clients, operators) = (group.suspended_clients.len() as u64, group.suspended_operators.len() as u64);
    let other_epochs = group.other_epochs.len() as u64;
    let (is_running, is_due) = (lock.ceremony.is_some(), lock.is_ceremony_due());
    vec![
        ("members", "Members of the group", group.members.len() as u64),
        ("members_in_sync", "Members that are in sync", in_sync),
        ("is_primary", "1 if this member is the primary and has a quorum", is_primary.into()),
        ("serving", "1 if this member may use keys", health.serves.into()),
        ("token_healthy", "1 if this member's token works", token_works.into()),
        ("audit_healthy", "1 if this member can write its audit log", health.audit_problem.is_none().into()),
        ("history_conflict", "1 if a member's history conflicts with the group's", has_conflict.into()),
        (
            "starting",
            "1 from this member's start until a primary has confirmed it",
            health.is_starting.into(),
        ),
        ("primary_changes", "Changes of the primary in the last 5 minutes", group.leader_changes.into()),
        ("connected_applications", "Applications that have a connection to this member", applications),
        ("term", "Raft's term", group.term),
        ("applied_index", "The last log entry that this member has applied", group.applied.0),
        ("objects", "Objects of the group that are completely created", group.objects),
        ("objects_unsettled", "Objects that are being created or deleted", group.pending),
        ("token_queue", "Jobs that wait for the token's threads", own.token_queue),
        ("scrub_timestamp_seconds", "When the last scrub finished, 0 if never", seconds(scrub.finished)),
        ("scrub_unrepaired", "Damage that is not repaired", scrub.unrepaired),
        ("backup_possible", "1 if the group has a recovery key", backup.has_recovery_key.into()),
        ("backup_timestamp_seconds", "When the last backup was created, 0 if never", seconds(backup.last)),
        ("backup_newer_keys", "Secret and private keys that the last backup lacks", backup.newer_keys),
        (
            "backup_newer_values",
            "1 if a value was written after the last backup",
            group.has_newer_values.into(),
        ),
        (
            "backup_newer_clients",
            "KMIP clients whose certificate the last backup lacks",
            own.clients_newer_than_backup,
        ),
        (
            "backup_dated_in_future",
            "1 if a wrong clock has dated the last backup",
            backup.is_dated_in_future(*now).into(),
        ),
        ("approval_requests", "Requests that wait for approval, or to be run", open_items.approval_count),
        ("suspended_approval_rules", "Approval rules that a restore has suspended", own.suspended_rules),
        (
            "stored_certificates_expiring",
            "Stored certificates with less than 30 days left and no successor",
            open_items.certificate_count.saturating_sub(open_items.expired_count),
        ),
        (
            "stored_certificates_expired",
            "Stored certificates that have expired, and have no successor",
            open_items.expired_count,
        ),
        ("key_rings_overdue", "Key rings whose automatic rotation is overdue", open_items.overdue_ring_count),
        ("recovery_key_machines", "Members whose machine has a private recovery key", key_holders),
        (
            "removed_machines_with_secrets",
            "Removed machines that know a valid PIN or join secret",
            knowing.count() as u64,
        ),
        (
            "domain_warnings",
            "Warnings about the members' cloning domains",
            group.domain_warnings().len() as u64,
        ),
        ("suspended_clients", "Clients that wait to be resumed after a restore", clients),
        ("suspended_operators", "Operators that are suspended", operators),
        ("other_epoch_members", "Running members on the other side of a restore", other_epochs),
        ("locked", "1 if the group is locked", lock.smk.is_some().into()),
        ("ceremony_due", "1 if a member or a rotation waits for a ceremony", is_due.into()),
        ("ceremony_running", "1 while a ceremony runs", is_running.into()),
    ]
}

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
pub fn status_metrics(own: &OwnStatus) -> Result<String, std::fmt::Error> {
    let OwnStatus { group, partitions, expiries, .. } = own;
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let mut registry = Registry::with_prefix("keyraft");
    for (name, help, value) in gauges(own) {
        registry.register(name, help, ConstGauge::new(signed(value)));
    }
    for (name, help, value) in [
        ("token_calls", "Jobs that the token was given", own.token_calls),
        ("scrub_repairs", "Damage that was repaired", own.scrub.repaired),
        ("deleted_keys_evicted", "Deleted keys that were erased early for lack of room", own.evicted_keys),
    ] {
        registry.register(name, help, ConstCounter::new(value));
    }
    let lacking = Family::<[(&str, String); 1], Gauge>::default();
    // A series that only appears with the problem cannot be told from a mistyped one.
    for row in &group.members {
        lacking.get_or_create(&[("absent", row.member.to_string())]).set(0);
    }
    for machine in group.absent_machines.iter().filter(|machine| !machine.lacks.is_empty()) {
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
