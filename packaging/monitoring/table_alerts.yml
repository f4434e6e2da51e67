# Alerts for milepost-tables.
groups:
  - name: milepost-tables
    rules:
      - alert: MilepostTableStopped
        expr: milepost_tables_stopped == 1 or up{job=~".*milepost.*-tables"} == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} no longer writes a table."
          runbook: docs/tables.md#alerts

      # A step that succeeds now and then is reported too.
      - alert: MilepostTableFails
        expr: avg_over_time(milepost_tables_failing[10m]) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The step {{ $labels.step }} fails for the table of {{ $labels.topic }}.
          runbook: docs/tables.md#alerts

      - alert: MilepostTableStalled
        expr: milepost_tables_lag_offsets > 0 and increase(milepost_tables_rows_total[10m]) == 0
        for: 50m
        labels: {severity: ticket}
        annotations:
          summary: The table of {{ $labels.topic }} lacks records, and gets no rows.
          runbook: docs/tables.md#alerts

      # The second part finds the errors before the first scrape.
      - alert: MilepostTableHasErrors
        expr: |
          increase(milepost_tables_error_rows_total[1h]) > 0
          or (milepost_tables_error_rows_total > 0 unless milepost_tables_error_rows_total offset 1h)
        labels: {severity: ticket}
        annotations:
          summary: The table of {{ $labels.topic }} has new rows of the kind {{ $labels.kind }}.
          runbook: docs/tables.md#alerts
