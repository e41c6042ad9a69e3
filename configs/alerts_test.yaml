# Expected alerts for common faults: promtool test rules alerts_test.yaml
# Two clusters, east and west, both with a group `web` and nodes `alpha`, `beta` and the witness `gamma`.
rule_files: [alerts.yaml]
evaluation_interval: 10s

tests:
  - name: two healthy clusters with a group of the same name
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_state{cluster="east",node="alpha",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_state{cluster="east",node="beta",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_served{cluster="west",node="alpha",group="web"}', values: 1x30 }
      - { series: 'xbeat_group_served{cluster="east",node="alpha",group="web"}', values: 1x30 }
      - { series: 'xbeat_quorum{cluster="west",node="alpha"}', values: 1x30 }
      - { series: 'xbeat_quorum{cluster="east",node="alpha"}', values: 1x30 }
    alert_rule_test:
      - { alertname: XbeatProblem, eval_time: 2m }
      - { alertname: XbeatGroupServedTwice, eval_time: 2m }
      - { alertname: XbeatGroupNotServed, eval_time: 2m }
      - { alertname: XbeatNoQuorum, eval_time: 2m }
      - { alertname: XbeatClusterSilent, eval_time: 2m }

  - name: a group that nobody serves is not hidden by another cluster's
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="beta",group="web",owner="alpha"}', values: 0x30 }
      - { series: 'xbeat_group_state{cluster="east",node="alpha",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_owner{cluster="east",node="alpha",group="web",owner="alpha"}', values: 1x30 }
      - { series: 'xbeat_group_served{cluster="east",node="alpha",group="web"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatGroupNotServed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, cluster: west, group: web }
            exp_annotations:
              summary: No node of cluster west serves the group web
              action: Run `xbeat status` on the nodes of the group.

  - name: a group whose services do not start on its owner
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="alpha",group="web",owner="alpha"}', values: 1x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="beta",group="web",owner="alpha"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatGroupNotStarted
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, cluster: west, group: web, owner: alpha, node: alpha }
            exp_annotations:
              summary: alpha holds the group web of cluster west, but is not serving it
              action: "Run `xbeat status` there to see what it is waiting for."

  - name: a holder whose service is dead pages on both routes
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="alpha",group="web",owner="alpha"}', values: 1x30 }
      - { series: 'xbeat_group_served{cluster="west",node="alpha",group="web"}', values: 0x30 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="XbeatGroupNotServed",severity="page"}', value: 1 }
          - { labels: '{alertname="XbeatProblem",severity="critical"}', value: 1 }

  - name: so does a holder that cannot know whether clients are served
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="alpha",group="web",owner="alpha"}', values: 1x30 }
      - { series: 'xbeat_group_unchecked{cluster="west",node="alpha",group="web"}', values: 0x30 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="XbeatGroupNotServed",severity="page"}', value: 1 }
          - { labels: '{alertname="XbeatProblem",severity="critical"}', value: 1 }

  - name: a slow start pages once, after a minute
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="alpha",group="web",owner="alpha"}', values: 1x30 }
      - { series: 'xbeat_group_served{cluster="west",node="alpha",group="web"}', values: 0x30 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 50s
        exp_samples:
          - { labels: '{alertname="XbeatProblem",severity="critical"}', value: 1 }
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="XbeatGroupNotStarted",severity="page"}', value: 1 }
          - { labels: '{alertname="XbeatProblem",severity="critical"}', value: 1 }

  - name: a start that fails on each node in turn pages, too
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="alpha",group="web",owner="alpha"}', values: 1x3 0x3 1x3 0x3 1x3 0x3 }
      - { series: 'xbeat_group_owner{cluster="west",node="alpha",group="web",owner="beta"}', values: 0x3 1x3 0x3 1x3 0x3 1x3 }
      - { series: 'xbeat_group_served{cluster="west",node="alpha",group="web"}', values: 0x30 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="XbeatGroupNotServed",severity="page"}', value: 1 }
          - { labels: '{alertname="XbeatProblem",severity="critical"}', value: 1 }

  - name: two servers in one cluster
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatGroupServedTwice
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, cluster: west, group: web }
            exp_annotations:
              summary: Split brain in cluster west, more than one node serves the group web
              action: Check the links between the nodes. Two nodes need a witness to prevent this.

  - name: one node scraped by two jobs is one server
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",job="a",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_state{cluster="west",node="alpha",job="b",group="web",state="serving"}', values: 1x30 }
    alert_rule_test:
      - { alertname: XbeatGroupServedTwice, eval_time: 2m }

  - name: a holder that Prometheus lost sight of still serves
    interval: 10s
    input_series:
      - { series: 'xbeat_group_state{cluster="west",node="alpha",group="web",state="serving"}', values: 1x3 stale }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 0x30 }
      - { series: 'xbeat_group_owner{cluster="west",node="beta",group="web",owner="alpha"}', values: 1x30 }
      - { series: 'xbeat_group_served{cluster="west",node="beta",group="web"}', values: 1x30 }
      - { series: 'up{job="xbeat",instance="alpha:9694"}', values: 1x3 0x27 }
    alert_rule_test:
      - { alertname: XbeatGroupNotServed, eval_time: 2m }
      - alertname: XbeatDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: ticket, job: xbeat, instance: "alpha:9694" }
            exp_annotations: { summary: "The agent on alpha:9694 does not answer Prometheus" }

  - name: one dead node pages once, with its own name, and its links are not told apart
    interval: 10s
    input_series:
      - { series: 'xbeat_peer_state{cluster="west",node="beta",peer="alpha",state="dead"}', values: 1x30 }
      - { series: 'xbeat_peer_state{cluster="west",node="gamma",peer="alpha",state="dead"}', values: 1x30 }
      - { series: 'xbeat_link_state{cluster="west",node="beta",peer="alpha",link="ucast:eth0",state="dead"}', values: 1x30 }
      - { series: 'xbeat_quorum{cluster="west",node="beta"}', values: 1x30 }
      - { series: 'xbeat_quorum{cluster="west",node="gamma"}', values: 1x30 }
      - { series: 'xbeat_group_state{cluster="west",node="beta",group="web",state="serving"}', values: 1x30 }
      - { series: 'xbeat_group_served{cluster="west",node="beta",group="web"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatNodeDead
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, cluster: west, peer: alpha }
            exp_annotations:
              summary: Node alpha of cluster west is dead
              action: Check the host, its network and its agent. Until it returns, another failure may cause downtime.
      - { alertname: XbeatLinkDead, eval_time: 2m }
      - { alertname: XbeatNoQuorum, eval_time: 2m }
      - { alertname: XbeatGroupNotServed, eval_time: 2m }
      - { alertname: XbeatClusterSilent, eval_time: 2m }

  - name: a node that is cut off calls nobody dead
    interval: 10s
    input_series:
      - { series: 'xbeat_peer_state{cluster="west",node="alpha",peer="beta",state="dead"}', values: 1x30 }
      - { series: 'xbeat_quorum{cluster="west",node="alpha"}', values: 0x30 }
      - { series: 'xbeat_quorum{cluster="west",node="beta"}', values: 1x30 }
    alert_rule_test:
      - { alertname: XbeatNodeDead, eval_time: 2m }
      - { alertname: XbeatNoQuorum, eval_time: 2m }

  - name: a cluster that nobody hears of any more
    interval: 10s
    input_series:
      - { series: 'xbeat_quorum{cluster="west",node="alpha"}', values: 1x3 stale }
      - { series: 'xbeat_quorum{cluster="east",node="alpha"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatClusterSilent
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, cluster: west }
            exp_annotations:
              summary: No agent of cluster west answers Prometheus
              action: Check whether the nodes are up, then check `metrics.listen` and the network path to it.
      - alertname: XbeatProblem
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, code: cluster_silent, cluster: west }
            exp_annotations:
              summary: No agent of cluster west answers Prometheus
              action: Check whether the nodes are up, then check `metrics.listen` and the network path to it.

  - name: a failure that a restart mended is told once, and too many of them
    interval: 10s
    input_series:
      - { series: 'xbeat_service_failures_total{cluster="west",node="alpha",group="db",service="postgresql"}', values: 0x5 1x24 }
      - { series: 'xbeat_service_failures_total{cluster="west",node="beta",group="db",service="postgresql"}', values: 0x30 }
      - { series: 'xbeat_group_services_state{cluster="west",node="alpha",group="db",state="failed"}', values: 0x15 1x14 }
      - { series: 'xbeat_group_fit{cluster="west",node="alpha",group="db"}', values: 1x15 0x14 }
      - { series: 'xbeat_executor_up{cluster="west",node="alpha"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatServiceFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: alpha, group: db, service: postgresql }
            exp_annotations:
              summary: Service postgresql of the group db failed on alpha
              action: "`xbeat status` there shows the cause, and whether it has recovered."
      - { alertname: XbeatServicesFailed, eval_time: 2m }
      - alertname: XbeatServicesFailed
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: alpha, group: db, state: failed }
            exp_annotations:
              summary: The services of the group db failed too often on alpha
              action: "`xbeat status` there shows the cause. Fix it, then run `xbeat cleanup db` there."
      - { alertname: XbeatGroupNotFit, eval_time: 4m }

  - name: a service that does not stop pages
    interval: 10s
    input_series:
      - { series: 'xbeat_group_services_state{cluster="west",node="alpha",group="db",state="stuck"}', values: 1x30 }
    alert_rule_test:
      - alertname: XbeatServiceStuck
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: page, cluster: west, node: alpha, group: db, state: stuck }
            exp_annotations:
              summary: A service of the group db does not stop on alpha
              action: It may still run, so do not start it elsewhere. Run `xbeat status` on alpha.

  - name: a node whose check fails, and one without its executor
    interval: 10s
    input_series:
      - { series: 'xbeat_group_fit{cluster="west",node="alpha",group="db"}', values: 0x30 }
      - { series: 'xbeat_group_fit{cluster="west",node="beta",group="db"}', values: 0x30 }
      - { series: 'xbeat_executor_up{cluster="west",node="alpha"}', values: 1x30 }
      - { series: 'xbeat_executor_up{cluster="west",node="beta"}', values: 0x30 }
    alert_rule_test:
      - alertname: XbeatGroupNotFit
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: alpha, group: db }
            exp_annotations:
              summary: "alpha should not serve the group db: a health check fails there, or it failed before"
              action: Run `xbeat status` there.
      - alertname: XbeatExecutorDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: beta }
            exp_annotations:
              summary: "The executor on beta is not responding: services cannot be started or monitored there"
              action: Run `systemctl status xbeat-executor` there.

  - name: a fence device that does not answer
    interval: 1m
    input_series:
      - { series: 'xbeat_fence_ready{cluster="west",node="alpha",peer="beta"}', values: 1x2 0x20 }
    alert_rule_test:
      - { alertname: XbeatFenceNotReady, eval_time: 7m }
      - alertname: XbeatFenceNotReady
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: alpha, peer: beta }
            exp_annotations:
              summary: "alpha cannot fence beta: its exclusive groups would not fail over"
              action: "`xbeat status` on alpha shows the fence device's error."

  - name: a replica that does not follow, unless it is being copied, which may take an hour
    interval: 1m
    input_series:
      - { series: 'xbeat_database_replica_follows{cluster="west",node="alpha",group="db",service="postgresql",replica="beta"}', values: 0x90 }
      - { series: 'xbeat_database_replica_follows{cluster="west",node="alpha",group="db",service="postgresql",replica="delta"}', values: 0x90 }
      - { series: 'xbeat_database_copying{cluster="west",node="delta",group="db",service="postgresql"}', values: 1x90 }
      - { series: 'xbeat_database_copying{cluster="west",node="beta",group="db",service="postgresql"}', values: 0x90 }
    alert_rule_test:
      - alertname: XbeatReplicaLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: alpha, group: db, service: postgresql, replica: beta }
            exp_annotations:
              summary: beta is not replicating the database postgresql of the group db on alpha
              action: "`xbeat status` on beta shows the cause. Until it replicates, the group cannot fail over to it."
      - { alertname: XbeatReplicaCopied, eval_time: 50m }
      - alertname: XbeatReplicaCopied
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: delta, group: db, service: postgresql }
            exp_annotations:
              summary: delta has been cloning the database postgresql of the group db for an hour
              action: "`xbeat status` there shows the progress. Until it finishes, the group cannot fail over to that node."

  - name: a replica that is far behind, and one of an idle database
    interval: 1m
    input_series:
      - { series: 'xbeat_database_replica_lag_seconds{cluster="west",node="alpha",group="db",service="postgresql",replica="beta"}', values: 90x20 }
      - { series: 'xbeat_database_replica_lag_bytes{cluster="west",node="alpha",group="db",service="postgresql",replica="beta"}', values: 5000x20 }
      - { series: 'xbeat_database_replica_lag_seconds{cluster="east",node="alpha",group="db",service="postgresql",replica="beta"}', values: 90x20 }
      - { series: 'xbeat_database_replica_lag_bytes{cluster="east",node="alpha",group="db",service="postgresql",replica="beta"}', values: 0x20 }
    alert_rule_test:
      - alertname: XbeatReplicaBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: alpha, group: db, service: postgresql, replica: beta }
            exp_annotations:
              summary: beta lags by more than a minute on the database postgresql of the group db on alpha
              action: Check the network between the nodes, and the disk of beta.

  - name: a node that is late in five minutes, and one that is late often in one
    interval: 1m
    input_series:
      - { series: 'xbeat_peer_late_total{cluster="west",node="alpha",peer="beta",cause="sender"}', values: 0 1 1 2 2 3 3x80 }
      - { series: 'xbeat_peer_late_total{cluster="west",node="alpha",peer="beta",cause="link"}', values: 0x10 1 1 2x80 }
      - { series: 'xbeat_peer_late_total{cluster="west",node="alpha",peer="gamma",cause="link"}', values: 0x10 40x80 }
    alert_rule_test:
      - { alertname: XbeatNodeOftenLate, eval_time: 12m }
      - alertname: XbeatNodeOftenLate
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, peer: beta }
            exp_annotations:
              summary: "Node beta of cluster west is often late: it may soon be declared dead"
              action: "Run `xbeat why` on another node for the cause, and `xbeat tune` for a suitable deadtime."
      - { alertname: XbeatNodeOftenLate, eval_time: 70m }

  - name: clients that have not come back
    interval: 1m
    input_series:
      - { series: 'xbeat_clients_missing{cluster="west",node="beta",group="db"}', values: 0 0 3 3 }
    alert_rule_test:
      - { alertname: XbeatClientsMissing, eval_time: 1m }
      - alertname: XbeatClientsMissing
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: west, node: beta, group: db }
            exp_annotations:
              summary: Clients of the group db have not reconnected to beta
              action: "`xbeat clients db` there lists them."

  - name: a problem alerts once for the cluster, and information does not
    interval: 10s
    input_series:
      - { series: 'xbeat_problem{cluster="west",node="alpha",code="etcd_down",severity="warning"}', values: 1x30 }
      - { series: 'xbeat_problem{cluster="west",node="beta",code="etcd_down",severity="warning"}', values: 1x30 }
      - { series: 'xbeat_problem{cluster="west",node="alpha",code="clients_missing",severity="info"}', values: 1x30 }
      - { series: 'xbeat_problem{cluster="west",node="alpha",code="clients_lost",severity="warning"}', values: 0x30 }
      - { series: 'xbeat_clients_missing{cluster="west",node="alpha",group="web"}', values: 1x30 }
    alert_rule_test:
      - { alertname: XbeatClientsMissing, eval_time: 2m }
      - alertname: XbeatProblem
        eval_time: 2m
        exp_alerts:
          - exp_labels: { cluster: west, code: etcd_down, severity: warning }
            exp_annotations:
              summary: "Cluster west has the problem etcd_down"
              action: "Run `xbeat status` on any node, and `xbeat explain etcd_down`."
