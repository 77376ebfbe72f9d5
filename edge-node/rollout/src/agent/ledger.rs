//! The orders that a site has accepted, and what has become of them. Performs no I/O.

use crate::Result;
use crate::layers::Layer;
use crate::order::{Change, Command, Order, Release};
use log::{info, warn};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weir_mirror::fleet::orders::{Attempt, Orders, REASON_BYTES_MAX, Rejected, Stage};
use weir_net::text::first_chars;
use weir_protocol::types::TopicId;
use weir_sql::Declaration;

/// Commands that wait for their turn.
const COMMANDS_MAX: usize = 64;
/// Keeps the ledger within the limit for a record.
const SHELVED_MAX: usize = 3;

const TEXTS: [fn(&mut Change) -> &mut Option<String>; 2] =
    [|it| &mut it.config, |it| &mut it.queries];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderLedger {
    pub position: Position,
    /// The highest serial so far of each kind of order. Kinds are counted apart, because a command
    /// may overtake a change that waits for its wave.
    newest: BTreeMap<String, u64>,
    config: Layer,
    queries: Option<u64>,
    /// The streams and tables that orders have defined.
    names: Vec<String>,
    release: Option<u64>,
    /// The parts that are still to be done, by serial.
    pending: BTreeMap<u64, Change>,
    /// Settings and queries that a pending order has superseded. They return if it fails, so a site
    /// that was offline, or a new card, ends up as it would have by trying each order.
    shelved: BTreeMap<u64, Change>,
    pub query_trial: Option<QueryTrial>,
    failed: Vec<Attempt>,
    rejected: Option<Rejected>,
    /// Oldest first.
    pub commands: Vec<Queued>,
    /// The part of each gateway's downloads that the data budget has counted.
    pub charged: BTreeMap<i32, u64>,
}

/// The next record to read at the centre.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Position {
    pub site: String,
    pub topic: TopicId,
    pub offset: i64,
    /// Nothing starts while this is set, because a later order may supersede it.
    pub is_behind: bool,
}

/// The way back from a change of the queries.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueryTrial {
    pub serial: u64,
    /// The earlier definitions of the names in the order.
    pub before: Vec<Declaration>,
    pub starts: u32,
    /// Set once the site is going back.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Queued {
    pub serial: u64,
    pub command: Command,
    pub expires_ms: i64,
    /// The gateways that are to run it; empty until the centre has the site's note of it.
    pub gateways: Vec<i32>,
}

impl OrderLedger {
    /// Takes a genuine order, unless it is a replay. `refusal` makes a change fail at once.
    pub fn accept(&mut self, order: Order, refusal: Option<String>) -> Result<()> {
        let Order { serial, mut change, command, expires_ms, .. } = order;
        let release = change.release.as_ref().map(|it| it.is_package);
        let kinds = [
            change.config.as_ref().and(Some("config")),
            change.queries.as_ref().and(Some("queries")),
            release.map(|is_package| if is_package { "package" } else { "system" }),
            command.as_ref().and(Some("command")),
        ];
        let kinds = kinds.into_iter().flatten();
        let is_taken = command.is_none() && self.pending.contains_key(&serial);
        if is_taken || kinds.clone().any(|kind| serial <= self.newest(kind)) {
            return Err(format!(
                "order {serial} is a repeat, or older than one that came before it"
            ));
        }
        self.newest.extend(kinds.map(|kind| (kind.into(), serial)));
        info!("orders: received order {serial}");
        if let Some(command) = command {
            refusal.map_or(Ok(()), Err)?;
            if self.commands.len() == COMMANDS_MAX {
                return Err(format!("{COMMANDS_MAX} commands are waiting before order {serial}"));
            }
            self.commands.push(Queued { serial, command, expires_ms, gateways: Vec::new() });
            return Ok(());
        }
        self.failed.clear();
        if let Some(why) = refusal {
            self.fail(serial, &why);
            return Ok(());
        }
        change.config.take_if(|_| serial <= self.config.serial);
        self.supersede(&change);
        self.pending.insert(serial, change);
        self.pending.retain(|_, change| !change.is_empty());
        Ok(())
    }

    pub fn reject(&mut self, offset: i64, why: String) {
        let count = self.rejected.as_ref().map_or(0, |it| it.count) + 1;
        self.rejected = Some(Rejected { count, offset, why });
    }

    /// Whether a gateway's layer is from an order that the ledger has forgotten in a restore.
    pub fn predates(&self, layer: &Layer) -> bool {
        layer.serial > self.newest("config").max(self.config.serial)
    }

    /// Takes a layer that [`OrderLedger::predates`].
    pub fn adopt(&mut self, layer: Layer) {
        self.config = layer;
        self.pending.values_mut().chain(self.shelved.values_mut()).for_each(|it| it.config = None);
    }

    /// The layer that the site has kept.
    pub fn config(&self) -> &Layer {
        &self.config
    }

    pub fn names(&self) -> &[String] {
        &self.names
    }

    pub fn pending(&self) -> &BTreeMap<u64, Change> {
        &self.pending
    }

    pub fn next_release(&self) -> Option<(u64, &Release)> {
        self.pending.iter().find_map(|(serial, it)| Some((*serial, it.release.as_ref()?)))
    }

    /// The settings and queries to work on. They wait for the release of their own order only, so
    /// an order can raise the budget that a download needs. Queries may need the newest settings.
    pub fn next_change(&self) -> Option<(u64, &Change)> {
        let on_trial = self.query_trial.as_ref().map(|trial| trial.serial);
        let ready = self.pending.iter().filter(|(_, it)| it.release.is_none());
        let ready = ready.map(|(serial, change)| (*serial, change));
        ready.min_by_key(|(serial, it)| (Some(*serial) != on_trial, it.config.is_none()))
    }

    /// The layer that every gateway should run, or try.
    pub fn wanted_layer(&self) -> Layer {
        let layer = |(serial, it): (u64, &Change)| Some(Layer { serial, text: it.config.clone()? });
        self.next_change().and_then(layer).unwrap_or_else(|| self.config.clone())
    }

    pub fn keep_release(&mut self, serial: u64) {
        info!("orders: the site has installed the release of order {serial}");
        self.release = Some(serial);
        self.pending.entry(serial).and_modify(|change| change.release = None);
        self.pending.retain(|_, change| !change.is_empty());
    }

    /// `names` are those of the order's queries, if it has that part.
    pub fn keep_change(&mut self, serial: u64, names: Option<Vec<String>>) {
        info!("orders: the site keeps order {serial}");
        if let Some(text) = self.pending.remove(&serial).and_then(|change| change.config) {
            self.config = Layer { serial, text };
        }
        if let Some(names) = names {
            (self.queries, self.names, self.query_trial) = (Some(serial), names, None);
        }
        self.shelved.retain(|serial, change| {
            change.config.take_if(|_| *serial < self.config.serial);
            change.queries.take_if(|_| Some(*serial) < self.queries);
            !change.is_empty()
        });
        self.unshelve();
    }

    pub fn fail(&mut self, serial: u64, why: &str) {
        warn!("orders: order {serial} has failed: {why}");
        self.pending.remove(&serial);
        self.shelved.remove(&serial);
        self.query_trial.take_if(|trial| trial.serial == serial);
        self.failed.push(Attempt::new(serial, Stage::Failed, first_chars(why, REASON_BYTES_MAX)));
        self.unshelve();
    }

    /// The part of a report that does not depend on the gateways' progress.
    pub fn summary(&self) -> Orders {
        Orders {
            config: Some(self.config.serial).filter(|serial| *serial > 0),
            queries: self.queries,
            release: self.release,
            tried: self.failed.clone(),
            rejected: self.rejected.clone(),
            ..Orders::default()
        }
    }

    /// Removes the parts of pending orders that a new one replaces.
    fn supersede(&mut self, new: &Change) {
        let on_trial = self.query_trial.as_ref().map(|trial| trial.serial);
        let is_package = new.release.as_ref().map(|it| it.is_package);
        for (serial, earlier) in self.pending.iter_mut().filter(|(it, _)| Some(**it) != on_trial) {
            for (text, is_new) in TEXTS.iter().zip([new.config.is_some(), new.queries.is_some()]) {
                if let Some(replaced) = text(earlier).take_if(|_| is_new) {
                    *text(self.shelved.entry(*serial).or_default()) = Some(replaced);
                }
            }
            earlier.release.take_if(|it| Some(it.is_package) == is_package);
        }
        self.shelved.retain(|_, change| !change.is_empty());
        while self.shelved.len() > SHELVED_MAX {
            self.shelved.pop_first();
        }
    }

    /// Brings back the newest settings and queries that nothing supersedes any more. Settings wait
    /// while their order's queries are on trial, whose success would keep them untried.
    fn unshelve(&mut self) {
        let on_trial = self.query_trial.as_ref().map(|trial| trial.serial);
        for text in TEXTS {
            let mut shelved = self.shelved.iter_mut().map(|(serial, it)| (*serial, text(it)));
            if self.pending.values_mut().all(|it| text(it).is_none())
                && let Some((serial, newest)) = shelved.rfind(|(_, it)| it.is_some())
                && Some(serial) != on_trial
            {
                *text(self.pending.entry(serial).or_default()) = newest.take();
            }
        }
    }

    fn newest(&self, kind: &str) -> u64 {
        self.newest.get(kind).copied().unwrap_or(0)
    }
}
