//! Parses `[[notice]]`: the mail addresses and webhooks that receive notifications.

use http::Uri;

use crate::reader::section::Section;
use crate::services::{HookFormat, NotificationSettings, Recipient, distinct};

/// The delivery status of each recipient is sent over the control socket.
const NOTICES_MAX: usize = 8;
const MAIL: &str = "ops@example.org";
const URL: &str = "https://hooks.example.org/xbeat";
/// The maximum length of an address (RFC 5321).
const MAIL_MAX: usize = 254;
const FORMATS: [(&str, HookFormat); 3] =
    [("plain", HookFormat::Plain), ("teams", HookFormat::Teams), ("google-chat", HookFormat::GoogleChat)];
/// Host suffixes of Microsoft Teams webhooks: workflows, and the older connectors.
const TEAMS: [&str; 3] = [".logic.azure.com", ".api.powerplatform.com", ".webhook.office.com"];
const GOOGLE_CHAT: &str = "chat.googleapis.com";

pub(super) fn notices(root: &Section<'_>) -> Vec<NotificationSettings> {
    let sections = root.tables("notice", "[[notice]]", &["mail", "url", "format"], NOTICES_MAX);
    let mut notices: Vec<NotificationSettings> = Vec::new();
    for to in sections.iter().filter_map(receiver) {
        let is_taken = |title: &str| notices.iter().any(|notice| notice.title == title);
        notices.push(NotificationSettings { title: distinct(title(&to), is_taken), to });
    }
    notices
}

fn receiver(section: &Section<'_>) -> Option<Recipient> {
    match (section.has("mail"), section.has("url")) {
        (true, true) => {
            let message = "[[notice]] has both `mail` and `url`";
            section.error(section.key_span("url"), message, "give each a [[notice]] of its own");
            None
        }
        (false, true) => web_hook(section),
        (_, false) => mail(section),
    }
}

fn mail(section: &Section<'_>) -> Option<Recipient> {
    let help = format!("add mail = \"{MAIL}\" or url = \"{URL}\"");
    section.require("mail", "[[notice]] lacks `mail` or `url`", help);
    if section.has("format") {
        let message = "`format` in [[notice]] applies only to a webhook, not to mail";
        section.error(section.key_span("format"), message, "remove `format`");
    }
    let found = section.string("mail", MAIL)?;
    if !is_mail(found.value) {
        let message = format!("`mail` in [[notice]]: {:?} is not a mail address", found.value);
        let help =
            format!("write one address, as in mail = \"{MAIL}\", or a user of this machine, as in \"root\"");
        section.error(found.span, message, help);
    }
    Some(Recipient::Mail(found.value.to_owned()))
}

/// Returns whether the text is one mail address or a local user. It goes into a header, so nothing else is
/// allowed.
fn is_mail(text: &str) -> bool {
    let (user, domain) = text.split_once('@').map_or((text, None), |(user, domain)| (user, Some(domain)));
    text.len() <= MAIL_MAX
        && is_dot_atom(user, "!#$%&'*+-/=?^_`{|}~")
        && domain.is_none_or(|domain| is_dot_atom(domain, "-"))
}

/// Returns whether the text consists of dot-separated labels of letters, digits and the characters in `extra`.
fn is_dot_atom(text: &str, extra: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || extra.contains(c);
    text.split('.').all(|label| !label.is_empty() && label.chars().all(is_allowed))
}

fn web_hook(section: &Section<'_>) -> Option<Recipient> {
    let chosen = section.choice("format", &FORMATS).map(|found| found.value);
    let found = section.string("url", URL)?;
    let uri: Uri = found.value.parse().unwrap_or_default();
    let has_host = uri.host().is_some_and(|host| !host.is_empty());
    if !has_host || !matches!(uri.scheme_str(), Some("http" | "https")) {
        let help = format!("copy the whole address of the webhook, as in url = \"{URL}\"");
        section.error(found.span, "`url` in [[notice]] is not a URL", help);
    }
    let format = chosen.unwrap_or_else(|| default_format(uri.host().unwrap_or_default()));
    Some(Recipient::WebHook { url: found.value.to_owned(), format })
}

/// Returns the payload format that the webhooks of this host expect.
fn default_format(host: &str) -> HookFormat {
    let host = host.to_ascii_lowercase();
    if host == GOOGLE_CHAT {
        HookFormat::GoogleChat
    } else if TEAMS.iter().any(|end| host.ends_with(end)) {
        HookFormat::Teams
    } else {
        HookFormat::Plain
    }
}

/// Returns the display name. A webhook's path is a credential, so only its host is shown.
fn title(to: &Recipient) -> String {
    match to {
        Recipient::Mail(address) => address.clone(),
        Recipient::WebHook { url, .. } => {
            let uri: Uri = url.parse().unwrap_or_default();
            let port = uri.port_u16().map_or_default(|port| format!(":{port}"));
            format!("{}://{}{port}", uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or_default())
        }
    }
}
