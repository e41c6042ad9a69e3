# Prometheus alerts for xbeat. Route on one of two sets; each covers every group that is not served:
# - XbeatProblem, with severity "critical" or "warning", has every problem of `xbeat status`.
# - The other alerts name the group or the node. Severity "page" is urgent, and "ticket" can wait for working hours.
#   The paging rules aggregate over the cluster, so one fault pages once.
# alerts_test.yaml tests them: `promtool test rules alerts_test.yaml`.
groups:
  - name: xbeat
    rules:
      # No node reports that the group is served: unknown counts as down. One node suffices, since Prometheus may
      # not reach the holder.
      - record: cluster_group:xbeat_not_served:group
        expr: |
          group by (cluster, group) (xbeat_group_state)
          unless on (cluster, group) xbeat_group_served == 1

      # After decommissioning a cluster, silence its two alerts for an hour.
      - record: cluster:xbeat_silent:group
        expr: |
          group by (cluster) (last_over_time(xbeat_quorum[1h]))
          unless group by (cluster) (xbeat_quorum)

      - alert: XbeatProblem
        expr: max by (cluster, code, severity) (xbeat_problem{severity!="info"}) > 0
        for: 30s
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the problem {{ $labels.code }}"
          action: "Run `xbeat status` on any node, and `xbeat explain {{ $labels.code }}`."

      # This also fires if the problem's code keeps changing, or if no node knows the state of the group.
      - alert: XbeatProblem
        expr: cluster_group:xbeat_not_served:group
        for: 30s
        labels: { severity: critical, code: group_not_served }
        annotations:
          summary: "No node of cluster {{ $labels.cluster }} serves the group {{ $labels.group }}"
          action: "Run `xbeat status` on the nodes of the group."

      - alert: XbeatProblem
        expr: cluster:xbeat_silent:group
        for: 30s
        labels: { severity: critical, code: cluster_silent }
        annotations:
          summary: "No agent of cluster {{ $labels.cluster }} answers Prometheus"
          action: "Check whether the nodes are up, then check `metrics.listen` and the network path to it."

      # Allow time for a database to start.
      - alert: XbeatGroupNotStarted
        expr: |
          label_replace(max by (cluster, group, owner) (xbeat_group_owner) == 1, "node", "$1", "owner", "(.+)")
          and on (cluster, group, node) xbeat_group_state{state="serving"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} holds the group {{ $labels.group }} of cluster {{ $labels.cluster }}, but is not serving it"
          action: "Run `xbeat status` there to see what it is waiting for."

      # A start is left to the previous alert, unless it keeps failing and starting again.
      - alert: XbeatGroupNotServed
        expr: |
          cluster_group:xbeat_not_served:group
          unless on (cluster, group) ALERTS{alertname="XbeatGroupNotStarted", alertstate="firing"}
          unless on (cluster, group) (
            ALERTS{alertname="XbeatGroupNotStarted"} unless on (cluster, group) cluster_group:xbeat_not_served:group offset 2m
          )
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "No node of cluster {{ $labels.cluster }} serves the group {{ $labels.group }}"
          action: "Run `xbeat status` on the nodes of the group."

      - alert: XbeatGroupServedTwice
        expr: |
          count by (cluster, group) (
            max by (cluster, group, node) (xbeat_group_state{state="serving"}) == 1
          ) > 1
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Split brain in cluster {{ $labels.cluster }}, more than one node serves the group {{ $labels.group }}"
          action: "Check the links between the nodes. Two nodes need a witness to prevent this."

      # Count only nodes with quorum: a node that is cut off sees all others as dead.
      - alert: XbeatNodeDead
        expr: |
          max by (cluster, peer) (
            xbeat_peer_state{state="dead"} == 1 and on (cluster, node) xbeat_quorum == 1
          )
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Node {{ $labels.peer }} of cluster {{ $labels.cluster }} is dead"
          action: "Check the host, its network and its agent. Until it returns, another failure may cause downtime."

      - alert: XbeatNoQuorum
        expr: max by (cluster) (xbeat_quorum) == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no quorum and serves nothing"
          action: "Too many nodes are dead or cut off: run `xbeat status` on each."

      - alert: XbeatClusterSilent
        expr: cluster:xbeat_silent:group
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "No agent of cluster {{ $labels.cluster }} answers Prometheus"
          action: "Check whether the nodes are up, then check `metrics.listen` and the network path to it."

      - alert: XbeatServiceStuck
        expr: xbeat_group_services_state{state="stuck"} == 1
        labels: { severity: page }
        annotations:
          summary: "A service of the group {{ $labels.group }} does not stop on {{ $labels.node }}"
          action: "It may still run, so do not start it elsewhere. Run `xbeat status` on {{ $labels.node }}."

      - alert: XbeatDown
        expr: up{job="xbeat"} == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The agent on {{ $labels.instance }} does not answer Prometheus"

      - alert: XbeatGroupFailed
        expr: xbeat_group_state{state="failed"} == 1
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} cannot serve the group {{ $labels.group }}"
          action: "Run `xbeat events` there to see the virtual IP and the reason."

      - alert: XbeatServicesFailed
        expr: xbeat_group_services_state{state="failed"} == 1
        labels: { severity: ticket }
        annotations:
          summary: "The services of the group {{ $labels.group }} failed too often on {{ $labels.node }}"
          action: "`xbeat status` there shows the cause. Fix it, then run `xbeat cleanup {{ $labels.group }}` there."

      - alert: XbeatServiceFailed
        expr: increase(xbeat_service_failures_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "Service {{ $labels.service }} of the group {{ $labels.group }} failed on {{ $labels.node }}"
          action: "`xbeat status` there shows the cause, and whether it has recovered."

      # Other alerts cover a missing executor and failed services.
      - alert: XbeatGroupNotFit
        expr: |
          xbeat_group_fit == 0
          unless on (cluster, node) xbeat_executor_up == 0
          unless on (cluster, node, group) xbeat_group_services_state{state=~"failed|stuck"} == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} should not serve the group {{ $labels.group }}: a health check fails there, or it failed before"
          action: "Run `xbeat status` there."

      # The next alert covers a replica that is being cloned.
      - alert: XbeatReplicaLost
        expr: |
          xbeat_database_replica_follows == 0
          unless on (cluster, group, service, replica)
            label_replace(xbeat_database_copying == 1, "replica", "$1", "node", "(.+)")
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.replica }} is not replicating the database {{ $labels.service }} of the group {{ $labels.group }} on {{ $labels.node }}"
          action: "`xbeat status` on {{ $labels.replica }} shows the cause. Until it replicates, the group cannot fail over to it."

      - alert: XbeatReplicaCopied
        expr: xbeat_database_copying == 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} has been cloning the database {{ $labels.service }} of the group {{ $labels.group }} for an hour"
          action: "`xbeat status` there shows the progress. Until it finishes, the group cannot fail over to that node."

      # An idle database has nothing to send, however old its newest row is.
      - alert: XbeatReplicaBehind
        expr: xbeat_database_replica_lag_seconds > 60 unless xbeat_database_replica_lag_bytes == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.replica }} lags by more than a minute on the database {{ $labels.service }} of the group {{ $labels.group }} on {{ $labels.node }}"
          action: "Check the network between the nodes, and the disk of {{ $labels.replica }}."

      - alert: XbeatExecutorDown
        expr: xbeat_executor_up == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The executor on {{ $labels.node }} is not responding: services cannot be started or monitored there"
          action: "Run `systemctl status xbeat-executor` there."

      # Otherwise a dead fence device goes unnoticed until it is needed.
      - alert: XbeatFenceNotReady
        expr: xbeat_fence_ready == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} cannot fence {{ $labels.peer }}: its exclusive groups would not fail over"
          action: "`xbeat status` on {{ $labels.node }} shows the fence device's error."

      - alert: XbeatLinkDead
        expr: |
          xbeat_link_state{state="dead"} == 1
          unless on (cluster, node, peer) xbeat_peer_state{state="dead"} == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Link {{ $labels.link }} from {{ $labels.node }} to {{ $labels.peer }} is dead: redundancy is lost"

      - alert: XbeatLinkLossy
        expr: xbeat_link_loss_ratio > 0.01
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Link {{ $labels.link }} from {{ $labels.peer }} to {{ $labels.node }} loses more than 1 % of the heartbeats"

      - alert: XbeatForged
        expr: sum by (cluster, node) (rate(xbeat_heartbeats_rejected_total{reason=~"screen|digest|key|incarnation"}[5m])) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} rejects heartbeats that fail authentication"
          action: "Compare the key files of the nodes. If they match, the heartbeats are forged."

      - alert: XbeatNotRealtime
        expr: xbeat_scheduling{class="other"} == 1 or on (cluster, node) xbeat_memory_locked == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} runs without realtime scheduling or locked memory: under load it will be late"
          action: "Run `xbeat doctor` there."

      - alert: XbeatLate
        expr: increase(xbeat_wakeup_lateness_seconds_count[10m]) - ignoring (le) increase(xbeat_wakeup_lateness_seconds_bucket{le="0.01"}[10m]) > 5
        labels: { severity: ticket }
        annotations:
          summary: "The realtime thread on {{ $labels.node }} wakes more than 10 ms late"

      # Counts the minutes in which the node was late, so that a single incident does not fire.
      - alert: XbeatNodeOftenLate
        expr: |
          max by (cluster, peer) (
            count_over_time((sum by (cluster, node, peer) (xbeat_peer_late_total - xbeat_peer_late_total offset 1m) > 0)[1h:1m])
          ) >= 5
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.peer }} of cluster {{ $labels.cluster }} is often late: it may soon be declared dead"
          action: "Run `xbeat why` on another node for the cause, and `xbeat tune` for a suitable deadtime."

      # Only for groups with `alert_missing_clients = true`.
      - alert: XbeatClientsMissing
        expr: xbeat_clients_missing > 0 unless on (cluster, node) xbeat_problem{code="clients_lost"} == 0
        labels: { severity: ticket }
        annotations:
          summary: "Clients of the group {{ $labels.group }} have not reconnected to {{ $labels.node }}"
          action: "`xbeat clients {{ $labels.group }}` there lists them."

      - alert: XbeatPingDead
        expr: xbeat_ping_up == 0
        for: 30s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} cannot reach the ping group {{ $labels.ping }}"
