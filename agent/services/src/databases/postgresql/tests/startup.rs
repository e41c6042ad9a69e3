//! Tests server starts that are slow, interrupted or impossible.

use std::assert_matches;

use super::*;

#[tokio::test]
async fn interrupted_start_is_not_a_failure() {
    let work = async {
        let Some(mut pair) = Nodes::<2>::new("cut", false) else { return };
        pair.set_holder(0);
        let alpha = &pair.nodes[0];
        let instance = Instance::find(&alpha.settings).unwrap();
        let postmaster = || DiskState::read(&instance).unwrap().postmaster;
        alpha.database.set_command(ServicesCommand::Run);
        tokio::select! {
            outcome = alpha.database.execute(Action::Start) => panic!("{outcome:?}"),
            () = until(|| postmaster().is_some()) => {}
        }
        kill(postmaster().unwrap().process, Signal::SIGSTOP).unwrap();
        alpha.database.set_command(ServicesCommand::Stop);
        assert_eq!(alpha.database.execute(Action::Stop).await, Outcome::Done);
        let status = alpha.wait_for(|status| status.service == Service::Standby).await;
        // This server has never had the role, which is reported as soon as it has been checked.
        let problem = problem(&status);
        assert!(problem.is_empty() || problem.starts_with("PostgreSQL has no role"), "{problem}");
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn slow_server_is_adopted_by_the_next_executor() {
    let work = async {
        let Some(mut pair) = Nodes::<2>::new("late", false) else { return };
        pair.promote(0).await;
        let instance = Instance::find(&pair.nodes[0].settings).unwrap();
        let postmaster = || DiskState::read(&instance).unwrap().postmaster.unwrap();
        let before = postmaster();
        let socket = postmaster().socket();
        let hidden = socket.with_extension("hidden");
        fs::rename(&socket, &hidden).unwrap();
        pair.restart_executors();
        let database = &pair.nodes[0].database;
        let mut probe = std::pin::pin!(database.execute(Action::Probe));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut probe).await;
        assert!(early.is_err(), "a probe must wait until it can query the server: {early:?}");
        fs::rename(&hidden, &socket).unwrap();
        assert_eq!(probe.await, Outcome::Done);
        assert_eq!(postmaster(), before);
    };
    LocalSet::new().run_until(work).await;
}

/// On a busy machine, a node without data may acquire the lease first.
#[tokio::test]
async fn node_without_data_regains_its_priority_once_cloned() {
    let work = async {
        let Some(pair) = Nodes::<2>::new("first", false) else { return };
        pair.publish_view();
        let beta = &pair.nodes[1].database;
        beta.set_command(ServicesCommand::Run);
        assert_matches!(beta.execute(Action::Start).await, Outcome::Impossible(_));
        let status = pair.nodes[1].wait_for(|status| status.is_last_resort).await;
        assert!(!status.has_caught_up, "another node may have data");
        pair.nodes[1].database.set_command(ServicesCommand::Stop);
        let pair = start_replication(pair).await;
        pair.nodes[1].wait_for(|status| !status.is_last_resort && status.has_caught_up).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}
