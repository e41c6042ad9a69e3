//! Tests resyncs with `pg_rewind` and `pg_basebackup`.

use std::assert_matches;

use agent_core::replication::Data;

use super::*;
use crate::databases::postgresql::programs::Programs;

/// The old primary was turned into a replica after WAL that it still needs had been removed.
#[tokio::test]
async fn replica_with_corrupt_data_is_cloned() {
    let work = async {
        let Some(mut pair) = replicated_pair("damaged", false).await else { return };
        for node in &pair.nodes {
            node.database.set_command(ServicesCommand::Unmanage);
        }
        let instance = Instance::find(&pair.nodes[0].settings).unwrap();
        assert_eq!(pair.nodes[0].database.execute(Action::Kill).await, Outcome::Done);
        data_directory::make_replica(&instance, &instance.directory).unwrap();
        for file in fs::read_dir(instance.directory.join("pg_wal")).unwrap().flatten() {
            if file.file_type().unwrap().is_file() {
                fs::remove_file(file.path()).unwrap();
            }
        }
        pair.promote(1).await;
        pair.nodes[1].run("INSERT INTO t VALUES (101)").await;
        pair.nodes[0].database.set_command(ServicesCommand::Stop);
        pair.nodes[0].wait_for_rows(101).await;
    };
    LocalSet::new().run_until(work).await;
}

/// Simulates a busy machine: each WAL receiver stalls before it learns that the WAL it needs is gone.
async fn stall_receivers(node: &Node) {
    loop {
        if let Some(receiver) = node.sql("SELECT pid AS found FROM pg_stat_wal_receiver").await {
            let receiver = Pid::from_raw(receiver.parse().unwrap());
            // The receiver may have exited since.
            let _ = kill(receiver, Signal::SIGSTOP);
            tokio::time::sleep(Duration::from_secs(1)).await;
            let _ = kill(receiver, Signal::SIGCONT);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn replica_whose_wal_was_removed_on_the_primary_is_cloned() {
    let work = async {
        let Some(pair) = replicated_pair("removed", false).await else { return };
        let [alpha, beta] = &pair.nodes;
        beta.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(beta.database.execute(Action::Kill).await, Outcome::Done);
        alpha.run("ALTER SYSTEM SET wal_keep_size = 0").await;
        alpha.run("SELECT pg_reload_conf()").await;
        for row in 101..=103 {
            alpha.run(&format!("INSERT INTO t VALUES ({row})")).await;
            alpha.run("SELECT pg_switch_wal()").await;
            alpha.run("CHECKPOINT").await;
        }
        // This server has its WAL on another disk.
        let wal = [beta.settings.directory.join("pg_wal"), beta.settings.directory.with_file_name("wal")];
        fs::rename(&wal[0], &wal[1]).unwrap();
        std::os::unix::fs::symlink(&wal[1], &wal[0]).unwrap();
        beta.database.set_command(ServicesCommand::Stop);
        tokio::select! {
            () = beta.wait_for_rows(103) => {}
            () = stall_receivers(beta) => {}
        }
        let own = fs::read_link(&wal[0]).unwrap();
        assert!(own.starts_with(&wal[1]) && own != wal[1], "{}", own.display());
        let kept = Instance::find(&beta.settings).unwrap().sibling("xbeat-discarded");
        assert_eq!(fs::read_link(kept.join("pg_wal")).unwrap(), wal[1]);
        tablespaces::discard(&Instance::find(&beta.settings).unwrap(), &kept).unwrap();
        assert_eq!(fs::read_dir(&wal[1]).unwrap().count(), 1);
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn half_rewound_data_is_replaced_but_foreign_data_is_not() {
    let work = async {
        let Some(pair) = replicated_pair("replaced", false).await else { return };
        let beta = &pair.nodes[1];
        beta.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(beta.database.execute(Action::Kill).await, Outcome::Done);
        let instance = Instance::find(&beta.settings).unwrap();
        // The leftovers of the first clone are removed in the background.
        until(|| !instance.sibling("xbeat-copy").exists()).await;
        // Simulate two power failures: during a rewind, which copies the other node's files, and during the
        // following clone.
        let file = instance.directory.join("pg_ident.conf");
        append(&file, "# beta's\n");
        config_backup::begin_rewind(&instance).unwrap();
        fs::write(&file, "# alpha's\n").unwrap();
        fs::write(instance.directory.join("global/pg_filenode.map"), [7; 512]).unwrap();
        instance.owner.create_directory(&instance.sibling("xbeat-copy")).unwrap();
        instance.owner.touch(&instance.sibling("xbeat-copy").join("PG_VERSION")).unwrap();
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for(is_streaming).await;
        beta.wait_for_rows(100).await;
        assert!(fs::read_to_string(&file).unwrap().ends_with("# beta's\n"));
        assert!(!instance.sibling("xbeat-rewind").exists());
        until(|| !instance.sibling("xbeat-copy").exists()).await;

        beta.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(beta.database.execute(Action::Kill).await, Outcome::Done);
        // After this, no earlier action touches the data.
        beta.database.observe(|status| status.service != Service::Starting).await;
        fs::rename(&instance.directory, instance.sibling("unused")).unwrap();
        make_database(beta, &instance.bin_directory);
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for(|status| problem(status).contains("another database")).await;
        assert!(!instance.directory.join(data_directory::STANDBY_SIGNAL).exists());
        // alpha is gone, and only beta is left.
        beta.database.set_command(ServicesCommand::Run);
        let outcome = beta.database.execute(Action::Start).await;
        assert_matches!(&outcome, Outcome::Impossible(reason) if reason.contains("another database"),
            "{outcome:?}"
        );
        beta.database.set_command(ServicesCommand::Stop);
        fs::rename(&instance.directory, instance.sibling("stranger")).unwrap();
        beta.wait_for_rows(100).await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn replica_is_recovered_after_a_crash() {
    let work = async {
        let Some(pair) = replicated_pair("recovered", false).await else { return };
        let beta = &pair.nodes[1];
        beta.crash().await;
        let instance = Instance::find(&beta.settings).unwrap();
        let is_clean = || DiskState::read(&instance).unwrap().control.unwrap().is_clean;
        assert!(!is_clean(), "the server was not killed");
        let cgroup = beta.cgroup.0.child("recovery");
        let programs = Programs::new(&instance, &cgroup);
        let server = Server { instance: instance.clone(), host: Rc::new(Host::new(Rc::default(), cgroup)) };
        server.recover(Data::Replica, &programs).await.unwrap();
        assert!(is_clean());
    };
    LocalSet::new().run_until(work).await;
}

#[test]
fn clone_starts_only_with_enough_free_space() {
    let directory = tempfile::tempdir().unwrap();
    let instance = instance(directory.path());
    let error = resync::prepare_base_backup(&instance, 1 << 60, Vec::new()).unwrap_err().to_string();
    assert!(error.contains("needs 1210567579.8 GB") && error.contains("free up disk space"), "{error}");
    assert!(!instance.sibling("xbeat-copy").exists());
    resync::prepare_base_backup(&instance, 0, Vec::new()).unwrap();
    assert!(instance.sibling("xbeat-copy").exists());
}

/// After a network partition, the old primary starts as a replica before it can query the new one. The
/// timelines fork deep inside a WAL segment.
#[tokio::test]
async fn diverged_replica_is_rewound_before_it_is_reported_as_streaming() {
    let work = async {
        let Some(mut pair) = replicated_pair("diverged", false).await else { return };
        pair.nodes[0].run("SELECT pg_switch_wal()").await;
        pair.nodes[0].run("INSERT INTO t SELECT generate_series(101, 180000)").await;
        pair.nodes[1].wait_for_rows(180_000).await;
        pair.nodes[1].crash().await;
        pair.nodes[0].run("INSERT INTO t VALUES (-1)").await;
        pair.nodes[0].crash().await;
        pair.promote(1).await;
        let [alpha, beta] = &pair.nodes;
        beta.run("INSERT INTO t VALUES (-2), (-3)").await;

        let partitioned =
            ClusterState { holder: None, dead: [NODES[1].to_owned()].into(), ..ClusterState::default() };
        alpha.database.set_cluster_view(alpha.name, &partitioned);
        alpha.database.set_command(ServicesCommand::Stop);
        alpha.wait_for_rows(180_001).await;

        pair.publish_view();
        let is_rewinding = |status: &Status| {
            matches!(status.replication.as_ref().unwrap().role, ReplicationRole::Rewinding { .. })
        };
        let first = alpha.wait_for(|status| is_streaming(status) || is_rewinding(status)).await;
        assert!(is_rewinding(&first), "it claims to follow with a row that its primary lacks: {first:?}");
        alpha.wait_for_rows(180_002).await;
    };
    LocalSet::new().run_until(work).await;
}
