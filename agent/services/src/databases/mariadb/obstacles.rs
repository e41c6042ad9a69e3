//! What keeps a server from its role, what may do harm later, and what people can do about it.

use agent_api::problem::{Details, Problem};
use agent_config::services::Dialect;
use agent_core::copies::{Role, Seen, Server};
use agent_kernel::clock;

use super::facts::{Feeds, is_same_series};
use super::neighbour::Answer;
use super::pace::Slowness;
use super::wire::WireError;
use super::words;
use super::{Here, Keeper, PAUSE};

/// The error of a server that has no connection left.
const TOO_MANY: u16 = 1040;

impl Keeper {
    /// What prevents the server from taking its role, and what to do. The first question is whose the data are: until that is settled, nothing else counts.
    pub(super) fn obstacle(&self, here: &Here, seen: Seen) -> Option<String> {
        self.of_data(here, seen)
            .or_else(|| self.of_server(here, seen))
            .or_else(|| self.blocked.as_ref().map(|it| it.why.clone()))
            .or_else(|| self.trouble.clone())
            .or_else(|| here.of_neighbour())
    }

    fn of_data(&self, here: &Here, seen: Seen) -> Option<String> {
        let (directory, put_aside) = (here.place.directory.display(), here.place.how_to_put_aside());
        let node = &here.wishes.node;
        if seen.server == Server::Absent {
            let first = "create the first one on the node whose data are to be those of the group";
            return here.holder().is_none().then(|| format!("{node} has no database yet: {first}"));
        }
        if here.wishes.role() != Role::Replica {
            return None;
        }
        if !seen.is_known {
            return Some(format!(
                "{directory} has data that the group never had, and is not touched: if nobody needs them, run {put_aside} on {node}"
            ));
        }
        self.is_newer().then(|| {
            format!(
                "{node} has transactions that the primary no longer knows, as after a restored backup or a reset of its log, and does not follow it. \
                 If the primary's data are the right ones, run {put_aside} on {node}; if not, see docs/mariadb.md"
            )
        })
    }

    fn of_server(&self, here: &Here, seen: Seen) -> Option<String> {
        // A server without data is replaced, so xbeat need not get in.
        if let Some(refusal) = here.refusal.as_ref().filter(|_| seen.server != Server::Absent) {
            return Some(here.explain(refusal));
        }
        let (facts, place) = (here.facts.as_ref()?, &here.place);
        if facts.has_domains {
            let domains = "its transactions are in more than one GTID domain, so that nobody knows which copy is newer: use only domain 0";
            return Some(domains.to_owned());
        }
        let is_applying = facts.unapplied() > 0 && facts.follows.as_ref().is_some_and(|it| it.applies);
        if is_applying && self.promoting.is_some_and(|since| clock::now() >= since.after(PAUSE)) {
            let (node, count) = (&here.wishes.node, facts.unapplied());
            return Some(format!(
                "{node} first applies what it has received ({count} to go): clients can write after that"
            ));
        }
        if self.is_closed_by_others(here) {
            let client = place.dialect.word();
            return Some(format!(
                "clients cannot write, since somebody has set the primary read-only: `{client} -e 'SET GLOBAL read_only = 0'` ends that"
            ));
        }
        (seen.server == Server::Primary && !facts.can_lead).then(|| {
            let (service, node) = (place.service(), &here.wishes.node);
            format!("no other node can follow yet: run `systemctl restart {service}` on {node} once, when its clients can bear it")
        })
    }

    /// What may do harm later.
    pub(super) fn caveats(&self, here: &Here) -> Vec<Problem> {
        let mut found = self.examination.problems();
        let Some(facts) = &here.facts else { return found };
        if facts.gets_data() {
            found.extend(self.pace.slowness().map(slow_apply));
            found.extend(
                here.neighbour.facts().and_then(|primary| check_versions(&facts.version, &primary.version)),
            );
        }
        found.extend(check_feeds(
            &here.feeds,
            facts.max_connections,
            here.wishes.is_synchronous(),
            here.place.dialect,
        ));
        found
    }
}

impl Here {
    /// What is wrong between the two servers.
    fn of_neighbour(&self) -> Option<String> {
        if let Answer::Refusal(why) = &self.neighbour {
            // A server that is still to get its copy knows no user of the group.
            let is_needed = self.wishes.role() == Role::Replica || self.feeds.own.is_some();
            return is_needed
                .then(|| format!("{} cannot ask the other node's server: {why}", self.wishes.node));
        }
        self.holder()?;
        let follows = self.facts.as_ref().filter(|facts| !facts.gets_data())?.follows.as_ref()?;
        let error = follows.apply_error.as_ref().or(follows.receive_error.as_ref())?;
        Some(format!(
            "it does not follow ({error}): `SHOW REPLICA STATUS` on {} has the details",
            self.wishes.node
        ))
    }

    /// Why this node cannot ask its server, and what to do.
    fn explain(&self, error: &WireError) -> String {
        if error.code() == Some(TOO_MANY) {
            return format!(
                "its server runs, and does not let xbeat in ({error}). {}",
                Problem::from(Details::MysqlConnectionsExhausted {}).remedy().trim_end()
            );
        }
        self.place.access_denied(error).to_string()
    }
}

fn slow_apply(slowness: Slowness) -> Problem {
    match slowness {
        Slowness::Behind => Details::MysqlApplySlow {}.into(),
        Slowness::Stalled => Details::MysqlApplyStalled {}.into(),
    }
}

fn check_feeds(feeds: &Feeds, max_connections: u64, is_synchronous: bool, dialect: Dialect) -> Vec<Problem> {
    let mut found = Vec::new();
    if feeds.connections >= max_connections {
        found.push(Details::MysqlConnectionsExhausted {}.into());
    }
    if feeds.others > 0 && is_synchronous {
        let variable = format!("rpl_semi_sync_{}_enabled", words::of(dialect).replica);
        found.push(Details::MysqlForeignSemisync { variable }.into());
    }
    found
}

/// A replica may be newer than its primary for a while, but the old primary could not follow it.
fn check_versions(replica: &str, primary: &str) -> Option<Problem> {
    let details = Details::MysqlVersionsDiffer { replica: replica.to_owned(), primary: primary.to_owned() };
    (!is_same_series(replica, primary)).then(|| details.into())
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::*;

    #[test]
    fn risks_of_a_running_pair_are_reported() {
        let feeds = |others, is_synchronous| {
            let found =
                check_feeds(&Feeds { others, ..Feeds::default() }, 151, is_synchronous, Dialect::Mariadb);
            found.iter().map(Problem::code).collect::<Vec<_>>()
        };
        assert_eq!(feeds(1, true), [Code::MysqlForeignSemisync]);
        assert_eq!([feeds(0, true), feeds(1, false)], [[], []]);
        let versions = |replica| check_versions(replica, "10.11.9-MariaDB").map(|problem| problem.code());
        assert_eq!(
            [versions("11.4.3-MariaDB"), versions("10.11.19-MariaDB")],
            [Some(Code::MysqlVersionsDiffer), None]
        );
        assert_eq!(slow_apply(Slowness::Behind).code(), Code::MysqlApplySlow);
    }
}
