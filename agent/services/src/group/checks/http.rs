//! The HTTP and HTTPS health check.
//!
//! The certificate of a remote server is verified. If that fails and no `ca` is configured, no credentials
//! are sent and any response passes. Such a check shows only that the server answers.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_config::machine::interfaces;
use reqwest::{Certificate, Client, StatusCode, Url};

use crate::util::blocking::{self, Limiter};
use crate::util::{describe, http_client};

/// Maximum number of body bytes that are read.
const BODY_MAX: usize = 64 * 1024;
/// Number of unverified requests after which verification is tried again.
const UNVERIFIED_REQUESTS_MAX: u32 = 100;

/// The trust anchor for a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Trust {
    /// None: the server is local, and any certificate is accepted.
    Local,
    /// A CA in this file.
    File(PathBuf),
    /// The system's CA store.
    System,
}

pub(super) struct Server<'a> {
    url: &'a str,
    expect: &'a [u16],
    trust: Trust,
    /// Reading the certificates may block on a failed disk.
    files: Limiter,
    client: Option<Client>,
    unverified: Option<UnverifiedServer>,
}

/// The fallback for a server whose certificate cannot be verified.
struct UnverifiedServer {
    client: Client,
    reason: String,
    requests: u32,
}

impl<'a> Server<'a> {
    pub(super) async fn new(url: &'a str, expect: &'a [u16], ca: Option<&Path>) -> Self {
        let trust = match ca {
            Some(file) => Trust::File(file.to_owned()),
            None => {
                let url = url.to_owned();
                let is_local = blocking::run(move || is_local_url(&url)).await;
                if is_local { Trust::Local } else { Trust::System }
            }
        };
        Self { url, expect, trust, files: Limiter::new(), client: None, unverified: None }
    }

    /// Treats a local server like a remote one.
    #[cfg(test)]
    pub(super) async fn as_remote(url: &'a str, expect: &'a [u16]) -> Self {
        Self { trust: Trust::System, ..Self::new(url, expect, None).await }
    }

    /// Sends a GET request, which passes if the status is one of the expected ones.
    pub(super) async fn probe(&mut self) -> Result<(), HttpError> {
        self.unverified.take_if(|unverified| unverified.requests >= UNVERIFIED_REQUESTS_MAX);
        if self.unverified.is_none() {
            match self.probe_verified().await {
                Err(error) if error.is_verification_failure() && self.trust == Trust::System => {
                    let client = self.files.run(|| client(&Trust::Local)).await?;
                    self.unverified =
                        Some(UnverifiedServer { client, reason: error.to_string(), requests: 0 });
                }
                result => return result,
            }
        }
        match &mut self.unverified {
            Some(unverified) => unverified.probe(self.url).await,
            None => Ok(()),
        }
    }

    async fn probe_verified(&mut self) -> Result<(), HttpError> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let trust = self.trust.clone();
                self.files.run(move || client(&trust)).await?
            }
        };
        let status = status(&client, self.url).await?;
        if !self.expect.contains(&status.as_u16()) {
            return Err(HttpError::Status(status));
        }
        // Keep the client only on success, so that renewed certificates are read after a failure.
        self.client = Some(client);
        Ok(())
    }

    /// Returns a warning if the check passes without verifying the server.
    pub(super) fn warning(&self) -> Option<String> {
        let UnverifiedServer { reason, .. } = self.unverified.as_ref()?;
        Some(format!(
            "the server's certificate cannot be verified ({reason}): add `ca`, a file with the certificate of its CA. Until then any response \
             passes, and no password is sent"
        ))
    }
}

impl UnverifiedServer {
    /// Sends a request without credentials or query string. Any response passes.
    async fn probe(&mut self, url: &str) -> Result<(), HttpError> {
        self.requests += 1;
        let mut url = Url::parse(url).map_err(|error| HttpError::InvalidUrl(error.to_string()))?;
        url.set_query(None);
        // Setting a part of a URL fails only if it has no host.
        let _ = (url.set_username(""), url.set_password(None));
        status(&self.client, url.as_str()).await.map(drop)
    }
}

/// Returns whether the host of a URL is this machine.
fn is_local_url(url: &str) -> bool {
    let Some(url) = Url::parse(url).ok() else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" {
        return true;
    }
    let Ok(address) = host.parse::<IpAddr>() else { return false };
    let interfaces = interfaces().unwrap_or_default();
    interfaces.iter().flat_map(|interface| &interface.addresses).any(|(own, _)| *own == address)
}

/// Builds a client that uses a new connection for each request. A hung server may still respond on a
/// connection that it accepted earlier.
fn client(trust: &Trust) -> Result<Client, HttpError> {
    let builder = http_client::builder().pool_max_idle_per_host(0);
    let builder = match trust {
        Trust::Local => builder.tls_danger_accept_invalid_certs(true),
        Trust::System => builder,
        Trust::File(path) => {
            let text = http_client::read_pem(path)?;
            let known = Certificate::from_pem_bundle(text.as_bytes());
            builder.tls_certs_only(known.map_err(HttpError::Setup)?)
        }
    };
    builder.build().map_err(HttpError::Setup)
}

/// The reason why an HTTP probe failed.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error(transparent)]
    CaFile(#[from] http_client::PemError),
    /// The client could not be built, for example from invalid CA certificates.
    #[error("{}", describe::root_cause(.0))]
    Setup(reqwest::Error),
    #[error("{}", describe::root_cause(.0))]
    UntrustedCertificate(reqwest::Error),
    #[error(
        "the server uses a CA certificate: remove `ca`, or have that CA sign a certificate for the server"
    )]
    CaUsedAsEndEntity,
    #[error("{}", describe::root_cause(.0))]
    Request(reqwest::Error),
    #[error("{0}")]
    InvalidUrl(String),
    #[error("{0}")]
    Status(StatusCode),
}

impl HttpError {
    fn from_request(error: reqwest::Error) -> Self {
        if !is_untrusted(&error) {
            Self::Request(error)
        } else if describe::root_cause(&error).contains("CaUsedAsEndEntity") {
            Self::CaUsedAsEndEntity
        } else {
            Self::UntrustedCertificate(error)
        }
    }

    const fn is_verification_failure(&self) -> bool {
        match self {
            Self::CaFile(_) | Self::Setup(_) | Self::UntrustedCertificate(_) | Self::CaUsedAsEndEntity => {
                true
            }
            Self::Request(_) | Self::InvalidUrl(_) | Self::Status(_) => false,
        }
    }
}

async fn status(client: &Client, url: &str) -> Result<StatusCode, HttpError> {
    let mut response = client.get(url).send().await.map_err(HttpError::from_request)?;
    let mut length = 0;
    // Only the status counts, and some servers close the connection abruptly.
    while length < BODY_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        length += chunk.len();
    }
    Ok(response.status())
}

/// Returns whether any cause of the error is an invalid certificate. `source` alone would skip the error
/// inside an `io::Error`.
fn is_untrusted(error: &(dyn Error + 'static)) -> bool {
    if let Some(rustls::Error::InvalidCertificate(_)) = error.downcast_ref() {
        return true;
    }
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    inner.is_some_and(|inner| is_untrusted(inner)) || error.source().is_some_and(is_untrusted)
}
