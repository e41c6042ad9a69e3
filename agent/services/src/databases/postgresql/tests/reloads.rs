//! Tests that a running server loads `xbeat.conf`, even if the reload after its write never happened.

use super::*;
use crate::databases::directives::Directives;

/// An engine without a runner, so that a test can interrupt it between two steps.
struct Executor<'a> {
    node: &'a Node,
    engine: PostgresqlEngine,
}

impl<'a> Executor<'a> {
    fn new(node: &'a Node) -> Self {
        let host = Host::new(Rc::default(), node.cgroup.0.child("manual"));
        Self { node, engine: PostgresqlEngine::new(Rc::new(host)) }
    }

    /// Starts the server as its operator would, before xbeat manages it.
    async fn start_server(&self) -> Instance {
        let instance = Instance::find(&self.node.settings).unwrap();
        let server = Server { instance, host: Rc::clone(&self.engine.host) };
        server.start().await.unwrap();
        server.instance
    }

    async fn observe(&mut self) -> Snapshot {
        let settings = self.node.settings.clone();
        let context = Directives::new(ServiceKind::Postgresql(settings.clone())).context(settings, POLL);
        let (snapshot, _) = self.engine.observe(context).await.unwrap();
        assert!(snapshot.info.is_some(), "the server does not respond");
        snapshot
    }

    async fn store(&mut self) {
        let snapshot = self.observe().await;
        self.engine.store(&snapshot, &PersistentState::default()).await.unwrap();
    }

    /// Leaves what a store does that times out on a slow disk: the write completes, but nothing follows it.
    async fn store_too_slowly(&mut self) {
        let snapshot = self.observe().await;
        self.engine.settings = self.engine.settings_with(&snapshot, &PersistentState::default());
        assert!(self.engine.settings.write(&snapshot.server.instance).unwrap());
    }

    /// Returns `wal_keep_size`, for which xbeat has a default. The postmaster handles signals before logins.
    async fn wal_keep_size(&self) -> String {
        self.node.sql("SELECT current_setting('wal_keep_size') AS found").await.unwrap()
    }

    async fn count_reloads(&self, instance: &Instance) -> usize {
        self.wal_keep_size().await;
        fs::read_to_string(&instance.log).unwrap().matches("received SIGHUP").count()
    }
}

#[tokio::test]
async fn a_write_that_timed_out_is_loaded() {
    let work = async {
        let Some(nodes) = Nodes::<1>::new("late-write", false) else { return };
        let mut executor = Executor::new(&nodes.nodes[0]);
        executor.start_server().await;
        executor.store_too_slowly().await;
        assert_eq!(executor.wal_keep_size().await, "0");
        executor.store().await;
        assert_eq!(executor.wal_keep_size().await, "1GB");
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_new_executor_reloads_only_what_its_predecessor_did_not() {
    let work = async {
        let Some(nodes) = Nodes::<1>::new("lost-reload", false) else { return };
        let mut first = Executor::new(&nodes.nodes[0]);
        let instance = first.start_server().await;
        first.store_too_slowly().await;
        for _ in 0..2 {
            let mut next = Executor::new(&nodes.nodes[0]);
            next.store().await;
            assert_eq!(next.wal_keep_size().await, "1GB");
            assert_eq!(next.count_reloads(&instance).await, 1);
        }
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_rejected_configuration_is_reloaded_once() {
    let work = async {
        let Some(nodes) = Nodes::<1>::new("rejected", false) else { return };
        let mut executor = Executor::new(&nodes.nodes[0]);
        let instance = executor.start_server().await;
        append(&instance.config, "not a setting at all\n");
        for _ in 0..3 {
            executor.store().await;
            assert_eq!(executor.count_reloads(&instance).await, 1);
        }
        assert_eq!(executor.wal_keep_size().await, "0");
    };
    LocalSet::new().run_until(work).await;
}
