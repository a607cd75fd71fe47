# Tests of the alerts with their real windows, and of those that no incident raises.
rule_files:
  - ../../infra/prometheus/alerts.yaml
  - ../../infra/prometheus/sweeper-alerts.yaml

tests:
  - name: A restart does not forget the last sweep
    interval: 1m
    input_series:
      - series: leat_sweep_last_success_timestamp_seconds{job="leat"}
        values: 0+60x120 0+0x120
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 200m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 215m
        exp_samples:
          - { labels: '{alertname="LeatNoSweep"}', value: 1 }

  - name: A short outage raises no alert, but a long one does
    interval: 1m
    input_series:
      - series: leat_request_failures_total{job="leat", cause="unavailable"}
        values: 0 0 9+0x20 10+1x20
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="LeatUnavailable"}', value: 1 }

  - name: A server cannot be scraped
    interval: 1m
    input_series:
      - series: up{job="leat"}
        values: 1 1 0+0x5
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="LeatDown"}', value: 1 }

  - name: All servers leave the service discovery
    interval: 1m
    input_series:
      - series: up{job="leat"}
        values: 1+0x5 stale
      - series: leat_sweeps_total{job="leat"}
        values: 0+0x5 stale
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="LeatDown"}', value: 1 }

  - name: An event is parked where no server sweeps
    interval: 1m
    input_series:
      - series: leat_subscription_deliveries_total{job="leat", outcome="parked"}
        values: 0 1+0x30
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LeatDeliveriesFail"}', value: 1 }

  - name: Lasting trouble raises the remaining alerts
    interval: 1m
    input_series:
      - series: leat_store_throttled_total{job="leat", outcome="over_budget"}
        values: 0+1x40
      - series: leat_log_lines_dropped_total{job="leat", kind="audit"}
        values: 0+1x40
      - series: leat_feed_obstacles{job="leat"}
        values: 1+0x40
      - series: leat_sweep_lag_seconds{job="leat"}
        values: 30000+0x40
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="LeatStoreThrottles"}', value: 1 }
          - { labels: '{alertname="LeatLogLinesDropped"}', value: 1 }
          - { labels: '{alertname="LeatFeedObstacle"}', value: 1 }
          - { labels: '{alertname="LeatSweepsLate"}', value: 1 }

  - name: Two restarts in an hour raise no alert, but a third one does
    interval: 1m
    input_series:
      - series: leat_start_timestamp_seconds{job="leat", instance="a"}
        values: 0+0x9 600+0x9 1200+0x9 1800+0x90
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="LeatRestarts"}', value: 1 }
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples: []

  - name: A server keeps restarting with new addresses
    interval: 1m
    input_series:
      - series: leat_start_timestamp_seconds{job="leat", instance="a"}
        values: 0+0x4 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="b"}
        values: _x5 300+0x4 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="c"}
        values: _x10 600+0x4 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="d"}
        values: _x15 900+0x4 stale
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="LeatRestarts"}', value: 1 }

  - name: Scaling from one server to five and back, and two deployments, raise no alert
    interval: 1m
    input_series:
      - series: leat_start_timestamp_seconds{job="leat", instance="first"}
        values: 0+0x130 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="added-1"}
        values: _x100 6000+0x14 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="added-2"}
        values: _x101 6060+0x14 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="added-3"}
        values: _x102 6120+0x14 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="added-4"}
        values: _x103 6180+0x14 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="second"}
        values: _x130 7800+0x10 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="third"}
        values: _x140 8400+0x99 stale
    promql_expr_test:
      - expr: count_over_time(ALERTS[4h])
        eval_time: 220m
        exp_samples: []

  - name: One of two servers keeps crashing, and the alert lasts while it is replaced
    interval: 1m
    input_series:
      - series: leat_start_timestamp_seconds{job="leat", instance="steady"}
        values: 0+0x140
      - series: leat_start_timestamp_seconds{job="leat", instance="a"}
        values: _x100 6000+0x1 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="b"}
        values: _x104 6240+0x1 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="c"}
        values: _x108 6480+0x1 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="d"}
        values: _x112 6720+0x1 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="e"}
        values: _x116 6960+0x1 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="f"}
        values: _x120 7200+0x1 stale
      - series: leat_start_timestamp_seconds{job="leat", instance="g"}
        values: _x124 7440+0x1 stale
    promql_expr_test:
      - expr: sum by (alertname) (count_over_time(ALERTS{alertstate="firing"}[450s]))
        eval_time: 130m
        exp_samples:
          - { labels: '{alertname="LeatRestarts"}', value: 8 }

  - name: A certificate for two hours raises its alerts only near its end
    interval: 1m
    input_series:
      - series: leat_certificate_start_timestamp_seconds{job="leat"}
        values: 0+0x130
      - series: leat_certificate_expiry_timestamp_seconds{job="leat"}
        values: 7200+0x130
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 105m
        exp_samples:
          - { labels: '{alertname="LeatCertificateExpires"}', value: 1 }
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples:
          - { labels: '{alertname="LeatCertificateInvalid"}', value: 1 }

  - name: A loss between two sweeps raises its alert for half an hour
    interval: 1m
    input_series:
      - series: leat_subscription_expired_events_total{job="leat"}
        values: 0 0 31+0x40
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="LeatEventsLost"}', value: 1 }
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []

  - name: A feed may need some minutes for a backlog
    interval: 1m
    input_series:
      - series: leat_feed_timeouts_total{job="leat"}
        values: 0+1x8 8+0x20 9+1x20
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 48m
        exp_samples:
          - { labels: '{alertname="LeatFeedBehind"}', value: 1 }
