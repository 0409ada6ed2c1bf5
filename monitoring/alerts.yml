# Prometheus alert rules for idem. The thresholds are starting points; runbook.md says what to
# do about each alert, and README.md explains the metrics.
groups:
  - name: idem
    rules:
      # A few retries need no person, however quiet the consumer is. Outages and collisions have alerts of their own.
      - alert: IdemDeliveriesFailing
        expr: |
          sum by (job, consumer) (rate(idem_deliveries_total{outcome=~"failed|cancelled|panicked"}[5m]))
            / sum by (job, consumer) (rate(idem_deliveries_total[5m])) > 0.05
          and
            sum by (job, consumer) (increase(idem_deliveries_total{outcome=~"failed|cancelled|panicked"}[5m])) >= 10
          unless
            sum by (job, consumer) (rate(idem_verdicts_total{reason=~"outage|in_flight"}[5m]))
              / sum by (job, consumer) (rate(idem_deliveries_total{outcome=~"failed|cancelled|panicked"}[5m])) > 0.8
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the deliveries to {{ $labels.consumer }} fail"
          description: Group idem_failures_total by error_type, and read the events with the target idem.

      # A series begins with its first failure, which `increase` cannot see. The second half catches that one.
      - alert: IdemPermanentFailure
        expr: |
          sum by (job, consumer, error_type) (
            increase(idem_failures_total{transient="false"}[15m]) > 0
            or (idem_failures_total{transient="false"} unless idem_failures_total offset 15m)
          )
        labels:
          severity: warning
        annotations:
          summary: "A delivery to {{ $labels.consumer }} failed permanently ({{ $labels.error_type }})"
          description: A redelivery will not help. Look at the dead letters.

      - alert: IdemManyDuplicates
        expr: |
          sum by (job, consumer) (rate(idem_deliveries_total{outcome=~"duplicate|replayed"}[5m]))
            / sum by (job, consumer) (rate(idem_deliveries_total[5m])) > 0.25
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the deliveries to {{ $labels.consumer }} are duplicates"
          description: Check that acknowledgements reach the broker, and that different messages have different keys.

      - alert: IdemWorkersCollide
        expr: |
          sum by (job, consumer) (rate(idem_failures_total{error_type="in_flight"}[5m]))
            / sum by (job, consumer) (rate(idem_deliveries_total[5m])) > 0.01
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Workers of {{ $labels.consumer }} keep giving up on messages in flight"
          description: Compare the broker's acknowledgement timeout with the duration of the body.

      # Also fires for a pruner that has never completed a run, because its timestamp is 0.
      - alert: IdemPrunerBehind
        expr: time() - max by (job) (idem_pruner_caught_up_timestamp_seconds) > 3600
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The pruner of {{ $labels.job }} is behind"
          description: Look for "pruning failed" events, and run `idem doctor`.

      - alert: IdemClaimsRefused
        expr: max by (job) (idem_pruner_refused_claims) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The database refuses to remove {{ $value }} claims of {{ $labels.job }}"
          description: Look for foreign keys to processed_messages, and for triggers on it.

      # The second half catches the first letter, which begins the series.
      - alert: IdemNewDeadLetter
        expr: |
          sum by (job, consumer) (
            increase(idem_letters_stored_total[15m]) > 0
            or (idem_letters_stored_total unless idem_letters_stored_total offset 15m)
          )
        labels:
          severity: warning
        annotations:
          summary: "A message to {{ $labels.consumer }} became a dead letter"
          description: Run `idem dead groups`, fix the cause, and replay the dead letters.

      # A restart can hide a letter from the counter. This gauge comes from the table, and needs a running replayer.
      - alert: IdemDeadLettersRemain
        expr: max by (job, consumer, state) (idem_letters_kept) > 0
        for: 4h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.consumer }} has {{ $value }} dead letters in the state {{ $labels.state }}"
          description: Replay or drop them. A dead letter that outlasts `letter_retain` is discarded.

      - alert: IdemOutage
        expr: max by (job, consumer) (idem_breaker_open) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The circuit breaker of {{ $labels.consumer }} is open"
          description: The event "outage began" has the error. The broker keeps the messages meanwhile.

      # Relays report this and the next gauge. This alert is silent while no relay runs.
      - alert: IdemOutboxBehind
        expr: max by (job) (idem_outbox_oldest_seconds) > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "An event of {{ $labels.job }} has been due for {{ $value | humanizeDuration }}"
          description: Run `idem outbox status`, and look for "event refused" and "relaying failed" events.

      - alert: IdemOutboxDeadLetters
        expr: max by (job) (idem_outbox_stuck{state="dead"}) > 0
        labels:
          severity: warning
        annotations:
          summary: "The outbox of {{ $labels.job }} has {{ $value }} dead letters"
          description: Their keys may be halted. Run `idem outbox list --state dead`, fix the cause, and retry them.

      - alert: IdemBackgroundFailing
        expr: sum by (job, task) (rate(idem_background_failures_total[15m])) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.task }} of {{ $labels.job }} keeps failing"
          description: Look for "pruning failed", "replaying failed" and "relaying failed" events, and run `idem doctor`.

      # Only fires for a loop that has run in a process that is still up. A loop that never started has no series.
      # README.md has a query for the jobs without a relay; make it an alert for those that should run one.
      - alert: IdemBackgroundStopped
        expr: sum by (job, task) (idem_background_loops) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.task }} of {{ $labels.job }} has stopped"
          description: Its task was dropped or has panicked, or its pool was closed.

      - alert: IdemBackgroundStalled
        expr: sum by (job, task) (idem_background_stalled) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Work waits for the {{ $labels.task }} of {{ $labels.job }}, and nothing moves"
          description: Its `monitor().health()` says why, and since when. Run `idem doctor`.

      - alert: IdemConsumerStalled
        expr: max by (job, consumer) (idem_consumer_stalled) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Messages wait for {{ $labels.consumer }} of {{ $labels.job }}, and nothing moves"
          description: Its `control().health()` says why, and since when. Restarting does not end an outage.

      # A loss is often found before the first scrape, so a counter would never be seen to rise.
      - alert: IdemBrokerDroppedMessages
        expr: time() - max by (job, consumer) (max_over_time(idem_consumer_last_loss_timestamp_seconds[1h])) < 3600
        labels:
          severity: critical
        annotations:
          summary: "The broker has dropped messages that {{ $labels.consumer }} of {{ $labels.job }} never handled"
          description: The event "the broker has dropped messages" names them. Publish them again, and raise the retention.

      - alert: IdemBacklogOld
        expr: max by (job, consumer) (idem_consumer_oldest_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.consumer }} works on a message that was sent {{ $value | humanizeDuration }} ago"
          description: Run `idem status`. If the consumer is healthy and only busy, run more processes.

      - alert: IdemBacklogLarge
        expr: max by (job, consumer) (idem_consumer_backlog) > 10000
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} messages wait at the broker for {{ $labels.consumer }}"
          description: Run `idem status`. A broker drops messages that outlast its retention.

      - alert: IdemInboxBehind
        expr: max by (job) (idem_inbox_overdue_seconds) > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A message in the inbox of {{ $labels.job }} has been due for {{ $value | humanizeDuration }}"
          description: Run `idem status` and `idem inbox status`.

      - alert: IdemEffectsUnsettled
        expr: max by (job, status) (idem_effects_unsettled{status!="unanswered"}) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} effects of {{ $labels.job }} are {{ $labels.status }}"
          description: A customer may have been charged for nothing. Run `idem effects list`, and settle them.

      # The gauge counts a call once nobody has repeated it for two minutes.
      - alert: IdemEffectsUnanswered
        expr: max by (job) (idem_effects_unsettled{status="unanswered"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} calls of {{ $labels.job }} got no answer, and nobody has repeated them"
          description: A customer may have been charged without a record. Run `idem effects list --status unanswered`.

      - alert: IdemPaused
        expr: max by (job, consumer) (idem_consumer_paused) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.consumer }} of {{ $labels.job }} is still paused"
          description: Run `idem status` to see who has paused it and why, and `idem resume` to end that.

      - alert: IdemReplicaProblem
        expr: max by (job, kind) (idem_replicas_problems) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The replicas on the database of {{ $labels.job }} have a problem: {{ $labels.kind }}"
          description: Run `idem status`. If a process is gone on purpose, run `idem dismiss`.

      # When the last process has gone, nothing reports that. This alert ends after an hour.
      - alert: IdemConsumerGone
        expr: |
          group by (job, consumer) (max_over_time(idem_consumer_connected[1h]))
            unless group by (job, consumer) (idem_consumer_connected)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No process of {{ $labels.job }} runs {{ $labels.consumer }} any more"
          description: Start the service again, unless you have removed the consumer.

      # Strangers can cause these too, so the alert ends when the route accepts a request, or after an hour.
      - alert: IdemWebhooksRefused
        expr: |
          time() - 3600
            < max by (job, route) (max_over_time(idem_webhook_last_request_timestamp_seconds{outcome=~"wrong_signature|too_old|too_large|wrong_path|busy"}[1h]))
            unless (
              max by (job, route) (max_over_time(idem_webhook_last_request_timestamp_seconds{outcome="accepted"}[1h]))
                > max by (job, route) (max_over_time(idem_webhook_last_request_timestamp_seconds{outcome=~"wrong_signature|too_old|too_large|wrong_path|busy"}[1h]))
            )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.route }} of {{ $labels.job }} refuses signed webhooks, and has accepted none since"
          description: Run `idem status`. Fix the secret, the clock or the limit, and have the sender deliver them again.

      - alert: IdemWebhooksUnreadable
        expr: time() - max by (job, route) (max_over_time(idem_webhook_last_request_timestamp_seconds{outcome="malformed"}[1h])) < 3600
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.route }} of {{ $labels.job }} has refused an authentic webhook"
          description: Read the event "an authentic webhook cannot be stored". Fix the cause, and have the sender deliver it again.
