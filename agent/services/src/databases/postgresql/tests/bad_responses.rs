//! Tests servers that reject xbeat or send unexpected responses.

use std::assert_matches;
use std::io;
use std::path::PathBuf;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::*;

/// Terminates xbeat's sessions, as a cleanup job for idle sessions would.
pub(super) const TERMINATE_XBEAT_SESSIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'xbeat' AND pid <> pg_backend_pid()";

impl Node {
    /// Sets the `pg_hba.conf` rule for socket connections. TCP connections are always trusted.
    pub(super) async fn set_local_rule(&self, rule: &str, client: &Session) {
        let rules =
            format!("{rule}\nhost all all 127.0.0.0/8 trust\nhost replication all 127.0.0.0/8 trust\n");
        fs::write(self.settings.directory.join("pg_hba.conf"), rules).unwrap();
        client.rows_without_timeout("SELECT pg_reload_conf()").await.unwrap();
    }

    fn role(&self) -> ReplicationRole {
        self.database.status().replication.unwrap().role
    }
}

#[tokio::test]
async fn servers_that_require_a_password_keep_their_roles() {
    let work = async {
        let Some(mut pair) = replicated_pair("password", true).await else { return };
        let clients = [pair.nodes[0].session().await, pair.nodes[1].session().await];
        for (node, client) in pair.nodes.iter().zip(&clients) {
            node.set_local_rule("local all all scram-sha-256", client).await;
            while node.sql("SELECT 1 AS found").await.is_some() {
                tokio::time::sleep(POLL).await;
            }
            client.rows_without_timeout(TERMINATE_XBEAT_SESSIONS).await.unwrap();
        }
        let [alpha, beta] = &pair.nodes;
        assert_eq!(alpha.database.execute(Action::Monitor).await, Outcome::Done);
        let remedy =
            format!("cannot query it (password missing): add the line `local all {} peer`", user().name);
        for node in [alpha, beta] {
            node.wait_for(|status| problem(status).contains(&remedy)).await;
        }
        assert_eq!(alpha.database.execute(Action::Monitor).await, Outcome::Done);
        assert_matches!(alpha.role(), ReplicationRole::Primary { .. }, "{:?}", alpha.role());
        assert_matches!(beta.role(), ReplicationRole::Replica { .. }, "{:?}", beta.role());
        let commit = "SET synchronous_commit = on; INSERT INTO t VALUES (101)";
        tokio::time::timeout(TIMEOUT, clients[0].rows_without_timeout(commit)).await.unwrap().unwrap();

        // The next executor must also recognise both servers.
        pair.restart_executors();
        assert_eq!(pair.nodes[0].database.execute(Action::Probe).await, Outcome::Done);
        for (node, client) in pair.nodes.iter().zip(&clients) {
            node.set_local_rule(&format!("local all {} peer", user().name), client).await;
        }
        pair.wait_for_replicas(0).await;
        pair.nodes[1].wait_for(is_streaming).await;
        pair.nodes[1].wait_for_rows(101).await;
    };
    LocalSet::new().run_until(work).await;
}

/// A mock that takes over a server's socket while the real server keeps running.
struct MockServer {
    listener: UnixListener,
    socket: PathBuf,
    hidden: PathBuf,
}

impl MockServer {
    async fn new(node: &Node) -> Self {
        let instance = Instance::find(&node.settings).unwrap();
        let socket = DiskState::read(&instance).unwrap().postmaster.unwrap().socket();
        let client = node.session().await;
        let hidden = socket.with_extension("hidden");
        fs::rename(&socket, &hidden).unwrap();
        let listener = UnixListener::bind(&socket).unwrap();
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o777)).unwrap();
        client.rows_without_timeout(TERMINATE_XBEAT_SESSIONS).await.unwrap();
        Self { listener, socket, hidden }
    }

    /// Sends `responses` to the next client that reads them all. A client that times out disconnects earlier.
    async fn serve(&self, responses: &[Vec<u8>]) {
        loop {
            let (client, _) = self.listener.accept().await.unwrap();
            if serve_client(client, responses).await.is_ok() {
                return;
            }
        }
    }

    fn restore(self) {
        fs::rename(&self.hidden, &self.socket).unwrap();
    }
}

async fn serve_client(mut client: UnixStream, responses: &[Vec<u8>]) -> io::Result<()> {
    let mut request = [0; 4096];
    for response in responses {
        if client.read(&mut request).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        client.write_all(response).await?;
    }
    // The client closes the connection after reading the last response.
    while client.read(&mut request).await.is_ok_and(|length| length > 0) {}
    Ok(())
}

/// Builds a protocol message: type byte, length and payload.
fn message(kind: u8, text: &[u8]) -> Vec<u8> {
    let length = u32::try_from(text.len() + 4).unwrap().to_be_bytes();
    [[kind].as_slice(), &length, text].concat()
}

#[tokio::test]
async fn server_stays_managed_after_a_malformed_response() {
    let work = async {
        let Some(mut pair) = Nodes::<2>::new("odd", false) else { return };
        pair.promote(0).await;
        let alpha = &pair.nodes[0];
        let ready = message(b'Z', b"I");
        let welcome = [message(b'R', &[0; 4]), ready.clone()].concat();
        let column = [b"\0\x01replica\0".as_slice(), &[0; 18]].concat();
        // A row without values.
        let row =
            [message(b'T', &column), message(b'D', &[0, 0]), message(b'C', b"SELECT 1\0"), ready].concat();
        let mock = MockServer::new(alpha).await;
        mock.serve(&[welcome, row]).await;
        mock.restore();
        let found = tokio::time::timeout(TIMEOUT, alpha.database.execute(Action::Probe)).await;
        assert_eq!(found, Ok(Outcome::Done), "it is no longer managed: {:?}", alpha.database.status());
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn server_that_is_starting_up_does_not_serve_yet() {
    let work = async {
        let Some(mut pair) = Nodes::<2>::new("starting", false) else { return };
        pair.promote(0).await;
        let alpha = &pair.nodes[0];
        let starts = message(b'E', b"SFATAL\0C57P03\0Mthe database system is starting up\0\0");
        let server = MockServer::new(alpha).await;
        let clients = async {
            loop {
                server.serve(std::slice::from_ref(&starts)).await;
            }
        };
        tokio::select! {
            found = alpha.database.execute(Action::Monitor) => assert_eq!(found, Outcome::StoppedExternally(crate::sequence::ExternalStop::InProgress)), () = clients => {}
        }
        server.restore();
        assert_eq!(alpha.database.execute(Action::Monitor).await, Outcome::Done);
    };
    LocalSet::new().run_until(work).await;
}

/// PostgreSQL sends every client a warning after a collation version change.
#[tokio::test]
async fn replica_rejoins_although_the_primary_warns_at_login() {
    let work = async {
        let Some(mut pair) = replicated_pair("warning", false).await else { return };
        let [alpha, beta] = &pair.nodes;
        if alpha.sql("SELECT current_setting('server_version_num')::int / 10000 AS found").await.as_deref()
            < Some("15")
        {
            return test_support::skip("PostgreSQL warns of changed collations from version 15 on");
        }
        beta.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(beta.database.execute(Action::Kill).await, Outcome::Done);
        alpha.run("UPDATE pg_database SET datcollversion = '1' WHERE datname = 'postgres'").await;
        alpha.run("INSERT INTO t VALUES (101)").await;
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for(is_streaming).await;
        beta.wait_for_rows(101).await;

        // A freshly cloned replica must also work.
        beta.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(beta.database.execute(Action::Kill).await, Outcome::Done);
        fs::rename(&beta.settings.directory, beta.settings.directory.with_extension("unused")).unwrap();
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for_rows(101).await;
        pair.switch_over_to(1).await;
    };
    LocalSet::new().run_until(work).await;
}
