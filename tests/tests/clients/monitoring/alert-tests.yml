# Tests of the alert rules for `promtool test rules`. Each rule is silent first, and fires later.
rule_files:
  - ../../../../packaging/monitoring/alerts.yml
evaluation_interval: 30s
tests:
  - name: a waiting standby member is normal, and another group does not hide an outage
    interval: 1m
    input_series:
      - series: 'keyraft_serving{job="keyraft",instance="a"}'
        values: 1x4 0x4
      - series: 'keyraft_serving{job="keyraft",instance="b"}'
        values: 0x9
      - series: 'keyraft_serving{job="keyraft-test",instance="t"}'
        values: 1x9
    alert_rule_test:
      - { eval_time: 4m, alertname: KeyraftNoMemberServes, exp_alerts: [] }
      - { eval_time: 5m, alertname: KeyraftNoMemberServes, exp_alerts: [] }
      - eval_time: 6m
        alertname: KeyraftNoMemberServes
        exp_alerts:
          - exp_labels: { severity: critical, job: keyraft }
            exp_annotations:
              summary: "No member of keyraft serves keys"
              description: "Applications cannot use keys. Run 'keyraft status', and start the members that are down."

  - name: all members are down, so that there are no metrics
    interval: 1m
    input_series:
      - series: 'up{job="keyraft",instance="a"}'
        values: 1x4 0x4
      - series: 'up{job="keyraft",instance="b"}'
        values: 0x9
      - series: 'up{job="other",instance="x"}'
        values: 0x9
    alert_rule_test:
      - { eval_time: 4m, alertname: KeyraftNoMemberServes, exp_alerts: [] }
      - eval_time: 6m
        alertname: KeyraftNoMemberServes
        exp_alerts:
          - exp_labels: { severity: critical, job: keyraft }
            exp_annotations:
              summary: "No member of keyraft serves keys"
              description: "Applications cannot use keys. Run 'keyraft status', and start the members that are down."

  - name: a failover is normal
    interval: 1m
    input_series:
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1 1 0x7
      - series: 'keyraft_is_primary{job="keyraft",instance="b"}'
        values: 0 0 1 1 1 0x4
      - series: 'keyraft_is_primary{job="keyraft-test",instance="t"}'
        values: 1x9
    alert_rule_test:
      - { eval_time: 3m, alertname: KeyraftNoPrimary, exp_alerts: [] }
      - { eval_time: 5m, alertname: KeyraftNoPrimary, exp_alerts: [] }
      - eval_time: 6m
        alertname: KeyraftNoPrimary
        exp_alerts:
          - exp_labels: { severity: critical, job: keyraft }
            exp_annotations:
              summary: "keyraft has no primary"
              description: "Keys cannot be changed. Start members or repair the network until a majority is connected (KR1003)."

  - name: two of three members are a quorum
    interval: 1m
    input_series:
      - series: 'up{job="keyraft",instance="a"}'
        values: 1x9
      - series: 'up{job="keyraft",instance="b"}'
        values: 1x4 0x4
      - series: 'up{job="keyraft",instance="c"}'
        values: 0x9
      - series: 'up{job="other",instance="x"}'
        values: 0x9
    alert_rule_test:
      - { eval_time: 4m, alertname: KeyraftMajorityDown, exp_alerts: [] }
      - eval_time: 6m
        alertname: KeyraftMajorityDown
        exp_alerts:
          - exp_labels: { severity: critical, job: keyraft }
            exp_annotations:
              summary: "At least half of the members of keyraft do not answer"
              description: "Keys cannot be changed without a quorum. Run 'keyraft status', and start the members that are down."

  - name: a restart is normal, and other jobs do not count
    interval: 1m
    input_series:
      - series: 'up{job="keyraft",instance="a"}'
        values: 1 0 1 1 0x4
      - series: 'up{job="other",instance="x"}'
        values: 0x9
    alert_rule_test:
      - { eval_time: 1m30s, alertname: KeyraftMemberDown, exp_alerts: [] }
      - { eval_time: 3m, alertname: KeyraftMemberDown, exp_alerts: [] }
      - eval_time: 5m
        alertname: KeyraftMemberDown
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "The member at a does not answer"
              description: "Check its process, its machine and the network. 'keyraft status' at another member says how to start it."

  - name: only the primary knows who is in sync
    interval: 1m
    input_series:
      - series: 'keyraft_members{job="keyraft",instance="a"}'
        values: 3x9
      - series: 'keyraft_members_in_sync{job="keyraft",instance="a"}'
        values: 3x4 2x4
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1x9
      - series: 'keyraft_members{job="keyraft",instance="b"}'
        values: 3x9
      - series: 'keyraft_members_in_sync{job="keyraft",instance="b"}'
        values: 1x9
      - series: 'keyraft_is_primary{job="keyraft",instance="b"}'
        values: 0x9
    alert_rule_test:
      - { eval_time: 4m, alertname: KeyraftMemberOutOfSync, exp_alerts: [] }
      - { eval_time: 6m, alertname: KeyraftMemberOutOfSync, exp_alerts: [] }
      - eval_time: 7m
        alertname: KeyraftMemberOutOfSync
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Members of keyraft that are out of sync: 1"
              description: "'keyraft status' names them, and says how many more the group may lose (KR1103)."

  - name: a token fails
    interval: 1m
    input_series:
      - series: 'keyraft_token_healthy{job="keyraft",instance="a"}'
        values: 1x2 0x4
      - series: 'keyraft_token_healthy{job="keyraft",instance="b"}'
        values: 1x9
    alert_rule_test:
      - { eval_time: 2m, alertname: KeyraftTokenFailed, exp_alerts: [] }
      - eval_time: 4m
        alertname: KeyraftTokenFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "The token of the member at a has failed"
              description: "The member rejoins once its token works. Run 'keyraft check' there (KR1201)."

  - name: a member has another history
    interval: 1m
    input_series:
      - series: 'keyraft_history_conflict{job="keyraft",instance="a"}'
        values: 0x2 1x4
      - series: 'keyraft_history_conflict{job="keyraft",instance="b"}'
        values: 0x9
    alert_rule_test:
      - { eval_time: 3m, alertname: KeyraftHistoryConflict, exp_alerts: [] }
      - eval_time: 4m
        alertname: KeyraftHistoryConflict
        exp_alerts:
          - exp_labels: { severity: critical, job: keyraft }
            exp_annotations:
              summary: "A member of keyraft has another history than the group, which may lack its keys"
              description: "'keyraft status' names it. Run 'keyraft backup create' there before you remove it (KR1012)."

  - name: an audit log cannot be written
    interval: 1m
    input_series:
      - series: 'keyraft_audit_healthy{job="keyraft",instance="a"}'
        values: 1x2 0x4
      - series: 'keyraft_audit_healthy{job="keyraft",instance="b"}'
        values: 1x9
    alert_rule_test:
      - { eval_time: 3m, alertname: KeyraftAuditLogNotWritten, exp_alerts: [] }
      - eval_time: 4m
        alertname: KeyraftAuditLogNotWritten
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "The member at a cannot write its audit log"
              description: "Free some space on its disk, or see the error in its log (KR2601)."

  - name: a member has damage that it cannot repair
    interval: 1m
    input_series:
      - series: 'keyraft_scrub_unrepaired{job="keyraft",instance="a"}'
        values: 0 0 1x9
      - series: 'keyraft_scrub_unrepaired{job="keyraft",instance="b"}'
        values: 0x11
    alert_rule_test:
      - { eval_time: 5m, alertname: KeyraftDamageNotRepaired, exp_alerts: [] }
      - eval_time: 8m
        alertname: KeyraftDamageNotRepaired
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "The member at a has damage that it cannot repair"
              description: "Do not restart it. 'keyraft check' there names the objects, and what helps (KR1563)."

  - name: a member has repaired damage
    interval: 1m
    input_series:
      - series: 'keyraft_scrub_repairs_total{job="keyraft",instance="a"}'
        values: 0x4 1x4
      - series: 'keyraft_scrub_repairs_total{job="keyraft",instance="b"}'
        values: 3x9
    alert_rule_test:
      - { eval_time: 3m, alertname: KeyraftDamageRepaired, exp_alerts: [] }
      - eval_time: 6m
        alertname: KeyraftDamageRepaired
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "The member at a has repaired damage"
              description: "Its log names the objects. Check its disk and its token (KR1562)."

  - name: a member has not finished a scrub for a week
    interval: 5m
    input_series:
      - series: 'keyraft_scrub_timestamp_seconds{job="keyraft",instance="a"}'
        values: -700000x80
      - series: 'keyraft_scrub_timestamp_seconds{job="keyraft",instance="b"}'
        values: -500000x80
    alert_rule_test:
      - { eval_time: 5h, alertname: KeyraftScrubOverdue, exp_alerts: [] }
      - eval_time: 6h10m
        alertname: KeyraftScrubOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "The member at a has not finished a scrub for a week"
              description: "Run 'keyraft check --deep' there (KR1561)."

  - name: changes that finish are normal
    interval: 1m
    input_series:
      - series: 'keyraft_objects_unsettled{job="keyraft",instance="a"}'
        values: 2 1 0 3 1 0 1x9
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1x15
      - series: 'keyraft_objects_unsettled{job="keyraft",instance="b"}'
        values: 1x15
      - series: 'keyraft_is_primary{job="keyraft",instance="b"}'
        values: 0x15
    alert_rule_test:
      - { eval_time: 6m, alertname: KeyraftChangesPending, exp_alerts: [] }
      - { eval_time: 10m, alertname: KeyraftChangesPending, exp_alerts: [] }
      - eval_time: 11m
        alertname: KeyraftChangesPending
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft has had unfinished changes for 5 minutes"
              description: "'keyraft coverage' shows the member that they wait for."

  - name: only failed imports count
    interval: 1m
    input_series:
      - series: 'keyraft_imports_total{job="keyraft",instance="a",result="ok"}'
        values: 0+5x9
      - series: 'keyraft_imports_total{job="keyraft",instance="a",result="failed"}'
        values: 0x4 1x4
    alert_rule_test:
      - { eval_time: 4m, alertname: KeyraftImportsFailing, exp_alerts: [] }
      - eval_time: 7m
        alertname: KeyraftImportsFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a, result: failed }
            exp_annotations:
              summary: "The token of the member at a did not import a key"
              description: "'keyraft coverage' shows the key and the reason (KR1110)."

  - name: a change that all members see counts once
    interval: 1m
    input_series:
      - series: 'keyraft_failovers_total{job="keyraft",instance="a"}'
        values: 0x4 3x6 6+3x4
      - series: 'keyraft_failovers_total{job="keyraft",instance="b"}'
        values: 0x4 3x6 6+3x4
      - series: 'keyraft_failovers_total{job="keyraft",instance="c"}'
        values: 0x4 3x6 6+3x4
    alert_rule_test:
      - { eval_time: 6m, alertname: KeyraftPrimaryChangesOften, exp_alerts: [] }
      - eval_time: 14m
        alertname: KeyraftPrimaryChangesOften
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "The primary of keyraft changes often"
              description: "Look for an overloaded machine, disk or network (KR1011)."

  - name: failed logins are added up over the members
    interval: 1m
    input_series:
      - series: 'keyraft_logins_failed_total{job="keyraft",instance="a"}'
        values: 0x9 1x11 4x4
      - series: 'keyraft_logins_failed_total{job="keyraft",instance="b"}'
        values: 0x9 1x11 4x4
    alert_rule_test:
      - { eval_time: 12m, alertname: KeyraftLoginsFailing, exp_alerts: [] }
      - eval_time: 23m
        alertname: KeyraftLoginsFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft refuses logins"
              description: "'keyraft explain' names the client. Ten wrong PINs lock it out (KR1401)."

  - name: refusals are not failures of the group
    interval: 1m
    input_series:
      - series: 'keyraft_operations_total{job="keyraft",instance="a",result="ok"}'
        values: 0+100x40
      - series: 'keyraft_operations_total{job="keyraft",instance="a",result="refused"}'
        values: 0+100x40
      - series: 'keyraft_operations_total{job="keyraft",instance="a",result="elsewhere"}'
        values: 0+5x19 100+100x20
    alert_rule_test:
      - { eval_time: 19m, alertname: KeyraftOperationsFailing, exp_alerts: [] }
      - { eval_time: 25m, alertname: KeyraftOperationsFailing, exp_alerts: [] }
      - eval_time: 35m
        alertname: KeyraftOperationsFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "More than 10 % of the operations of keyraft must be retried"
              description: "'keyraft explain' shows the member and the error."

  - name: slow key generation is normal
    interval: 1m
    input_series:
      - series: 'keyraft_operation_seconds_bucket{job="keyraft",instance="a",kind="sign",le="0.5"}'
        values: 0+100x19 2000+50x20
      - series: 'keyraft_operation_seconds_bucket{job="keyraft",instance="a",kind="sign",le="1"}'
        values: 0+100x40
      - series: 'keyraft_operation_seconds_bucket{job="keyraft",instance="a",kind="sign",le="+Inf"}'
        values: 0+100x40
      - series: 'keyraft_operation_seconds_bucket{job="keyraft",instance="a",kind="create",le="0.5"}'
        values: 0x40
      - series: 'keyraft_operation_seconds_bucket{job="keyraft",instance="a",kind="create",le="1"}'
        values: 0+100x40
      - series: 'keyraft_operation_seconds_bucket{job="keyraft",instance="a",kind="create",le="+Inf"}'
        values: 0+100x40
    alert_rule_test:
      - { eval_time: 19m, alertname: KeyraftOperationsSlow, exp_alerts: [] }
      - { eval_time: 25m, alertname: KeyraftOperationsSlow, exp_alerts: [] }
      - eval_time: 35m
        alertname: KeyraftOperationsSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, instance: a }
            exp_annotations:
              summary: "1 % of the key operations at a take more than 0.5 s"
              description: "Check its token and its machine. 'keyraft member standby' takes a member out of service."

  - name: the job is removed
    interval: 1m
    input_series:
      - series: 'up{job="keyraft",instance="a"}'
        values: 1x6 stale
      - series: 'up{job="other",instance="x"}'
        values: 1x20
    alert_rule_test:
      - { eval_time: 6m, alertname: KeyraftNotMonitored, exp_alerts: [] }
      - { eval_time: 11m, alertname: KeyraftNotMonitored, exp_alerts: [] }
      - eval_time: 13m
        alertname: KeyraftNotMonitored
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Prometheus scrapes no keyraft member"
              description: "Set member.metrics, and list the members in a job whose name begins with 'keyraft'."

  - name: a member is away during deletions, some of which push earlier ones out
    interval: 1m
    input_series:
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1x120
      - series: 'keyraft_revocation_not_final{job="keyraft",instance="a",absent="m3"}'
        values: 1x20 stale
      - series: 'keyraft_deleted_keys_evicted_total{job="keyraft",instance="a"}'
        values: 0x10 4x110
    alert_rule_test:
      - { eval_time: 3m, alertname: KeyraftRevocationNotFinal, exp_alerts: [] }
      - eval_time: 10m
        alertname: KeyraftRevocationNotFinal
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, absent: m3 }
            exp_annotations:
              summary: "m3 of keyraft may still serve without a deletion or a revocation"
              description: "'keyraft status' lists what it lacks. Start the member, or remove it with '--machine off'."
      - { eval_time: 30m, alertname: KeyraftRevocationNotFinal, exp_alerts: [] }
      - { eval_time: 5m, alertname: KeyraftDeletedKeysEvicted, exp_alerts: [] }
      - eval_time: 20m
        alertname: KeyraftDeletedKeysEvicted
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft has erased deleted keys before their time"
              description: "An application deletes more keys than are kept for it. 'keyraft key list --deleted' shows which."
      - { eval_time: 90m, alertname: KeyraftDeletedKeysEvicted, exp_alerts: [] }

  - name: a ceremony is late, and a member that is cut off misses its end
    interval: 1m
    input_series:
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1x90
      - series: 'keyraft_is_primary{job="keyraft",instance="cut-off"}'
        values: 0x90
      - series: 'keyraft_ceremony_due{job="keyraft",instance="a"}'
        values: 1x70 0x20
      - series: 'keyraft_ceremony_due{job="keyraft",instance="cut-off"}'
        values: 1x90
      - series: 'keyraft_ceremony_running{job="keyraft",instance="a"}'
        values: 1x70 0x20
      - series: 'keyraft_ceremony_running{job="keyraft",instance="cut-off"}'
        values: 1x90
    alert_rule_test:
      - { eval_time: 25m, alertname: KeyraftCeremonyDue, exp_alerts: [] }
      - eval_time: 35m
        alertname: KeyraftCeremonyDue
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft needs a ceremony with the recovery key"
              description: "'keyraft status' says whether a member or a rotation waits for it."
      - { eval_time: 80m, alertname: KeyraftCeremonyDue, exp_alerts: [] }
      - { eval_time: 55m, alertname: KeyraftCeremonyRunsLong, exp_alerts: [] }
      - eval_time: 65m
        alertname: KeyraftCeremonyRunsLong
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft has had a ceremony running for an hour"
              description: "Its keys are exposed meanwhile. Finish it, or run 'keyraft ceremony cancel'."
      - { eval_time: 80m, alertname: KeyraftCeremonyRunsLong, exp_alerts: [] }

  - name: a restore is not finished
    interval: 5m
    input_series:
      - series: 'keyraft_suspended_clients{job="keyraft",instance="a"}'
        values: 2x5 0x5
      - series: 'keyraft_other_epoch_members{job="keyraft",instance="a"}'
        values: 1x5 0x5
    alert_rule_test:
      - eval_time: 20m
        alertname: KeyraftClientsSuspended
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft refuses 2 clients since its restore"
              description: "Repeat the revocations that came after the backup, and run 'keyraft client resume'."
      - eval_time: 20m
        alertname: KeyraftGroupRunsTwice
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft runs both as a restored group and with its former members"
              description: "Neither side gets the changes of the other. Stop one of them: 'keyraft status' has the address."
      - { eval_time: 40m, alertname: KeyraftClientsSuspended, exp_alerts: [] }
      - { eval_time: 40m, alertname: KeyraftGroupRunsTwice, exp_alerts: [] }

  - name: the first backup is late
    interval: 5m
    input_series:
      - series: 'keyraft_backup_newer_keys{job="keyraft",instance="a"}'
        values: 3x400
      - series: 'keyraft_backup_newer_values{job="keyraft",instance="a"}'
        values: 1x400
      - series: 'keyraft_backup_newer_values{job="keyraft-unchanged",instance="a"}'
        values: 0x400
      - series: 'keyraft_backup_timestamp_seconds{job="keyraft",instance="a"}'
        values: 0x330 99000x70
      - series: 'keyraft_backup_possible{job="keyraft",instance="a"}'
        values: 1x400
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1x400
      - series: 'keyraft_backup_newer_keys{job="keyraft",instance="cut-off"}'
        values: 9x400
      - series: 'keyraft_backup_timestamp_seconds{job="keyraft",instance="cut-off"}'
        values: 0x400
      - series: 'keyraft_backup_possible{job="keyraft",instance="cut-off"}'
        values: 1x400
      - series: 'keyraft_is_primary{job="keyraft",instance="cut-off"}'
        values: 0x400
      - series: 'keyraft_backup_newer_keys{job="keyraft-unchanged",instance="a"}'
        values: 0x400
      - series: 'keyraft_backup_timestamp_seconds{job="keyraft-unchanged",instance="a"}'
        values: 0x400
      - series: 'keyraft_backup_possible{job="keyraft-unchanged",instance="a"}'
        values: 1x400
      - series: 'keyraft_is_primary{job="keyraft-unchanged",instance="a"}'
        values: 1x400
      - series: 'keyraft_backup_newer_keys{job="keyraft-no-recovery-key",instance="a"}'
        values: 3x400
      - series: 'keyraft_backup_timestamp_seconds{job="keyraft-no-recovery-key",instance="a"}'
        values: 0x400
      - series: 'keyraft_backup_possible{job="keyraft-no-recovery-key",instance="a"}'
        values: 0x400
      - series: 'keyraft_is_primary{job="keyraft-no-recovery-key",instance="a"}'
        values: 1x400
    alert_rule_test:
      - { eval_time: 25h, alertname: KeyraftKeysNotBackedUp, exp_alerts: [] }
      - eval_time: 27h
        alertname: KeyraftKeysNotBackedUp
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft has had no backup for a day, and 3 keys are in none"
              description: "Create a backup: 'keyraft status' has the command. A group without a recovery key first needs 'keyraft recovery-key add'."
          - &without-recovery-key
            exp_labels: { severity: warning, job: keyraft-no-recovery-key }
            exp_annotations:
              summary: "keyraft-no-recovery-key has had no backup for a day, and 3 keys are in none"
              description: "Create a backup: 'keyraft status' has the command. A group without a recovery key first needs 'keyraft recovery-key add'."
      - { eval_time: 28h, alertname: KeyraftKeysNotBackedUp, exp_alerts: [*without-recovery-key] }
      - eval_time: 27h
        alertname: KeyraftValuesNotBackedUp
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "keyraft has had no backup for a day, and its values have changed"
              description: "Create a backup: 'keyraft status' has the command. A group without a recovery key first needs 'keyraft recovery-key add'."
      - { eval_time: 28h, alertname: KeyraftValuesNotBackedUp, exp_alerts: [] }

  - name: a certificate is renewed in its last 30 days
    interval: 1m
    input_series:
      - series: 'keyraft_certificate_expiry_timestamp_seconds{job="keyraft",instance="a",kind="client",name="db"}'
        values: 2592600x20 9000000x10
      - series: 'keyraft_certificate_expiry_timestamp_seconds{job="keyraft",instance="a",kind="client",name="web"}'
        values: 9000000x30
    alert_rule_test:
      - { eval_time: 10m, alertname: KeyraftCertificateExpires, exp_alerts: [] }
      - eval_time: 18m
        alertname: KeyraftCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft, kind: client, name: db }
            exp_annotations:
              summary: "The certificate db (client) of keyraft has less than 30 days left"
              description: "'keyraft status' says what helps: 'keyraft client renew', a new kmip_certificate or http_certificate, or 'keyraft kmip-ca create'."
      - { eval_time: 25m, alertname: KeyraftCertificateExpires, exp_alerts: [] }

  - name: what needs attention counts as the primary sees it, because a member that is cut off misses its end
    interval: 1m
    input_series:
      - series: 'keyraft_is_primary{job="keyraft",instance="a"}'
        values: 1x159
      - series: 'keyraft_is_primary{job="keyraft",instance="b"}'
        values: 0x159
      - series: 'keyraft_backup_dated_in_future{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_backup_dated_in_future{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_backup_newer_clients{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_backup_newer_clients{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_approval_requests{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_approval_requests{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_suspended_approval_rules{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_suspended_approval_rules{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_suspended_operators{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_suspended_operators{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_stored_certificates_expiring{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_stored_certificates_expiring{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_stored_certificates_expired{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_stored_certificates_expired{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_key_rings_overdue{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_key_rings_overdue{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_recovery_key_machines{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_recovery_key_machines{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_removed_machines_with_secrets{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_removed_machines_with_secrets{job="keyraft",instance="b"}'
        values: 2x159
      - series: 'keyraft_domain_warnings{job="keyraft",instance="a"}'
        values: 0x9 1x139 0x9
      - series: 'keyraft_domain_warnings{job="keyraft",instance="b"}'
        values: 2x159
    alert_rule_test:
      - { eval_time: 24m, alertname: KeyraftBackupDatedInFuture, exp_alerts: [] }
      - eval_time: 26m
        alertname: KeyraftBackupDatedInFuture
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "The last backup of keyraft is dated in the future"
              description: "Its age is not known. Correct the clock, and create a backup: 'keyraft status' has the command."
      - { eval_time: 155m, alertname: KeyraftBackupDatedInFuture, exp_alerts: [] }
      - { eval_time: 129m, alertname: KeyraftClientsNotBackedUp, exp_alerts: [] }
      - eval_time: 131m
        alertname: KeyraftClientsNotBackedUp
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "The last backup of keyraft lacks the certificates of 1 KMIP clients"
              description: "A restored group would refuse them. Create a backup: 'keyraft status' has the command."
      - { eval_time: 155m, alertname: KeyraftClientsNotBackedUp, exp_alerts: [] }
      - { eval_time: 24m, alertname: KeyraftApprovalWaits, exp_alerts: [] }
      - eval_time: 26m
        alertname: KeyraftApprovalWaits
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Requests of keyraft that wait for approval, or to be run: 1"
              description: "'keyraft approval list' shows them. Approve and run them, or cancel them."
      - { eval_time: 155m, alertname: KeyraftApprovalWaits, exp_alerts: [] }
      - { eval_time: 24m, alertname: KeyraftApprovalRulesSuspended, exp_alerts: [] }
      - eval_time: 26m
        alertname: KeyraftApprovalRulesSuspended
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Approval rules of keyraft that are suspended since its restore: 1"
              description: "One operator can do everything. Run 'keyraft approval set' or 'keyraft approval reset'."
      - { eval_time: 155m, alertname: KeyraftApprovalRulesSuspended, exp_alerts: [] }
      - { eval_time: 24m, alertname: KeyraftOperatorsSuspended, exp_alerts: [] }
      - eval_time: 26m
        alertname: KeyraftOperatorsSuspended
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Operators of keyraft that are suspended: 1"
              description: "Run 'keyraft operator remove', or 'keyraft operator resume' once only its owner has its key."
      - { eval_time: 155m, alertname: KeyraftOperatorsSuspended, exp_alerts: [] }
      - { eval_time: 14m, alertname: KeyraftStoredCertificateExpires, exp_alerts: [] }
      - eval_time: 16m
        alertname: KeyraftStoredCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Certificates in keyraft that have less than 30 days left: 1"
              description: "'keyraft status' names them. Import their successors, or delete them."
      - { eval_time: 155m, alertname: KeyraftStoredCertificateExpires, exp_alerts: [] }
      - { eval_time: 14m, alertname: KeyraftStoredCertificateExpired, exp_alerts: [] }
      - eval_time: 16m
        alertname: KeyraftStoredCertificateExpired
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Certificates in keyraft that have expired: 1"
              description: "'keyraft status' names them. Import their successors, or delete them."
      - { eval_time: 155m, alertname: KeyraftStoredCertificateExpired, exp_alerts: [] }
      - { eval_time: 14m, alertname: KeyraftKeyRingOverdue, exp_alerts: [] }
      - eval_time: 16m
        alertname: KeyraftKeyRingOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Key rings in keyraft whose rotation is overdue: 1"
              description: "'keyraft status' names them, and 'keyraft key-ring rotate' says why it fails."
      - { eval_time: 155m, alertname: KeyraftKeyRingOverdue, exp_alerts: [] }
      - { eval_time: 129m, alertname: KeyraftRecoveryKeyOnMember, exp_alerts: [] }
      - eval_time: 131m
        alertname: KeyraftRecoveryKeyOnMember
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "The private recovery key of keyraft is on a member's machine"
              description: "'keyraft status' names the member. Move the key to an offline place."
      - { eval_time: 155m, alertname: KeyraftRecoveryKeyOnMember, exp_alerts: [] }
      - { eval_time: 129m, alertname: KeyraftRemovedMachineKnowsSecrets, exp_alerts: [] }
      - eval_time: 131m
        alertname: KeyraftRemovedMachineKnowsSecrets
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "Removed machines that know secrets of keyraft: 1"
              description: "'keyraft status' names the secrets. Replace them, or wipe the machines."
      - { eval_time: 155m, alertname: KeyraftRemovedMachineKnowsSecrets, exp_alerts: [] }
      - { eval_time: 24m, alertname: KeyraftDomainsDoNotOverlap, exp_alerts: [] }
      - eval_time: 26m
        alertname: KeyraftDomainsDoNotOverlap
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "The members of keyraft lack a common cloning domain"
              description: "See 'keyraft domain list', and add a common one with 'keyraft domain add'."
      - { eval_time: 155m, alertname: KeyraftDomainsDoNotOverlap, exp_alerts: [] }

  - name: the status counts the changes of the primary
    interval: 1m
    input_series:
      - series: 'keyraft_primary_changes{job="keyraft",instance="a"}'
        values: 5 5 6 6
    alert_rule_test:
      - { eval_time: 1m, alertname: KeyraftPrimaryChangesOften, exp_alerts: [] }
      - eval_time: 2m
        alertname: KeyraftPrimaryChangesOften
        exp_alerts:
          - exp_labels: { severity: warning, job: keyraft }
            exp_annotations:
              summary: "The primary of keyraft changes often"
              description: "Look for an overloaded machine, disk or network (KR1011)."
