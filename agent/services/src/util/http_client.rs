//! The common settings of all HTTP clients, and the loading of PEM files.

use std::io;
use std::path::{Path, PathBuf};

use agent_config::{encoding, files};
use reqwest::ClientBuilder;
use reqwest::redirect::Policy;
use rustls::crypto::CryptoProvider;

/// Returns the TLS crypto provider.
#[expect(
    deprecated,
    reason = "it lacks post-quantum algorithms; aws-lc has them, and is hard to build for musl"
)]
pub(crate) fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

pub(crate) fn builder() -> ClientBuilder {
    // This fails only if a provider is already installed.
    let _ = crypto_provider().install_default();
    reqwest::Client::builder().user_agent("xbeat").no_proxy().redirect(Policy::none()).http1_only()
}

/// Maximum size of a PEM file in bytes; more than a distribution's whole CA bundle.
const PEM_MAX: u64 = 16 * 1024 * 1024;

/// An unreadable PEM file.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {source}", path.display())]
pub struct PemError {
    path: PathBuf,
    source: io::Error,
}

/// Reads a file with certificates or a key.
pub(crate) fn read_pem(path: &Path) -> Result<String, PemError> {
    let bytes = files::read(path, PEM_MAX).map_err(|source| PemError { path: path.to_owned(), source })?;
    // A byte order mark would make the parser skip the first certificate.
    Ok(encoding::decode(&bytes))
}
