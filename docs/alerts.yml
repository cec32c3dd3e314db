# Prometheus alerting rules for ceilometer-ha. List this file under `rule_files`.
# The rules assume a scrape interval of 15 to 60 s. The first five cover the whole
# fleet and need only one scraped collector. Each `runbook` is a path in the repository
# and in /usr/share/doc/ceilometer-ha-common.
groups:
  - name: ceilometer-ha
    rules:
      - alert: CeilometerHaStorageLost
        expr: 'max by (cluster, host) (ceilometer_ha_host_lost_seconds) > 30 unless on (host) ceilometer_ha_decider_host_incident{mode!="observe"}'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.host }} lost its storage'
          description: 'The host cannot reach its storage. Run `compute-ha status` to see the state of each gateway and which other hosts are affected.'
          runbook: 'docs/guide/alerts.md#storage-lost'
      - alert: CeilometerHaHostSilent
        expr: 'max by (cluster, host) (ceilometer_ha_host_silent_seconds) > 60 unless on (host) ceilometer_ha_decider_host_incident{mode!="observe"}'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.host }} stopped reporting'
          description: 'The host, its agent or its network is down. `compute-ha status` shows whether it answers external probes. Remove a decommissioned host with `compute-ha forget HOST`.'
          runbook: 'docs/guide/alerts.md#host-silent'
      - alert: CeilometerHaStorageUnknown
        expr: 'max by (cluster) (ceilometer_ha_fleet_hosts{state="unknown"}) > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The storage state of {{ $value }} hosts is unknown'
          description: 'Probes are failing locally, or a collector is not receiving. `compute-ha status` shows the reason.'
          runbook: 'docs/guide/alerts.md#state-unknown'
      - alert: CeilometerHaNoHostKnown
        expr: 'sum(ceilometer_ha_fleet_hosts{state="unknown"}) > 0 and sum(ceilometer_ha_fleet_hosts{state=~"reachable|lost"}) == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The state of every host is unknown'
          description: 'All nodes are down, or no collector receives or accepts their readings. Run `compute-ha status`.'
          runbook: 'docs/guide/alerts.md#no-readings'
      - alert: CeilometerHaFleetUnseen
        expr: 'ceilometer_ha_fleet_age_seconds > 120'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot read the fleet state'
          description: 'The database is unavailable. Host alerts from this collector cannot fire until it recovers.'
          runbook: 'docs/guide/alerts.md#database-unavailable'
      - alert: CeilometerHaGatewayLost
        expr: 'ceilometer_ha_gateway_status > 0 unless on (host) ceilometer_ha_host_maintenance'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} lost gateway {{ $labels.gateway }}'
          description: 'The node cannot reach this storage gateway. The value is a status code listed in docs/guide/troubleshooting.md.'
          runbook: 'docs/guide/alerts.md#gateway-lost'
      - alert: CeilometerHaNotReady
        expr: 'ceilometer_ha_ready == 0 unless on (host) ceilometer_ha_host_maintenance'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is not ready'
          description: 'The daemon is not working as configured. Check its `/readyz` endpoint and docs/guide/troubleshooting.md.'
          runbook: 'docs/guide/alerts.md#not-ready'
      - alert: CeilometerHaRoundsStopped
        expr: 'ceilometer_ha_round_age_seconds > 300 unless on (host) ceilometer_ha_host_maintenance'
        labels:
          severity: warning
        annotations:
          summary: 'Pollster {{ $labels.pollster }} on {{ $labels.instance }} has not completed a poll for {{ $value }} s'
          description: 'The pollster is stuck. Raise this threshold if a source has an interval above 100 s.'
          runbook: 'docs/guide/alerts.md#polls-failing'
      - alert: CeilometerHaNoReading
        expr: 'increase(ceilometer_ha_rounds_failed_total[10m]) > 0.5 * increase(ceilometer_ha_rounds_total[10m]) unless on (host) ceilometer_ha_host_maintenance'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Pollster {{ $labels.pollster }} on {{ $labels.instance }} fails in most polls'
          description: 'Look up the reason label of `pollster_failed_total` in docs/guide/troubleshooting.md.'
          runbook: 'docs/guide/alerts.md#polls-failing'
      - alert: CeilometerHaRoundsMissed
        expr: 'increase(ceilometer_ha_rounds_missed_total[10m]) > 5 unless on (host) ceilometer_ha_host_maintenance'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is missing polls'
          description: 'The agent was paused or starved of CPU, or a plug-in takes longer than its interval.'
          runbook: 'docs/guide/alerts.md#polls-failing'
      - alert: CeilometerHaReadingsNotSent
        expr: '(increase(ceilometer_ha_readings_published_total{result="failed"}[5m]) > 0 or increase(ceilometer_ha_publisher_dropped_readings_total[5m]) > 0) unless on (host) ceilometer_ha_host_maintenance'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} fails to publish readings to {{ $labels.publisher }}'
          description: 'The network to the collector is down, or the publisher is stuck. Other publishers may still deliver the readings.'
          runbook: 'docs/guide/alerts.md#publisher-failing'
      - alert: CeilometerHaForged
        expr: 'increase(ceilometer_ha_messages_total{verdict=~"bad_signature|no_signature|bad_proof|no_proof|shared_proof|not_a_host|epoch_ahead|unknown_key|expired_key|wrong_host|other_path"}[5m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} rejects messages: {{ $labels.verdict }}'
          description: 'A sender has the wrong secret, key, clock or publisher URL, or messages are being forged. The collector log names the sender, and docs/reference/wire.md lists the reasons.'
          runbook: 'docs/guide/alerts.md#messages-rejected'
      - alert: CeilometerHaDatagramsDropped
        expr: 'increase(ceilometer_ha_datagrams_dropped_total[5m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is dropping datagrams'
          description: 'Check the collector log for a flooding sender or overload. Raise net.core.rmem_max if `receive_buffer_bytes` is below 52428800.'
          runbook: 'docs/guide/alerts.md#collector-overloaded'
      - alert: CeilometerHaMessagesDropped
        expr: 'increase(ceilometer_ha_messages_dropped_total{reason="queue_full"}[5m]) > 0'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is dropping accepted messages'
          description: 'The database cannot keep up. Check `store_duration_seconds`, `batch_size` and the disk.'
          runbook: 'docs/guide/alerts.md#collector-overloaded'
      - alert: CeilometerHaNotStoring
        expr: 'increase(ceilometer_ha_store_errors_total[5m]) > 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot write to the database'
          description: 'Batches are failing and being retried. The collector log shows the database error.'
          runbook: 'docs/guide/alerts.md#database-unavailable'
      - alert: CeilometerHaNobodyHeard
        expr: 'ceilometer_ha_observers == 0 and ceilometer_ha_commit_age_seconds > 60'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} receives no readings'
          description: 'No agent is reaching this collector. Check its network, address and port.'
          runbook: 'docs/guide/alerts.md#no-readings'
      - alert: CeilometerHaSampleIdsRunOut
        expr: 'ceilometer_ha_sample_id_headroom_ratio < 0.2'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The database of {{ $labels.instance }} is running out of sample IDs'
          description: 'The fraction still free is {{ $value }}. Run `ceilometer-collector-ha dbsync --widen`.'
          runbook: 'docs/guide/alerts.md#sample-ids-running-out'
      - alert: CeilometerHaClockAhead
        expr: 'ceilometer_ha_observer_clock_ahead_seconds > 5'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A host clock is {{ $value }} s ahead of collector {{ $labels.instance }}'
          description: 'Check NTP on the nodes and the collector. Timestamps in history are wrong until this is fixed.'
          runbook: 'docs/guide/alerts.md#clock-ahead'
      - alert: CeilometerHaIdentityConflict
        expr: 'ceilometer_ha_identity_conflicts > 0'
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} sees {{ $value }} host names used by two agents'
          description: 'The state of these hosts is unknown. Find them with `compute-ha status`, stop or rename one agent, and restart the other.'
          runbook: 'docs/guide/alerts.md#duplicate-host-name'
      - alert: CeilometerHaReadingsRefused
        expr: 'increase(ceilometer_ha_readings_refused_total[10m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot store readings: {{ $labels.reason }}'
          description: 'A sender produces readings that cannot be stored. Inspect them with `compute-ha quarantine list`.'
          runbook: 'docs/guide/alerts.md#messages-rejected'
      - alert: CeilometerHaBrokerAway
        expr: 'ceilometer_ha_publisher_connected == 0 unless on (host) ceilometer_ha_host_maintenance'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Publisher {{ $labels.publisher }} on {{ $labels.instance }} is disconnected from RabbitMQ'
          description: 'Readings are queued or dropped, depending on the publisher policy. The agent log shows the connection error.'
          runbook: 'docs/guide/alerts.md#rabbitmq-unavailable'
      - alert: CeilometerHaTopicNotConsumed
        expr: 'ceilometer_ha_broker_connected == 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is not consuming topic {{ $labels.topic }}'
          description: 'Messages are waiting in RabbitMQ; UDP is unaffected. Check `/readyz` and the collector log.'
          runbook: 'docs/guide/alerts.md#rabbitmq-unavailable'
      - alert: CeilometerHaSpoolLost
        expr: 'increase(ceilometer_ha_publisher_spool_lost_readings_total[10m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: 'The spool of {{ $labels.publisher }} on {{ $labels.instance }} lost readings: {{ $labels.reason }}'
          description: 'A broker outage exceeded the size or age limit of the spool, or the disk is failing. Only history is affected.'
          runbook: 'docs/guide/alerts.md#rabbitmq-unavailable'
      - alert: CeilometerHaDeliveriesQuarantined
        expr: 'increase(ceilometer_ha_deliveries_quarantined_total[10m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is quarantining RabbitMQ messages: {{ $labels.reason }}'
          description: 'A sender is misconfigured, or messages are being forged. Inspect the queue TOPIC.quarantine.'
          runbook: 'docs/guide/alerts.md#messages-rejected'
      - alert: CeilometerHaConfigurationRefused
        expr: 'ceilometer_ha_config_last_reload_successful == 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} failed to reload its configuration'
          description: 'The previous configuration is still in force. `/readyz` and the log show the file and line of the error.'
          runbook: 'docs/guide/alerts.md#configuration-not-applied'
      - alert: CeilometerHaRestartPending
        expr: 'ceilometer_ha_config_restart_pending > 0'
        for: 1h
        labels:
          severity: info
        annotations:
          summary: '{{ $labels.instance }} needs a restart'
          description: 'Some changed options take effect only after a restart. The log names them.'
          runbook: 'docs/guide/alerts.md#configuration-not-applied'
      # Delete this rule if you only monitor, and run no decider.
      - alert: CeilometerHaDeciderAbsent
        expr: 'absent(ceilometer_ha_decider_leader)'
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'No decider runs'
          description: 'Failed hosts are not fenced or evacuated, and no mail or webhook is sent. Start `compute-ha-decider`, or check that Prometheus scrapes it.'
          runbook: 'docs/guide/alerts.md#no-decider'
      - alert: CeilometerHaDeciderNoLeader
        expr: 'max(ceilometer_ha_decider_leader) == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No decider holds the lease'
          description: 'Failed hosts are not fenced or evacuated. Check `/readyz` and the log of each decider; the database may be unavailable.'
          runbook: 'docs/guide/alerts.md#no-leader'
      - alert: CeilometerHaDeciderStandbyLost
        expr: 'count(ceilometer_ha_decider_leader) < max_over_time(count(ceilometer_ha_decider_leader)[1d:1m])'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A decider has stopped'
          description: 'Fewer deciders run than within the last day, so the loss of another may leave none. Start `compute-ha-decider` again.'
          runbook: 'docs/guide/alerts.md#lost-standby'
      - alert: CeilometerHaDeciderEvidenceStale
        expr: 'ceilometer_ha_decider_evidence_lag_seconds > 10'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot read current evidence'
          description: 'This decider cannot fence. The database is slow or unavailable; check `/readyz`.'
          runbook: 'docs/guide/alerts.md#database-unavailable'
      - alert: CeilometerHaDeciderStopped
        expr: 'ceilometer_ha_decider_stopped == 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The stop file is set on {{ $labels.instance }}'
          description: 'While this decider is the leader, nothing is fenced or evacuated. Remove the file named by `[decider] stop_file`.'
          runbook: 'docs/guide/alerts.md#stop-file'
      - alert: CeilometerHaDeciderIncident
        expr: 'max by (host) (ceilometer_ha_decider_host_incident) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.host }} has incident {{ $value }}'
          description: 'The host is not back in service. Outside observe mode, this replaces its other alerts. `compute-ha status` shows the incident and its symptoms.'
          runbook: 'docs/guide/alerts.md#open-incident'
      - alert: CeilometerHaDeciderNeedsOperator
        expr: 'max by (code) (ceilometer_ha_decider_needs) > 0'
        labels:
          severity: critical
        annotations:
          summary: 'An incident needs an operator: {{ $labels.code }}'
          description: 'Unless it is a drain, instances may be down until you act. `compute-ha incidents` shows what to do.'
          runbook: 'docs/guide/alerts.md#open-incident'
      # A fence can end a duplicate between two scrapes, and the damage outlasts it.
      - alert: CeilometerHaDeciderDuplicateGuest
        expr: 'max(ceilometer_ha_decider_duplicate_instances) > 0 or sum(increase(ceilometer_ha_decider_events_total{kind="duplicate"}[15m])) > 0'
        labels:
          severity: critical
        annotations:
          summary: 'A guest runs or has just run on two hosts'
          description: 'Its disks may be corrupt. The decider log names the instance and the hosts.'
          runbook: 'docs/guide/alerts.md#guest-runs-twice'
      - alert: CeilometerHaDeciderSharedStorageOutage
        expr: 'max(ceilometer_ha_decider_hosts{verdict="shared_storage_outage"}) > 0'
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Hosts that lost storage without a witness: {{ $value }}'
          description: 'The storage itself may be down, so these hosts are not fenced. Run `compute-ha explain HOST`.'
          runbook: 'docs/guide/alerts.md#storage-lost'
      - alert: CeilometerHaDeciderHostUnprotected
        expr: 'max by (verdict) (ceilometer_ha_decider_hosts{verdict=~"agent_down|unknown"}) > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Hosts with the verdict {{ $labels.verdict }}: {{ $value }}'
          description: 'The decider lacks the evidence to protect these hosts. Run `compute-ha status` and `compute-ha explain HOST`.'
          runbook: 'docs/guide/alerts.md#state-unknown'
      - alert: CeilometerHaDeciderFenceDeviceBroken
        expr: 'max(ceilometer_ha_decider_device_problems) > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Fence levels that failed their check: {{ $value }}'
          description: 'Fencing these hosts may fail. The decider log and `compute-ha explain HOST` show the error.'
          runbook: 'docs/guide/alerts.md#fence-device-failing'
      - alert: CeilometerHaDeciderNotificationsFailing
        expr: 'ceilometer_ha_decider_notifications_failing > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot deliver notifications by {{ $labels.channel }}'
          description: 'They are queued and retried. The decider log shows the error; check with `compute-ha test-notification`.'
          runbook: 'docs/guide/alerts.md#notifications-failing'
      - alert: CeilometerHaDeciderNotificationDropped
        expr: 'increase(ceilometer_ha_decider_notifications_total{result="dropped"}[1h]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} dropped a {{ $labels.channel }} notification'
          description: 'An incident may have gone unnoticed. Run `compute-ha incidents`; the decider log shows the error.'
          runbook: 'docs/guide/alerts.md#notifications-failing'
      - alert: CeilometerHaDeciderOpenStackUnavailable
        expr: 'sum by (instance) (increase(ceilometer_ha_decider_actions_total{action="list_services",result=~"not_sent|refused|unknown"}[2m])) > 5 or max by (instance) (ceilometer_ha_decider_blocked{code="openstack_unavailable"}) > 0'
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot reach Keystone or Nova'
          description: 'No host is fenced until both respond. The decider log shows the error.'
          runbook: 'docs/guide/alerts.md#failover-blocked'
      - alert: CeilometerHaDeciderBlocked
        expr: 'max by (code) (ceilometer_ha_decider_blocked{code!~"stop_file|openstack_unavailable"}) > 0'
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Failover is blocked: {{ $labels.code }}'
          description: 'Instances would stay down if their host failed now. `compute-ha doctor` shows the cause.'
          runbook: 'docs/guide/alerts.md#failover-blocked'
      - alert: CeilometerHaDeciderCoverageGap
        expr: 'max by (reason) (sum by (instance, reason) (ceilometer_ha_decider_coverage_gaps{mode!="observe",reason!~"opted_out|approve_mode|excused|open_incident"})) > 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Instances with the coverage gap {{ $labels.reason }}: {{ $value }}'
          description: 'They would not be recovered automatically if their host failed. Run `compute-ha coverage`.'
          runbook: 'docs/guide/alerts.md#coverage-gap'
      - alert: CeilometerHaDeciderCoverageFailing
        expr: 'max(ceilometer_ha_decider_coverage_failing) > 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'The coverage report is out of date'
          description: 'New gaps go unnoticed. `compute-ha coverage` shows the error.'
          runbook: 'docs/guide/alerts.md#coverage-gap'
