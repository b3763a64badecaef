# `promtool test rules alerts.test.yml`: each alert fires where it should, and not just before.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: django_idempotency_needs_review{database="default"}
        values: 0x10 1x120 0x60
      - series: django_idempotency_given_up_tasks{database="default"}
        values: 0x10 1x60
      - series: django_idempotency_held{database="default"}
        values: 0x10 2x60
      - series: django_idempotency_stale{database="default"}
        values: 0x10 1x10 0x20 1x60
      - series: django_idempotency_partitions_ahead_seconds{database="default"}
        values: 778000x30 777000x60
    promql_expr_test:
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNeedsReview", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNeedsReview", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="IdempotencyNeedsReview", database="default"}', value: 1}]
      - expr: count by (alertname, database) (ALERTS{alertname="IdempotencyTaskGivenUp", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, database) (ALERTS{alertname="IdempotencyTaskGivenUp", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="IdempotencyTaskGivenUp", database="default"}', value: 1}]
      # As long as nobody has decided.
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNeedsReview", alertstate="firing"})
        eval_time: 130m
        exp_samples: [{labels: '{alertname="IdempotencyNeedsReview", database="default"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNeedsReview", alertstate="firing"})
        eval_time: 140m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyHeld", alertstate="firing"})
        eval_time: 39m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyHeld", alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="IdempotencyHeld", database="default"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyStale", alertstate="firing"})
        eval_time: 40m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyStale", alertstate="firing"})
        eval_time: 60m
        exp_samples: [{labels: '{alertname="IdempotencyStale", database="default"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyPartitionsRunOut", alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyPartitionsRunOut", alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="IdempotencyPartitionsRunOut", database="default"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNoGauges", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNoGauges", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="IdempotencyNoGauges"}', value: 1}]
  - interval: 1m
    input_series:
      # Of two databases, one is lost. The exporter of the other one has been replaced.
      - series: django_idempotency_in_flight{database="lost", instance="a"}
        values: 1x70
      - series: django_idempotency_in_flight{database="default", instance="a"}
        values: 1x70
      - series: django_idempotency_in_flight{database="default", instance="b"}
        values: _x70 1x1930
      - series: django_idempotency_oldest_in_flight_seconds{database="default"}
        values: 0+60x2000
      - series: django_idempotency_outcomes_total{endpoint="pay", outcome="new"}
        values: 0+100x2000
      - series: django_idempotency_outcomes_total{endpoint="pay", outcome="replayed"}
        values: 0+2x2000
      - series: django_idempotency_outcomes_total{endpoint="pay", outcome="unavailable"}
        values: 0x30 0+2x60 120x2000
      # A failover of three minutes. All clients retry, and count as new.
      - series: django_idempotency_outcomes_total{endpoint="failover", outcome="new"}
        values: 0+20x42 840x2 920+20x200
      - series: django_idempotency_outcomes_total{endpoint="failover", outcome="unavailable"}
        values: 0x42 20 40 60x200
      - series: django_idempotency_outcomes_total{endpoint="pay", outcome="fenced"}
        values: 0+1x4 4x56 4+1x20 24x2000
      # A counter with labels is there from its first count on.
      - series: django_idempotency_outcomes_total{endpoint="pay", outcome="late", instance="a"}
        values: _x100 1x1900 2x1600
      - series: django_idempotency_outcomes_total{endpoint="pay", outcome="late", instance="b"}
        values: _x3800 1x200
      - series: django_idempotency_outcomes_total{endpoint="keys", outcome="new"}
        values: 0+1x2000
      - series: django_idempotency_outcomes_total{endpoint="keys", outcome="mismatch"}
        values: 0x10 0+1x2000
      - series: django_idempotency_outcomes_total{endpoint="lost", outcome="conflict"}
        values: 0+1x2000
      - series: django_idempotency_outcomes_total{endpoint="found", outcome="conflict"}
        values: 0+1x2000
      - series: django_idempotency_outcomes_total{endpoint="found once", outcome="conflict"}
        values: 0+1x200
      - series: django_idempotency_outcomes_total{endpoint="found once", outcome="replayed"}
        values: _x20 1x180
      - series: django_idempotency_outcomes_total{endpoint="found", outcome="replayed"}
        values: 0+1x2000
    promql_expr_test:
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNoGauges", alertstate="firing"})
        eval_time: 80m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNoGauges", alertstate="firing"})
        eval_time: 90m
        exp_samples: [{labels: '{alertname="IdempotencyNoGauges", database="lost"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNoGauges", alertstate="firing"})
        eval_time: 2100m
        exp_samples: [{labels: '{alertname="IdempotencyNoGauges"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyOldestInFlight", alertstate="firing"})
        eval_time: 34m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyOldestInFlight", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="IdempotencyOldestInFlight", database="default"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyUnavailable", alertstate="firing"})
        eval_time: 33m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyUnavailable", alertstate="firing"})
        eval_time: 48m
        exp_samples: [{labels: '{alertname="IdempotencyUnavailable", endpoint="pay"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyFenced", alertstate="firing"})
        eval_time: 50m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyFenced", alertstate="firing"})
        eval_time: 90m
        exp_samples: [{labels: '{alertname="IdempotencyFenced", endpoint="pay"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyLate", alertstate="firing"})
        eval_time: 99m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyLate", alertstate="firing"})
        eval_time: 105m
        exp_samples: [{labels: '{alertname="IdempotencyLate", endpoint="pay"}', value: 1}]
      # For a day, and then for each that comes: of a process that is known, and of a new one.
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyLate", alertstate="firing"})
        eval_time: 1600m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyLate", alertstate="firing"})
        eval_time: 2010m
        exp_samples: [{labels: '{alertname="IdempotencyLate", endpoint="pay"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyLate", alertstate="firing"})
        eval_time: 3500m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyLate", alertstate="firing"})
        eval_time: 3810m
        exp_samples: [{labels: '{alertname="IdempotencyLate", endpoint="pay"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyMismatches", alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyMismatches", alertstate="firing"})
        eval_time: 120m
        exp_samples: [{labels: '{alertname="IdempotencyMismatches", endpoint="keys"}', value: 1}]
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNeverReplayed", alertstate="firing"})
        eval_time: 45m
        exp_samples: []
      - expr: count by (alertname, endpoint, database) (ALERTS{alertname="IdempotencyNeverReplayed", alertstate="firing"})
        eval_time: 120m
        exp_samples: [{labels: '{alertname="IdempotencyNeverReplayed", endpoint="lost"}', value: 1}]
  - interval: 1m
    input_series:
      - series: django_idempotency_unfinished_waiting{database="default", operation="pay", system="bank", cause="no_answer", instance="a"}
        values: 0x9 500x60
      - series: django_idempotency_unfinished_resend_seconds{database="default", operation="pay", system="bank", cause="no_answer", instance="a"}
        values: 9000-60x70
      - series: django_idempotency_unfinished_oldest_seconds{database="default", operation="pay", system="bank", cause="no_answer", instance="a"}
        values: 0+60x70
      # Two exporters report the same keys.
      - series: django_idempotency_unfinished_waiting{database="default", operation="pay", system="mail", cause="no_answer", instance="a"}
        values: 15x70
      - series: django_idempotency_unfinished_waiting{database="default", operation="pay", system="mail", cause="no_answer", instance="b"}
        values: 15x70
    promql_expr_test:
      - expr: count by (alertname, system) (ALERTS{alertname="IdempotencyWaitingForSystem", alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname, system) (ALERTS{alertname="IdempotencyWaitingForSystem", alertstate="firing"})
        eval_time: 21m
        exp_samples: [{labels: '{alertname="IdempotencyWaitingForSystem", system="bank"}', value: 1}]
      - expr: count by (alertname, system) (ALERTS{alertname="IdempotencyResendingEnds", alertstate="firing"})
        eval_time: 35m
        exp_samples: []
      - expr: count by (alertname, system) (ALERTS{alertname="IdempotencyResendingEnds", alertstate="firing"})
        eval_time: 37m
        exp_samples: [{labels: '{alertname="IdempotencyResendingEnds", system="bank"}', value: 1}]
  - interval: 1m
    input_series:
      - series: django_idempotency_unfinished_waiting{database="default", operation="pay", system="bank", cause="code_error", instance="a"}
        values: 0x9 1x10
      - series: django_idempotency_unfinished_waiting{database="default", operation="refund", system="bank", cause="no_answer", instance="a"}
        values: 1x20
    promql_expr_test:
      - expr: count by (alertname, operation) (ALERTS{alertname="IdempotencyCodeError", alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: count by (alertname, operation) (ALERTS{alertname="IdempotencyCodeError", alertstate="firing"})
        eval_time: 13m
        exp_samples: [{labels: '{alertname="IdempotencyCodeError", operation="pay"}', value: 1}]
