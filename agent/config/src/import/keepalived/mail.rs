//! Decides whether `smtp_alert` becomes a `[[notice]]`, and reports how its mail differs.

use std::net::IpAddr;

use super::Conf;
use crate::import::{Diagnostics, Location};

const OCCASIONS: &str = "xbeat mails each incident of the cluster and its end, not each change of state. \
                         The subjects differ, and `sendmail` chooses the sender";

impl Conf {
    /// Drops the recipients unless mail is enabled.
    pub(super) fn resolve_mail(&mut self, diagnostics: &mut Diagnostics) {
        let Some((location, key)) = &self.smtp_alert else {
            if !std::mem::take(&mut self.mails).is_empty() {
                self.unneeded.insert("notification_email".to_owned());
            }
            if self.smtp_server.is_some() {
                self.unneeded.insert("smtp_server".to_owned());
            }
            return;
        };
        if self.mails.is_empty() {
            let text = format!("`{key}` was not imported: no `notification_email` names a recipient");
            diagnostics.error_at(location, text);
        } else if let Some((server_location, server)) = &self.smtp_server {
            diagnostics.note_at(location, OCCASIONS);
            report_server(server, server_location, diagnostics);
        } else {
            diagnostics.note_at(
                location,
                "without `smtp_server`, keepalived sent no mail; xbeat does, with `sendmail`",
            );
        }
    }
}

/// Warns about a remote server, since the nodes then needed no mail software of their own.
fn report_server(server: &str, location: &Location, diagnostics: &mut Diagnostics) {
    let text = format!(
        "xbeat does not connect to {server}: each node needs a `sendmail` that delivers there. Test it with `xbeat notice --test`"
    );
    let is_local = server == "localhost" || server.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    if is_local {
        diagnostics.note_at(location, text);
    } else {
        diagnostics.warning_at(location, text);
    }
}
