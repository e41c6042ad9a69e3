//! Tests which replicas synchronous commits wait for.

use super::*;

fn has_commit_mode(status: &Status, expected: Commits) -> bool {
    let role = &status.replication.as_ref().unwrap().role;
    matches!(role, ReplicationRole::Primary { commits, .. } if *commits == expected)
}

#[tokio::test]
async fn commits_wait_until_the_replica_is_removed_from_the_committed_sync_set() {
    let work = async {
        let Some(mut pair) = replicated_pair("synchronous", true).await else { return };
        pair.nodes[0].wait_for(|status| has_commit_mode(status, Commits::Replicated)).await;

        // beta's host dies, and its walsender is slow to exit.
        pair.nodes[1].database.set_command(ServicesCommand::Unmanage);
        let sender = pair.nodes[0].sql("SELECT pid AS found FROM pg_stat_replication").await.unwrap();
        let sender = Pid::from_raw(sender.parse().unwrap());
        kill(sender, Signal::SIGSTOP).unwrap();
        pair.cluster_view.dead.insert(NODES[1].to_owned());
        pair.publish_view();
        let generation = pair.nodes[0].database.directives.borrow().generation;
        let status = pair.nodes[0].wait_for(|status| status.generation >= generation).await;
        let version = status.sync_set.version;
        assert!(version > 0, "commits wait for a dead node");
        assert!(status.synchronous_standbys.contains(NODES[1]));
        kill(sender, Signal::SIGCONT).unwrap();
        assert_eq!(pair.nodes[1].database.execute(Action::Kill).await, Outcome::Done);
        let mut insert = std::pin::pin!(pair.nodes[0].commit("INSERT INTO t VALUES (101)"));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut insert).await;
        assert!(early.is_err(), "the sync set without beta is not committed yet");
        pair.cluster_view.committed_version = version;
        pair.publish_view();
        tokio::time::timeout(TIMEOUT, insert).await.unwrap();
        let status = pair.nodes[0].wait_for(|status| has_commit_mode(status, Commits::Degraded)).await;
        assert!(status.synchronous_standbys.is_empty());

        pair.cluster_view.dead.clear();
        pair.publish_view();
        pair.nodes[1].database.set_command(ServicesCommand::Stop);
        pair.nodes[0].wait_for(|status| status.sync_set.version == 0).await;
        pair.nodes[0].wait_for(|status| has_commit_mode(status, Commits::Replicated)).await;
        pair.nodes[1].wait_for_rows(101).await;
    };
    LocalSet::new().run_until(work).await;
}

/// PostgreSQL releases a waiting commit after the change only when another replica acknowledges something,
/// and here nothing else writes.
#[tokio::test]
async fn waiting_commit_completes_when_one_of_two_standbys_is_removed() {
    let work = async {
        let Some(mut three) = replicated_nodes::<3>("three", true).await else { return };
        let [alpha, beta, gamma] = &three.nodes;
        for (node, setting) in [
            (alpha, "wal_sender_timeout"),
            (beta, "wal_receiver_timeout"),
            (beta, "wal_receiver_status_interval"),
        ] {
            node.run(&format!("ALTER SYSTEM SET {setting} = 0")).await;
            node.run("SELECT pg_reload_conf()").await;
        }
        gamma.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(gamma.database.execute(Action::Kill).await, Outcome::Done);
        three.cluster_view.dead.insert(NODES[2].to_owned());
        three.publish_view();
        let sync_set = alpha.wait_for(|status| status.sync_set.version > 0).await.sync_set;
        assert!(sync_set.nodes.iter().eq([NODES[1]]), "{sync_set:?}");
        let mut insert = std::pin::pin!(alpha.commit("INSERT INTO t VALUES (101)"));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut insert).await;
        assert!(early.is_err(), "the sync set without gamma is not committed yet");
        three.cluster_view.committed_version = sync_set.version;
        three.publish_view();
        // Without xbeat's message, the server itself would write something only after 15 seconds.
        tokio::time::timeout(Duration::from_secs(8), insert).await.unwrap();
        beta.wait_for_rows(101).await;
    };
    LocalSet::new().run_until(work).await;
}
