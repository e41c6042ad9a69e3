//! Tests a MariaDB pair whose account may log in only over TLS, with a client certificate.

use agent_tests::lab::Code;
use agent_tests::lab::mariadb::{Cluster, Server};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

/// The commands of MariaDB's manual. Since OpenSSL 3.2 they no longer make version 1 by themselves.
const MAKE_CERTIFICATES: &str = "\
cd /etc/mysql
openssl genrsa 2048 >ca-key.pem
openssl req -new -x509 -nodes -days 9 -key ca-key.pem -subj /CN=authority -out ca.pem
openssl req -newkey rsa:2048 -nodes -keyout server-key.pem -subj /CN=db.example -out server-req.pem
openssl req -x509v1 -config /dev/null -in server-req.pem -days 9 -CA ca.pem -CAkey ca-key.pem -out server-cert.pem ||
    openssl x509 -req -in server-req.pem -days 9 -CA ca.pem -CAkey ca-key.pem -set_serial 1 -out server-cert.pem
cp server-cert.pem client-cert.pem; chown mysql *.pem
printf 'ssl-ca = %s\\nssl-cert = %s\\nssl-key = %s\\n' $PWD/ca.pem $PWD/client-cert.pem $PWD/server-key.pem >>xbeat.cnf";
const FOR_A_HOST_NAME: &str = "openssl req -x509 -CA ca.pem -CAkey ca-key.pem -key server-key.pem -subj /CN=db.example \
     -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:db.example -out server-cert.pem";
const OPTIONS: &str =
    "ssl_ca = /etc/mysql/ca.pem\nssl_cert = /etc/mysql/server-cert.pem\nssl_key = /etc/mysql/server-key.pem";
const TO_BETA: &str = "tar -C / -c etc/mysql | ssh beta tar -C / -x";

fn replace_certificate(cluster: &Cluster, command: &str) -> Result<()> {
    cluster.sh(0, &format!("cd /etc/mysql; {command}; {TO_BETA}; mysql -e 'FLUSH LOCAL SSL'")).map(drop)
}

fn wait_for_receiver(cluster: &Cluster, node: usize, line: &str) -> Result<()> {
    cluster.wait(line, || Ok(cluster.sh(node, "mysql -Ee 'SHOW REPLICA STATUS'")?.contains(line)))
}

#[test]
fn all_connections_use_tls_and_check_reports_the_required_certificate() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::prepared(Server::Mariadb)?;
    cluster.sh(0, &format!("{MAKE_CERTIFICATES}; {TO_BETA}; mysql -e 'ALTER USER xbeat REQUIRE X509'"))?;
    cluster.add_options(OPTIONS)?;
    cluster.set_backup_installed(1, false)?;
    cluster.join()?;
    let check = cluster.check(0)?;
    ensure!(
        check.contains("X.509 version 3") && check.contains("subjectAltName=IP:10.77.0.1,IP:10.77.0.2"),
        "{check}"
    );
    cluster.wait_for_problem(2, Code::MysqlCertificateUnusable)?;

    // Users' servers have such certificates.
    replace_certificate(&cluster, FOR_A_HOST_NAME)?;
    cluster.wait_healthy(Some(0))?;
    let writers = cluster.writers()?;
    let problem = cluster.wait_for_problem(2, Code::MysqlTlsNotEnforced)?;
    replace_certificate(&cluster, problem.details["sign"].as_str().context("no command")?)?;
    cluster.query(1, "FLUSH LOCAL SSL")?;
    wait_for_receiver(&cluster, 1, "Master_SSL_Verify_Server_Cert: Yes")?;
    cluster.wait_healthy(Some(0))?;
    cluster.wait_status_text(2, "all is well")?;

    cluster.set_backup_installed(1, true)?;
    cluster.machines.cut_power(0)?;
    cluster.wait_holder(1)?;
    cluster.machines.boot(0)?;
    cluster.discard_data(0)?;
    cluster.sh(0, "systemctl start xbeat")?;
    cluster.expect_nothing_lost(&writers)?;
    cluster.expect_logged(0, "is receiving a mariadb-backup stream")?;

    // A server without TLS at the primary's address counts each login as denied.
    cluster.sh(1, "printf '[mysqld]\\nskip_ssl\\n' >/etc/mysql/mariadb.conf.d/y.cnf; xbeat maintenance on; systemctl restart mariadb")?;
    cluster.wait_status_text(0, "it has no certificate")?;
    cluster.wait("the receiver to refuse", || {
        Ok(cluster
            .sh(0, "mysql -Ee 'START REPLICA; DO SLEEP(0.1); SHOW REPLICA STATUS'")?
            .contains("SSL is required"))
    })?;
    assert_eq!(cluster.sh(1, "journalctl -u mariadb | grep \"denied for user 'xbeat\" || true")?, "");
    Ok(())
}
