//! Tests that a primary is judged by its commits: batch jobs and locks.

use super::*;

const STALL_TIMEOUT: Duration = Duration::from_secs(5);

fn is_unwritable(status: &Status) -> bool {
    status.replication.as_ref().unwrap().is_unwritable
}

impl Node {
    /// Fails if the status satisfies `condition` within `time`.
    async fn expect_never(&self, time: Duration, condition: impl Fn(&Status) -> bool) {
        let found = tokio::time::timeout(time, self.wait_for(condition)).await;
        assert!(found.is_err(), "{found:#?}");
    }

    /// Opens a session that waits for locks and for standbys, as a client does.
    async fn client(&self) -> Session {
        let session = self.session().await;
        session.rows("SET lock_timeout = 0; SET synchronous_commit = remote_apply").await.unwrap();
        session
    }
}

#[tokio::test]
async fn a_procedure_that_keeps_committing_raises_no_alarm() {
    let work = async {
        let Some(pair) = replicated_pair("batch", true).await else { return };
        let [alpha, beta] = &pair.nodes;
        // Each commit spends nearly all of its time waiting for the replica.
        beta.run("ALTER SYSTEM SET recovery_min_apply_delay = '200ms'").await;
        beta.run("SELECT pg_reload_conf()").await;
        let client = alpha.client().await;
        let batch = "DO $$ BEGIN LOOP INSERT INTO t VALUES (0); COMMIT; END LOOP; END $$";
        tokio::select! {
            ended = client.rows_without_timeout(batch) => panic!("{:?}", ended.err()),
            () = alpha.expect_never(2 * STALL_TIMEOUT, is_unwritable) => {}
        }
        let committed = alpha.sql("SELECT count(*) > 110 AS found FROM t").await;
        assert_eq!(committed.as_deref(), Some("t"));
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn locks_are_reported_and_cause_no_failover() {
    let work = async {
        let Some(pair) = replicated_pair("locks", true).await else { return };
        let alpha = &pair.nodes[0];
        let settings = Postgresql { stall_timeout: Some(STALL_TIMEOUT), ..alpha.settings.clone() };
        alpha.database.configure(&ServiceKind::Postgresql(settings));
        let is_failing = |status: &Status| status.is_last_resort || status.service != Service::Primary;
        let [locker, reader, writer] = [alpha.client().await, alpha.client().await, alpha.client().await];

        locker.rows("BEGIN; LOCK t").await.unwrap();
        tokio::select! {
            _ = reader.rows_without_timeout("SELECT FROM t") => panic!("the table is not locked"),
            () = alpha.expect_never(2 * STALL_TIMEOUT, is_unwritable) => {}
        }
        let reported = async {
            alpha
                .wait_for(|status| is_unwritable(status) && problem(status).contains("writers are blocked"))
                .await;
            alpha.expect_never(STALL_TIMEOUT, is_failing).await;
            locker.rows("ROLLBACK").await.unwrap();
        };
        tokio::join!(writer.rows_without_timeout("INSERT INTO t VALUES (0)"), reported).0.unwrap();
        alpha.wait_for(|status| problem(status).is_empty()).await;

        // Without its session, xbeat cannot query the server at all.
        locker.rows("BEGIN").await.unwrap();
        let others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE application_name = 'xbeat' AND pid <> pg_backend_pid()";
        locker.rows("LOCK pg_class").await.unwrap();
        for ends_session in [false, true] {
            if ends_session {
                locker.rows(others).await.unwrap();
            }
            alpha.wait_for(|status| problem(status).contains("system catalog")).await;
            alpha.expect_never(2 * STALL_TIMEOUT, is_failing).await;
        }
        let waiting =
            locker.row("SELECT count(*) < 4 AS found FROM pg_locks WHERE NOT granted").await.unwrap();
        assert!(waiting.is_true("found"), "abandoned logins pile up");
        locker.rows("ROLLBACK").await.unwrap();
        alpha.wait_for(|status| problem(status).is_empty()).await;
    };
    LocalSet::new().run_until(work).await;
}
