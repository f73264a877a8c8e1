# Each alert is silent at the first time and fires at the second: promtool test rules alerts-test.yml
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="mqe-gateway"}', values: 1x5 0x10}
    alert_rule_test:
      - {alertname: MqeGatewayDown, eval_time: 7m}
      - alertname: MqeGatewayDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, job: mqe-gateway}
            exp_annotations:
              summary: The gateway does not answer. See `systemctl status mqe-gateway`.
              runbook: guide/troubleshooting.md#mqegatewaydown
  - interval: 1m
    input_series:
      - {series: 'mqe_store_short_of_room', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: MqeStoreFull, eval_time: 5m}
      - alertname: MqeStoreFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The disk is full, so new messages are refused. Free space or purge messages.
              runbook: guide/troubleshooting.md#mqestorefull
  - interval: 1m
    input_series:
      - {series: 'mqe_store_damaged', values: 0x5 2x5}
    alert_rule_test:
      - {alertname: MqeStoreDamaged, eval_time: 5m}
      - alertname: MqeStoreDamaged
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Compaction found damaged records. Stop the service and run `mqe-gateway store check`.
              runbook: guide/troubleshooting.md#mqestoredamaged
  - interval: 1m
    input_series:
      - {series: 'mqe_store_recoveries_total', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: MqeStoreWriteFailed, eval_time: 5m}
      - alertname: MqeStoreWriteFailed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: A write failed and the store was recovered. Check the disk.
              runbook: guide/troubleshooting.md#mqestorewritefailed
  - interval: 1m
    input_series:
      - {series: 'mqe_source_running{source="hq"}', values: 1x20}
      - {series: 'mqe_source_stalled{source="hq"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: MqeSourceNotMoving, eval_time: 10m}
      - alertname: MqeSourceNotMoving
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, source: hq}
            exp_annotations:
              summary: A source or outbox moves no messages. See `mqe-gateway sources list`.
              runbook: guide/troubleshooting.md#mqesourcenotmoving
  - interval: 1m
    input_series:
      - {series: 'mqe_channel_stalled{channel="TO.HQ"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: MqeChannelStalled, eval_time: 10m}
      - alertname: MqeChannelStalled
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, channel: TO.HQ}
            exp_annotations:
              summary: A channel has messages and does not transfer them. See DISPLAY CHSTATUS.
              runbook: guide/troubleshooting.md#mqechannelstalled
  - interval: 1m
    input_series:
      - {series: 'mqe_problems', values: 1x5 0 1x30}
    alert_rule_test:
      - {alertname: MqeProblems, eval_time: 20m}
      - alertname: MqeProblems
        eval_time: 23m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The gateway reports a problem. `mqe-gateway status` has the remedy.
              runbook: guide/troubleshooting.md#mqeproblems
  - interval: 1m
    input_series:
      - {series: 'mqe_dead_letter_queue_messages', values: 3x20}
      - {series: 'mqe_source_messages_dead_lettered_total{source="hq",kind="remote"}', values: 7x10 9x10}
    alert_rule_test:
      - {alertname: MqeDeadLettersArriving, eval_time: 10m}
      - alertname: MqeDeadLettersArriving
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Messages are being dead-lettered. See `mqe-gateway dead-letters list --causes`.
              runbook: guide/troubleshooting.md#mqedeadlettersarriving
  - interval: 1m
    input_series:
      - {series: 'mqe_park_messages', values: 4x70}
    alert_rule_test:
      - {alertname: MqeMessagesParked, eval_time: 59m}
      - alertname: MqeMessagesParked
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Messages are parked for unknown devices. See `mqe-gateway park list`.
              runbook: guide/troubleshooting.md#mqemessagesparked
  - interval: 1m
    input_series:
      - {series: 'mqe_exit_failures_total{exit="audit"}', values: 0x5 1+1x15}
    alert_rule_test:
      - {alertname: MqeExitFailing, eval_time: 10m}
      - alertname: MqeExitFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, exit: audit}
            exp_annotations:
              summary: An exit fails or times out. See the log.
              runbook: guide/troubleshooting.md#mqeexitfailing
  - interval: 1m
    input_series:
      - {series: 'mqe_sockets', values: 900x10 950x10}
      - {series: 'mqe_sockets_limit', values: 1000x21}
    alert_rule_test:
      - {alertname: MqeSocketsNearLimit, eval_time: 10m}
      - alertname: MqeSocketsNearLimit
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Over 90 % of the sockets are in use. Raise LimitNOFILE.
              runbook: guide/troubleshooting.md#mqesocketsnearlimit
  - interval: 1m
    input_series:
      - {series: 'mqe_certificate_expiring{file="server.pem"}', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: MqeCertificateExpiring, eval_time: 5m}
      - alertname: MqeCertificateExpiring
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, file: server.pem}
            exp_annotations:
              summary: A certificate expires within 30 days. Replace its file.
              runbook: guide/troubleshooting.md#mqecertificateexpiring
  - interval: 1m
    input_series:
      - {series: 'mqe_devices_in_state{state="paused"}', values: 500x20}
      - {series: 'mqe_devices_in_state{state="not-receiving"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: MqeDevicesNotReceiving, eval_time: 9m}
      - alertname: MqeDevicesNotReceiving
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, state: not-receiving}
            exp_annotations:
              summary: Devices connect but receive nothing. See `mqe-gateway devices list --state not-receiving`.
              runbook: guide/troubleshooting.md#mqedevicesnotreceiving
  - interval: 1m
    input_series:
      - {series: 'mqe_rollouts_paused', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: MqeRolloutPaused, eval_time: 5m}
      - alertname: MqeRolloutPaused
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A rollout is paused. See `mqe-gateway status`.
              runbook: guide/troubleshooting.md#mqerolloutpaused
  - interval: 1m
    input_series:
      - {series: 'mqe_clock_jump_seconds', values: 0x5 3600x5}
    alert_rule_test:
      - {alertname: MqeClockJumped, eval_time: 5m}
      - alertname: MqeClockJumped
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The system clock jumped. Correct it within ten minutes, or messages may expire.
              runbook: guide/troubleshooting.md#mqeclockjumped
  - interval: 1m
    input_series:
      - {series: 'mqe_ha_active{instance="a"}', values: 1x20}
      - {series: 'mqe_ha_standbys{instance="a"}', values: 1x5 0x15}
      - {series: 'mqe_ha_active{instance="b"}', values: 0x20}
      - {series: 'mqe_ha_standbys{instance="b"}', values: 0x20}
      - {series: 'mqe_ha_problem{instance="b"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: MqeNoStandby, eval_time: 9m}
      - {alertname: MqeNodeWaiting, eval_time: 5m}
      - alertname: MqeNoStandby
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: No standby would take over. See `mqe-gateway ha status`.
              runbook: guide/troubleshooting.md#mqenostandby
      - alertname: MqeNodeWaiting
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, instance: b}
            exp_annotations:
              summary: A node cannot follow, take over or write, or its last takeover had a problem. See `mqe-gateway ha status`.
              runbook: guide/troubleshooting.md#mqenodewaiting
  - interval: 5m
    input_series:
      - {series: 'mqe_backup_last_success_timestamp_seconds{instance="working"}', values: 0+300x72}
      - {series: 'mqe_backup_last_success_timestamp_seconds{instance="failing"}', values: 0x11 3600x60}
      - {series: 'mqe_backup_last_success_timestamp_seconds{instance="restored"}', values: _x48 0x12 18000x11}
    alert_rule_test:
      - {alertname: MqeBackupOverdue, eval_time: 4h25m}
      - alertname: MqeBackupOverdue
        eval_time: 5h50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: failing}
            exp_annotations:
              summary: No backup has succeeded for hours. See `systemctl status mqe-gateway-backup`.
              runbook: guide/troubleshooting.md#mqebackupoverdue
