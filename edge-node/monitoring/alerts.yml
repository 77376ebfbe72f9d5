# Alert rules for gateways that Prometheus scrapes as the job "weir". See edge-node/docs/monitoring.md.
# An alert for a past loss ends early once the loss is acknowledged and the gateway is healthy.
groups:
  - name: weir
    rules:
      - alert: WeirGatewayDown
        expr: "up{job=\"weir\"} == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "Check its power and network, then run journalctl -u weir on it."
      - alert: WeirGatewayNotServing
        expr: "weir_serving == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not taking readings"
          description: "It is starting, its card is full or read-only, or its site has no majority. Run weir status."
      # Covers the problems of weir status, with their severity. Those left out have alerts of their own, with other delays.
      - alert: WeirNeedsAttention
        expr: "weir_problem{severity!=\"notice\",label!~\"NOT SERVING|SAFE MODE|READ-ONLY|DISK FULL|DAMAGED|WRITE ERRORS|NO CONTROLLER|CERTIFICATE|MIRROR STOPPED|QUERY FAILED|QUERY DENIED|MIRROR DOWN|SOURCE DOWN|SINK DOWN|QUERY WAITING|NOT REPORTING|CLOCK|CARD WEAR|UNDER-REPLICATED|FILLING UP|DATA BUDGET\"} > 0"
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.label }} {{ $labels.name }}"
          description: "weir status explains it. A past loss is reported until you run weir acknowledge."
      - alert: WeirSafeMode
        expr: "weir_safe_mode == 1"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} keeps crashing, and has paused its queries, sinks and schema registry"
          description: "Look for the cause in its journal, then reload it."
      - alert: WeirCardReadOnly
        expr: "weir_fenced == 1 unless weir_flash_disk_full == 1"
        labels:
          severity: critical
        annotations:
          summary: "The card of {{ $labels.instance }} no longer accepts writes"
          description: "Copy the data directory and replace the card."
      # The second half is for releases that have no weir_problem.
      - alert: WeirCardFails
        expr: "weir_problem{label=~\"DAMAGED|WRITE ERRORS\"} > 0 or ((increase(weir_flash_write_failures_total[1h]) > 0 or weir_flash_damaged_ranges > 0) unless on (job, instance) weir_healthy)"
        labels:
          severity: critical
        annotations:
          summary: "The card of {{ $labels.instance }} is failing"
          description: "weir log check lists the damaged records. Replace the card soon. weir acknowledge ends this alert."
      - alert: WeirCardWearsOut
        expr: "weir_flash_forecast_years < 1"
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "The card of {{ $labels.instance }} will last less than a year"
          description: "Set flash.card_tbw or plan to replace the card."
      - alert: WeirDiskFull
        expr: "weir_flash_disk_full == 1"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full of other files"
          description: "Producers are refused until you free up space."
      - alert: WeirLogFull
        expr: "weir_flash_free_ratio < weir_flash_refuse_ratio"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} is full"
          description: "Producers are refused. Lower retention.ms or delete a topic."
      - alert: WeirLogShort
        expr: "(weir_flash_free_ratio < weir_flash_expire_ratio or increase(weir_flash_expired_early_records_total[1d]) > 0) unless on (job, instance) weir_healthy == 1"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Records on {{ $labels.instance }} are expiring before their retention time"
          description: "Lower retention.ms or increase flash.bytes."
      - alert: WeirLogFillsUp
        expr: "weir_flash_full_in_seconds < 86400"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The log of {{ $labels.instance }} will be full within a day"
          description: "Records will then expire early. Lower retention.ms or increase flash.bytes."
      - alert: WeirClockNotTrusted
        expr: "weir_clock_trusted == 0"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no time server"
          description: "New records may get wrong timestamps. Set up NTP or a battery-backed clock."
      - alert: WeirControllerUnreachable
        expr: "weir_controller_reachable == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach the controller"
          description: "It no longer leads any partitions. Check the other gateways and the network between them."
      - alert: WeirPartitionsWithoutLeader
        expr: "weir_partitions_without_leader > 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} have no leader"
          description: "Restore the gateways that hold them; weir cluster status shows which are offline."
      - alert: WeirPartitionsOutOfSync
        expr: "weir_partitions_out_of_sync > 0"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} are under-replicated"
          description: "Another failure may make them unavailable. Run weir cluster status."
      - alert: WeirMirrorStands
        expr: "weir_mirror_streaming == 0 and on (job, instance, mirror) (weir_mirror_lag > 0 or label_replace(weir_problem{label=\"MIRROR DOWN\"}, \"mirror\", \"$1\", \"name\", \"(.*)\")) unless weir_mirror_over_budget == 1"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} is not sending"
          description: "weir mirror status shows the reason."
      - alert: WeirMirrorBehind
        expr: "weir_mirror_oldest_waiting_seconds > 86400"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} is more than a day behind"
          description: "Retention may delete records before they are sent."
      - alert: WeirMirrorLossAhead
        expr: "weir_mirror_loss_in_seconds < 259200 and weir_mirror_lag > 0 and (weir_mirror_streaming == 0 or weir_mirror_oldest_waiting_seconds > 900)"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} will lose unsent records within 3 days"
          description: "Get the mirror sending, or increase flash.bytes."
      - alert: WeirMirrorLossImminent
        expr: "weir_mirror_loss_in_seconds < 21600 and weir_mirror_lag > 0 and (weir_mirror_streaming == 0 or weir_mirror_oldest_waiting_seconds > 900)"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} will lose unsent records within 6 hours"
          description: "Get the mirror sending, or increase flash.bytes."
      - alert: WeirMirrorOverBudget
        expr: "weir_mirror_over_budget == 1"
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} is stopped by its monthly data budget"
          description: "It resumes next month, or when you raise bytes_per_month and reload."
      - alert: WeirMirrorBudgetForecast
        expr: "weir_mirror_month_forecast_bytes > weir_mirror_month_budget_bytes and weir_mirror_month_bytes >= 0.1 * weir_mirror_month_budget_bytes and weir_mirror_over_budget == 0"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} is on course to exceed its monthly data budget"
          description: "Use a metered link, mirror fewer topics, or raise bytes_per_month."
      - alert: WeirUplinkBudgetForecast
        expr: "weir_uplink_month_forecast_bytes > weir_uplink_month_budget_bytes and weir_uplink_month_bytes >= 0.1 * weir_uplink_month_budget_bytes"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The mirrors on {{ $labels.instance }} are on course to exceed their monthly data budget"
          description: "Use a metered link, mirror fewer topics, or raise bytes_per_month."
      - alert: WeirMirrorGaps
        expr: "increase(weir_mirror_gaps_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: critical
        annotations:
          summary: "Some records from {{ $labels.instance }} will never reach the central cluster"
          description: "Gap markers list the offsets. Raise retention.ms or flash.bytes."
      - alert: WeirSubscribersOvertaken
        expr: "increase(weir_mqtt_overtaken_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: warning
        annotations:
          summary: "MQTT sessions on {{ $labels.instance }} are losing queued messages"
          description: "weir_mqtt_session_overtaken_total names the sessions. Raise mqtt.session_queue_bytes or mqtt.session_queue_seconds, or enlarge the log."
      - alert: WeirMqttDeadLetters
        expr: "increase(weir_mqtt_dead_letters_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: warning
        annotations:
          summary: "MQTT messages on {{ $labels.instance }} do not fit the subject {{ $labels.subject }}"
          description: "They are in the rule's dead-letter topic, with the reason in the header mqtt.dead_letter_reason."
      - alert: WeirMqttSourceAway
        expr: "weir_mqtt_source_connected == 0"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "MQTT source {{ $labels.source }} on {{ $labels.instance }} is not connected"
          description: "weir status shows the reason."
      - alert: WeirMqttSourceLosesMessages
        expr: "(increase(weir_mqtt_source_dropped_total[1h]) > 0 or increase(weir_mqtt_source_sessions_lost_total[1h]) > 0) unless on (job, instance) weir_healthy == 1"
        labels:
          severity: warning
        annotations:
          summary: "MQTT source {{ $labels.source }} on {{ $labels.instance }} has lost messages"
          description: "The other broker rejected messages or lost its session. The gateway's journal has the reason."
      - alert: WeirQueryStopped
        expr: "weir_query_state{state=~\"failed|denied\"} == 1"
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Query {{ $labels.query }} on {{ $labels.instance }} has stopped ({{ $labels.state }})"
          description: "weir status shows the reason. Retention may delete its input in the meantime."
      - alert: WeirQueryWaiting
        expr: "weir_query_state{state=\"waiting\"} == 1"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Query {{ $labels.query }} on {{ $labels.instance }} is waiting for a topic or a leader"
          description: "weir status shows the reason."
      - alert: WeirQueryStateAlmostFull
        expr: "weir_query_state_bytes / (weir_query_state_limit_bytes > 0) > 0.9"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Query {{ $labels.query }} on {{ $labels.instance }} is close to its memory limit"
          description: "It stops at the limit. Raise queries.state_bytes, or use shorter windows."
      - alert: WeirQueryMissesRecords
        expr: "increase(weir_query_missed_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: warning
        annotations:
          summary: "Query {{ $labels.query }} on {{ $labels.instance }} has missed records"
          description: "They were deleted before it read them. Raise retention.ms or flash.bytes."
      - alert: WeirQueryUnreadableRecords
        expr: "increase(weir_query_unreadable_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: warning
        annotations:
          summary: "Query {{ $labels.query }} on {{ $labels.instance }} cannot read some records"
          description: "They are in the topic {{ $labels.query }}.rejected or that of LATE INTO, with the reason in the header weir.query.reason."
      # Every gateway of a site lists its alarms. This fires for the one that runs the query, and for one that serves alone.
      - alert: WeirAlarmRaised
        expr: "weir_alarm_since_timestamp_seconds and on (job, instance) (weir_query_state == 1 or weir_mqtt_cut == 1)"
        labels:
          severity: warning
        annotations:
          summary: "Query {{ $labels.query }} on {{ $labels.instance }} has raised an alarm for {{ $labels.sensor }}"
          description: "It has been raised since {{ $value | humanizeTimestamp }}. weir status shows the value."
      - alert: WeirSinkFailing
        expr: "weir_sink_retrying == 1"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Sink {{ $labels.sink }} on {{ $labels.instance }} cannot deliver"
          description: "weir status shows the reason. Records wait for as long as their retention allows."
      - alert: WeirSinkRejectsRecords
        expr: "increase(weir_sink_rejected_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: warning
        annotations:
          summary: "Sink {{ $labels.sink }} on {{ $labels.instance }} has set records aside"
          description: "They are in the topic {{ $labels.sink }}.rejected, with the reason in their headers."
      - alert: WeirSinkMissesRecords
        expr: "increase(weir_sink_missed_total[1h]) > 0 unless on (job, instance) weir_healthy == 1"
        labels:
          severity: critical
        annotations:
          summary: "Sink {{ $labels.sink }} on {{ $labels.instance }} has missed records"
          description: "They were deleted before it delivered them. Raise retention.ms or flash.bytes."
      - alert: WeirNotReporting
        expr: "weir_report_failing == 1"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot report to the centre"
          description: "weir fleet shows no current status for its site. weir status shows the reason."
      - alert: WeirCertificateExpires
        expr: "weir_certificate_expires_in_seconds < 1814400"
        labels:
          severity: warning
        annotations:
          summary: "The certificate in {{ $labels.certificate }} on {{ $labels.instance }} expires within 21 days"
          description: "Replace the file; no restart is needed."
