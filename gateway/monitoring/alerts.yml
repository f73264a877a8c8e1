# Prometheus alert rules for mqe-gateway. MqeGatewayDown expects the scrape job to be named mqe-gateway.
# Each runbook is a page of the manual, which the package installs in /usr/share/doc/mqe-gateway.
groups:
  - name: mqe-gateway
    rules:
      - alert: MqeGatewayDown
        expr: up{job="mqe-gateway"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The gateway does not answer. See `systemctl status mqe-gateway`.
          runbook: guide/troubleshooting.md#mqegatewaydown
      - alert: MqeStoreFull
        expr: mqe_store_short_of_room == 1
        labels: {severity: critical}
        annotations:
          summary: The disk is full, so new messages are refused. Free space or purge messages.
          runbook: guide/troubleshooting.md#mqestorefull
      - alert: MqeStoreDamaged
        expr: mqe_store_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: Compaction found damaged records. Stop the service and run `mqe-gateway store check`.
          runbook: guide/troubleshooting.md#mqestoredamaged
      - alert: MqeStoreWriteFailed
        expr: increase(mqe_store_recoveries_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: A write failed and the store was recovered. Check the disk.
          runbook: guide/troubleshooting.md#mqestorewritefailed
      - alert: MqeSourceNotMoving
        expr: mqe_source_running == 0 or mqe_source_stalled == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A source or outbox moves no messages. See `mqe-gateway sources list`.
          runbook: guide/troubleshooting.md#mqesourcenotmoving
      - alert: MqeChannelStalled
        expr: mqe_channel_stalled == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A channel has messages and does not transfer them. See DISPLAY CHSTATUS.
          runbook: guide/troubleshooting.md#mqechannelstalled
      - alert: MqeProblems
        expr: mqe_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The gateway reports a problem. `mqe-gateway status` has the remedy.
          runbook: guide/troubleshooting.md#mqeproblems
      - alert: MqeDeadLettersArriving
        expr: delta(mqe_dead_letter_queue_messages[15m]) > 0 or sum without (source, kind) (increase(mqe_source_messages_dead_lettered_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Messages are being dead-lettered. See `mqe-gateway dead-letters list --causes`.
          runbook: guide/troubleshooting.md#mqedeadlettersarriving
      - alert: MqeMessagesParked
        expr: mqe_park_messages > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Messages are parked for unknown devices. See `mqe-gateway park list`.
          runbook: guide/troubleshooting.md#mqemessagesparked
      - alert: MqeExitFailing
        expr: increase(mqe_exit_failures_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An exit fails or times out. See the log.
          runbook: guide/troubleshooting.md#mqeexitfailing
      - alert: MqeSocketsNearLimit
        expr: mqe_sockets / mqe_sockets_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Over 90 % of the sockets are in use. Raise LimitNOFILE.
          runbook: guide/troubleshooting.md#mqesocketsnearlimit
      - alert: MqeCertificateExpiring
        expr: mqe_certificate_expiring == 1
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within 30 days. Replace its file.
          runbook: guide/troubleshooting.md#mqecertificateexpiring
      # The delay leaves time for the first hourly backup after an installation, a restore or an outage.
      - alert: MqeBackupOverdue
        expr: time() - mqe_backup_last_success_timestamp_seconds > 2 * 3600
        for: 90m
        labels: {severity: warning}
        annotations:
          summary: No backup has succeeded for hours. See `systemctl status mqe-gateway-backup`.
          runbook: guide/troubleshooting.md#mqebackupoverdue
      - alert: MqeDevicesNotReceiving
        expr: mqe_devices_in_state{state="not-receiving"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Devices connect but receive nothing. See `mqe-gateway devices list --state not-receiving`.
          runbook: guide/troubleshooting.md#mqedevicesnotreceiving
      - alert: MqeRolloutPaused
        expr: mqe_rollouts_paused > 0
        labels: {severity: warning}
        annotations:
          summary: A rollout is paused. See `mqe-gateway status`.
          runbook: guide/troubleshooting.md#mqerolloutpaused
      - alert: MqeClockJumped
        expr: mqe_clock_jump_seconds > 0
        labels: {severity: critical}
        annotations:
          summary: The system clock jumped. Correct it within ten minutes, or messages may expire.
          runbook: guide/troubleshooting.md#mqeclockjumped
      - alert: MqeNoStandby
        expr: mqe_ha_standbys == 0 and mqe_ha_active == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No standby would take over. See `mqe-gateway ha status`.
          runbook: guide/troubleshooting.md#mqenostandby
      - alert: MqeNodeWaiting
        expr: mqe_ha_problem == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A node cannot follow, take over or write, or its last takeover had a problem. See `mqe-gateway ha status`.
          runbook: guide/troubleshooting.md#mqenodewaiting
