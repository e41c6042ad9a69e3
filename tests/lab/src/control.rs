//! Reads an agent's status from its control socket, which costs far less than starting `xbeat status`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// A stopped or frozen agent accepts the connection and never answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the document that `xbeat status --json` prints.
pub fn status(socket: &Path) -> Result<Value> {
    let mut answer = request(socket, r#"{"command":"status"}"#)?;
    ensure!(answer["status"].is_object(), "not a status: {answer}");
    Ok(answer["status"].take())
}

/// Sends one request, and returns the answer.
pub fn request(socket: &Path, request: &str) -> Result<Value> {
    let mut stream =
        UnixStream::connect(socket).with_context(|| format!("no agent on {}", socket.display()))?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer).context("the agent does not answer")?;
    serde_json::from_str(&answer).with_context(|| format!("{request} was answered {answer:?}"))
}
