# Prometheus alert rules for keyraft. Scrape all members of a group in one job whose name begins with "keyraft", and
# each group in a job of its own. "critical" means that applications are affected now.
groups:
  - name: keyraft
    rules:
      - alert: KeyraftNoMemberServes
        expr: sum by (job) (keyraft_serving) == 0 or sum by (job) (up{job=~"keyraft.*"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No member of {{ $labels.job }} serves keys"
          description: "Applications cannot use keys. Run 'keyraft status', and start the members that are down."

      - alert: KeyraftNoPrimary
        expr: sum by (job) (keyraft_is_primary) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no primary"
          description: "Keys cannot be changed. Start members or repair the network until a majority is connected (KR1003)."

      # At most seven members vote, so in a larger group this is an estimate.
      - alert: KeyraftMajorityDown
        expr: avg by (job) (up{job=~"keyraft.*"}) <= 0.5
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "At least half of the members of {{ $labels.job }} do not answer"
          description: "Keys cannot be changed without a quorum. Run 'keyraft status', and start the members that are down."

      - alert: KeyraftHistoryConflict
        expr: max by (job) (keyraft_history_conflict) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "A member of {{ $labels.job }} has another history than the group, which may lack its keys"
          description: "'keyraft status' names it. Run 'keyraft backup create' there before you remove it (KR1012)."

      - alert: KeyraftMemberDown
        expr: up{job=~"keyraft.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The member at {{ $labels.instance }} does not answer"
          description: "Check its process, its machine and the network. 'keyraft status' at another member says how to start it."

      # Only the primary's numbers count, because an isolated member keeps reporting what it knew last.
      - alert: KeyraftMemberOutOfSync
        expr: max by (job) ((keyraft_members - keyraft_members_in_sync) and keyraft_is_primary == 1) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.job }} that are out of sync: {{ $value }}"
          description: "'keyraft status' names them, and says how many more the group may lose (KR1103)."

      - alert: KeyraftTokenFailed
        expr: keyraft_token_healthy == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "The token of the member at {{ $labels.instance }} has failed"
          description: "The member rejoins once its token works. Run 'keyraft check' there (KR1201)."

      - alert: KeyraftAuditLogNotWritten
        expr: keyraft_audit_healthy == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The member at {{ $labels.instance }} cannot write its audit log"
          description: "Free some space on its disk, or see the error in its log (KR2601)."

      - alert: KeyraftDamageNotRepaired
        expr: keyraft_scrub_unrepaired > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The member at {{ $labels.instance }} has damage that it cannot repair"
          description: "Do not restart it. 'keyraft check' there names the objects, and what helps (KR1563)."

      - alert: KeyraftDamageRepaired
        expr: increase(keyraft_scrub_repairs_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The member at {{ $labels.instance }} has repaired damage"
          description: "Its log names the objects. Check its disk and its token (KR1562)."

      - alert: KeyraftScrubOverdue
        expr: time() - keyraft_scrub_timestamp_seconds > 7 * 86400
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "The member at {{ $labels.instance }} has not finished a scrub for a week"
          description: "Run 'keyraft check --deep' there (KR1561)."

      - alert: KeyraftChangesPending
        expr: max by (job) (keyraft_objects_unsettled and keyraft_is_primary == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had unfinished changes for 5 minutes"
          description: "'keyraft coverage' shows the member that they wait for."

      - alert: KeyraftImportsFailing
        expr: increase(keyraft_imports_total{result="failed"}[10m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The token of the member at {{ $labels.instance }} did not import a key"
          description: "'keyraft coverage' shows the key and the reason (KR1110)."

      # The counter also has the changes that a member saw before it was restarted.
      - alert: KeyraftPrimaryChangesOften
        expr: max by (job) (keyraft_primary_changes) >= 6 or max by (job) (increase(keyraft_failovers_total[5m])) >= 6
        labels:
          severity: warning
        annotations:
          summary: "The primary of {{ $labels.job }} changes often"
          description: "Look for an overloaded machine, disk or network (KR1011)."

      - alert: KeyraftLoginsFailing
        expr: sum by (job) (increase(keyraft_logins_failed_total[10m])) >= 5
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} refuses logins"
          description: "'keyraft explain' names the client. Ten wrong PINs lock it out (KR1401)."

      # Refusals, such as a wrong PIN or an invalid signature, are the caller's errors and do not count.
      - alert: KeyraftOperationsFailing
        expr: |
          sum by (job) (rate(keyraft_operations_total{result=~"try_again|elsewhere"}[5m]))
            / sum by (job) (rate(keyraft_operations_total[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 10 % of the operations of {{ $labels.job }} must be retried"
          description: "'keyraft explain' shows the member and the error."

      - alert: KeyraftOperationsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(keyraft_operation_seconds_bucket{kind=~"sign|verify|encrypt|decrypt|wrap"}[5m])
          )) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1 % of the key operations at {{ $labels.instance }} take more than 0.5 s"
          description: "Check its token and its machine. 'keyraft member standby' takes a member out of service."

      - alert: KeyraftCertificateExpires
        expr: min by (job, kind, name) (keyraft_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate {{ $labels.name }} ({{ $labels.kind }}) of {{ $labels.job }} has less than 30 days left"
          description: "'keyraft status' says what helps: 'keyraft client renew', a new kmip_certificate or http_certificate, or 'keyraft kmip-ca create'."

      # Only the primary counts, because a member that is cut off misses later backups.
      - alert: KeyraftKeysNotBackedUp
        expr: |
          max by (job) (
            keyraft_backup_newer_keys > 0 and time() - keyraft_backup_timestamp_seconds > 86400
              and keyraft_is_primary == 1
          )
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had no backup for a day, and {{ $value }} keys are in none"
          description: "Create a backup: 'keyraft status' has the command. A group without a recovery key first needs 'keyraft recovery-key add'."

      - alert: KeyraftValuesNotBackedUp
        expr: |
          max by (job) (
            keyraft_backup_newer_values == 1 and time() - keyraft_backup_timestamp_seconds > 86400
              and keyraft_is_primary == 1
          )
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had no backup for a day, and its values have changed"
          description: "Create a backup: 'keyraft status' has the command. A group without a recovery key first needs 'keyraft recovery-key add'."

      - alert: KeyraftRevocationNotFinal
        expr: max by (job, absent) (keyraft_revocation_not_final == 1 and on (job, instance) keyraft_is_primary == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.absent }} of {{ $labels.job }} may still serve without a deletion or a revocation"
          description: "'keyraft status' lists what it lacks. Start the member, or remove it with '--machine off'."

      - alert: KeyraftDeletedKeysEvicted
        expr: max by (job) (increase(keyraft_deleted_keys_evicted_total[1h]) > 0 and keyraft_is_primary == 1)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has erased deleted keys before their time"
          description: "An application deletes more keys than are kept for it. 'keyraft key list --deleted' shows which."

      - alert: KeyraftClientsSuspended
        expr: max by (job) (keyraft_suspended_clients) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} refuses {{ $value }} clients since its restore"
          description: "Repeat the revocations that came after the backup, and run 'keyraft client resume'."

      - alert: KeyraftGroupRunsTwice
        expr: max by (job) (keyraft_other_epoch_members) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} runs both as a restored group and with its former members"
          description: "Neither side gets the changes of the other. Stop one of them: 'keyraft status' has the address."

      - alert: KeyraftBackupDatedInFuture
        expr: max by (job) (keyraft_backup_dated_in_future > 0 and keyraft_is_primary == 1)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The last backup of {{ $labels.job }} is dated in the future"
          description: "Its age is not known. Correct the clock, and create a backup: 'keyraft status' has the command."

      - alert: KeyraftClientsNotBackedUp
        expr: max by (job) (keyraft_backup_newer_clients > 0 and keyraft_is_primary == 1)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "The last backup of {{ $labels.job }} lacks the certificates of {{ $value }} KMIP clients"
          description: "A restored group would refuse them. Create a backup: 'keyraft status' has the command."

      - alert: KeyraftApprovalWaits
        expr: max by (job) (keyraft_approval_requests > 0 and keyraft_is_primary == 1)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Requests of {{ $labels.job }} that wait for approval, or to be run: {{ $value }}"
          description: "'keyraft approval list' shows them. Approve and run them, or cancel them."

      - alert: KeyraftApprovalRulesSuspended
        expr: max by (job) (keyraft_suspended_approval_rules > 0 and keyraft_is_primary == 1)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Approval rules of {{ $labels.job }} that are suspended since its restore: {{ $value }}"
          description: "One operator can do everything. Run 'keyraft approval set' or 'keyraft approval reset'."

      - alert: KeyraftOperatorsSuspended
        expr: max by (job) (keyraft_suspended_operators > 0 and keyraft_is_primary == 1)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Operators of {{ $labels.job }} that are suspended: {{ $value }}"
          description: "Run 'keyraft operator remove', or 'keyraft operator resume' once only its owner has its key."

      - alert: KeyraftStoredCertificateExpires
        expr: max by (job) (keyraft_stored_certificates_expiring > 0 and keyraft_is_primary == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Certificates in {{ $labels.job }} that have less than 30 days left: {{ $value }}"
          description: "'keyraft status' names them. Import their successors, or delete them."

      - alert: KeyraftStoredCertificateExpired
        expr: max by (job) (keyraft_stored_certificates_expired > 0 and keyraft_is_primary == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Certificates in {{ $labels.job }} that have expired: {{ $value }}"
          description: "'keyraft status' names them. Import their successors, or delete them."

      - alert: KeyraftKeyRingOverdue
        expr: max by (job) (keyraft_key_rings_overdue > 0 and keyraft_is_primary == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Key rings in {{ $labels.job }} whose rotation is overdue: {{ $value }}"
          description: "'keyraft status' names them, and 'keyraft key-ring rotate' says why it fails."

      - alert: KeyraftRecoveryKeyOnMember
        expr: max by (job) (keyraft_recovery_key_machines > 0 and keyraft_is_primary == 1)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "The private recovery key of {{ $labels.job }} is on a member's machine"
          description: "'keyraft status' names the member. Move the key to an offline place."

      - alert: KeyraftRemovedMachineKnowsSecrets
        expr: max by (job) (keyraft_removed_machines_with_secrets > 0 and keyraft_is_primary == 1)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "Removed machines that know secrets of {{ $labels.job }}: {{ $value }}"
          description: "'keyraft status' names the secrets. Replace them, or wipe the machines."

      - alert: KeyraftDomainsDoNotOverlap
        expr: max by (job) (keyraft_domain_warnings > 0 and keyraft_is_primary == 1)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The members of {{ $labels.job }} lack a common cloning domain"
          description: "See 'keyraft domain list', and add a common one with 'keyraft domain add'."

      - alert: KeyraftCeremonyDue
        expr: max by (job) (keyraft_ceremony_due == 1 and keyraft_is_primary == 1)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} needs a ceremony with the recovery key"
          description: "'keyraft status' says whether a member or a rotation waits for it."

      - alert: KeyraftCeremonyRunsLong
        expr: max by (job) (keyraft_ceremony_running == 1 and keyraft_is_primary == 1)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had a ceremony running for an hour"
          description: "Its keys are exposed meanwhile. Finish it, or run 'keyraft ceremony cancel'."

      - alert: KeyraftNotMonitored
        expr: absent(up{job=~"keyraft.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus scrapes no keyraft member"
          description: "Set member.metrics, and list the members in a job whose name begins with 'keyraft'."
