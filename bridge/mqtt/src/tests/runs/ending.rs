//! Ends a run: all faults stop, all clients connect, and the guarantees are checked.

use super::checks::{Checker, Violation, require};
use super::client::Session;
use super::history::Message;
use super::run::{Run, TOPICS};
use weir_net::runtime;

/// Time in which the gateways may send packets before the clients answer them.
const ROUND_MS: u64 = 300;

impl Run {
    pub fn finish(&mut self) -> Result<(), Violation> {
        self.calm()?;
        for at in 0..self.clients.len() {
            self.talk(at, &[])?;
            // A client that connects too often is delayed.
            for attempt in 0.. {
                let client = &self.clients[at];
                if client.is_in {
                    break;
                }
                require(Checker::Serves, attempt < 40, || {
                    format!("{} is not let in", client.name)
                })?;
                if client.device.is_none() {
                    self.connect(at, Some(client.session == Session::None))?;
                }
                self.world.passes(1);
                self.talk(at, &[])?;
            }
        }
        self.take_all()?;
        self.world.passes(60);
        self.take_all()?;
        // A session that has lost messages keeps working, so these must always arrive.
        let last_number = self.number;
        for topic in TOPICS {
            let (retain, is_deletion, attempts) = (false, false, Vec::new());
            let message =
                Message { topic, qos: 1, retain, is_deletion, attempts, acknowledged: None };
            let bytes = self.start_publish(0, message);
            self.talk(0, &bytes)?;
            self.take_all()?;
        }
        // A card's flush budget may delay an acknowledgement by up to a second: see KindToFlash.
        self.world.passes_ms(1_000 - 2 * ROUND_MS);
        self.take_all()?;
        self.read_store()?;
        self.store.check_complete(&self.history)?;
        self.wills.check_published(runtime::now())?;
        self.check_complete(last_number)
    }

    /// All clients receive and acknowledge all messages.
    fn take_all(&mut self) -> Result<(), Violation> {
        let mut before = None;
        while before != Some(self.packets_count) {
            before = Some(self.packets_count);
            self.world.passes_ms(ROUND_MS);
            for at in 0..self.clients.len() {
                self.talk(at, &[])?;
                while !self.clients[at].pending.is_empty() {
                    let take_acks = self.clients[at].take_acks(usize::MAX);
                    self.talk(at, &take_acks)?;
                }
            }
        }
        Ok(())
    }

    /// Only messages up to `last_number` may have been lost to queue limits.
    fn check_complete(&mut self, last_number: u32) -> Result<(), Violation> {
        for client in &self.clients {
            let what = || format!("{}: {:?} are not acknowledged", client.name, client.publishes);
            require(Checker::Serves, client.publishes.is_empty(), what)?;
            let missing = client.missing(&self.history);
            let lost = missing.iter().find(|number| !self.may_lose || **number > last_number);
            let what = || {
                let message = lost.map(|number| &self.history.messages[number]);
                format!(
                    "{} lacks {missing:?}: {message:?}, {:?}",
                    client.name, client.subscriptions
                )
            };
            require(Checker::Complete, lost.is_none(), what)?;
            self.tally.lost += missing.len() as u64;
            client.check_finished(&self.history, self.may_lose)?;
        }
        for gateway in self.world.running() {
            let status = self.world.status_at(gateway);
            self.tally.reported += status.overtaken;
            let what = || format!("sessions lag forever: {:?}", status.behind);
            require(Checker::Complete, status.behind.iter().all(|it| it.lag == 0), what)?;
        }
        let (lost, reported) = (self.tally.lost, self.tally.reported);
        let what = || format!("{lost} messages are lost, {reported} reported");
        require(Checker::LossReported, lost <= reported, what)
    }
}
