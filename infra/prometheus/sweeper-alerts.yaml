# The alert for a missing sweeper. Leave this file out if a function or a scheduled `leat sweep` does the sweeps,
# because Prometheus does not see those.
groups:
  - name: leat-sweeper
    rules:
      # One sweeping server is enough. The window remembers sweeps across restarts, and `for` gives a new store time for
      # its first sweep. The times suit the default of --sweep-interval-ms, so lengthen them if you sweep rarely.
      - alert: LeatNoSweep
        expr: time() - max by (job) (max_over_time(leat_sweep_last_success_timestamp_seconds[1h])) > 3600
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: No server of {{ $labels.job }} sweeps successfully
          runbook_url: docs/operate/monitor.md#leatnosweep
