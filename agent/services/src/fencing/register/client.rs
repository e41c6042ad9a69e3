//! A minimal etcd client that reads and writes one key through the v3 JSON gateway.

use agent_config::secrets;
use agent_config::services::EtcdSettings;
use agent_core::etcd_vote::{Entry, EtcdRequest, EtcdResponse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::{Certificate, Identity, StatusCode};
use serde_json::{Value, json};

use crate::util::blocking::Limiter;
use crate::util::{describe, http_client};

/// Maximum size of a response in bytes; far more than etcd sends.
const RESPONSE_MAX: usize = 256 * 1024;
/// One in this many reads also tests write permission, which costs etcd as much as a write.
const READS_PER_WRITE_PROBE: u32 = 20;

/// A failed request. `base` is the URL of the endpoint.
#[derive(Debug, thiserror::Error)]
pub(super) enum EtcdError {
    #[error(transparent)]
    Pem(#[from] http_client::PemError),
    /// The HTTP client could not be built, for example from an invalid certificate.
    #[error("{}", describe::root_cause(.0))]
    Setup(reqwest::Error),
    /// The password file is unreadable or invalid.
    #[error(transparent)]
    Password(#[from] secrets::SecretsError),
    #[error("there is no client")]
    NoClient,
    #[error("{base}: {}", describe::root_cause(source))]
    Request { base: String, source: reqwest::Error },
    #[error("{base}: {reason}")]
    Refused { base: String, reason: String },
    #[error("the response of {base} is too large for etcd")]
    Oversized { base: String },
    #[error("the response of {base} is not from etcd")]
    NotEtcd { base: String },
    #[error("no answer in time")]
    Timeout,
}

pub(super) struct Client {
    settings: EtcdSettings,
    /// Reading the certificates and the password may block on a failed disk.
    files: Limiter,
    http: Option<reqwest::Client>,
    /// The index of the endpoint that last responded.
    endpoint: usize,
    /// The auth token, if authentication is enabled.
    token: Option<String>,
    /// The number of responses since the last failure.
    reads: u32,
    /// The node name stored in the key.
    pub(super) holder: Option<String>,
}

impl Client {
    pub(super) fn new(settings: EtcdSettings) -> Self {
        Self { settings, files: Limiter::new(), http: None, endpoint: 0, token: None, reads: 0, holder: None }
    }

    /// Sends a request to one endpoint. After a failure, the next request goes to the next endpoint.
    pub(super) async fn request(&mut self, operation: EtcdRequest) -> Result<EtcdResponse, EtcdError> {
        // Advance before awaiting, so that an endpoint on which the caller times out is skipped too.
        let endpoint = self.endpoint;
        self.endpoint += 1;
        let had_token = self.token.is_some();
        let mut response = self.request_at(endpoint, operation).await;
        if had_token && response.is_err() {
            // The token may have expired.
            self.token = None;
            response = self.request_at(endpoint, operation).await;
        }
        if response.is_ok() {
            self.endpoint = endpoint;
            self.reads += 1;
        } else {
            self.reads = 0;
            // Reread the certificates and the password next time, since they may have been renewed.
            self.token = None;
            self.http = None;
        }
        response
    }

    async fn request_at(
        &mut self,
        endpoint: usize,
        operation: EtcdRequest,
    ) -> Result<EtcdResponse, EtcdError> {
        let endpoints = &self.settings.endpoints;
        let base = endpoints.get(endpoint % endpoints.len().max(1)).cloned().unwrap_or_default();
        if self.http.is_none() {
            let settings = self.settings.clone();
            self.http = Some(self.files.run(move || build_http_client(&settings)).await?);
        }
        if self.token.is_none()
            && let Some((user, password)) = self.credentials().await?
        {
            let response =
                self.post(&base, "auth/authenticate", &json!({ "name": user, "password": password })).await?;
            self.token = response["token"].as_str().map(str::to_owned);
        }
        let key = STANDARD.encode(&self.settings.key);
        let name = STANDARD.encode(&self.settings.node);
        let read = json!({ "requestRange": { "key": key } });
        let transaction = match operation {
            // Detect early that etcd is full or the user is read-only, which would fail the write during a
            // failover. The comparison is always false, so this put is never executed.
            EtcdRequest::Read if self.reads.is_multiple_of(READS_PER_WRITE_PROBE) => json!({
                "compare": [{ "key": key, "target": "MOD", "result": "LESS", "modRevision": "0" }],
                "success": [{ "requestPut": { "key": key, "value": name } }],
                "failure": [read],
            }),
            EtcdRequest::Read => json!({ "success": [read] }),
            EtcdRequest::Write { revision } => json!({
                "compare": [{ "key": key, "target": "MOD", "result": "EQUAL", "modRevision": revision.to_string() }],
                "success": [{ "requestPut": { "key": key, "value": name } }],
                "failure": [read],
            }),
        };
        let response = self.post(&base, "kv/txn", &transaction).await?;
        self.parse_response(operation, &response).ok_or(EtcdError::NotEtcd { base })
    }

    fn parse_response(&mut self, operation: EtcdRequest, response: &Value) -> Option<EtcdResponse> {
        // The gateway encodes numbers as strings, and omits fields that are false or 0.
        let number = |value: &Value| value.as_str().map_or(Some(0), |text| text.parse().ok());
        let header = response.get("header")?;
        if operation != EtcdRequest::Read && response["succeeded"] == true {
            self.holder = Some(self.settings.node.clone());
            let entry = Entry { is_mine: true, revision: number(&header["revision"])? };
            return Some(EtcdResponse { is_written: true, entry });
        }
        let found = &response["responses"][0]["response_range"]["kvs"][0];
        let holder = STANDARD.decode(found["value"].as_str().unwrap_or_default()).ok()?;
        // A later release may write more after the name.
        let holder = String::from_utf8_lossy(&holder).lines().next().unwrap_or_default().to_owned();
        let entry =
            Entry { is_mine: holder == self.settings.node, revision: number(&found["mod_revision"])? };
        self.holder = (entry.revision != 0).then_some(holder);
        Some(EtcdResponse { is_written: false, entry })
    }

    async fn credentials(&self) -> Result<Option<(String, String)>, EtcdError> {
        let Some(user) = self.settings.user.clone() else { return Ok(None) };
        let password = match self.settings.password_file.clone() {
            Some(file) => self.files.run(move || secrets::password(&file)).await?,
            None => String::new(),
        };
        Ok(Some((user, password)))
    }

    async fn post(&self, base: &str, path: &str, body: &Value) -> Result<Value, EtcdError> {
        let Some(http) = &self.http else { return Err(EtcdError::NoClient) };
        let mut request = http.post(format!("{base}/v3/{path}")).body(body.to_string());
        if let Some(token) = &self.token {
            request = request.header("Authorization", token);
        }
        let failed = |source| EtcdError::Request { base: base.to_owned(), source };
        let mut response = request.send().await.map_err(failed)?;
        let status = response.status();
        let mut text = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if text.len() + chunk.len() > RESPONSE_MAX {
                return Err(EtcdError::Oversized { base: base.to_owned() });
            }
            text.extend_from_slice(&chunk);
        }
        let value: Value = serde_json::from_slice(&text).unwrap_or_default();
        if status == StatusCode::OK {
            return Ok(value);
        }
        let reason =
            value["message"].as_str().or(value["error"].as_str()).unwrap_or(status.as_str()).to_owned();
        Err(EtcdError::Refused { base: base.to_owned(), reason })
    }
}

fn build_http_client(settings: &EtcdSettings) -> Result<reqwest::Client, EtcdError> {
    let mut builder = http_client::builder();
    if let Some(ca) = &settings.ca {
        let known = Certificate::from_pem_bundle(http_client::read_pem(ca)?.as_bytes());
        builder = builder.tls_certs_only(known.map_err(EtcdError::Setup)?);
    }
    if let (Some(cert), Some(key)) = (&settings.cert, &settings.cert_key) {
        let pem = format!("{}\n{}", http_client::read_pem(key)?, http_client::read_pem(cert)?);
        builder = builder.identity(Identity::from_pem(pem.as_bytes()).map_err(EtcdError::Setup)?);
    }
    builder.build().map_err(EtcdError::Setup)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::util::testing::TEST_TIMEOUT;

    fn client(endpoints: &[String]) -> Client {
        let settings = json!({ "key": "", "node": "alpha", "endpoints": endpoints });
        Client::new(serde_json::from_value(settings).unwrap())
    }

    #[tokio::test]
    async fn endless_response_is_rejected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = client(&[format!("http://{}", listener.local_addr().unwrap())]);
        let endless = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            while stream.write_all(&[b'x'; 4096]).await.is_ok() {}
        });
        let response = tokio::time::timeout(TEST_TIMEOUT, client.request(EtcdRequest::Read)).await.unwrap();
        assert_matches!(response, Err(EtcdError::Oversized { .. }), "{response:?}");
        endless.await.unwrap();
    }

    #[test]
    fn the_entry_begins_with_the_name_of_its_holder() {
        let mut client = client(&[]);
        for (value, is_mine) in
            [("alpha", true), ("alpha\nsince 7", true), ("beta", false), ("alpha2", false)]
        {
            let found = json!({ "value": STANDARD.encode(value), "mod_revision": "7" });
            let response = json!({ "header": {}, "responses": [{ "response_range": { "kvs": [found] } }] });
            let entry = client.parse_response(EtcdRequest::Read, &response).unwrap().entry;
            assert_eq!(entry, Entry { is_mine, revision: 7 }, "{value}");
            assert_eq!(client.holder.as_deref(), value.lines().next());
        }
    }
}
