//! Tests that a base backup and the WAL archive restore every row after promotions.

use agent_api::problem::Code;

use super::*;

/// Overwrites, and leaves an incomplete file if it is interrupted. It fails while the file `dead` exists.
const OVERWRITE: &str = "test ! -e ARCHIVE/dead && sleep 0.3 && gzip <%p >ARCHIVE/%f";
/// Refuses to overwrite, as the example in PostgreSQL's manual does.
const REFUSE: &str = "test ! -e ARCHIVE/dead && test ! -e ARCHIVE/%f && { sleep 0.3; gzip; } <%p >ARCHIVE/%f";

struct ArchivedPair {
    pair: Nodes<2>,
    /// Contains the base backup `data`, and the directory `archive`.
    home: PathBuf,
    rows: usize,
}

impl ArchivedPair {
    async fn new(name: &str, command: &str, settings: &str) -> Option<Self> {
        let pair = Nodes::<2>::new(name, false)?;
        let directory = pair.nodes[0].settings.directory.clone();
        let home = directory.parent().unwrap().with_file_name("backup");
        make_home(&home);
        make_home(&home.join("archive"));
        let command = command.replace("ARCHIVE", &home.join("archive").display().to_string());
        let settings = format!("archive_mode = on\narchive_command = '{command}'\n{settings}\n");
        append(&directory.join("postgresql.conf"), &settings);
        let archived = Self { pair: start_replication(pair).await, home, rows: 100 };
        archived.pair.nodes[0].base_backup(&archived.home.join("data")).await;
        Some(archived)
    }

    fn set_dead(&self, is_dead: bool) {
        let file = self.home.join("archive/dead");
        if is_dead { fs::write(file, "").unwrap() } else { fs::remove_file(file).unwrap() }
    }

    /// Writes a row into each of `segments` segments, and one into the next. The replica receives them all.
    async fn write(&mut self, primary: usize, segments: usize) {
        let node = &self.pair.nodes[primary];
        for _ in 0..segments {
            node.run("INSERT INTO t VALUES (0)").await;
            node.run("SELECT pg_switch_wal()").await;
        }
        node.run("INSERT INTO t VALUES (0)").await;
        self.rows += segments + 1;
        if !self.pair.cluster_view.dead.contains(NODES[1 - primary]) {
            self.pair.nodes[1 - primary].wait_for_rows(self.rows).await;
        }
    }

    /// Waits until a node has recorded that all complete segments of `primary` are archived.
    async fn wait_for_record(&self, node: usize, primary: usize) {
        let current = "SELECT pg_walfile_name(pg_current_wal_lsn() + 1) AS found";
        let current = self.pair.nodes[primary].sql(current).await.unwrap();
        let record = self.pair.nodes[node].settings.directory.join("pg_wal/xbeat_archive");
        until(|| fs::read_to_string(&record).is_ok_and(|text| text >= current)).await;
    }

    async fn fail_over(&mut self) {
        self.pair.nodes[0].crash().await;
        self.pair.cluster_view.dead.insert(NODES[0].to_owned());
        self.pair.promote(1).await;
    }

    async fn rejoin(&mut self) {
        self.pair.cluster_view.dead.clear();
        self.pair.publish_view();
        self.pair.nodes[0].database.set_command(ServicesCommand::Stop);
        self.pair.nodes[0].wait_for(is_streaming).await;
    }

    async fn wait_for_problem(&self, code: Option<Code>) {
        let is_about_archive =
            |code: &Code| matches!(code, Code::PostgresqlArchivePending | Code::PostgresqlBackupNeeded);
        let found =
            |status: &Status| status.warnings.iter().map(|problem| problem.code()).find(is_about_archive);
        self.pair.nodes[1].wait_for(|status| found(status) == code).await;
    }

    /// Recovers the base backup on a third server, and compares its rows.
    async fn expect_complete_restore(&mut self, primary: usize) {
        self.write(primary, 0).await;
        self.pair.nodes[primary].run("SELECT pg_switch_wal()").await;
        self.wait_for_record(primary, primary).await;
        let model = &self.pair.nodes[0];
        let settings = Postgresql { directory: self.home.join("data"), ..model.settings.clone() };
        let home = self.home.display();
        let own = format!("listen_addresses = ''\nunix_socket_directories = '{home}'\n");
        fs::write(self.home.join("own.conf"), own).unwrap();
        let recovery = format!("archive_mode = off\nrestore_command = 'gunzip <{home}/archive/%f >%p'\n");
        append(&settings.directory.join("postgresql.auto.conf"), &recovery);
        let instance = Instance::find(&settings).unwrap();
        instance.owner.touch(&settings.directory.join("recovery.signal")).unwrap();
        let host = Rc::new(Host::new(Rc::default(), model.cgroup.0.child("restored")));
        Server { instance: instance.clone(), host }.start().await.unwrap();
        let postmaster = DiskState::read(&instance).unwrap().postmaster.unwrap();
        let session = Session::open(&postmaster, &instance.owner).await.unwrap();
        while session.row("SELECT pg_is_in_recovery() AS found").await.unwrap().is_true("found") {
            tokio::time::sleep(POLL).await;
        }
        let restored = session.row("SELECT count(*) AS found FROM public.t").await.unwrap().number("found");
        assert_eq!(restored, Some(self.rows));
    }
}

#[tokio::test]
async fn switchovers_archive_each_segment_once() {
    let work = async {
        let Some(mut archived) = ArchivedPair::new("archive-once", REFUSE, "").await else { return };
        for primary in [1, 0, 1] {
            archived.write(1 - primary, 1).await;
            archived.pair.switch_over_to(primary).await;
            archived.pair.wait_for_replicas(primary).await;
        }
        archived.expect_complete_restore(1).await;
        for node in &archived.pair.nodes {
            let log = fs::read_to_string(Instance::find(&node.settings).unwrap().log).unwrap();
            assert!(!log.contains("archive command failed"), "{log}");
        }
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn the_backlog_of_a_primary_that_never_returns_is_archived() {
    let work = async {
        let Some(mut archived) = ArchivedPair::new("archive-lost", OVERWRITE, "").await else { return };
        archived.wait_for_record(1, 0).await;
        archived.set_dead(true);
        archived.write(0, 3).await;
        archived.fail_over().await;
        archived.wait_for_problem(Some(Code::PostgresqlArchivePending)).await;
        archived.set_dead(false);
        archived.expect_complete_restore(1).await;
        archived.wait_for_problem(None).await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_dead_archive_catches_up_after_two_promotions_without_wal_past_the_fork() {
    let work = async {
        let Some(mut archived) = ArchivedPair::new("archive-dead", REFUSE, "").await else { return };
        archived.wait_for_record(1, 0).await;
        archived.set_dead(true);
        archived.write(0, 2).await;
        let [alpha, beta] = &archived.pair.nodes;
        beta.crash().await;
        alpha.run("INSERT INTO t VALUES (-1)").await;
        let abandoned = alpha.sql("SELECT pg_walfile_name(pg_switch_wal()) AS found").await.unwrap();
        archived.fail_over().await;
        archived.rejoin().await;
        archived.write(1, 1).await;
        archived.pair.switch_over_to(0).await;
        archived.pair.wait_for_replicas(0).await;
        archived.set_dead(false);
        archived.expect_complete_restore(0).await;
        assert!(!archived.home.join("archive").join(abandoned).exists());
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_checkpoint_right_after_a_switchover_removes_no_inherited_file() {
    let work = async {
        let Some(mut archived) = ArchivedPair::new("archive-burst", OVERWRITE, "wal_keep_size = 64MB").await
        else {
            return;
        };
        archived.wait_for_record(1, 0).await;
        archived.set_dead(true);
        archived.write(0, 1).await;
        archived.pair.switch_over_to(1).await;
        // alpha is alive, but does not report.
        archived.pair.nodes[0].database.set_command(ServicesCommand::Unmanage);
        let beta = &archived.pair.nodes[1];
        for _ in 0..6 {
            beta.run("INSERT INTO t VALUES (0)").await;
            beta.run("SELECT pg_switch_wal()").await;
            beta.run("CHECKPOINT").await;
        }
        archived.rows += 6;
        archived.pair.cluster_view.dead.insert(NODES[0].to_owned());
        archived.set_dead(false);
        archived.expect_complete_restore(1).await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_file_that_the_archive_already_has_blocks_no_other() {
    let work = async {
        let Some(mut archived) = ArchivedPair::new("archive-twice", REFUSE, "").await else { return };
        archived.wait_for_record(1, 0).await;
        // beta does not learn that the next segment is archived.
        archived.pair.nodes[1].database.set_command(ServicesCommand::Unmanage);
        archived.write(0, 1).await;
        archived.wait_for_record(0, 0).await;
        archived.fail_over().await;
        archived.wait_for_problem(Some(Code::PostgresqlArchivePending)).await;
        let own =
            archived.pair.nodes[1].sql("SELECT pg_walfile_name(pg_switch_wal()) AS found").await.unwrap();
        until(|| archived.home.join("archive").join(&own).exists()).await;
        archived.rejoin().await;
        archived.wait_for_problem(None).await;
        archived.expect_complete_restore(1).await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_gap_is_reported_until_the_next_base_backup() {
    let work = async {
        let Some(mut archived) = ArchivedPair::new("archive-gap", OVERWRITE, "wal_keep_size = 0").await
        else {
            return;
        };
        archived.wait_for_record(1, 0).await;
        archived.set_dead(true);
        archived.write(0, 3).await;
        archived.pair.nodes[0].run("CHECKPOINT").await;
        archived.write(0, 0).await;
        archived.pair.nodes[1].run("CHECKPOINT").await;
        archived.fail_over().await;
        archived.set_dead(false);
        archived.wait_for_problem(Some(Code::PostgresqlBackupNeeded)).await;

        // xbeat's own clone is no backup.
        fs::remove_dir_all(&archived.pair.nodes[0].settings.directory).unwrap();
        archived.rejoin().await;
        until(|| archived.pair.nodes[0].settings.directory.join("pg_wal/xbeat_backup_needed").exists()).await;
        archived.wait_for_problem(Some(Code::PostgresqlBackupNeeded)).await;

        fs::remove_dir_all(archived.home.join("data")).unwrap();
        archived.pair.nodes[1].base_backup(&archived.home.join("data")).await;
        archived.wait_for_problem(None).await;
        archived.expect_complete_restore(1).await;
    };
    LocalSet::new().run_until(work).await;
}
