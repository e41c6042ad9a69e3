//! Tests that a replica keeps its data when its primary is restored from a backup.

use agent_api::problem::Code;

use super::*;

impl Nodes<2> {
    fn backup_path(&self) -> PathBuf {
        self.nodes[0].settings.directory.with_file_name("backup")
    }

    /// Writes rows that the backup lacks, and waits until the replica knows where they came from.
    async fn write_after_backup(&self, primary: usize) {
        self.nodes[primary].run("INSERT INTO t SELECT generate_series(101, 1000)").await;
        let replica = &self.nodes[1 - primary];
        replica.wait_for_rows(1000).await;
        let instance = Instance::find(&replica.settings).unwrap();
        until(|| Settings::read(&instance).unwrap().state.source == NODES[primary]).await;
    }

    /// Restores the backup on the primary, and starts it by hand. With `target`, it begins a new timeline.
    async fn restore(&self, primary: usize, target: Option<&str>) {
        let node = &self.nodes[primary];
        node.crash().await;
        let directory = &node.settings.directory;
        fs::remove_dir_all(directory).unwrap();
        fs::rename(self.backup_path(), directory).unwrap();
        let instance = Instance::find(&node.settings).unwrap();
        if let Some(target) = target {
            let recovery =
                format!("restore_command = 'false'\nrecovery_target_action = 'promote'\n{target}\n");
            append(&directory.join("postgresql.auto.conf"), &recovery);
            instance.owner.touch(&directory.join("recovery.signal")).unwrap();
        }
        let host = Rc::new(Host::new(Rc::default(), node.cgroup.0.child(node.name)));
        Server { instance, host }.start().await.unwrap();
        while node.sql("SELECT pg_is_in_recovery() AS found").await.as_deref() != Some("f") {
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Node {
    /// Watches that the replica keeps its rows.
    async fn expect_rows_are_kept(&self) {
        let ahead = |status: &Status| {
            status.warnings.iter().find(|problem| problem.code() == Code::ReplicaAhead).cloned()
        };
        self.wait_for(|status| ahead(status).is_some()).await;
        tokio::time::sleep(STARVATION_WATCH).await;
        assert_eq!(self.sql("SELECT count(*) AS found FROM t").await.as_deref(), Some("1000"));
        let problem = ahead(&self.database.status()).unwrap();
        assert!(problem.to_string().contains("The primary has WAL up to"), "{problem}");
    }
}

#[tokio::test]
async fn a_replica_on_a_later_timeline_is_kept_until_the_operator_discards_it() {
    let work = async {
        let Some(mut pair) = replicated_pair("restored-timeline", false).await else { return };
        pair.nodes[0].base_backup(&pair.backup_path()).await;
        pair.switch_over_to(1).await;
        pair.write_after_backup(1).await;
        pair.restore(1, None).await;
        pair.promote(1).await;
        pair.nodes[0].expect_rows_are_kept().await;
        pair.cluster_view.watermarks.get_or_insert_default().choose("beta", ["alpha".to_owned()].into());
        pair.publish_view();
        let alpha = &pair.nodes[0];
        alpha
            .wait_for(|status| {
                is_streaming(status)
                    && status.warnings.iter().all(|problem| problem.code() != Code::ReplicaAhead)
            })
            .await;
        alpha.wait_for_rows(100).await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_replica_is_kept_after_a_recovery_that_begins_a_timeline() {
    let work = async {
        for (name, target) in [("restored-target", "recovery_target = 'immediate'"), ("restored-end", "")] {
            let Some(mut pair) = replicated_pair(name, false).await else { return };
            pair.nodes[0].base_backup(&pair.backup_path()).await;
            pair.write_after_backup(0).await;
            pair.restore(0, Some(target)).await;
            pair.promote(0).await;
            pair.nodes[1].expect_rows_are_kept().await;
        }
    };
    LocalSet::new().run_until(work).await;
}

/// The replica has found the history file of the restored primary, as it would with a `restore_command`.
#[tokio::test]
async fn a_stopped_replica_is_kept_after_a_point_in_time_recovery_and_can_serve() {
    let work = async {
        let Some(mut pair) = replicated_pair("restored-stopped", false).await else { return };
        pair.nodes[0].base_backup(&pair.backup_path()).await;
        pair.write_after_backup(0).await;
        pair.nodes[1].crash().await;
        pair.restore(0, Some("recovery_target = 'immediate'")).await;
        let [from, to] =
            pair.nodes.each_ref().map(|node| node.settings.directory.join("pg_wal/00000002.history"));
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
        pair.promote(0).await;
        pair.nodes[1].database.set_command(ServicesCommand::Stop);
        pair.nodes[1].expect_rows_are_kept().await;
        pair.nodes[0].crash().await;
        pair.promote(1).await;
        pair.nodes[1].run("INSERT INTO t VALUES (0)").await;
        pair.nodes[1].wait_for_rows(1001).await;
        let instance = Instance::find(&pair.nodes[1].settings).unwrap();
        until(|| auto_conf::get(&instance, "recovery_target_timeline").unwrap().is_none()).await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_replica_is_kept_after_the_restored_primary_has_passed_it_and_removed_its_wal() {
    let work = async {
        let Some(mut pair) = replicated_pair("restored-passed", false).await else { return };
        pair.nodes[0].base_backup(&pair.backup_path()).await;
        pair.write_after_backup(0).await;
        pair.restore(0, None).await;
        pair.promote(0).await;
        let [alpha, beta] = &pair.nodes;
        beta.wait_for(|status| problem(status).contains("that the primary lacks")).await;
        alpha.run("ALTER SYSTEM SET wal_keep_size = 0").await;
        alpha.run("SELECT pg_reload_conf()").await;
        for _ in 0..4 {
            alpha.run("INSERT INTO t VALUES (0)").await;
            alpha.run("SELECT pg_switch_wal()").await;
            alpha.run("CHECKPOINT").await;
        }
        pair.restart_executors();
        pair.nodes[1].expect_rows_are_kept().await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_replica_that_was_promoted_by_hand_is_kept_only_if_it_has_committed() {
    let work = async {
        for has_committed in [false, true] {
            let name = format!("promoted-by-hand-{has_committed}");
            let Some(mut pair) = replicated_pair(&name, false).await else { return };
            let beta = &pair.nodes[1];
            let instance = Instance::find(&beta.settings).unwrap();
            until(|| Settings::read(&instance).unwrap().state.source == "alpha").await;
            beta.database.set_command(ServicesCommand::Unmanage);
            beta.run("SELECT pg_promote()").await;
            if has_committed {
                beta.run("INSERT INTO t SELECT generate_series(101, 1000)").await;
            }
            pair.nodes[0].run("INSERT INTO t VALUES (0)").await;
            pair.restart_executors();
            if has_committed {
                pair.nodes[1].expect_rows_are_kept().await;
            } else {
                pair.nodes[1].wait_for_rows(101).await;
            }
        }
    };
    LocalSet::new().run_until(work).await;
}

/// A replica that is in the middle of a promotion already has a new timeline, and so looks diverged.
#[tokio::test]
async fn a_replica_that_was_promoted_after_its_comparison_is_not_rewound() {
    let work = async {
        let Some(mut pair) = replicated_pair("promoted-late", false).await else { return };
        let beta = &pair.nodes[1];
        let instance = Instance::find(&beta.settings).unwrap();
        until(|| Settings::read(&instance).unwrap().state.source == "alpha").await;
        beta.database.set_command(ServicesCommand::Unmanage);
        let programs = programs::Programs::new(&instance, &beta.cgroup.0.child("rewind"));
        let policy = channel_binding::BindingPolicy::Disable;
        let mut source =
            upstream::Upstream::new(&beta.settings, "alpha", "beta", instance.port, policy).unwrap();
        let host = Rc::new(Host::new(Rc::default(), beta.cgroup.0.child(beta.name).child("server")));
        let resync = resync::Resync {
            primary: source.status(&programs).await.0.unwrap(),
            compared: DiskState::read(&instance).unwrap().data(),
            settings: Settings::read(&instance).unwrap(),
            server: Server { instance, host },
            programs,
            source,
            bytes: Default::default(),
            tablespaces: Default::default(),
            target: Default::default(),
        };
        beta.run("SELECT pg_promote()").await;
        beta.run("INSERT INTO t SELECT generate_series(101, 1000)").await;
        pair.nodes[0].run("INSERT INTO t VALUES (0)").await;
        let refusal = resync.rewind().await.unwrap_err().to_string();
        assert!(refusal.contains("promoted meanwhile"), "{refusal}");
        pair.restart_executors();
        pair.nodes[1].expect_rows_are_kept().await;
    };
    LocalSet::new().run_until(work).await;
}
