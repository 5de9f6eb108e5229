# A node that is cut off from its peers, but still scraped, must not look like an outage or like three dead nodes.
rule_files: [alerts.yml]
tests:
  - interval: 15s
    input_series:
      - {series: 'holdfast_health{cluster="pbx",instance="n1"}', values: 1x8}
      - {series: 'holdfast_health{cluster="pbx",instance="n2"}', values: 1x8}
      - {series: 'holdfast_health{cluster="pbx",instance="n3"}', values: 2x8}
      - {series: 'holdfast_node_reachable{cluster="pbx",instance="n1",node="n1"}', values: 1x8}
      - {series: 'holdfast_node_reachable{cluster="pbx",instance="n2",node="n1"}', values: 1x8}
      - {series: 'holdfast_node_reachable{cluster="pbx",instance="n3",node="n1"}', values: 0x8}
      - {series: 'holdfast_node_reachable{cluster="pbx",instance="n1",node="n3"}', values: 0x8}
      - {series: 'holdfast_node_reachable{cluster="pbx",instance="n2",node="n3"}', values: 0x8}
      - {series: 'holdfast_node_reachable{cluster="pbx",instance="n3",node="n3"}', values: 1x8}
    alert_rule_test:
      - {eval_time: 2m, alertname: HoldfastNoService, exp_alerts: []}
      - eval_time: 2m
        alertname: HoldfastNodeDown
        exp_alerts:
          - exp_labels: {cluster: pbx, node: n3, severity: warning}
            exp_annotations:
              summary: "Node n3 of cluster pbx is unreachable."
              description: "The cluster does not survive the failure of another node. Start the node or repair its network."
  # The problem `space-low` raises exactly one alert, however many nodes report it.
  - interval: 15s
    input_series:
      - {series: 'holdfast_problem{cluster="pbx",instance="n1",id="space-low",node="n2",subject="inodes",severity="warning"}', values: 1x12}
      - {series: 'holdfast_problem{cluster="pbx",instance="n2",id="space-low",node="n2",subject="inodes",severity="warning"}', values: 1x12}
    alert_rule_test:
      - {eval_time: 3m, alertname: HoldfastProblem, exp_alerts: []}
      - eval_time: 1m
        alertname: HoldfastLowSpace
        exp_alerts:
          - exp_labels: {cluster: pbx, node: n2, subject: inodes, severity: warning}
            exp_annotations:
              summary: "The store's volume on n2 is running out of inodes."
              description: "`holdfast status` shows the time left and what grows. Enlarge the volume or delete files."
