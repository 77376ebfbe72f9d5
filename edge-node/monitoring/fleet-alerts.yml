# Alert rules for `weir fleet serve`, which Prometheus scrapes as the job "weir-fleet". See edge-node/docs/fleet.md.
groups:
  - name: weir-fleet
    rules:
      - alert: WeirFleetServerDown
        expr: "up{job=\"weir-fleet\"} == 0 or absent(up{job=\"weir-fleet\"})"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "weir fleet serve is not being scraped"
          description: "No site is monitored until it is."
      - alert: WeirFleetCentreLost
        expr: "weir_fleet_centre_up == 0"
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "weir fleet serve cannot read the central cluster"
          description: "No site is monitored until it can. Its page and its log give the reason."
      - alert: WeirFleetTopicProblem
        expr: "weir_fleet_problems > 0"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The fleet's status topic is missing, empty or misconfigured"
          description: "Run weir fleet for the reason."
      # After an outage of the centre, the sites get ten minutes to reconnect.
      - alert: WeirSiteSilent
        expr: "weir_fleet_site_silent == 1 unless on (job, instance) min_over_time(weir_fleet_centre_up[10m]) == 0"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.site }} has stopped reporting"
          description: "Check its power and its link. weir fleet show {{ $labels.site }} has its last report."
      - alert: WeirSiteMissing
        expr: "weir_fleet_site_problem{kind=\"missing\"} == 1"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }} is expected but has never reported"
          description: "Check its fleet.name, login and ACLs, or run weir fleet forget {{ $labels.site }}."
      - alert: WeirSiteConflict
        expr: "weir_fleet_site_problem{kind=\"conflict\"} == 1"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Several cards report as {{ $labels.site }}"
          description: "Give each card its own fleet.name."
      - alert: WeirSiteUnreadable
        expr: "weir_fleet_site_problem{kind=~\"invalid|newer\"} == 1"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The report of {{ $labels.site }} cannot be used"
          description: "It is malformed, forged or from a newer release. Run weir fleet show {{ $labels.site }}."
      - alert: WeirSiteFailing
        expr: "weir_fleet_site_problem{kind=\"failing\"} == 1"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.site }} is rejecting clients or losing records"
          description: "Run weir fleet show {{ $labels.site }}."
      - alert: WeirSiteBudgetSpent
        expr: "weir_fleet_site_problem{kind=\"budget\"} == 1"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }} has spent its data budget"
          description: "It sends neither records nor reports until the next billing month."
      - alert: WeirSiteBehind
        expr: "weir_fleet_site_problem{kind=\"behind\"} == 1"
        for: 45m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }} is behind with sending its records"
          description: "Run weir fleet show {{ $labels.site }}."
      - alert: WeirSiteLosingData
        expr: "weir_fleet_site_loss_in_seconds and on (job, instance, site) weir_fleet_site_problem{kind=\"losing\"} == 1"
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.site }} will delete unsent records in {{ $value | humanizeDuration }}"
          description: "Restore its link before then."
      - alert: WeirSiteCardWearsOut
        expr: "weir_fleet_site_problem{kind=\"wear\"} == 1"
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "The card of {{ $labels.site }} will last less than a year"
          description: "Set flash.card_tbw or plan to replace the card."
      - alert: WeirSiteClockWrong
        expr: "weir_fleet_site_problem{kind=\"clock\"} == 1"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.site }} is wrong"
          description: "Its records get wrong timestamps. Set up NTP or a battery-backed clock."
      - alert: WeirSiteOutdated
        expr: "weir_fleet_site_problem{kind=\"version\"} == 1"
        for: 7d
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.site }} runs an older release than most sites"
          description: "Upgrade it."
      - alert: WeirSiteSensorsSilent
        expr: "weir_fleet_site_sensors_silent > 0"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} sensors at {{ $labels.site }} are silent"
          description: "Run weir fleet show {{ $labels.site }}."
      - alert: WeirSiteAlarmRaised
        expr: "weir_fleet_site_alarm_since_timestamp_seconds"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }} has raised the alarm {{ $labels.query }} {{ $labels.sensor }}"
          description: "It has been raised since {{ $value | humanizeTimestamp }}. Run weir fleet show {{ $labels.site }}."
      - alert: WeirSiteCertificateExpires
        expr: "weir_fleet_site_problem{kind=\"certificate\"} == 1"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.site }} has expired or will within three weeks"
          description: "Renew it while the site can still connect. Run weir fleet show {{ $labels.site }}."
      - alert: WeirSiteWarning
        expr: "weir_fleet_site_problem{kind=\"warning\"} == 1"
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }} needs attention"
          description: "Run weir fleet show {{ $labels.site }}."
