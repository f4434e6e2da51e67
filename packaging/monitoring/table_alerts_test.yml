rule_files: [table_alerts.yml]
tests:
  - name: each alert fires for the failing table only
    interval: 1m
    input_series:
      - {series: 'milepost_tables_stopped{topic="bad"}', values: 0x9 1x60}
      - {series: 'milepost_tables_stopped{topic="good"}', values: 0x70}
      - {series: 'milepost_tables_failing{topic="bad"}', values: 1x64 0 1x4}
      - {series: 'milepost_tables_failing{topic="good"}', values: 0x66 1x3}
      - {series: 'milepost_tables_lag_offsets{topic="bad"}', values: 5x70}
      - {series: 'milepost_tables_lag_offsets{topic="good"}', values: 5x70}
      - {series: 'milepost_tables_rows_total{topic="bad"}', values: 9x70}
      - {series: 'milepost_tables_rows_total{topic="good"}', values: 0+1x70}
      - {series: 'milepost_tables_error_rows_total{topic="bad"}', values: _x60 1x10}
      - {series: 'milepost_tables_error_rows_total{topic="good"}', values: 1x70}
    promql_expr_test:
      - expr: count by (topic) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - {labels: '{topic="bad"}', value: 4}
