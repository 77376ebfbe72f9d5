# Alerts for gateways that Prometheus scrapes as the job "weir": see README.md of edge-node.
groups:
  - name: weir
    rules:
      - alert: WeirGatewayDown
        expr: "up{job=\"weir\"} == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Is it powered and on the network? Its log is in the journal of the unit weir."
      - alert: WeirGatewayNotServing
        expr: "weir_serving == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} serves no clients"
          description: "It is starting, or its site has no majority: weir cluster status."
      - alert: WeirCardReadOnly
        expr: "weir_fenced == 1"
        labels:
          severity: critical
        annotations:
          summary: "The card of {{ $labels.instance }} takes no more writes"
          description: "Copy the data folder and replace the card."
      - alert: WeirCardFails
        expr: "increase(weir_flash_write_failures_total[1h]) > 0 or weir_flash_damaged_ranges > 0"
        labels:
          severity: critical
        annotations:
          summary: "The card of {{ $labels.instance }} fails"
          description: "weir log check names what is damaged. Replace the card soon."
      - alert: WeirCardWearsOut
        expr: "weir_flash_forecast_years < 1"
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "The card of {{ $labels.instance }} lasts less than a year"
          description: "Set flash.card_tbw, or plan a new card."
      - alert: WeirDiskFull
        expr: "weir_flash_disk_full == 1"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Other files have filled the disk of {{ $labels.instance }}"
          description: "Producers are refused until there is room."
      - alert: WeirLogFull
        expr: "weir_flash_free_ratio < weir_flash_refuse_ratio"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} is full"
          description: "Producers are refused. Lower retention.ms, or delete a topic."
      - alert: WeirLogShort
        expr: "weir_flash_free_ratio < weir_flash_expire_ratio or increase(weir_flash_expired_early_records_total[1d]) > 0"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Records on {{ $labels.instance }} expire before their retention"
          description: "Lower retention.ms, or give it a larger log."
      - alert: WeirLogFillsUp
        expr: "weir_flash_full_in_seconds < 86400"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The log of {{ $labels.instance }} is full within a day"
          description: "Then records expire early. Lower retention.ms, or give it a larger log."
      - alert: WeirClockNotTrusted
        expr: "weir_clock_trusted == 0"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no time server"
          description: "New records may get a wrong time."
      - alert: WeirControllerUnreachable
        expr: "weir_controller_reachable == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach the controller"
          description: "It has given up its leaderships. Look at the network between the gateways."
      - alert: WeirPartitionsWithoutLeader
        expr: "weir_partitions_without_leader > 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} have no leader"
          description: "Bring back the gateways that hold them: weir cluster status."
      - alert: WeirPartitionsOutOfSync
        expr: "weir_partitions_out_of_sync > 0"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} are not on all their gateways"
          description: "Another failure may make them unavailable: weir cluster status."
      - alert: WeirMirrorStands
        expr: "weir_mirror_streaming == 0 and weir_mirror_lag > 0"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The mirror {{ $labels.mirror }} of {{ $labels.instance }} sends nothing"
          description: "weir mirror status says why."
      - alert: WeirMirrorBehind
        expr: "weir_mirror_oldest_waiting_seconds > 86400"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The mirror {{ $labels.mirror }} of {{ $labels.instance }} is a day behind"
          description: "Retention may take records before they are sent."
      - alert: WeirMirrorGaps
        expr: "increase(weir_mirror_gaps_total[1h]) > 0"
        labels:
          severity: critical
        annotations:
          summary: "Records of {{ $labels.instance }} will never reach the centre"
          description: "Gap markers name them. Give the topics a longer retention.ms."
      - alert: WeirSubscribersOvertaken
        expr: "increase(weir_mqtt_overtaken_total[1h]) > 0"
        labels:
          severity: warning
        annotations:
          summary: "Retention deletes records on {{ $labels.instance }} before MQTT subscribers get them"
          description: "weir_mqtt_subscriber_lag names those furthest behind."
      - alert: WeirMqttSourceAway
        expr: "weir_mqtt_source_connected == 0"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The MQTT source {{ $labels.source }} of {{ $labels.instance }} is not connected"
          description: "weir status says why."
      - alert: WeirMqttSourceLosesMessages
        expr: "increase(weir_mqtt_source_dropped_total[1h]) > 0 or increase(weir_mqtt_source_sessions_lost_total[1h]) > 0"
        labels:
          severity: warning
        annotations:
          summary: "The MQTT source {{ $labels.source }} of {{ $labels.instance }} has lost messages"
          description: "The other broker rejected messages or lost its session. The gateway's log has the reason."
