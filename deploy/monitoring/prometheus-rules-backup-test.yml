# Tests of the backup alert. They span hours, so they need a longer evaluation interval than prometheus-rules-test.yml.
rule_files:
  - prometheus-rules.yml

evaluation_interval: 4m

tests:
  - name: only the backup CronJobs of these servers that have stopped succeeding raise an alert
    interval: 4m
    input_series:
      - series: stan_build_info{namespace="n", pod="weekly-0", instance="weekly"}
        values: "1"
      - series: kube_cronjob_status_last_schedule_time{namespace="n", cronjob="weekly-backup"}
        values: "0x99"
      - series: kube_cronjob_status_last_successful_time{namespace="n", cronjob="weekly-backup"}
        values: "60x99"
      - series: stan_build_info{namespace="n", pod="busy-0", instance="busy"}
        values: "1"
      - series: kube_cronjob_status_last_schedule_time{namespace="n", cronjob="busy-backup"}
        values: "0+240x99"
      - series: kube_cronjob_status_last_successful_time{namespace="n", cronjob="busy-backup"}
        values: "-1+240x99"
      - series: stan_build_info{namespace="n", pod="failing-0", instance="failing"}
        values: "1"
      - series: kube_cronjob_status_last_schedule_time{namespace="n", cronjob="failing-backup"}
        values: "0+240x99"
      - series: kube_cronjob_status_last_successful_time{namespace="n", cronjob="failing-backup"}
        values: "-900x99"
      - series: stan_build_info{namespace="n", pod="never-0", instance="never"}
        values: "1"
      - series: kube_cronjob_status_last_schedule_time{namespace="n", cronjob="never-backup"}
        values: "0x99"
      - series: kube_cronjob_status_last_schedule_time{namespace="n", cronjob="foreign-backup"}
        values: "0x99"
      - series: stan_build_info{namespace="n", pod="suspended-0", instance="suspended"}
        values: "1"
      - series: kube_cronjob_spec_suspend{namespace="n", cronjob="suspended-backup"}
        values: "1x99"
    promql_expr_test:
      - expr: count by (cronjob) (ALERTS{alertname=~"StanBackupFailing", alertstate="firing"})
        eval_time: 5h59m
        exp_samples: []
      - expr: count by (cronjob) (ALERTS{alertname=~"StanBackupFailing", alertstate="firing"})
        eval_time: 6h20m
        exp_samples:
          - {labels: '{cronjob="failing-backup"}', value: 1}
          - {labels: '{cronjob="never-backup"}', value: 1}
          - {labels: '{cronjob="suspended-backup"}', value: 1}

  - name: a CronJob that starts no Job raises an alert only when a time zone cannot explain the delay
    interval: 4m
    input_series:
      - series: stan_build_info{namespace="n", pod="unscheduled-0", instance="unscheduled"}
        values: "1x460"
      - series: kube_cronjob_next_schedule_time{namespace="n", cronjob="unscheduled-backup"}
        values: "0x460"
    promql_expr_test:
      - expr: count by (cronjob) (ALERTS{alertname=~"StanBackupFailing", alertstate="firing"})
        eval_time: 29h59m
        exp_samples: []
      - expr: count by (cronjob) (ALERTS{alertname=~"StanBackupFailing", alertstate="firing"})
        eval_time: 30h20m
        exp_samples:
          - {labels: '{cronjob="unscheduled-backup"}', value: 1}
