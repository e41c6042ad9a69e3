//! Makes a replica the primary, while clients wait.
//!
//! ```text
//! receive nothing more ──▶ apply all that was received ──▶ a majority has noted that no other node may be promoted ──▶ take writes
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use agent_core::copies::{Seen, Successors};
use agent_kernel::clock;
use tokio::task::spawn_local;
use tracing::{info, warn};

use super::facts::{Facts, Receiving};
use super::neighbour::Neighbour;
use super::replica::Unapplied;
use super::settings::Settings;
use super::{AT_ONCE, Here, Keeper, PAUSE, SOON, orders};
use crate::databases::Promotion;
use crate::databases::kept::Kept;

impl Keeper {
    pub(super) async fn promote(&mut self, here: &Here, seen: Seen) -> Result<Duration, String> {
        let (Some(facts), None) = (&here.facts, &self.job) else { return Ok(SOON) };
        // The option file may have been copied from the primary, so what the server says counts first.
        if here.files.has_led() && facts.receiving() == Receiving::Stopped && !here.has_followed(facts) {
            // The server was primary, and has only been started anew.
            return self.open(here, facts).await;
        }
        self.promoting.get_or_insert_with(clock::now);
        if let Unapplied::Stuck(error) = self.apply_rest(here, facts).await? {
            return Ok(self.give_way(here, seen, &error).await);
        }
        let is_reserved = self.reserve(here, seen).await;
        // A MariaDB that was told so receives nothing more, but says so only once it has looked for its dead primary.
        self.stop_receiving(facts).await?;
        let facts = &mut Facts::ask(self.session()?).await?;
        self.replica.complete(facts, self.process);
        if facts.unapplied() > 0 || self.job.is_some() {
            return self.hurry(facts).await;
        }
        if !is_reserved {
            return Ok(SOON);
        }
        // Nobody else has what this server writes from now on.
        self.note(here, Kept { is_newer: false, ..self.kept.clone().unwrap_or_default() }).await?;
        let must_wait = !here.wishes.surroundings.as_ref().is_some_and(|it| it.can_write_without_predecessor);
        let awaited = here.wishes.others().filter(|_| must_wait && here.wishes.is_synchronous());
        self.awaited = awaited.cloned().collect();
        self.server(here).write(Settings { leads: true, waits: !self.awaited.is_empty() }).await?;
        self.open(here, facts).await
    }

    /// Refuses a promotion that would lose rows. They came from the other node, so first the voters hear that it may have the group again.
    async fn give_way(&mut self, here: &Here, seen: Seen, error: &str) -> Duration {
        let kept = self.kept.get_or_insert_default();
        if std::mem::take(&mut kept.successors).edition != 0 {
            self.promoting = Some(clock::now());
            self.tell(here, Some(seen)).await;
        }
        if self.promoting.is_some_and(|since| clock::now() >= since.after(PAUSE)) {
            let reason = format!(
                "it cannot apply what it has received: start the other node, which has these rows. {error}"
            );
            self.channel.lack_data(&here.wishes, reason);
        }
        SOON
    }

    /// Waits while the server applies what it has received. If that takes long, it may wait for the locks of a report or a backup, so those end.
    async fn hurry(&mut self, facts: &Facts) -> Result<Duration, String> {
        let Some(follows) = facts.follows.as_ref().filter(|it| it.applies) else { return Ok(AT_ONCE) };
        let session = self.session()?;
        if !orders::wait_until_applied(session, &follows.received).await? {
            orders::end_clients(session).await?;
        }
        Ok(Duration::ZERO)
    }

    /// Lets clients write.
    async fn open(&mut self, here: &Here, facts: &Facts) -> Result<Duration, String> {
        let waits = !self.awaited.is_empty();
        let session = self.session()?;
        if waits != facts.waits && facts.can_lead {
            orders::set_waiting(session, waits).await?;
        }
        orders::thaw(session).await?;
        info!("{} is primary", here.place.directory.display());
        (self.primary, self.must_settle) = (None, true);
        Ok(Duration::ZERO)
    }

    /// Does the rest while clients write. Before, it would delay the check that lets them in.
    pub(super) fn settle(&self, here: &Here, facts: &Facts) {
        let neighbour = self.neighbour.as_ref();
        let has_followed = neighbour
            .zip(facts.follows.as_ref())
            .is_some_and(|(it, follows)| it.login().host == follows.host);
        let (place, idle_events) =
            (here.place.clone(), neighbour.map(Neighbour::idle_events).unwrap_or_default());
        spawn_local(async move {
            if let Err(error) = orders::settle(&place, &idle_events, has_followed).await {
                warn!(
                    "{} may not run its events, or look for its old primary: {error}",
                    place.directory.display()
                );
            }
        });
    }

    /// Asks that no other node may be promoted. Returns whether a majority has that on disk.
    async fn reserve(&mut self, here: &Here, seen: Seen) -> bool {
        let (Some(surroundings), Promotion::Wanted(wish)) =
            (&here.wishes.surroundings, here.wishes.promotion)
        else {
            return false;
        };
        let kept = self.kept.get_or_insert_default();
        if self.rising.replace(wish) != Some(wish) {
            kept.successors = Successors::next(BTreeSet::new(), &mut kept.last_number, surroundings.written);
            self.tell(here, Some(seen)).await;
        }
        let edition = self.kept.as_ref().map_or(0, |kept| kept.successors.edition);
        !surroundings.can_write_without_predecessor || surroundings.written == edition
    }
}
