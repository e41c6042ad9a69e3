//! Formats a notification as a mail or a webhook body. The subject states whether clients are served; the
//! text lists the failovers and the current problems with their remedies.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use agent_api::notifications::{Alarm, AlarmKind};
use agent_api::states::Word::Known;
use agent_api::status::Status;
use agent_api::time::span;
use agent_api::transitions::GroupTransition;
use agent_config::encoding::sanitize;
use agent_config::services::{HookFormat, Recipient};
use agent_services::sidecars::delivery::{self, DeliveryError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::incident::{Update, UpdateKind, elapsed};

/// Maximum number of names in a list. The rest are counted.
const MAX_LISTED: usize = 3;
const TIME_FORMAT: &str = "%F %T UTC";
/// Bytes per encoded word. RFC 2047 allows 75 characters: 60 for the Base64 text, and the rest for the
/// delimiters.
const WORD_MAX: usize = 45;
/// RFC 5322 allows 998 bytes for a line.
const LINE_MAX: usize = 900;
/// Mentions that notify a whole channel. Some chat services honour them even in the middle of a word.
const BROADCAST_MENTIONS: [&str; 4] = ["all", "channel", "everyone", "here"];
/// Breaks a mention without being visible.
const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// A notification. Webhooks receive it as JSON, so fields may only be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notification {
    pub(super) text: String,
    pub(super) subject: String,
    pub(super) state: NotificationState,
    /// Identical if two nodes send the same notification.
    pub(super) id: String,
    /// Identical in all notifications of an incident.
    pub(super) incident: String,
    pub(super) time: Timestamp,
    pub(super) cluster: String,
    /// The sender.
    pub(super) node: String,
    pub(super) moves: Vec<GroupTransition>,
    pub(super) problems: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NotificationState {
    /// A problem persists.
    #[default]
    Wrong,
    /// All problems are resolved.
    Well,
    Test,
}

impl Notification {
    pub(super) fn new(update: &Update, status: &Status, time: Timestamp) -> Self {
        let is_resolved = update.kind == UpdateKind::Resolved || status.alarms.is_empty();
        Self {
            text: render_text(update, status, time),
            subject: format!("[xbeat {}] {}", status.cluster, subject(update, status)),
            state: if is_resolved { NotificationState::Well } else { NotificationState::Wrong },
            id: format!("{}-{}", update.incident, update.number),
            incident: update.incident.clone(),
            time,
            cluster: status.cluster.clone(),
            node: status.node.clone(),
            moves: update.failovers.clone(),
            problems: status.problems.clone(),
        }
    }

    /// Creates the notification of `xbeat notice --test`.
    pub(super) fn test(cluster: &str, node: &str, time: Timestamp) -> Self {
        let id = format!("test-{}", time.as_millisecond());
        Self {
            text: format!(
                "Notifications from {node} arrive here. This one was sent with `xbeat notice --test`.\n"
            ),
            subject: format!("[xbeat {cluster}] a test, nothing has happened"),
            state: NotificationState::Test,
            id: id.clone(),
            incident: id,
            time,
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            ..Self::default()
        }
    }

    /// Sends the notification, within the timeout of [`delivery`].
    pub(super) fn send(&self, to: &Recipient) -> Result<(), DeliveryError> {
        match to {
            Recipient::Mail(address) => delivery::mail(&self.mail(address)),
            Recipient::WebHook { url, format } => delivery::post(url, self.body(*format).to_string()),
        }
    }

    /// Returns the body for a webhook.
    fn body(&self, format: HookFormat) -> Value {
        let text = escape_mentions(&format!("{}\n{}", self.subject, self.text));
        match format {
            HookFormat::GoogleChat => json!({ "text": text }),
            HookFormat::Plain => self.with_text(text),
            HookFormat::Teams => {
                let card = self.card();
                let mut body = self.with_text(text);
                if let Some(fields) = body.as_object_mut() {
                    // Keep the plain fields, so that existing workflows still find them.
                    fields.extend([("type".to_owned(), json!("message")), ("attachments".to_owned(), card)]);
                }
                body
            }
        }
    }

    fn with_text(&self, text: String) -> Value {
        serde_json::to_value(Self { text, ..self.clone() }).unwrap_or_default()
    }

    /// Returns an Adaptive Card with one block per line. It uses `RichTextBlock`, since Teams would interpret
    /// Markdown in a `TextBlock`.
    fn card(&self) -> Value {
        let lines = self.text.lines().filter(|line| !line.is_empty());
        let mut blocks = vec![text_block(&self.subject, json!({ "weight": "Bolder", "size": "Medium" }))];
        blocks.extend(lines.map(|line| text_block(line, json!({}))));
        json!([{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "msteams": { "width": "Full" },
                "body": blocks,
            },
        }])
    }

    /// Returns the message for sendmail, which adds the `From` header: only the mail server knows a valid
    /// sender address.
    fn mail(&self, to: &str) -> String {
        let mut mail = format!("To: {to}\nSubject: {}\n", encode_header(&sanitize(&self.subject)));
        let _ = writeln!(mail, "Date: {}", self.time.strftime("%a, %d %b %Y %T +0000"));
        let _ = writeln!(mail, "Message-ID: <{}@xbeat>", self.id);
        let first = format!("{}-1", self.incident);
        if self.id != first && self.state != NotificationState::Test {
            // Lets mail clients thread the notifications of an incident.
            let _ = writeln!(mail, "In-Reply-To: <{first}@xbeat>\nReferences: <{first}@xbeat>");
        }
        mail += "Auto-Submitted: auto-generated\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\n\
                 Content-Transfer-Encoding: 8bit\n\n";
        for line in self.text.lines() {
            for chunk in chunks(line, LINE_MAX) {
                mail.push_str(chunk);
                mail.push('\n');
            }
        }
        mail
    }
}

fn text_block(text: &str, style: Value) -> Value {
    let mut run = json!({ "type": "TextRun", "text": text });
    if let (Some(run), Value::Object(style)) = (run.as_object_mut(), style) {
        run.extend(style);
    }
    json!({ "type": "RichTextBlock", "inlines": [run] })
}

fn subject(update: &Update, status: &Status) -> String {
    match update.kind {
        UpdateKind::Resolved if status.problems.is_empty() => "all is well again".to_owned(),
        UpdateKind::Resolved => format!("resolved; {}", status.verdict()),
        UpdateKind::Firing => format!("{}; {}", headline(update, status), status.verdict()),
    }
}

/// Escapes chat mentions. `<!channel>` or `@channel` in a program's output would notify the whole channel.
fn escape_mentions(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('@') {
        escaped.push_str(before);
        escaped.push('@');
        let is_inside = before.ends_with(char::is_alphanumeric);
        let is_broadcast = BROADCAST_MENTIONS.iter().any(|name| after.to_lowercase().starts_with(name));
        // Commands such as `systemctl restart postgresql@15-main` must stay intact.
        if !is_inside || is_broadcast {
            escaped.push(ZERO_WIDTH_SPACE);
        }
        rest = after;
    }
    escaped.push_str(rest);
    escaped.replace('<', "\u{2039}").replace('>', "\u{203a}")
}

fn headline(update: &Update, status: &Status) -> String {
    let mut by_nodes: BTreeMap<(&str, Option<&str>), Vec<&str>> = BTreeMap::new();
    for failover in &update.failovers {
        let groups = by_nodes.entry((&failover.from, failover.to.as_deref())).or_default();
        if !groups.contains(&failover.group.as_str()) {
            groups.push(&failover.group);
        }
    }
    if by_nodes.is_empty() {
        let mut names: Vec<String> = update.alarms.iter().map(|alarm| alarm_name(alarm, status)).collect();
        names.dedup();
        return format!("problems with {}", join_names(&names));
    }
    let parts = by_nodes.into_iter().map(|((from, to), groups)| describe_failover(&groups, from, to));
    parts.collect::<Vec<_>>().join(", ")
}

fn describe_failover(groups: &[&str], from: &str, to: Option<&str>) -> String {
    match to {
        None => format!("{} left {from}", join_names(groups)),
        Some(to) if to == from => {
            format!("{} {} interrupted", join_names(groups), if groups.len() == 1 { "was" } else { "were" })
        }
        Some(to) => format!("{} moved from {from} to {to}", join_names(groups)),
    }
}

fn alarm_name(alarm: &Alarm, status: &Status) -> String {
    if alarm.kind == Known(AlarmKind::Here) {
        format!("{} on {}", alarm.name, status.node)
    } else {
        alarm.name.clone()
    }
}

fn join_names(names: &[impl AsRef<str>]) -> String {
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    match names.as_slice() {
        names if names.len() > MAX_LISTED => {
            format!("{} and {} more", names[..MAX_LISTED].join(", "), names.len() - MAX_LISTED)
        }
        [names @ .., last] if !names.is_empty() => format!("{} and {last}", names.join(", ")),
        names => names.join(", "),
    }
}

/// Renders the body. Writing to a `String` cannot fail.
fn render_text(update: &Update, status: &Status, time: Timestamp) -> String {
    let mut text = String::new();
    if update.kind == UpdateKind::Resolved {
        let lasted = span(elapsed(update.started_at, time));
        let _ = writeln!(
            text,
            "The incident began at {}, and was resolved after {lasted}.",
            update.started_at.strftime(TIME_FORMAT)
        );
    }
    for failover in &update.failovers {
        let lasted =
            failover.outage_text().map_or_default(|time| format!(". Clients were without it for {time}"));
        let _ = writeln!(text, "{}: {}{lasted}.", failover.at.strftime(TIME_FORMAT), failover.to_text());
    }
    if status.problems.is_empty() {
        text += "Nothing is wrong now.\n";
    } else {
        text += if text.is_empty() { "What is wrong:\n" } else { "\nWhat is wrong now:\n" };
        for problem in &status.problems {
            let _ = writeln!(text, "- {}", sanitize(problem));
        }
    }
    for client in &status.named_clients {
        let _ = writeln!(text, "  {client}");
    }
    let node = &status.node;
    let _ = writeln!(
        text,
        "\n{node} sent this at {}. `xbeat status` there shows more.",
        time.strftime(TIME_FORMAT)
    );
    text
}

/// Encodes a mail header value as in RFC 2047, if necessary.
fn encode_header(text: &str) -> String {
    if text.is_ascii() && !text.contains("=?") && text.len() < LINE_MAX {
        return text.to_owned();
    }
    let word = |chunk: &str| format!("=?UTF-8?B?{}?=", STANDARD.encode(chunk));
    chunks(text, WORD_MAX).map(word).collect::<Vec<_>>().join("\n ")
}

/// Splits `text` into chunks of at most `max_len` bytes, at character boundaries. An empty text yields one
/// chunk.
fn chunks(text: &str, max_len: usize) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?;
        let (chunk, more) = text.split_at(text.floor_char_boundary(max_len));
        rest = Some(more).filter(|more| !more.is_empty());
        Some(chunk)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpListener;
    use std::thread;
    use std::time::Duration;

    use agent_common::Cause;
    use agent_core::reports::{CauseDetails, Why};

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + seconds).unwrap()
    }

    fn failover(group: &str, cause: Cause) -> GroupTransition {
        let mut failover = GroupTransition {
            group: group.to_owned(),
            from: "alpha".to_owned(),
            to: Some("beta".to_owned()),
            at: at(0),
            outage: Some(Duration::from_millis(860)),
            ..GroupTransition::default()
        };
        failover.explain(&Why::Details(CauseDetails { number: 840, ..CauseDetails::new(cause) }), false);
        failover
    }

    fn update(kind: UpdateKind, failovers: Vec<GroupTransition>, alarms: Vec<Alarm>) -> Update {
        Update { kind, incident: "5f3a09bc".to_owned(), number: 1, started_at: at(0), failovers, alarms }
    }

    fn status(problems: &[&str]) -> Status {
        Status {
            cluster: "shop".to_owned(),
            node: "beta".to_owned(),
            quorum: true,
            problems: problems.iter().map(|&problem| problem.to_owned()).collect(),
            alarms: vec![Alarm::default(); problems.len()],
            ..Status::default()
        }
    }

    #[test]
    fn the_subject_has_the_event_and_the_current_state() {
        let alarm = |kind, name: &str| Alarm { kind: Known(kind), name: name.to_owned() };
        let group = |name| failover(name, Cause::Stalled);
        for (update, problems, subject) in [
            (
                update(UpdateKind::Firing, vec![group("web")], vec![]),
                vec![],
                "[xbeat shop] web moved from alpha to beta; all is well",
            ),
            (
                update(UpdateKind::Firing, vec![group("web"), group("db"), group("web")], vec![]),
                vec!["x"],
                "[xbeat shop] web and db moved from alpha to beta; 1 problem",
            ),
            (
                update(
                    UpdateKind::Firing,
                    vec![],
                    vec![
                        alarm(AlarmKind::Unserved, "web"),
                        alarm(AlarmKind::Group, "web"),
                        alarm(AlarmKind::Here, "disks"),
                    ],
                ),
                vec!["x", "y"],
                "[xbeat shop] problems with web and disks on beta; 2 problems",
            ),
            (update(UpdateKind::Resolved, vec![], vec![]), vec![], "[xbeat shop] all is well again"),
            (update(UpdateKind::Resolved, vec![], vec![]), vec!["x"], "[xbeat shop] resolved; 1 problem"),
        ] {
            assert_eq!(Notification::new(&update, &status(&problems), at(10)).subject, subject);
        }
    }

    #[test]
    fn the_text_has_the_cause_and_the_remedy() {
        let update = update(UpdateKind::Firing, vec![failover("web", Cause::Stalled)], Vec::new());
        let notification = Notification::new(&update, &status(&["alpha is off: switch it on"]), at(10));
        let expected = "2027-01-15 08:00:00 UTC: group web moved from alpha to beta: alpha's agent was not scheduled for 840 ms. \
                        Clients were without it for 860 ms.\n\n\
                        What is wrong now:\n- alpha is off: switch it on\n\n\
                        beta sent this at 2027-01-15 08:00:10 UTC. `xbeat status` there shows more.\n";
        assert_eq!(notification.text, expected);
    }

    #[test]
    fn mail_headers_cannot_be_injected() {
        let notification = Notification {
            subject: "Käse\nBcc: everybody@example.org".to_owned(),
            text: format!("{}\n\n.\nend", "ü".repeat(1000)),
            id: "5f3a09bc-2".to_owned(),
            incident: "5f3a09bc".to_owned(),
            time: at(0),
            ..Notification::default()
        };
        let mail = notification.mail("ops@example.org");
        let (header, body) = mail.split_once("\n\n").unwrap();
        let words = header.lines().filter(|line| line.contains("=?")).collect::<Vec<_>>();
        assert!(words.len() == 1 && words[0].len() <= 75 + "Subject: ".len(), "{header}");
        let word = words[0].strip_prefix("Subject: =?UTF-8?B?").unwrap().strip_suffix("?=").unwrap();
        assert_eq!(STANDARD.decode(word).unwrap(), "Käse Bcc: everybody@example.org".as_bytes());
        assert!(header.starts_with("To: ops@example.org\nSubject: "), "{header}");
        for line in [
            "Date: Fri, 15 Jan 2027 08:00:00 +0000",
            "Message-ID: <5f3a09bc-2@xbeat>",
            "In-Reply-To: <5f3a09bc-1@xbeat>",
        ] {
            assert!(header.lines().any(|actual| actual == line), "{header}");
        }
        assert!(body.lines().all(|line| line.len() <= LINE_MAX));
        assert_eq!(body.replacen("\n", "", 2), notification.text + "\n");
    }

    #[test]
    fn chat_mentions_are_escaped() {
        for (input, shown) in [
            ("<!channel>", "\u{2039}!channel\u{203a}"),
            ("@channel", "@\u{200b}channel"),
            ("(@Here) x@everyone", "(@\u{200b}Here) x@\u{200b}everyone"),
            ("@alice@example.org", "@\u{200b}alice@example.org"),
            ("`systemctl restart postgresql@15-main`", "`systemctl restart postgresql@15-main`"),
        ] {
            let notification = Notification {
                text: format!("nginx: {input}"),
                subject: "shop: x".to_owned(),
                ..Notification::default()
            };
            let text = json!(format!("shop: x\nnginx: {shown}"));
            let plain = notification.body(HookFormat::Plain);
            assert_eq!((&plain["text"], &plain["state"]), (&text, &json!("wrong")));
            assert_eq!(
                notification.body(HookFormat::GoogleChat),
                json!({ "text": text }),
                "it refuses any other field"
            );
        }
    }

    /// The mock webhook rejects unknown fields, as Google Chat does.
    #[test]
    fn each_chat_gets_its_own_format() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let served = thread::spawn(move || {
            let mut bodies = Vec::new();
            for stream in listener.incoming().take(2) {
                let mut reader = BufReader::new(stream.unwrap());
                let (mut line, mut length) = (String::new(), 0);
                while reader.read_line(&mut line).unwrap() > 2 {
                    if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                        length = value.trim().parse().unwrap();
                    }
                    line.clear();
                }
                let mut body = vec![0; length];
                reader.read_exact(&mut body).unwrap();
                let body: Value = serde_json::from_slice(&body).unwrap();
                let is_known = body.as_object().unwrap().keys().all(|key| key == "text");
                let answer = if is_known { "200 OK" } else { "400 Bad Request" };
                write!(reader.get_mut(), "HTTP/1.1 {answer}\r\nContent-Length: 0\r\n\r\n").unwrap();
                bodies.push(body);
            }
            bodies
        });
        let notification = Notification { text: "x".to_owned(), ..Notification::default() };
        let send = |format| notification.send(&Recipient::WebHook { url: url.clone(), format });
        send(HookFormat::GoogleChat).unwrap();
        assert_eq!(send(HookFormat::Plain).unwrap_err().to_string(), "it answers 400 Bad Request");
        assert_eq!(served.join().unwrap()[0], json!({ "text": "\nx" }));
    }

    #[test]
    fn teams_gets_a_card_with_the_text_as_it_is() {
        let text = "*nginx*: [x](http://x)\n\nbeta sent this\n".to_owned();
        let body = Notification { text, subject: "web moved".to_owned(), ..Notification::default() }
            .body(HookFormat::Teams);
        assert_eq!((&body["type"], &body["state"]), (&json!("message"), &json!("wrong")));
        let card = &body["attachments"][0];
        assert_eq!(card["contentType"], "application/vnd.microsoft.card.adaptive");
        let blocks = card["content"]["body"].as_array().unwrap();
        let shown: Vec<_> = blocks.iter().map(|block| &block["inlines"][0]["text"]).collect();
        assert_eq!(shown, ["web moved", "*nginx*: [x](http://x)", "beta sent this"]);
    }
}
