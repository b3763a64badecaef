# Prometheus rules for django-idempotency. The annotation `description` says what to do, and `why` has the reason for the
# threshold. In `runbook_url`, replace https://docs.example.com by where your team reads the manual. Severities: `page`
# wakes somebody, `ticket` waits for the morning.
#
# A counter with labels does not exist before its first count, and increase() does not see that count. So alerts that fire
# for a single count also compare with the day before.
groups:
  - name: django-idempotency
    rules:
      - alert: IdempotencyNeedsReview
        expr: django_idempotency_needs_review > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $value }} keys of {{ $labels.database }} need review by a person"
          description: >-
            Neither the sweeper nor a retry can finish these requests. Decide each in the admin today, while the system
            that was called still remembers the call.
          why: >-
            One is enough. No sweeper takes it up again, and the system that was called forgets it some day. The alert fires
            until somebody has decided. `status` and the check W053 report the same.
          runbook_url: https://docs.example.com/how-to/runbook.html#decide

      - alert: IdempotencyTaskGivenUp
        expr: django_idempotency_given_up_tasks > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} tasks of {{ $labels.database }} are given up, and wait for a person"
          description: >-
            Find out whether each has run. Then send it again or delete it under "Unsent tasks" in the admin.
            `manage.py idempotency resume --task --dry-run` lists them too.
          why: One is enough. No sweeper sends it. `status` and the check W073 report the same.
          runbook_url: https://docs.example.com/how-to/runbook.html#a-task-that-is-given-up

      - alert: IdempotencyWaitingForSystem
        expr: |
          sum by (database, system) (
            max by (database, operation, system, cause) (
              django_idempotency_unfinished_waiting{cause=~"no_answer|not_executed"}
            )
          ) >= 20
        for: 10m
        labels:
          severity: page
        annotations:
          summary: '{{ $value }} requests on {{ $labels.database }} are waiting for {{ or $labels.system "another system" }}'
          description: >-
            The other system does not answer, or turns calls away. It may also be a database that an operation calls,
            other than the one with the records. Keep the sweepers running, and note the deadline that `manage.py
            idempotency status` prints.
          why: >-
            Single time-outs resolve themselves within minutes. Twenty keys for ten minutes suggest an outage. Raise the
            number if that many wait on an ordinary day.
          runbook_url: https://docs.example.com/how-to/runbook.html#a-bank-is-down

      - alert: IdempotencyCodeError
        expr: |
          max by (database, operation) (django_idempotency_unfinished_waiting{cause="code_error"}) > 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: '{{ $labels.operation }} on {{ $labels.database }} fails in the code or the settings of the project'
          description: >-
            The cause may be a bug or a wrong API key. Read the reason on a record's page in the admin, deploy the
            correction, and resume the records.
          why: >-
            Waiting does not help, and a call with a wrong API key is given up after five minutes by default.
          runbook_url: https://docs.example.com/how-to/runbook.html#the-mistake-is-ours

      - alert: IdempotencyResendingEnds
        expr: |
          min by (database, operation, system) (
            django_idempotency_unfinished_resend_seconds < 2 * 3600
              and django_idempotency_unfinished_waiting > 0
              and django_idempotency_unfinished_oldest_seconds > 600
          )
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "A call of {{ $labels.operation }} can be sent again for only {{ $value | humanizeDuration }}"
          description: >-
            A call has no answer, and the other system may soon forget its idempotency key. Run `manage.py idempotency
            status` to see why the call waits, and remove that cause in time.
          why: >-
            After that, a person may have to decide each key. Two hours leave time to reach the other system's operators.
          runbook_url: https://docs.example.com/how-to/runbook.html#a-bank-is-down

      - alert: IdempotencyHeld
        expr: django_idempotency_held > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} keys of {{ $labels.database }} are held: their outcome is unknown"
          description: >-
            Another system may not have answered their calls. `manage.py idempotency status` names the cause.
          why: >-
            Sweepers try again after 30 s, 1 min, 2 min and so on. If six attempts in half an hour failed, the next ones will
            probably fail too, until the other system is back.
          runbook_url: https://docs.example.com/how-to/runbook.html#operations-and-payments

      - alert: IdempotencyStale
        expr: django_idempotency_stale > 0
        for: 15m
        labels:
          severity: page
        annotations:
          summary: "{{ $value }} claims of {{ $labels.database }} are stale: no sweeper keeps up with them"
          description: >-
            Run `manage.py idempotency status`. If the last sweep was long ago, sweep by hand and repair the schedule.
            Otherwise add sweepers, or raise their concurrency.
          why: >-
            A sweeper runs once a minute. If claims are stale for a quarter of an hour, no sweeper runs, or it fails, or
            claims become stale faster than it resolves them. `status` and the check W050 report only a claim that has
            itself waited so long.
          runbook_url: https://docs.example.com/how-to/runbook.html#a-stopped-sweeper

      - alert: IdempotencyOldestInFlight
        expr: django_idempotency_oldest_in_flight_seconds > 1800
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: The oldest claim of {{ $labels.database }} is {{ $value | humanizeDuration }} old
          description: >-
            A request still has no response. Its worker may hang, the outcome of one of its calls may be unknown, or no
            sweeper may run. `manage.py idempotency status` names the cause.
          why: >-
            Twice RENEWAL_CAP, whose default is 15 minutes. It may be a function that takes so long, or an operation that is
            held and tried again.
          runbook_url: https://docs.example.com/how-to/symptoms.html#status-409-does-not-end

      - alert: IdempotencyPartitionsRunOut
        expr: django_idempotency_partitions_ahead_seconds < 9 * 86400
        for: 10m
        labels:
          severity: page
        annotations:
          summary: Partitions of {{ $labels.database }} end in {{ $value | humanizeDuration }}
          description: >-
            Run `manage.py idempotency partitions` as the role that owns the tables, and schedule `upkeep`.
          why: >-
            The seven days for which @once keeps a record, and two days to act. If your MAX_RETENTION is not seven days,
            change the threshold by the difference. Once less than the retention is left, requests are refused with 503
            before they run.
          runbook_url: https://docs.example.com/how-to/databases.html#partitions

      - alert: IdempotencyUnavailable
        expr: |
          sum by (endpoint) (rate(django_idempotency_outcomes_total{outcome="unavailable"}[5m]))
            / sum by (endpoint) (rate(django_idempotency_outcomes_total{outcome=~"new|takeover|replayed|conflict|mismatch|unavailable"}[5m]))
            > 0.01
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.endpoint }} get 503: a database does not answer"
          description: >-
            The log has the reason. Clients can safely retry with the same keys.
          why: >-
            Clients that retry survive one failure in a hundred. A failover of the database takes less than five minutes,
            and stays in the rate for five more.
          runbook_url: https://docs.example.com/how-to/symptoms.html#status-503

      - alert: IdempotencyFenced
        expr: sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome="fenced"}[1h])) > 5
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value | humanize }} requests to {{ $labels.endpoint }} lost their lease, and were rolled back"
          description: >-
            A running request renews its lease, so look for what has prevented that: paused workers, full connection
            pools, or a setup in which leases are not renewed.
          why: >-
            Nothing was done twice, but work was lost. A single one comes from a suspended worker. More than five in an hour
            mean that leases are not renewed in time.
          runbook_url: https://docs.example.com/how-to/views.html#choose-a-lease

      - alert: IdempotencyMismatches
        expr: |
          sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome="mismatch"}[1d])) >= 20
            and sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome="mismatch"}[1d]))
              > 0.1 * sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome=~"new|takeover|replayed|conflict|mismatch"}[1d]))
        labels:
          severity: ticket
        annotations:
          summary: A client of {{ $labels.endpoint }} sends different requests under one key
          description: >-
            The client gets 422. Search the log for `key-reused` to find its requests, and compare its attempts.
          why: >-
            A few come from somebody's tests; one in ten comes from how a client makes its keys.
          runbook_url: https://docs.example.com/how-to/symptoms.html#status-422-for-the-same-request

      - alert: IdempotencyNeverReplayed
        expr: |
          sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome="conflict"}[1d])) >= 50
            unless (
              sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome="replayed"}[1d])) > 0
                or sum by (endpoint) (
                  max_over_time(django_idempotency_outcomes_total{outcome="replayed"}[1d])
                    unless django_idempotency_outcomes_total{outcome="replayed"} offset 1d
                ) > 0
            )
        labels:
          severity: ticket
        annotations:
          summary: Clients of {{ $labels.endpoint }} got 409, and none retried with its key
          description: >-
            These clients give up after a 409, and never learn the result of their request. Let them retry with the same
            key.
          why: >-
            If only one client in ten retried, 50 requests without a replay would be a coincidence of 1 in 200. A 503 does
            not count, because its retry is usually the first to run, and no replay.
          runbook_url: https://docs.example.com/how-to/symptoms.html#status-409-does-not-end

      - alert: IdempotencyLate
        expr: |
          sum by (endpoint) (increase(django_idempotency_outcomes_total{outcome="late"}[1d])) > 0
            or sum by (endpoint) (
              max_over_time(django_idempotency_outcomes_total{outcome="late"}[1d])
                unless django_idempotency_outcomes_total{outcome="late"} offset 1d
            ) > 0
        labels:
          severity: ticket
        annotations:
          summary: Requests to {{ $labels.endpoint }} came after the end of the retention
          description: >-
            Raise the view's `retention` above the time for which its clients retry.
          why: One is enough. Its record may be gone, and then it ran a second time, unless late requests are refused.
          runbook_url: https://docs.example.com/how-to/production.html#retention

      - alert: IdempotencyNoGauges
        expr: |
          absent(django_idempotency_in_flight)
            or on () (
              max by (database) (max_over_time(django_idempotency_in_flight[1d]))
                unless max by (database) (django_idempotency_in_flight)
            )
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "There are no metrics about the keys in flight{{ with $labels.database }} of {{ . }}{{ end }}"
          description: >-
            The application that serves the metrics is down, or cannot read a database. Search its log for "No gauges
            of".
          why: >-
            Without them, most other alerts cannot fire. A deployment of the exporter takes less than ten minutes.
          runbook_url: https://docs.example.com/how-to/monitoring.html#prometheus
