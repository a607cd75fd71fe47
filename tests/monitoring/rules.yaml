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
