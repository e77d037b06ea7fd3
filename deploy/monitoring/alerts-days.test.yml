# Unit tests of the alerts that wait for days. Evaluating them every minute would be slow.
rule_files: [alerts.yml]
evaluation_interval: 20m

tests:
  # The node restarts on the second day, and the upgrade ends after 73 hours.
  - interval: 20m
    input_series:
      - {series: 'ringwood_cluster_upgrade_held{job="ringwood", instance="n1"}', values: 1x100 stale 1x117 0x3}
    alert_rule_test:
      - {alertname: RingwoodUpgradeHeld, eval_time: 71h, exp_alerts: []}
      - alertname: RingwoodUpgradeHeld
        eval_time: 73h
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood}
            exp_annotations:
              summary: "An upgrade has been held for three days, so new features stay off."
              runbook: docs/operations/alerts.md#ringwoodupgradeheld
      - {alertname: RingwoodUpgradeHeld, eval_time: 74h, exp_alerts: []}
