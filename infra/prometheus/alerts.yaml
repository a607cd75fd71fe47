# Alerts for servers of Leat. Scrape the servers of each store in one job, whose name begins with `leat`.
# To make each runbook_url clickable, replace its path with the address of that page.
groups:
  - name: leat
    rules:
      # The second line finds a job whose servers have all left the service discovery.
      # So after you rename or retire a job, silence this alert for a day.
      - alert: LeatDown
        expr: |
          up{job=~"leat.*"} == 0
          or (group by (job) (max_over_time(leat_sweeps_total[1d])) unless on (job) up == 1 unless on (job) up{job=~"leat.*"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape {{ or $labels.instance $labels.job }}
          runbook_url: docs/operate/monitor.md#leatdown

      # A restart can be too fast for LeatDown. The second part is for servers that get a new address at each start.
      # It compares those that came and went with the job's largest size, so that scaling in is not taken for crashes.
      # That misses a single crashing server in a large job, so let your orchestrator report it.
      - alert: LeatRestarts
        expr: |
          changes(leat_start_timestamp_seconds[1h]) > 2
          or count by (job) (last_over_time(leat_start_timestamp_seconds[1h]) > time() - 3600 unless leat_start_timestamp_seconds)
            >= 3 * max_over_time(count by (job) (leat_start_timestamp_seconds)[1h:])
        labels: { severity: warning }
        annotations:
          summary: "{{ or $labels.instance $labels.job }} keeps restarting"
          runbook_url: docs/operate/monitor.md#leatrestarts

      - alert: LeatConnectionsFull
        expr: sum by (job, instance) (increase(leat_connections_full_seconds_total[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: Server {{ $labels.instance }} lets new clients wait, because all its connections are in use
          runbook_url: docs/operate/monitor.md#leatconnectionsfull

      # The last 14 days, or the last sixth of a short-lived certificate. Automatic renewals come earlier.
      - alert: LeatCertificateExpires
        expr: |
          leat_certificate_expiry_timestamp_seconds - time() > 0
          < clamp_max((leat_certificate_expiry_timestamp_seconds - leat_certificate_start_timestamp_seconds) / 6, 14 * 86400)
        labels: { severity: warning }
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          runbook_url: docs/operate/monitor.md#leatcertificateexpires

      - alert: LeatCertificateInvalid
        expr: leat_certificate_expiry_timestamp_seconds <= time() or leat_certificate_start_timestamp_seconds > time()
        labels: { severity: critical }
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} has expired, or is not valid yet
          runbook_url: docs/operate/monitor.md#leatcertificateinvalid

      - alert: LeatInternalErrors
        expr: sum by (job) (increase(leat_request_failures_total{cause="internal"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: Requests to {{ $labels.job }} fail because of damaged data or a defect
          runbook_url: docs/operate/monitor.md#leatinternalerrors

      # Clients retry these requests. `for` is longer than the window, so that one short outage wakes nobody.
      - alert: LeatUnavailable
        expr: sum by (job) (increase(leat_request_failures_total{cause="unavailable"}[5m])) > 0
        for: 6m
        labels: { severity: critical }
        annotations:
          summary: Requests to {{ $labels.job }} keep failing as unavailable
          runbook_url: docs/operate/monitor.md#leatunavailable

      - alert: LeatMemoryFull
        expr: sum by (job, instance) (increase(leat_request_failures_total{cause="memory"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Server {{ $labels.instance }} refuses or delays requests, because its memory budget is used up
          runbook_url: docs/operate/monitor.md#leatmemoryfull

      # Raise the threshold if your application renews its tokens only after a 401.
      - alert: LeatExpiredTokenInUse
        expr: sum by (job) (increase(leat_request_failures_total{cause="token_expired"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A client of {{ $labels.job }} sends an expired access token
          runbook_url: docs/operate/monitor.md#leatexpiredtokeninuse

      # The window spans two sweeps, which may be the only source of deletions.
      # Raise the threshold if your rotation of keys causes a few refusals.
      - alert: LeatStoreRefuses
        expr: sum by (job, operation) (increase(leat_store_requests_total{outcome="refused"}[30m])) > 0
        labels: { severity: critical }
        annotations:
          summary: The store of {{ $labels.job }} refuses the operation {{ $labels.operation }}
          runbook_url: docs/operate/monitor.md#leatstorerefuses

      # Cancelled requests are indefinite, too, so a healthy server has a few.
      - alert: LeatStoreFails
        expr: |
          sum by (job, instance) (rate(leat_store_requests_total{outcome="indefinite"}[2m]))
          / sum by (job, instance) (rate(leat_store_requests_total[2m])) > 0.5
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: Most requests of {{ $labels.instance }} to the store fail or get no response
          runbook_url: docs/operate/monitor.md#leatstorefails

      # Writes and reads of ranges are left out, because their time depends on their size.
      - alert: LeatStoreSlow
        expr: |
          sum by (job, instance, operation) (rate(leat_store_request_duration_seconds_bucket{operation=~"get|list", le="0.5"}[5m]))
          / sum by (job, instance, operation) (rate(leat_store_request_duration_seconds_count[5m])) < 0.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Most {{ $labels.operation }} requests of {{ $labels.instance }} to the store take more than half a second
          runbook_url: docs/operate/monitor.md#leatstoreslow

      - alert: LeatStoreThrottles
        expr: sum by (job) (increase(leat_store_throttled_total{outcome=~"unsent|over_budget"}[5m])) > 0
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: The store of {{ $labels.job }} throttles so much that requests fail
          runbook_url: docs/operate/monitor.md#leatstorethrottles

      - alert: LeatSweepsFail
        expr: sum by (job, instance) (increase(leat_sweeps_total{outcome!="succeeded"}[30m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A sweep of {{ $labels.instance }} has failed, or could not do all its work
          runbook_url: docs/operate/monitor.md#leatsweepsfail

      - alert: LeatSweepsLate
        expr: min by (job) (leat_sweep_lag_seconds) > 21600
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The sweeps of {{ $labels.job }} are {{ $value | humanizeDuration }} late
          runbook_url: docs/operate/monitor.md#leatsweepslate

      - alert: LeatSubscriptionLags
        expr: max by (job, basin, bucket, subscription) (leat_subscription_worst_lag_seconds) > 900
        labels: { severity: critical }
        annotations:
          summary: Subscription {{ $labels.subscription }} of {{ or $labels.basin $labels.bucket }} lags by {{ $value | humanizeDuration }}
          runbook_url: docs/operate/monitor.md#leatsubscriptionlags

      # The second line finds a loss whose notice was delivered between two sweeps.
      - alert: LeatEventsLost
        expr: |
          max by (job, basin, bucket, subscription) (leat_subscription_worst_lost_events) > 0
          or sum by (job) (increase(leat_subscription_expired_events_total[30m])) > 0
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ if $labels.subscription }}Subscription {{ $labels.subscription }}{{ else }}A subscription{{ end }}
            of {{ or $labels.basin $labels.bucket $labels.job }} has lost events before their delivery
          runbook_url: docs/operate/monitor.md#leateventslost

      - alert: LeatEventsParked
        expr: max by (job, basin, bucket, subscription) (leat_subscription_worst_parked_events) > 0
        labels: { severity: warning }
        annotations:
          summary: Subscription {{ $labels.subscription }} of {{ or $labels.basin $labels.bucket }} has parked events
          runbook_url: docs/operate/monitor.md#leateventsparked

      # Only sweeps measure the lag and the parked events. This alert replaces LeatSubscriptionLags and LeatEventsParked where no server sweeps.
      - alert: LeatDeliveriesFail
        expr: |
          sum by (job, outcome) (
            increase(leat_subscription_deliveries_total{outcome="failed"}[5m])
            or increase(leat_subscription_deliveries_total{outcome="parked"}[1h])
          ) > 0
          unless on (job) leat_subscription_lag_seconds
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Subscriptions of {{ $labels.job }} keep failing, or have parked an event
          runbook_url: docs/operate/monitor.md#leatdeliveriesfail

      # If a target has its own label `container`, as under the Prometheus Operator, ours is renamed to `exported_container`.
      - alert: LeatFeedObstacle
        expr: |
          max by (job, container, stream, remedy) (
            label_replace(leat_feed_obstacles, "container", "$1", "exported_container", "(.+)")
          ) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The feed of {{ $labels.container }} cannot read {{ with $labels.stream }}the stream {{ . }}{{ else }}some of its data{{ end }}
          runbook_url: docs/operate/monitor.md#leatfeedobstacle

      # A backlog causes such timeouts, too, so only lasting ones count.
      - alert: LeatFeedBehind
        expr: sum by (job) (increase(leat_feed_timeouts_total[5m])) > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: Reads of a feed of {{ $labels.job }} keep failing, because it collects too slowly
          runbook_url: docs/operate/monitor.md#leatfeedbehind

      - alert: LeatLogLinesDropped
        expr: sum by (job, instance, kind) (increase(leat_log_lines_dropped_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Server {{ $labels.instance }} has lost log lines of the kind {{ $labels.kind }}
          runbook_url: docs/operate/monitor.md#leatloglinesdropped
