# Tests of the alert on the age of the last backup. They span days. A timestamp of 1 is a backup at the start of the test.
rule_files:
  - prometheus-rules.yml

evaluation_interval: 30m

tests:
  - name: the alert fires once the newest backup of a cluster is 30 hours old
    interval: 30m
    input_series:
      - series: stan_backup_recorded{cluster_id="never", instance="a"}
        values: "0x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="nightly", instance="b"}
        values: "1x47 86400x22"
      - series: stan_backup_recorded{cluster_id="nightly", instance="b"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="nightly", instance="c"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="nightly", instance="c"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="nightly", instance="d"}
        values: "0x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="removed", instance="e"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="removed", instance="e"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="removed", instance="f"}
        values: "0x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="down", instance="g"}
        values: "1x4 stale"
      - series: stan_backup_recorded{cluster_id="down", instance="g"}
        values: "1x4 stale"
      - series: stan_backup_recorded{cluster_id="down", instance="h"}
        values: "0x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="down-briefly", instance="i"}
        values: "1x47 86400x4 stale"
      - series: stan_backup_recorded{cluster_id="down-briefly", instance="i"}
        values: "1x52 stale"
      - series: stan_last_backup_timestamp_seconds{cluster_id="down-briefly", instance="j"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="down-briefly", instance="j"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="wiped", instance="k"}
        values: "1x4 stale"
      - series: stan_backup_recorded{cluster_id="wiped", instance="k"}
        values: "1x4 0x65"
      - series: stan_last_backup_timestamp_seconds{cluster_id="retired", instance="l"}
        values: "1x4 stale"
      - series: stan_backup_recorded{cluster_id="retired", instance="l"}
        values: "1x4 stale"
      - series: stan_last_backup_timestamp_seconds{cluster_id="resumed", instance="m"}
        values: "1x63 115000x6"
      - series: stan_backup_recorded{cluster_id="resumed", instance="m"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="groups", instance="n", cluster_group="eu"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="groups", instance="n", cluster_group="eu"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="groups", instance="o", cluster_group="us"}
        values: "1x47 86400x22"
      - series: stan_backup_recorded{cluster_id="groups", instance="o", cluster_group="us"}
        values: "1x70"
    promql_expr_test:
      - expr: count by (cluster_id, cluster_group) (ALERTS{alertname=~"StanBackupOverdue", alertstate="firing"})
        eval_time: 30h30m
        exp_samples: []
      - expr: count by (cluster_id, cluster_group) (ALERTS{alertname=~"StanBackupOverdue", alertstate="firing"})
        eval_time: 31h
        exp_samples:
          - {labels: '{cluster_id="removed"}', value: 1}
          - {labels: '{cluster_id="down"}', value: 1}
          - {labels: '{cluster_id="wiped"}', value: 1}
          - {labels: '{cluster_id="resumed"}', value: 1}
          - {labels: '{cluster_id="groups", cluster_group="eu"}', value: 1}
      - expr: count by (cluster_id, cluster_group) (ALERTS{alertname=~"StanBackupOverdue", alertstate="firing"})
        eval_time: 33h
        exp_samples:
          - {labels: '{cluster_id="removed"}', value: 1}
          - {labels: '{cluster_id="down"}', value: 1}
          - {labels: '{cluster_id="wiped"}', value: 1}
          - {labels: '{cluster_id="groups", cluster_group="eu"}', value: 1}

  - name: the first attempt starts the clock of a cluster that has no backup
    interval: 30m
    input_series:
      - series: stan_first_backup_attempt_timestamp_seconds{cluster_id="failing", instance="a"}
        values: "1x70"
      - series: stan_backup_recorded{cluster_id="failing", instance="a"}
        values: "0x70"
      - series: stan_first_backup_attempt_timestamp_seconds{cluster_id="failing", instance="b"}
        values: "_x48 86400x22"
      - series: stan_first_backup_attempt_timestamp_seconds{cluster_id="corrected", instance="c"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="corrected", instance="d"}
        values: "_x48 86400x22"
      - series: stan_backup_recorded{cluster_id="corrected", instance="d"}
        values: "0x47 1x22"
      - series: stan_last_backup_timestamp_seconds{cluster_id="wiped", instance="e"}
        values: "1x47 stale"
      - series: stan_first_backup_attempt_timestamp_seconds{cluster_id="wiped", instance="e"}
        values: "_x48 86400x22"
      - series: stan_backup_recorded{cluster_id="wiped", instance="e"}
        values: "1x47 0x22"
    promql_expr_test:
      - expr: count by (cluster_id) (ALERTS{alertname=~"StanBackupOverdue", alertstate="firing"})
        eval_time: 30h
        exp_samples: []
      - expr: count by (cluster_id) (ALERTS{alertname=~"StanBackupOverdue", alertstate="firing"})
        eval_time: 31h
        exp_samples:
          - {labels: '{cluster_id="failing"}', value: 1}
          - {labels: '{cluster_id="wiped"}', value: 1}

  - name: a time in the future neither counts as a recent backup nor hides one
    interval: 30m
    input_series:
      - series: stan_last_backup_timestamp_seconds{cluster_id="skewed", instance="a"}
        values: "3600+1800x70"
      - series: stan_backup_recorded{cluster_id="skewed", instance="a"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="future", instance="b"}
        values: "3601+1800x70"
      - series: stan_backup_recorded{cluster_id="future", instance="b"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="other-node", instance="c"}
        values: "999999x70"
      - series: stan_backup_recorded{cluster_id="other-node", instance="c"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="other-node", instance="d"}
        values: "1x47 86400x22"
      - series: stan_backup_recorded{cluster_id="other-node", instance="d"}
        values: "1x70"
      - series: stan_last_backup_timestamp_seconds{cluster_id="corrected", instance="e"}
        values: "999999x47 86400 stale"
      - series: stan_backup_recorded{cluster_id="corrected", instance="e"}
        values: "1x48 stale"
      - series: stan_backup_recorded{cluster_id="corrected", instance="f"}
        values: "0x70"
    promql_expr_test:
      - expr: count by (cluster_id, cluster_group) (ALERTS{alertname=~"StanBackupOverdue", alertstate="firing"})
        eval_time: 31h
        exp_samples:
          - {labels: '{cluster_id="future"}', value: 1}
