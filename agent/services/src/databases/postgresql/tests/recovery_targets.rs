//! Tests databases with recovery targets left over from a point-in-time recovery.

use super::*;

/// Waits until a replica has received all WAL that the primary has written.
async fn wait_until_received(replica: &Node, primary: &Node) {
    let written = primary.sql("SELECT pg_current_wal_flush_lsn() AS found").await.unwrap();
    let has_received = format!("SELECT pg_last_wal_receive_lsn() >= '{written}' AS found");
    let received = async {
        while replica.sql(&has_received).await.as_deref() != Some("t") {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, received).await.unwrap();
}

#[tokio::test]
async fn the_replica_of_a_database_that_was_once_restored_has_all_rows() {
    let work = async {
        let Some(pair) = Nodes::<2>::new("restored", false) else { return };
        let auto_conf_file = pair.nodes[0].settings.directory.join("postgresql.auto.conf");
        append(&auto_conf_file, "recovery_target_time = '2020-02-20 20:20:20+00'\n");
        let mut pair = start_replication(pair).await;
        pair.nodes[0].run("INSERT INTO t VALUES (101)").await;
        wait_until_received(&pair.nodes[1], &pair.nodes[0]).await;
        pair.nodes[0].crash().await;
        pair.promote(1).await;
        let count = pair.nodes[1].sql("SELECT count(*) AS found FROM t").await;
        assert_eq!(count.as_deref(), Some("101"));
    };
    LocalSet::new().run_until(work).await;
}

/// 0.2.0 leaves a replica in this state.
#[tokio::test]
async fn replica_paused_at_a_target_replays_everything_before_promotion() {
    let work = async {
        let Some(mut pair) = replicated_pair("standing", false).await else { return };
        let [alpha, beta] = &pair.nodes;
        for restore_point in ["noon", "evening"] {
            beta.run(&format!("ALTER SYSTEM SET recovery_target_name = '{restore_point}'")).await;
            beta.crash().await;
            let server = Server {
                instance: Instance::find(&beta.settings).unwrap(),
                host: Rc::new(Host::new(Rc::default(), beta.cgroup.0.child(beta.name).child("server"))),
            };
            server.start().await.unwrap();
            pair.wait_for_replicas(0).await;
            alpha.run(&format!("SELECT pg_create_restore_point('{restore_point}')")).await;
            alpha.run("INSERT INTO t VALUES (101)").await;
            wait_until_received(beta, alpha).await;
            // The operator may want this target, and xbeat has been told to leave the server alone.
            beta.database.observe(|status| status.service != Service::Starting).await;
            let paused = beta.sql("SELECT pg_is_wal_replay_paused() AS found").await;
            assert_eq!(paused.as_deref(), Some("t"));
            if restore_point == "noon" {
                beta.database.set_command(ServicesCommand::Stop);
                beta.wait_for_rows(101).await;
                beta.wait_for(is_streaming).await;
            }
        }
        alpha.crash().await;
        pair.promote(1).await;
        let count = pair.nodes[1].sql("SELECT count(*) AS found FROM t").await;
        assert_eq!(count.as_deref(), Some("102"));
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn target_is_removed_except_during_point_in_time_recovery() {
    let Some(bin_directory) = installed() else { return };
    let home = tempfile::tempdir().unwrap();
    fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let instance = Instance { bin_directory, ..instance(home.path()) };
    let programs = programs::Programs::new(&instance, &cgroup::Cgroup::NONE);
    let host = Rc::new(Host::new(Rc::default(), cgroup::Cgroup::NONE));
    let server = Server { instance: instance.clone(), host };
    let [auto_conf_file, signal] =
        ["postgresql.auto.conf", "recovery.signal"].map(|name| instance.directory.join(name));
    fs::create_dir(&instance.directory).unwrap();
    let own = "port = 5433\nrecovery_target_action = 'pause'\n";
    let target_line = "recovery_target_time = '2020-02-20 20:20:20+00'\n";
    let overridden = "recovery_target_time = ''\n";
    // Columns: postgresql.conf, and postgresql.auto.conf before and after.
    #[rustfmt::skip]
    let table = [
        ("", own.to_owned(), own.to_owned()),
        ("", format!("{target_line}{own}recovery_target_timeline = 'current'\n"), own.to_owned()),
        (target_line, own.to_owned(), format!("{own}{overridden}")),
        (target_line, format!("{target_line}{own}"), format!("{own}{overridden}")),
        (target_line, format!("{own}{overridden}"), format!("{own}{overridden}")),
        ("recovery_target_timeline = 3\n", own.to_owned(), format!("{own}recovery_target_timeline = 'latest'\n")),
    ];
    for (settings, before, after) in table {
        fs::write(&instance.config, settings).unwrap();
        fs::write(&auto_conf_file, &before).unwrap();
        fs::write(&signal, "").unwrap();
        recovery_target::remove_all(&server, &programs).await.unwrap();
        assert_eq!(fs::read_to_string(&auto_conf_file).unwrap(), before);
        fs::remove_file(&signal).unwrap();
        recovery_target::remove_all(&server, &programs).await.unwrap();
        assert_eq!(fs::read_to_string(&auto_conf_file).unwrap(), after);
    }
}
