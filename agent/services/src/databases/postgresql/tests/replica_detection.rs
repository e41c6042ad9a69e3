//! Tests which replication connections count as replicas, and which only resemble one.

use std::process::{Child, Stdio};

use super::*;

/// Returns the replicas that alpha reports, and the version of its sync set. The version is 0 if all other
/// nodes are in sync.
async fn reported_replicas(alpha: &Node) -> (Vec<String>, u32) {
    let status = alpha.database.observe(|status| status.service != Service::Starting).await;
    let role = status.replication.unwrap().role;
    let ReplicationRole::Primary { replicas: followers, .. } = role else { panic!("{role:?}") };
    (followers.into_iter().map(|replica| replica.node).collect(), status.sync_set.version)
}

/// Starts a slow base backup under a node's name. It takes minutes.
fn start_base_backup(alpha: &Node, name: &str) -> Child {
    let instance = Instance::find(&alpha.settings).unwrap();
    let address = &alpha.settings.addresses[alpha.name];
    let mut backup = Command::new(instance.bin_directory.join("pg_basebackup"));
    backup
        .args(["-d", &format!("host={address} user=xbeat application_name={name}"), "-D"])
        .arg(instance.sibling("copied"))
        .args(["-X", "stream", "-c", "fast", "--max-rate", "100"])
        .current_dir("/")
        .stderr(Stdio::null());
    if Uid::effective().is_root() {
        agent_kernel::account::run_as(&user().name, &mut backup).unwrap();
    }
    backup.spawn().unwrap()
}

/// Synchronous standbys are matched by name, so commits would wait for the base backup.
#[tokio::test]
async fn base_backup_does_not_use_the_name_of_its_node() {
    let work = async {
        let Some(pair) = replicated_pair("named", true).await else { return };
        let instance = Instance::find(&pair.nodes[0].settings).unwrap();
        let log = fs::read_to_string(instance.log).unwrap();
        let copied = log.lines().find(|line| line.contains("START_REPLICATION SLOT \"pg_basebackup"));
        assert!(copied.unwrap().starts_with("pg_basebackup "), "{copied:?}");
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn base_backup_never_counts_as_a_replica() {
    let work = async {
        let Some(mut pair) = replicated_pair("copied", true).await else { return };
        let [alpha, beta] = &pair.nodes;
        beta.crash().await;
        let version = alpha.wait_for(|status| status.sync_set.version > 0).await.sync_set.version;
        let mut backup = start_base_backup(alpha, beta.name);
        let flushed = "SELECT flush_lsn AS found FROM pg_stat_replication WHERE application_name = 'beta' AND state = 'streaming'";
        let begun = async {
            while alpha.sql(flushed).await.is_none() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(TIMEOUT, begun).await.unwrap();
        assert_eq!(reported_replicas(alpha).await, (Vec::new(), version));
        pair.cluster_view.committed_version = version;
        pair.publish_view();
        let insert = pair.nodes[0].commit("INSERT INTO t VALUES (101)");
        tokio::time::timeout(TIMEOUT, insert).await.unwrap();
        assert_eq!(reported_replicas(&pair.nodes[0]).await, (Vec::new(), version));
        assert_eq!(pair.nodes[0].sql("SHOW synchronous_standby_names").await.unwrap_or_default(), "");
        assert!(backup.try_wait().unwrap().is_none(), "the base backup has finished");
        backup.kill().unwrap();
        backup.wait().unwrap();
    };
    LocalSet::new().run_until(work).await;
}

/// Otherwise commits would be acknowledged that only the archive has, and be lost in a failover.
#[tokio::test]
async fn replica_is_not_in_sync_while_an_archiver_uses_its_name() {
    let work = async {
        let Some(pair) = replicated_pair("archived", true).await else { return };
        let [alpha, beta] = &pair.nodes;
        let instance = Instance::find(&alpha.settings).unwrap();
        let directory = instance.sibling("archive");
        instance.owner.create_directory(&directory).unwrap();
        let address = &alpha.settings.addresses[alpha.name];
        let mut archive = Command::new(instance.bin_directory.join("pg_receivewal"));
        archive
            .args([
                "-d",
                &format!("host={address} user=xbeat application_name={}", beta.name),
                "--synchronous",
            ])
            .arg("-D")
            .arg(directory)
            .current_dir("/")
            .stderr(Stdio::null());
        if Uid::effective().is_root() {
            agent_kernel::account::run_as(&user().name, &mut archive).unwrap();
        }
        let mut archive = archive.spawn().unwrap();
        let status = alpha.wait_for(|status| status.sync_set.version > 0).await;
        assert!(status.sync_set.nodes.is_empty(), "{status:?}");
        assert!(problem(&status).contains("calls itself beta"), "{status:?}");
        archive.kill().unwrap();
        archive.wait().unwrap();
        let status = alpha.wait_for(|status| status.sync_set.version == 0).await;
        assert_eq!(problem(&status), "");
    };
    LocalSet::new().run_until(work).await;
}

/// The old primary connects briefly, and reports a position beyond the new primary's.
#[tokio::test]
async fn diverged_old_primary_does_not_count_as_a_replica() {
    let work = async {
        let Some(mut pair) = replicated_pair("ahead", false).await else { return };
        let fill = |table, rows| format!("CREATE TABLE {table} AS SELECT generate_series(1, {rows}) i");
        // Keep everything that follows in one WAL segment. Otherwise the old primary would not even request
        // the right one.
        pair.nodes[0].run("SELECT pg_switch_wal()").await;
        pair.nodes[0].run(&fill("old", 100_000)).await;
        pair.nodes[0].wait_for(|status| status.sync_set.version == 0).await;
        let count = "SELECT count(*) AS found FROM old";
        while pair.nodes[1].sql(count).await.as_deref() != Some("100000") {
            tokio::time::sleep(POLL).await;
        }
        pair.nodes[1].crash().await;
        pair.nodes[0].run(&fill("load", 20_000)).await;
        pair.nodes[0].crash().await;
        pair.promote(1).await;

        // xbeat on alpha cannot query beta, so it starts its server with the existing data.
        let [alpha, beta] = &pair.nodes;
        let rules = beta.settings.directory.join("pg_hba.conf");
        let others = fs::read_to_string(&rules).unwrap();
        fs::write(&rules, format!("host postgres xbeat all reject\n{others}")).unwrap();
        beta.run("SELECT pg_reload_conf()").await;
        alpha.database.set_command(ServicesCommand::Stop);
        let session = beta.session().await;
        let diverged_sender = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming' AND flush_lsn > pg_current_wal_flush_lsn()";
        let sender = async || {
            let found = session.rows(diverged_sender).await.unwrap();
            found.first()?.number("pid").map(Pid::from_raw)
        };
        let paused = async {
            loop {
                if let Some(process) = sender().await {
                    kill(process, Signal::SIGSTOP).unwrap();
                    if sender().await == Some(process) {
                        return;
                    }
                    kill(process, Signal::SIGCONT).unwrap();
                }
            }
        };
        tokio::time::timeout(TIMEOUT, paused).await.unwrap();
        let (followers, sync_set) = reported_replicas(beta).await;
        assert!(followers.is_empty() && sync_set > 0, "{followers:?} may take over: {sync_set}");
    };
    LocalSet::new().run_until(work).await;
}

/// Any role with the replication privilege can use a node's name.
#[tokio::test]
async fn only_connections_with_the_replication_role_count_as_replicas() {
    let work = async {
        let Some(pair) = replicated_pair("role", false).await else { return };
        let session = pair.nodes[0].session().await;
        for (role, is_replica) in [("xbeat", true), ("other", false)] {
            let found = info::connections(&session, role).await.unwrap();
            let (beta, _) = found.iter().find(|(connection, _)| connection.name == "beta").unwrap();
            assert_eq!(beta.position().is_some(), is_replica, "{role}");
        }
    };
    LocalSet::new().run_until(work).await;
}
