# Tests of the alert rules. Run: promtool test rules prometheus-rules-test.yml
#
# The tests check that each rule fires with the expected labels, and that it does not fire early or on a healthy cluster.
rule_files:
  - prometheus-rules.yml

evaluation_interval: 15s

tests:
  - name: a healthy cluster fires only the watchdog alert
    interval: 15s
    input_series:
      - series: up{job="stan", instance="a"}
        values: "1x240"
      - series: up{job="stan", instance="b"}
        values: "1x240"
      - series: stan_build_info{job="stan", instance="a", version="1"}
        values: "1x240"
      - series: stan_build_info{job="stan", instance="b", version="1"}
        values: "1x240"
      - series: stan_serving{job="stan", instance="a"}
        values: "1x240"
      - series: stan_serving{job="stan", instance="b"}
        values: "0x240"
      - series: stan_ready{job="stan", instance="a"}
        values: "1x240"
      - series: stan_raft_term{job="stan", instance="a"}
        values: "7x240"
      - series: stan_raft_commit_index{job="stan", instance="a"}
        values: "0+5000x240"
      - series: stan_raft_applied_index{job="stan", instance="a"}
        values: "0+5000x240"
      - series: stan_raft_peer_up{job="stan", instance="a", peer="b"}
        values: "1x240"
      - series: stan_raft_peer_lag_entries{job="stan", instance="a", peer="b"}
        values: "12x240"
      # One subscription is at MaxInflight in every scrape but advances, one message at a time. Another is offline.
      - series: stan_subscription_stalled{job="stan", instance="a", channel="foo", client_id="me", subscription="1"}
        values: "1x240"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="me", inbox="i", is_offline="false"}
        values: "1x240"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="me", inbox="i", is_offline="false"}
        values: "1x240"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="me", inbox="i", is_offline="false"}
        values: "0+9x240"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="you", inbox="j", is_offline="true"}
        values: "1x240"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="you", inbox="j", is_offline="true"}
        values: "1x240"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="you", inbox="j", is_offline="true"}
        values: "9x240"
      - series: stan_delivery_silent_subscriptions{job="stan", instance="a"}
        values: "0x240"
      - series: stan_watchdog_silent_subscriptions_total{job="stan", instance="a"}
        values: "3x240"
      - series: stan_sent_messages_total{job="stan", instance="a"}
        values: "0+15000x240"
      - series: stan_redelivered_messages_total{job="stan", instance="a"}
        values: "0+300x240"
      - series: stan_disk_low{job="stan", instance="a"}
        values: "0x240"
      - series: stan_disk_free_bytes{job="stan", instance="a"}
        values: "50000000000-1000000x240"
      - series: stan_journal_sync_seconds_sum{job="stan", instance="a"}
        values: "0+0.3x240"
      - series: stan_journal_sync_seconds_count{job="stan", instance="a"}
        values: "0+150x240"
      - series: stan_nats_connected{job="stan", instance="a"}
        values: "1x240"
      - series: stan_nats_server_starts_total{job="stan", instance="a"}
        values: "1x240"
      - series: stan_nats_server_jetstream_stopped{job="stan", instance="a"}
        values: "0x240"
      - series: stan_event_loop_lag_seconds{job="stan", instance="a"}
        values: "0.001x100 0.9x3 0.001x137"
      # The leader is busy for a few minutes, and a follower is busy catching up.
      - series: stan_event_loop_busy_ratio{job="stan", instance="a"}
        values: "0.4x100 0.9x30 0.4x110"
      - series: stan_event_loop_busy_ratio{job="stan", instance="b"}
        values: "0.2x140 0.9x100"
      - series: process_open_fds{job="stan", instance="a"}
        values: "100x240"
      - series: process_max_fds{job="stan", instance="a"}
        values: "1024x240"
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 50m
        exp_samples:
          - labels: '{alertname="StanWatchdog"}'
            value: 1
    alert_rule_test:
      - alertname: StanWatchdog
        eval_time: 15s
        exp_alerts:
          - exp_labels: {severity: none}
            exp_annotations:
              summary: "Alerting works"
              description: "This alert always fires. Route it only to a dead man's switch that notifies you when the alert stops arriving."

  - name: a previously scraped node goes down
    interval: 15s
    input_series:
      - series: up{job="stan", instance="a"}
        values: "1x8 0x40"
      - series: stan_build_info{job="stan", instance="a", version="1"}
        values: "1x8"
      - series: up{job="other", instance="x"}
        values: "0x48"
    alert_rule_test:
      - alertname: StanNodeDown
        eval_time: 3m45s
        exp_alerts: []
      - alertname: StanNodeDown
        eval_time: 4m30s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, instance: a}
            exp_annotations:
              summary: "NATS Streaming node a is down"
              description: "Prometheus has not reached a of stan for 2 minutes. A cluster remains available as long as it has a quorum."

  - name: leadership
    interval: 15s
    input_series:
      - series: stan_serving{job="stan", instance="a"}
        values: "1x8 0x40"
      - series: stan_serving{job="stan", instance="b"}
        values: "0x48"
      - series: stan_serving{job="healthy", instance="x"}
        values: "1x48"
      - series: stan_raft_term{job="stan", instance="a"}
        values: "1x8 2 3 4 5 6x40"
      - series: stan_raft_term{job="healthy", instance="x"}
        values: "1x8 2x44"
    alert_rule_test:
      - alertname: StanNoLeader
        eval_time: 3m
        exp_alerts: []
      - alertname: StanNoLeader
        eval_time: 3m30s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan}
            exp_annotations:
              summary: "stan has no leader"
              description: "No node has served clients for a minute. Check that a quorum of nodes is running and connected, and read their logs."
      - alertname: StanLeaderChanges
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan}
            exp_annotations:
              summary: "stan has frequent leader elections"
              description: "There were 5 elections within 15 minutes. The usual causes are a slow or unreliable network, too little CPU, or a slow disk."

  - name: one cluster group of three has no leader, and all share a job
    interval: 15s
    input_series:
      - series: stan_build_info{job="stan", instance="eu1", cluster_id="shop"}
        values: "1x48"
      - series: stan_cluster_group_info{job="stan", instance="eu1", cluster_id="shop", cluster_group="eu"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="eu1"}
        values: "0x48"
      - series: stan_raft_term{job="stan", instance="eu1"}
        values: "1x8 2 3 4 5 6x40"
      - series: stan_build_info{job="stan", instance="eu2", cluster_id="shop"}
        values: "1x48"
      - series: stan_cluster_group_info{job="stan", instance="eu2", cluster_id="shop", cluster_group="eu"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="eu2"}
        values: "0x48"
      - series: stan_build_info{job="stan", instance="us1", cluster_id="shop"}
        values: "1x48"
      - series: stan_cluster_group_info{job="stan", instance="us1", cluster_id="shop", cluster_group="us"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="us1"}
        values: "1x48"
      - series: stan_raft_term{job="stan", instance="us1"}
        values: "1x48"
      - series: stan_build_info{job="stan", instance="us2", cluster_id="shop"}
        values: "1x48"
      - series: stan_cluster_group_info{job="stan", instance="us2", cluster_id="shop", cluster_group="us"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="us2"}
        values: "0x48"
      - series: stan_build_info{job="stan", instance="asia1", cluster_id="shop"}
        values: "1x48"
      - series: stan_cluster_group_info{job="stan", instance="asia1", cluster_id="shop", cluster_group="asia"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="asia1"}
        values: "1x48"
    alert_rule_test:
      - alertname: StanNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, cluster_id: shop, cluster_group: eu}
            exp_annotations:
              summary: "stan, cluster shop, group eu has no leader"
              description: "No node has served clients for a minute. Check that a quorum of nodes is running and connected, and read their logs."
      - alertname: StanLeaderChanges
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, cluster_id: shop, cluster_group: eu}
            exp_annotations:
              summary: "stan, cluster shop, group eu has frequent leader elections"
              description: "There were 5 elections within 15 minutes. The usual causes are a slow or unreliable network, too little CPU, or a slow disk."
      - alertname: StanMetricsMissing
        eval_time: 6m
        exp_alerts: []

  - name: clusters that share a job differ by namespace or cluster ID
    interval: 15s
    input_series:
      - series: stan_build_info{job="stan", instance="a", namespace="test", cluster_id="shop"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="a", namespace="test"}
        values: "1x48"
      - series: stan_build_info{job="stan", instance="b", namespace="live", cluster_id="shop"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="b", namespace="live"}
        values: "0x48"
      - series: stan_build_info{job="stan", instance="c", namespace="live", cluster_id="billing"}
        values: "1x48"
      - series: stan_serving{job="stan", instance="c", namespace="live"}
        values: "1x48"
    alert_rule_test:
      - alertname: StanNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, namespace: live, cluster_id: shop}
            exp_annotations:
              summary: "stan in live, cluster shop has no leader"
              description: "No node has served clients for a minute. Check that a quorum of nodes is running and connected, and read their logs."

  - name: all targets vanish
    interval: 15s
    input_series:
      - series: stan_build_info{job="stan", instance="a", cluster_id="shop"}
        values: "1x8 stale"
    alert_rule_test:
      - alertname: StanMetricsMissing
        eval_time: 4m
        exp_alerts: []
      - alertname: StanMetricsMissing
        eval_time: 4m30s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, cluster_id: shop}
            exp_annotations:
              summary: "No metrics from stan, cluster shop"
              description: "Prometheus has scraped no node for 2 minutes, so the other alerts cannot fire. The nodes are down or deleted, or service discovery does not find them."

  - name: no target was ever found
    interval: 15s
    input_series:
      - series: up{job="other", instance="x"}
        values: "1x48"
    alert_rule_test:
      - alertname: StanMetricsMissing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No metrics from any NATS Streaming server"
              description: "Prometheus has scraped no node for 2 minutes, so the other alerts cannot fire. The nodes are down or deleted, or service discovery does not find them."

  - name: the targets of one cluster group vanish, while a pod of another gets a new address
    interval: 15s
    input_series:
      - series: stan_build_info{job="stan", instance="eu1", cluster_id="shop"}
        values: "1x8 stale"
      - series: stan_cluster_group_info{job="stan", instance="eu1", cluster_id="shop", cluster_group="eu"}
        values: "1x8 stale"
      - series: stan_build_info{job="stan", instance="us1", cluster_id="shop"}
        values: "1x8 stale"
      - series: stan_cluster_group_info{job="stan", instance="us1", cluster_id="shop", cluster_group="us"}
        values: "1x8 stale"
      - series: stan_build_info{job="stan", instance="us2", cluster_id="shop"}
        values: "_x10 1x38"
      - series: stan_cluster_group_info{job="stan", instance="us2", cluster_id="shop", cluster_group="us"}
        values: "_x10 1x38"
    alert_rule_test:
      - alertname: StanMetricsMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, cluster_id: shop, cluster_group: eu}
            exp_annotations:
              summary: "No metrics from stan, cluster shop, group eu"
              description: "Prometheus has scraped no node for 2 minutes, so the other alerts cannot fire. The nodes are down or deleted, or service discovery does not find them."

  - name: a recreated pod never starts
    interval: 15s
    input_series:
      - series: stan_build_info{job="stan", namespace="live", pod="stan-0", instance="old"}
        values: "1x8 stale"
      - series: up{job="stan", namespace="live", pod="stan-0", instance="new"}
        values: "_x10 0x38"
      - series: up{job="stan", namespace="live", pod="other-0", instance="x"}
        values: "0x48"
    alert_rule_test:
      - alertname: StanNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, namespace: live, pod: stan-0, instance: new}
            exp_annotations:
              summary: "NATS Streaming node new is down"
              description: "Prometheus has not reached new of stan for 2 minutes. A cluster remains available as long as it has a quorum."

  - name: nodes that are missing or behind
    interval: 15s
    input_series:
      - series: stan_raft_peer_up{job="stan", instance="a", peer="b"}
        values: "0x48"
      - series: stan_raft_peer_up{job="stan", instance="a", peer="c"}
        values: "1x48"
      - series: stan_raft_peer_lag_entries{job="stan", instance="a", peer="b"}
        values: "10001+100x48"
      - series: stan_raft_peer_lag_entries{job="stan", instance="a", peer="c"}
        values: "0x3 20000x4 0x41"
      - series: stan_raft_commit_index{job="stan", instance="b"}
        values: "90000x48"
      - series: stan_raft_applied_index{job="stan", instance="b"}
        values: "70000x48"
      - series: stan_ready{job="stan", instance="b"}
        values: "0x48"
    alert_rule_test:
      - alertname: StanPeerUnreachable
        eval_time: 45s
        exp_alerts: []
      - alertname: StanPeerUnreachable
        eval_time: 1m15s
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a, peer: b}
            exp_annotations:
              summary: "Leader a cannot reach node b"
              description: "Node b of stan is down or disconnected from the leader a. It will catch up automatically when it reconnects."
      - alertname: StanReplicationLag
        eval_time: 4m45s
        exp_alerts: []
      - alertname: StanReplicationLag
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a, peer: b}
            exp_annotations:
              summary: "Node b is 12401 log entries behind"
              description: "Node b of stan has not caught up with the leader a for 5 minutes. Until it does, the cluster tolerates fewer failures."
      - alertname: StanApplyLag
        eval_time: 4m45s
        exp_alerts: []
      - alertname: StanApplyLag
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: b}
            exp_annotations:
              summary: "b applies its log too slowly"
              description: "20000 committed log entries are waiting to be applied on b. It has too little CPU, or its store cannot keep up."
      - alertname: StanNotReady
        eval_time: 4m45s
        exp_alerts: []
      - alertname: StanNotReady
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: b}
            exp_annotations:
              summary: "b is not ready"
              description: "b is running but not ready. Its /healthz endpoint reports the reason."

  - name: subscriptions
    interval: 15s
    input_series:
      # Every node reports the subscription, but only one alert fires. Node b is not serving and reports a stale stall of another.
      - series: stan_serving{job="stan", instance="a"}
        values: "1x60"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="me", inbox="m", queue_name="", is_offline="false", durable_name="d"}
        values: "2x60"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="me", inbox="m", queue_name="", is_offline="false", durable_name="d"}
        values: "2x60"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="me", inbox="m", queue_name="", is_offline="false", durable_name="d"}
        values: "7x60"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="you", inbox="y", queue_name="", is_offline="false", durable_name=""}
        values: "2x60"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="you", inbox="y", queue_name="", is_offline="false", durable_name=""}
        values: "2x60"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="you", inbox="y", queue_name="", is_offline="false", durable_name=""}
        values: "1x20 2x40"
      - series: stan_serving{job="stan", instance="b"}
        values: "0x60"
      - series: nss_chan_subs_pending_count{job="stan", instance="b", channel="foo", client_id="me", inbox="m", queue_name="", is_offline="false", durable_name="d"}
        values: "2x60"
      - series: nss_chan_subs_max_inflight{job="stan", instance="b", channel="foo", client_id="me", inbox="m", queue_name="", is_offline="false", durable_name="d"}
        values: "2x60"
      - series: nss_chan_subs_last_sent{job="stan", instance="b", channel="foo", client_id="me", inbox="m", queue_name="", is_offline="false", durable_name="d"}
        values: "7x60"
      - series: nss_chan_subs_pending_count{job="stan", instance="b", channel="foo", client_id="you", inbox="y", queue_name="", is_offline="false", durable_name=""}
        values: "2x60"
      - series: nss_chan_subs_max_inflight{job="stan", instance="b", channel="foo", client_id="you", inbox="y", queue_name="", is_offline="false", durable_name=""}
        values: "2x60"
      - series: nss_chan_subs_last_sent{job="stan", instance="b", channel="foo", client_id="you", inbox="y", queue_name="", is_offline="false", durable_name=""}
        values: "1x60"
      # Two subscriptions are offline, with equal values on both nodes. Then the second one reconnects.
      - series: stan_subscription_lost_messages_total{job="stan", instance="a", channel="foo", client_id="me", durable_name="d", queue_name="", subscription="1"}
        values: "0x20 40x40"
      - series: stan_subscription_lost_messages_total{job="stan", instance="b", channel="foo", client_id="me", durable_name="d", queue_name="", subscription="1"}
        values: "0x20 40x40"
      - series: stan_subscription_lost_messages_total{job="stan", instance="a", channel="foo", client_id="you", durable_name="d", queue_name="", subscription="2"}
        values: "7x60"
      - series: stan_subscription_lost_messages_total{job="stan", instance="b", channel="foo", client_id="you", durable_name="d", queue_name="", subscription="2"}
        values: "7x20 0x20 7x20"
      - series: stan_jetstream_up{job="stan", instance="a", channel="foo", stream="foo", direction="to"}
        values: "0x60"
      - series: stan_jetstream_up{job="stan", instance="a", channel="bar", stream="bar", direction="to"}
        values: "1x10 0x3 1x50"
      # The leader changes. The new one has lost more messages of foo before its first scrape, and none of bar.
      - series: stan_jetstream_lost_messages_total{job="stan", instance="a", channel="foo", stream="foo", direction="from"}
        values: "5x100 stale"
      - series: stan_jetstream_lost_messages_total{job="stan", instance="b", channel="foo", stream="foo", direction="from"}
        values: "_x101 12x100"
      - series: stan_jetstream_lost_messages_total{job="stan", instance="a", channel="bar", stream="bar", direction="to"}
        values: "5x100 stale"
      - series: stan_jetstream_lost_messages_total{job="stan", instance="b", channel="bar", stream="bar", direction="to"}
        values: "_x101 5x100"
      - series: stan_jetstream_consumer_problem{job="stan", instance="a", channel="foo", durable_name="d", problem="consumer_missing"}
        values: "1x60"
      - series: stan_jetstream_consumer_problem{job="stan", instance="a", channel="bar", durable_name="d", problem="consumer_unchecked"}
        values: "1x60"
      - series: stan_delivery_silent_subscriptions{job="stan", instance="a"}
        values: "2x60"
      - series: stan_watchdog_silent_subscriptions_total{job="stan", instance="a"}
        values: "0x40 1x20"
      - series: stan_sent_messages_total{job="stan", instance="a"}
        values: "0+600x60"
      - series: stan_redelivered_messages_total{job="stan", instance="a"}
        values: "0+540x60"
      # Most messages are redeliveries, but the rate is too low for the alert.
      - series: stan_sent_messages_total{job="stan", instance="b"}
        values: "0+15x60"
      - series: stan_redelivered_messages_total{job="stan", instance="b"}
        values: "0+15x60"
    alert_rule_test:
      - alertname: StanSubscriptionStalled
        eval_time: 9m
        exp_alerts: []
      - alertname: StanSubscriptionStalled
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo, client_id: me, durable_name: d}
            exp_annotations:
              summary: "A subscription of channel foo is not acknowledging messages"
              description: "For 10 minutes the subscription of client me (durable d, queue group ) has been at its MaxInflight limit, with a pending count of 2, and has received no new messages. Check the subscriber."
      - alertname: StanJetStreamConsumerBroken
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a, channel: foo, durable_name: d, problem: consumer_missing}
            exp_annotations:
              summary: "A moved durable of channel foo is missing messages"
              description: "The JetStream consumer of durable d has the problem consumer_missing. Run `stan-admin status` to see what to do."
      - alertname: StanJetStreamStopped
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a, channel: foo, stream: foo, direction: to}
            exp_annotations:
              summary: "Channel foo and its JetStream stream are out of sync"
              description: "For 5 minutes no messages could be copied to stream foo. Run `stan-admin jetstream status` to see the error."
      - alertname: StanJetStreamMessagesLost
        eval_time: 20m
        exp_alerts: []
      - alertname: StanJetStreamMessagesLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo, stream: foo, direction: from}
            exp_annotations:
              summary: "Messages were lost between channel foo and its JetStream stream"
              description: "Within 15 minutes, 7 messages could not be copied from stream foo. Run `stan-admin jetstream status` to see their sequences."
      - alertname: StanJetStreamMessagesLost
        eval_time: 45m
        exp_alerts: []
      - alertname: StanMessagesLost
        eval_time: 4m45s
        exp_alerts: []
      - alertname: StanMessagesLost
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo, client_id: me, durable_name: d}
            exp_annotations:
              summary: "A subscriber of channel foo is losing messages"
              description: "Limits removed 40 messages within 15 minutes before client me (durable d, queue group ) acknowledged them. The subscriber is offline or too slow, or the channel limits are too low. If the durable is unused, remove it."
      - alertname: StanSubscriptionSilent
        eval_time: 1m45s
        exp_alerts: []
      - alertname: StanSubscriptionSilent
        eval_time: 2m15s
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "Delivery has stopped unexpectedly on a"
              description: "2 subscriptions or queue groups are below MaxInflight and have messages waiting, but the server is not sending them. This is a bug in the server. Please report it and include the server log."
      - alertname: StanWatchdogActed
        eval_time: 9m
        exp_alerts: []
      - alertname: StanWatchdogActed
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "The watchdog of a found silent subscriptions"
              description: "Delivery to some subscriptions stopped unexpectedly, and the watchdog restarted it. This is a bug in the server. Please report it and include the server log."
      - alertname: StanRedeliveryStorm
        eval_time: 9m
        exp_alerts: []
      - alertname: StanRedeliveryStorm
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "Most messages sent by a are redeliveries"
              description: "36 messages per second are being redelivered. Subscribers are not acknowledging within their ack wait: they are too slow, have failed, or use too large a MaxInflight."

  - name: disks
    interval: 1m
    input_series:
      - series: stan_disk_low{job="stan", instance="a"}
        values: "1x60"
      - series: stan_disk_free_bytes{job="stan", instance="a"}
        values: "10000000000-10000000x60"
      - series: stan_disk_stream_bytes{job="stan", instance="a", stream="orders"}
        values: "394264576x60"
      - series: stan_disk_stream_bytes{job="stan", instance="b", stream="bills"}
        values: "1x60"
      - series: stan_disk_free_bytes{job="stan", instance="b"}
        values: "90000000000-10000000x60"
      - series: stan_journal_sync_seconds_sum{job="stan", instance="a"}
        values: "0+15x60"
      - series: stan_journal_sync_seconds_count{job="stan", instance="a"}
        values: "0+60x60"
      # Without any fsync, the mean is undefined.
      - series: stan_journal_sync_seconds_sum{job="stan", instance="b"}
        values: "5x60"
      - series: stan_journal_sync_seconds_count{job="stan", instance="b"}
        values: "9x60"
      - series: stan_store_damaged{job="stan", instance="a"}
        values: "0x60"
      - series: stan_store_damaged{job="stan", instance="b"}
        values: "1x60"
      - series: stan_store_recently_repaired{job="stan", instance="a"}
        values: "0x60"
      - series: stan_store_recently_repaired{job="stan", instance="b"}
        values: "1x60"
      - series: stan_store_scrub_overdue{job="stan", instance="a"}
        values: "0x60"
      - series: stan_store_scrub_overdue{job="stan", instance="b"}
        values: "1x60"
      - series: stan_unreadable_channels{job="stan", instance="a"}
        values: "0x60"
      - series: stan_unreadable_channels{job="stan", instance="b"}
        values: "2x60"
    alert_rule_test:
      - alertname: StanStoreDamaged
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, instance: b}
            exp_annotations:
              summary: "b has damaged data that is not repaired"
              description: "`stan-admin status` names the damage, and says why the node cannot repair it. See `stan-admin manual repair damaged-data`."
      - alertname: StanStoreRepaired
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: b}
            exp_annotations:
              summary: "b has repaired damaged data in the last day"
              description: "The data was restored, but the disk may be failing, or another program may be deleting files. The node's log says which. See `stan-admin manual repair damaged-data`."
      - alertname: StanScrubOverdue
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: b}
            exp_annotations:
              summary: "b has not checked its whole store for two scrub intervals"
              description: "Damage may go unnoticed. See the node's log, and `stan-admin manual repair damaged-data`."
      - alertname: StanStoreUnreadable
        eval_time: 15s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, instance: b}
            exp_annotations:
              summary: "b cannot read messages from its store"
              description: "Subscribers that reach an unreadable message receive nothing further. In a cluster, replace the node if it does not repair itself. Otherwise restore a backup, or drop the unreadable messages. See `stan-admin status` and `stan-admin manual repair damaged-data`."
      - alertname: StanDiskLow
        eval_time: 15s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, instance: a}
            exp_annotations:
              summary: "The disk of a is nearly full"
              description: "a is low on disk space: as a leader it refuses publishes, and as a follower it may pause replication. Its /healthz endpoint reports which disk or store is affected. To free space, run `stan-admin channels purge CHANNEL --keep 1000 --server local://` on a node. JetStream streams occupy the volume: orders (376MiB). Purging a channel does not shrink its stream: lower a mirrored channel's limits and reload, or use `nats stream purge` on a stream that is not a mirror or has been a source."
      - alertname: StanDiskFillsUp
        eval_time: 25m
        exp_alerts: []
      - alertname: StanDiskFillsUp
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "The disk of a will be full within a day"
              description: "At the rate of the last 6 hours, the disk will be full within 24 hours. Lower the channel limits or add disk space. JetStream streams occupy the volume: orders (376MiB). Purging a channel does not shrink its stream: lower a mirrored channel's limits and reload, or use `nats stream purge` on a stream that is not a mirror or has been a source."
      - alertname: StanJournalSlow
        eval_time: 9m
        exp_alerts: []
      - alertname: StanJournalSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "The disk of a is slow"
              description: "An fsync of the journal takes 250ms on average. Every publish waits for an fsync. Check the volume's IOPS limit and burst credits. See `stan-admin manual troubleshoot a-slow-disk`."

  - name: JetStream stays off after a full disk, until the server restarts
    interval: 15s
    input_series:
      - series: stan_nats_server_jetstream_stopped{job="stan", instance="a"}
        values: "0x3 1x20 0x20"
      - series: stan_nats_server_jetstream_stopped{job="stan", instance="b"}
        values: "0x45"
    alert_rule_test:
      - alertname: StanJetStreamWriteFailed
        eval_time: 1m45s
        exp_alerts: []
      - alertname: StanJetStreamWriteFailed
        eval_time: 2m15s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, instance: a}
            exp_annotations:
              summary: "The embedded JetStream of a has stopped storing messages"
              description: "A write has failed, as on a full disk, and NATS keeps JetStream or a stream stopped even once there is room. Free or add space, or repair the disk, and then restart this server. See `stan-admin manual jetstream/storage after-a-full-disk`."
      - alertname: StanJetStreamWriteFailed
        eval_time: 7m
        exp_alerts: []

  - name: the process and its NATS server
    interval: 15s
    input_series:
      - series: stan_nats_connected{job="stan", instance="a"}
        values: "0x60"
      - series: stan_nats_server_starts_total{job="stan", instance="a"}
        values: "1x20 2x4 3x4 4x4 5x28"
      - series: stan_nats_server_starts_total{job="stan", instance="b"}
        values: "1x20 2x40"
      - series: stan_event_loop_lag_seconds{job="stan", instance="a"}
        values: "0.5x60"
      - series: stan_event_loop_busy_ratio{job="stan", instance="a"}
        values: "0.83x60"
      - series: stan_serving{job="stan", instance="a"}
        values: "1x60"
      - series: process_start_time_seconds{job="stan", instance="a"}
        values: "1x20 2x4 3x4 4x32"
      - series: process_start_time_seconds{job="stan", instance="b"}
        values: "1x20 2x40"
      - series: process_start_time_seconds{job="other", instance="x"}
        values: "0+1x60"
      - series: process_open_fds{job="stan", instance="a"}
        values: "900x60"
      - series: process_max_fds{job="stan", instance="a"}
        values: "1000x60"
      - series: stan_build_info{job="stan", instance="a", version="1"}
        values: "1x60"
      - series: process_open_fds{job="other", instance="x"}
        values: "900x60"
      - series: process_max_fds{job="other", instance="x"}
        values: "1000x60"
    alert_rule_test:
      - alertname: StanNatsDisconnected
        eval_time: 45s
        exp_alerts: []
      - alertname: StanNatsDisconnected
        eval_time: 1m15s
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, instance: a}
            exp_annotations:
              summary: "a is not connected to NATS"
              description: "a has had no connection to the NATS server for a minute: it can neither serve clients nor reach the other nodes."
      - alertname: StanServerRestarts
        eval_time: 5m
        exp_alerts: []
      - alertname: StanServerRestarts
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "a is restarting repeatedly"
              description: "a has started 3 times within 15 minutes. The last log line of each run shows why it exited."
      - alertname: StanNatsServerRestarts
        eval_time: 5m
        exp_alerts: []
      - alertname: StanNatsServerRestarts
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "The NATS server of a is restarting repeatedly"
              description: "a started its NATS server 4 times within 15 minutes. The log of the streaming server includes the output of the NATS server."
      - alertname: StanEventLoopBlocked
        eval_time: 4m45s
        exp_alerts: []
      - alertname: StanEventLoopBlocked
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "a is overloaded"
              description: "Its event loop has constantly lagged by at least 500ms. The server has too little CPU for its load."
      - alertname: StanEventLoopBusy
        eval_time: 9m45s
        exp_alerts: []
      - alertname: StanEventLoopBusy
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "a is close to its capacity"
              description: "Its event loop, which handles all messages, has been more than 70% busy for 10 minutes and is now at 83%. If the machine has idle CPU, partition the channels among several servers or clusters (`stan-admin manual partitioning`). Otherwise, give the server more CPU."
      - alertname: StanDescriptorsLow
        eval_time: 4m45s
        exp_alerts: []
      - alertname: StanDescriptorsLow
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, instance: a}
            exp_annotations:
              summary: "a has nearly used up its file descriptors"
              description: "90% of the file descriptors that a may open are in use. Raise the limit."

  - name: an old message alerts, unless it is a long job or waits for a retry
    interval: 1m
    input_series:
      - series: stan_serving{job="stan", instance="a"}
        values: "1x10"
      - series: stan_subscription_oldest_pending_age_seconds{job="stan", instance="a", channel="foo"}
        values: "0+60x10"
      - series: stan_subscription_oldest_pending_redeliveries{job="stan", instance="a", channel="foo"}
        values: "0+2x10"
      - series: stan_subscription_oldest_pending_age_seconds{job="stan", instance="a", channel="long"}
        values: "0+60x10"
      - series: stan_subscription_oldest_pending_redeliveries{job="stan", instance="a", channel="long"}
        values: "0x10"
      - series: stan_subscription_oldest_pending_postponed_seconds{job="stan", instance="a", channel="foo"}
        values: "0x10"
      - series: stan_subscription_oldest_pending_age_seconds{job="stan", instance="a", channel="retry"}
        values: "0+60x10"
      - series: stan_subscription_oldest_pending_redeliveries{job="stan", instance="a", channel="retry"}
        values: "2x10"
      - series: stan_subscription_oldest_pending_postponed_seconds{job="stan", instance="a", channel="retry"}
        values: "3600-60x10"
    alert_rule_test:
      - alertname: StanMessageUnacknowledged
        eval_time: 5m
        exp_alerts: []
      - alertname: StanMessageUnacknowledged
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo}
            exp_annotations:
              summary: "A message of channel foo is redelivered but never acknowledged"
              description: "It was first sent 8m 0s ago. Run stan-admin status, which shows whether the subscriber is unresponsive or fails on that message."

  - name: late acks raise their own alert, and none that blames a message or a hang
    interval: 1m
    input_series:
      - series: stan_serving{job="stan", instance="a"}
        values: "1x20"
      - series: stan_subscription_suggested_max_inflight{job="stan", instance="a", channel="foo", client_id="c"}
        values: "150x15 stale"
      - series: stan_subscription_oldest_pending_age_seconds{job="stan", instance="a", channel="foo", client_id="c"}
        values: "0+60x15"
      - series: stan_subscription_oldest_pending_redeliveries{job="stan", instance="a", channel="foo", client_id="c"}
        values: "0+2x15"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="c", is_offline="false"}
        values: "1024x15"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="c", is_offline="false"}
        values: "1024x15"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="c", is_offline="false"}
        values: "1024x15"
      - series: stan_subscription_suggested_max_inflight{job="stan", instance="a", channel="foo", queue_name="q"}
        values: "150x15 stale"
      - series: stan_subscription_oldest_pending_age_seconds{job="stan", instance="a", channel="foo", queue_name="q"}
        values: "0+60x15"
      - series: stan_subscription_oldest_pending_redeliveries{job="stan", instance="a", channel="foo", queue_name="q"}
        values: "0+2x15"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", queue_name="q", client_id="m", is_offline="false"}
        values: "1024x15"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", queue_name="q", client_id="m", is_offline="false"}
        values: "1024x15"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", queue_name="q", client_id="m", is_offline="false"}
        values: "1024x15"
    alert_rule_test:
      - alertname: StanAcksTooLate
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo, client_id: c}
            exp_annotations:
              summary: "A subscriber of channel foo acknowledges too late, and receives messages repeatedly"
              description: "It needs more than its ack wait for MaxInflight messages. Restart it with a MaxInflight of at most 150, and with the ack wait that stan-admin status suggests."
          - exp_labels: {severity: warning, job: stan, channel: foo, queue_name: q}
            exp_annotations:
              summary: "A subscriber of channel foo acknowledges too late, and receives messages repeatedly"
              description: "It needs more than its ack wait for MaxInflight messages. Restart it with a MaxInflight of at most 150, and with the ack wait that stan-admin status suggests."
      - alertname: StanAcksTooLate
        eval_time: 1m
        exp_alerts: []
      - alertname: StanAcksTooLate
        eval_time: 17m
        exp_alerts: []
      - alertname: StanSubscriptionStalled
        eval_time: 14m
        exp_alerts: []
      - alertname: StanMessageUnacknowledged
        eval_time: 14m
        exp_alerts: []

  - name: a paused durable is not stalled, and is reported after an hour despite a leader change
    interval: 1m
    input_series:
      - series: stan_serving{job="stan", instance="a"}
        values: "1x29 0x50"
      - series: stan_serving{job="stan", instance="b"}
        values: "0x30 1x49"
      # Node a is disconnected from minute 30 on, and misses the resume in minute 66.
      - series: stan_subscription_paused{job="stan", instance="a", channel="foo", durable_name="d", queue_name="q"}
        values: "1x80"
      - series: stan_subscription_paused{job="stan", instance="b", channel="foo", durable_name="d", queue_name="q"}
        values: "1x65 stale"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="m", durable_name="d", queue_name="q", is_offline="false"}
        values: "5x80"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="m", durable_name="d", queue_name="q", is_offline="false"}
        values: "5x80"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="m", durable_name="d", queue_name="q", is_offline="false"}
        values: "5x80"
      - series: nss_chan_subs_pending_count{job="stan", instance="a", channel="foo", client_id="other", durable_name="d", is_offline="false"}
        values: "5x80"
      - series: nss_chan_subs_max_inflight{job="stan", instance="a", channel="foo", client_id="other", durable_name="d", is_offline="false"}
        values: "5x80"
      - series: nss_chan_subs_last_sent{job="stan", instance="a", channel="foo", client_id="other", durable_name="d", is_offline="false"}
        values: "5x80"
    alert_rule_test:
      - alertname: StanSubscriptionStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo, client_id: other, durable_name: d}
            exp_annotations:
              summary: "A subscription of channel foo is not acknowledging messages"
              description: "For 10 minutes the subscription of client other (durable d, queue group ) has been at its MaxInflight limit, with a pending count of 5, and has received no new messages. Check the subscriber."
      - alertname: StanDurablePaused
        eval_time: 59m
        exp_alerts: []
      - alertname: StanDurablePaused
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning, job: stan, channel: foo, durable_name: d, queue_name: q}
            exp_annotations:
              summary: "Durable d of channel foo has been paused for an hour"
              description: "It receives no messages, and the channel's limits still apply to its backlog. Run `stan-admin status` to see the command that resumes it."
      - alertname: StanDurablePaused
        eval_time: 70m
        exp_alerts: []

  - name: a full work queue raises one alert across a leader change
    interval: 1m
    input_series:
      - series: stan_channel_recently_full{job="stan", instance="a", channel="jobs"}
        values: "_ _ 1 1 stale"
      - series: stan_channel_recently_full{job="stan", instance="b", channel="jobs"}
        values: "_ _ _ 1 1 1 stale"
    alert_rule_test:
      - alertname: StanQueueFull
        eval_time: 1m
        exp_alerts: []
      - alertname: StanQueueFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, channel: jobs}
            exp_annotations:
              summary: "Work queue jobs is full"
              description: "It has refused publishes within the last 5 minutes. Run `stan-admin status` to see which consumer holds its jobs. Start or repair that consumer, add workers, or raise the channel limits."
      - alertname: StanQueueFull
        eval_time: 7m
        exp_alerts: []

  - name: a limit that locks clients out raises one alert for all channels and leaders
    interval: 1m
    input_series:
      - series: stan_channel_recently_locked_out{job="stan", instance="a", channel="one", limit="max_channels"}
        values: "_ _ 1 1 stale"
      - series: stan_channel_recently_locked_out{job="stan", instance="b", channel="two", limit="max_channels"}
        values: "_ _ _ 1 1 1 stale"
    alert_rule_test:
      - alertname: StanClientsLockedOut
        eval_time: 1m
        exp_alerts: []
      - alertname: StanClientsLockedOut
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stan, limit: max_channels}
            exp_annotations:
              summary: "The limit max_channels locks clients out"
              description: "It has refused subscriptions or publishes within the last 5 minutes. Run `stan-admin status` to see the channels. Remove unused durables or channels, or raise the limit."
      - alertname: StanClientsLockedOut
        eval_time: 7m
        exp_alerts: []

  - name: a certificate raises alerts until a renewed one is loaded
    interval: 1m
    input_series:
      - series: stan_certificate_expiry_timestamp_seconds{job="stan", instance="a"}
        values: "600x11 9000x3"
      - series: stan_certificate_expiring{job="stan", instance="a"}
        values: "0x4 1x6 0x3"
      - series: stan_certificate_reload_failed{job="stan", instance="a"}
        values: "0x4 1x6 0x3"
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"StanCertificate.*", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertname=~"StanCertificate.*", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="StanCertificateExpiring"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertname=~"StanCertificate.*", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="StanCertificateExpired"}', value: 1}
          - {labels: '{alertname="StanCertificateNotLoaded"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertname=~"StanCertificate.*", alertstate="firing"})
        eval_time: 13m
        exp_samples: []

  - name: only an embedded NATS server raises alerts for max_connections
    interval: 1m
    input_series:
      - series: stan_build_info{job="stan", instance="a"}
        values: "1x17"
      - series: gnatsd_varz_connections{job="stan", instance="a"}
        values: "90x6 99x6 100x3"
      - series: gnatsd_varz_max_connections{job="stan", instance="a"}
        values: "100x17"
      - series: gnatsd_varz_connections{job="nats", instance="b"}
        values: "100x17"
      - series: gnatsd_varz_max_connections{job="nats", instance="b"}
        values: "100x17"
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"StanNatsConnections.*", alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertname=~"StanNatsConnections.*", alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="StanNatsConnectionsLow"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertname=~"StanNatsConnections.*", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="StanNatsConnectionsLow"}', value: 1}
          - {labels: '{alertname="StanNatsConnectionsFull"}', value: 1}
