//! Loads the TLS certificates named in `redis.conf`, for servers that accept only TLS.

use std::io;
use std::path::{Path, PathBuf};

use crate::databases::owner::{FileBudget, Owner};
use crate::databases::tls::Certificates;

/// The TLS settings in `redis.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TlsSettings {
    pub(super) port: u16,
    /// The CA certificate file, or a directory of such files.
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    /// The value of `tls-replication`.
    pub(super) is_used_for_replication: bool,
}

/// The client-side TLS configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tls {
    pub(super) certificates: Certificates,
    /// The options for `redis-cli`.
    pub(super) options: String,
}

impl Tls {
    /// Reads the files as the server's OS user. This may block.
    pub(super) fn read(settings: &TlsSettings, owner: &Owner) -> io::Result<Self> {
        let authorities = if settings.ca.is_empty() {
            return Err(io::Error::other("TLS needs a CA certificate: set `tls-ca-cert-file`"));
        } else {
            let inside = owner.entries(&settings.ca).unwrap_or_default();
            let all = if inside.is_empty() { vec![settings.ca.clone()] } else { inside };
            let mut budget = FileBudget::default();
            all.iter()
                .map(|file| owner.read_within(file, &mut budget))
                .collect::<io::Result<Vec<String>>>()?
                .join("\n")
        };
        let options = [
            file_option("cacert", &settings.ca),
            file_option("cert", &settings.certificate),
            file_option("key", &settings.key),
        ];
        let certificates = Certificates {
            ca_certificates: authorities,
            certificate: read_if_set(owner, &settings.certificate)?,
            key: read_if_set(owner, &settings.key)?,
        };
        Ok(Self { certificates, options: format!(" --tls{}", options.concat()) })
    }
}

/// Reads `file`, or returns an empty string if the path is empty.
fn read_if_set(owner: &Owner, file: &Path) -> io::Result<String> {
    if file.is_empty() { Ok(String::new()) } else { owner.read(file) }
}

/// Formats a `redis-cli` option, or returns an empty string if the path is empty.
fn file_option(name: &str, file: &Path) -> String {
    if file.is_empty() { String::new() } else { format!(" --{name} {}", crate::databases::quote_path(file)) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs;
    use std::process::{Child, Command, Stdio};
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use tokio::task::LocalSet;
    use tokio::time::{sleep, timeout};

    use crate::databases::owner::Owner;
    use crate::databases::redis::conf::Conf;
    use crate::databases::redis::session::{Session, explain, is_refusal};
    use crate::util::testing::mount_database_servers;

    struct Server(Child);

    impl Drop for Server {
        fn drop(&mut self) {
            // The server may have exited already.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    /// Writes a CA, and a certificate with an arbitrary name signed by it.
    fn make_certificates(directory: &std::path::Path) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // A certificate with the same subject as its CA would appear self-signed.
        params.distinguished_name.push(DnType::CommonName, "authority");
        let key = KeyPair::generate().unwrap();
        fs::write(directory.join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        let issuer = Issuer::new(params, key);
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["redis".to_owned()]).unwrap().signed_by(&key, &issuer);
        fs::write(directory.join("redis.crt"), certificate.unwrap().pem()).unwrap();
        fs::write(directory.join("redis.key"), key.serialize_pem()).unwrap();
    }

    #[tokio::test]
    async fn tls_only_server_is_queried_over_tls() {
        let work = async {
            let directory = tempfile::tempdir().unwrap();
            let home = directory.path();
            make_certificates(home);
            // Other tests run at the same time.
            let port = 20_000 + std::process::id() % 10_000;
            let text = format!(
                "port 0\ntls-port {port}\nbind 127.0.0.1\ntls-ca-cert-file {0}/ca.crt\ntls-cert-file {0}/redis.crt\ntls-key-file {0}/redis.key\n\
                 tls-replication yes\nsave \"\"\n",
                home.display()
            );
            let file = home.join("redis.conf");
            fs::write(&file, text).unwrap();
            let start = || Command::new("redis-server").arg(&file).stdout(Stdio::null()).spawn();
            let started = start().or_else(|_| {
                mount_database_servers();
                start()
            });
            let Ok(_server) = started.map(Server) else {
                return test_support::skip("Redis is not installed");
            };
            let conf = Conf::read_as(Owner::current(), &file).unwrap();
            assert_eq!(u32::from(conf.port), port);
            assert!(conf.client_command().contains(" --tls --cacert "), "{}", conf.client_command());
            let query = async {
                loop {
                    match Session::open_at("127.0.0.1", &conf).await {
                        Ok(mut session) => return session.info().await.unwrap(),
                        Err(_) => sleep(Duration::from_millis(20)).await,
                    }
                }
            };
            let info = timeout(Duration::from_secs(60), query).await.expect("it does not answer");
            assert!(!info.run_id.is_empty());
            // A certificate from another CA must be rejected.
            make_certificates(home);
            let conf = Conf::read_as(Owner::current(), &file).unwrap();
            let refused = Session::open_at("127.0.0.1", &conf).await.err().unwrap();
            assert!(
                is_refusal(&refused) && explain(&file, &refused).contains("tls-ca-cert-file"),
                "{refused}"
            );
        };
        LocalSet::new().run_until(work).await;
    }
}
