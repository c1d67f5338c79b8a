# Prometheus alerts, one for each metric in the table of docs/reference/metrics.md.
groups:
  - name: ringlite
    rules:
      - alert: RingliteNodeDown
        expr: up{job="ringlite"} == 0
        for: 30s
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: RingliteNoLeader
        expr: ringlite_has_leader == 0
        for: 10s
        annotations:
          summary: "{{ $labels.instance }} knows no leader of shard {{ $labels.shard }}"
      - alert: RingliteNextLossStopsWriting
        expr: ringlite_losses_survived == 0 and ringlite_voters > 2
        for: 1m
        annotations:
          summary: "The loss of one more voter stops all writing in shard {{ $labels.shard }}"
      - alert: RingliteMemberUnreachable
        expr: ringlite_member_silent_seconds > 2
        for: 10s
        annotations:
          summary: "Member {{ $labels.member }} does not answer, or takes no part"
      - alert: RingliteMemberLags
        expr: >-
          ringlite_member_lag_entries > 1000
          and deriv(ringlite_member_lag_entries[5m]) > 0
        for: 5m
        annotations:
          summary: "Member {{ $labels.member }} falls behind"
      - alert: RingliteLogDamaged
        expr: ringlite_damaged == 1
        annotations:
          summary: "The log of {{ $labels.instance }} was damaged, and is being repaired"
      - alert: RingliteDiskSlow
        expr: >-
          rate(ringlite_commit_stage_seconds_sum{stage="local_durable"}[5m])
          / rate(ringlite_commit_stage_seconds_count{stage="local_durable"}[5m])
          > 0.02
        for: 5m
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} a write"
      - alert: RingliteDiskNearlyFull
        expr: ringlite_disk_free_bytes < 1e9
        for: 1m
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left"
      - alert: RingliteCertificateExpires
        expr: ringlite_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
      - alert: RingliteRefuses
        expr: increase(ringlite_refusals_total[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} refuses somebody: its log tells whom, and why"
      - alert: RingliteCoreHeld
        expr: ringlite_core_held_seconds > 0.05
        annotations:
          summary: "Something has kept a core of {{ $labels.instance }} for {{ $value | humanizeDuration }}"
      - alert: RingliteBackupOld
        expr: ringlite_backup_age_seconds > 60
        for: 5m
        annotations:
          summary: "The backup that {{ $labels.instance }} writes is {{ $value | humanizeDuration }} old"
      - alert: RingliteBackupFailing
        expr: ringlite_backup_failing == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} cannot write or maintain the backup: see its log"
      - alert: RingliteWebhookLags
        expr: ringlite_webhook_lag_seconds > 60
        for: 1m
        annotations:
          summary: "The webhook is {{ $value | humanizeDuration }} behind"
      - alert: RingliteWebhookFailing
        expr: ringlite_webhook_failing == 1
        for: 1m
        annotations:
          summary: "The webhook of {{ $labels.instance }} is failing: see ringlite cluster status"
      - alert: RingliteWebhookLostChanges
        # The count is stored in the database, so a restart of a node does not reset it.
        expr: >-
          max by (job) (ringlite_webhook_lost_changes_total)
          > max by (job) (max_over_time(ringlite_webhook_lost_changes_total[10m] offset 1d)
          or ringlite_webhook_lost_changes_total * 0)
        annotations:
          summary: "The webhook has lost changes within the last day: see ringlite cluster status"
      - alert: RingliteWarning
        expr: ringlite_warnings > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} needs attention: see ringlite cluster status"
