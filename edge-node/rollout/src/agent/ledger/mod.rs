//! The orders that a site has accepted, and what has become of them. Performs no I/O.

mod credentials;
mod queries;
mod questions;

pub use credentials::Renewal;
pub use queries::QueryTrial;
pub use questions::{Asked, CANCELLED, Questions};

use crate::Result;
use crate::layers::Layer;
use crate::order::{Change, Command, Order, Release};
use credentials::Credentials;
use log::{info, warn};
use queries::Deferred;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use weir_mirror::fleet::orders::{Attempt, Orders, REASON_BYTES_MAX, Rejected, Stage};
use weir_net::text::first_chars;
use weir_protocol::types::TopicId;
use weir_sql::Declaration;

/// Commands that wait for their turn.
const COMMANDS_MAX: usize = 64;
/// These keep the ledger within the limit for a record. The bytes are those of three large orders.
const SHELVED_MAX: usize = 100;
const SHELVED_BYTES_MAX: usize = 384 << 10;
/// Their list fits the 4 KiB that Kafka allows for the metadata of an offset.
const FAILURES_MAX: usize = 100;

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
    /// The checksums of their definitions, unless an earlier release has kept the order.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    checksums: BTreeMap<String, u32>,
    /// The site's own definitions of some of those names, which return when an order drops them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    displaced: Vec<Declaration>,
    /// The last standing order, or one that was at the centre before this card first looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    inherited: Option<u64>,
    /// The queries of such orders that read a topic which the card does not have yet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    deferred: BTreeMap<u64, Deferred>,
    /// The open orders that may change what the site does.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    intended: BTreeSet<u64>,
    /// The orders that have failed, on this card or the one before it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    failures: BTreeSet<u64>,
    #[serde(skip_serializing_if = "Credentials::is_empty")]
    credentials: Credentials,
    /// Whether the centre has deleted unread records since the last change arrived.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_missed: bool,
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
    #[serde(skip_serializing_if = "Questions::is_empty")]
    pub questions: Questions,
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
    /// The checksum of the labels with which the site has looked for standing orders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<u32>,
    /// Only standing orders count below this offset, because the records are read again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reread_to: Option<i64>,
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
        let Order { serial, mut change, command, expires_ms, intended, .. } = order;
        change.files.retain(|key, _| serial > self.newest(&kind_of_file(key)));
        let release = change.release.as_ref().map(Release::kind);
        let files: Vec<String> = change.files.keys().map(|key| kind_of_file(key)).collect();
        let kinds = [
            change.config.as_ref().and(Some("config")),
            change.queries.as_ref().and(Some("queries")),
            release.as_deref(),
            command.as_ref().and(Some("command")),
        ];
        let kinds = kinds.into_iter().flatten().chain(files.iter().map(String::as_str));
        let is_taken = command.is_none()
            && (self.pending.contains_key(&serial) || change.is_empty())
            || !files.is_empty() && serial == self.config.serial;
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
        self.failed.retain(|attempt| attempt.serial > serial);
        self.has_missed = false;
        self.deferred.retain(|_, _| change.queries.is_none());
        let has_failed = self.failures.contains(&serial);
        if let Some(why) = refusal
            .or(has_failed.then(|| "it failed on the last card".into()))
            .or(self.check_room(&change).err())
        {
            self.fail(serial, &why);
            return Ok(());
        }
        change.config.take_if(|_| serial <= self.config.text_serial());
        // A site that skips an order makes its differences along with those of the next.
        let is_skipped = |it: &u64| self.pending.get(it).is_some_and(|it| it.config.is_some());
        if intended || change.config.is_some() && self.intended.iter().any(is_skipped) {
            self.intended.insert(serial);
        }
        self.supersede(&mut change);
        self.intended.retain(|it| {
            *it == serial || self.pending.contains_key(it) || self.shelved.contains_key(it)
        });
        self.pending.insert(serial, change);
        self.pending.retain(|_, change| !change.is_empty());
        Ok(())
    }

    /// Removes the parts of a standing order that the site has already been given, or newer ones.
    pub fn remove_known_parts(&self, Order { serial, change, .. }: &mut Order) {
        change.config.take_if(|_| *serial <= self.newest("config"));
        change.queries.take_if(|_| *serial <= self.newest("queries"));
        change.release.take_if(|it| *serial <= self.newest(&it.kind()));
        change.files.retain(|key, _| *serial > self.newest(&kind_of_file(key)));
    }

    /// Whether it has yet to read the orders that were sent before its first look.
    pub fn is_on_new_card(&self) -> bool {
        self.position.site.is_empty() || self.position.is_behind && self.summary().runs().is_none()
    }

    pub fn inherit(&mut self, serial: u64) {
        self.inherited = self.inherited.max(Some(serial));
    }

    pub fn is_inherited(&self, serial: u64) -> bool {
        Some(serial) <= self.inherited
    }

    pub fn is_intended(&self, serial: u64) -> bool {
        self.intended.contains(&serial)
    }

    pub fn failures(&self) -> &BTreeSet<u64> {
        &self.failures
    }

    pub fn add_failure(&mut self, serial: u64) {
        self.failures.insert(serial);
        if self.failures.len() > FAILURES_MAX {
            self.failures.pop_first();
        }
    }

    pub fn miss(&mut self) {
        self.has_missed = true;
    }

    pub fn has_missed(&self) -> bool {
        self.has_missed
    }

    pub fn reject(&mut self, offset: i64, why: String) {
        let count = self.rejected.as_ref().map_or(0, |it| it.count) + 1;
        self.rejected = Some(Rejected { count, offset, why });
    }

    /// Whether a gateway's layer is from an order that the ledger has forgotten in a restore.
    pub fn predates(&self, layer: &Layer) -> bool {
        let files = self.newest.iter().filter(|(kind, _)| kind.starts_with(&kind_of_file("")));
        let newest = files.map(|(_, serial)| *serial).fold(self.newest("config"), u64::max);
        layer.serial > newest.max(self.config.serial)
    }

    /// Takes a layer that [`OrderLedger::predates`].
    pub fn adopt(&mut self, layer: Layer) {
        self.newest.extend(layer.files.keys().map(|key| (kind_of_file(key), layer.serial)));
        self.config = layer;
        for change in self.pending.values_mut().chain(self.shelved.values_mut()) {
            (change.config, change.files) = Default::default();
        }
    }

    /// The layer that the site has kept.
    pub fn config(&self) -> &Layer {
        &self.config
    }

    pub fn pending(&self) -> &BTreeMap<u64, Change> {
        &self.pending
    }

    pub fn next_release(&self) -> Option<(u64, &Release)> {
        self.pending.iter().find_map(|(serial, it)| Some((*serial, it.release.as_ref()?)))
    }

    /// The settings and queries to work on. They wait for the release of their own order only, so
    /// an order can raise the budget that a download needs. Queries may need the newest settings.
    /// The newest files come first, since the others may be waiting for the login that they bring.
    pub fn next_change(&self) -> Option<(u64, &Change)> {
        let on_trial = self.query_trial.as_ref().map(|trial| trial.serial);
        let ready = self.pending.iter().filter(|(_, it)| it.release.is_none());
        let ready = ready.map(|(serial, change)| (*serial, change));
        ready.min_by_key(|(serial, it)| {
            let files = Reverse((!it.files.is_empty()).then_some(*serial));
            (Some(*serial) != on_trial, files, it.config.is_none())
        })
    }

    /// The layer that every gateway should run, or try.
    pub fn wanted_layer(&self) -> Layer {
        self.next_change()
            .map_or_else(|| self.config.clone(), |(serial, it)| self.layer_with(serial, it))
    }

    /// The kept layer after a change.
    pub fn layer_with(&self, serial: u64, change: &Change) -> Layer {
        if !change.has_layer() {
            return self.config.clone();
        }
        let mut files = self.config.files.clone();
        files.extend(change.files.clone());
        files.retain(|_, content| !content.is_empty());
        let text = change.config.as_ref().unwrap_or(&self.config.text).clone();
        let text_serial = change.config.is_none().then(|| self.config.text_serial());
        Layer { serial, text, files, text_serial }
    }

    pub fn keep_release(&mut self, serial: u64) {
        info!("orders: the site has installed the release of order {serial}");
        self.release = Some(serial);
        self.pending.entry(serial).and_modify(|change| change.release = None);
        self.pending.retain(|_, change| !change.is_empty());
    }

    pub fn keep_change(&mut self, serial: u64) {
        info!("orders: the site keeps order {serial}");
        let change = self.pending.remove(&serial).unwrap_or_default();
        self.config = self.layer_with(serial, &change);
        self.credentials.files =
            self.credentials.files.max((!change.files.is_empty()).then_some(serial));
        self.shelved.retain(|serial, change| {
            if change.config.take_if(|_| *serial < self.config.text_serial()).is_some() {
                change.files.clear();
            }
            change.queries.take_if(|_| Some(*serial) < self.queries);
            !change.is_empty()
        });
        self.unshelve();
    }

    /// A new card may be newer than an inherited release, or the centre may have deleted that.
    pub fn fail_release(&mut self, serial: u64, why: &str) {
        if !self.is_inherited(serial) {
            return self.fail(serial, why);
        }
        self.pending.entry(serial).and_modify(|change| change.release = None);
        self.pending.retain(|_, change| !change.is_empty());
        self.report_failure(serial, why);
    }

    /// Reports that a part of an order has failed. The others stay.
    pub fn report_failure(&mut self, serial: u64, why: &str) {
        warn!("orders: order {serial} has failed: {why}");
        self.failed.push(Attempt::new(serial, Stage::Failed, first_chars(why, REASON_BYTES_MAX)));
    }

    pub fn fail(&mut self, serial: u64, why: &str) {
        self.report_failure(serial, why);
        self.add_failure(serial);
        self.pending.remove(&serial);
        self.shelved.remove(&serial);
        self.query_trial.take_if(|trial| trial.serial == serial);
        self.unshelve();
    }

    /// The part of a report that does not depend on the gateways' progress.
    pub fn summary(&self) -> Orders {
        Orders {
            config: Some(self.config.text_serial()).filter(|serial| *serial > 0),
            queries: self.queries,
            release: self.release,
            files: self.credentials.files,
            keys: self.key_list().map(|list| list.serial),
            tried: self.failed.clone(),
            rejected: self.rejected.clone(),
            ..Orders::default()
        }
    }

    /// Removes the parts of pending orders that a new one replaces. Files stay with the newest
    /// settings, which may depend on them.
    fn supersede(&mut self, new: &mut Change) {
        let on_trial = self.query_trial.as_ref().map(|trial| trial.serial);
        let kind = new.release.as_ref().map(Release::kind);
        self.shelved
            .values_mut()
            .for_each(|it| it.files.retain(|key, _| !new.files.contains_key(key)));
        for (serial, earlier) in self.pending.iter_mut().filter(|(it, _)| Some(**it) != on_trial) {
            earlier.files.retain(|key, _| !new.files.contains_key(key));
            if new.config.is_some() && earlier.config.is_some() {
                new.files.extend(earlier.files.clone());
                self.shelved.entry(*serial).or_default().files = std::mem::take(&mut earlier.files);
            }
            for (text, is_new) in TEXTS.iter().zip([new.config.is_some(), new.queries.is_some()]) {
                if let Some(replaced) = text(earlier).take_if(|_| is_new) {
                    *text(self.shelved.entry(*serial).or_default()) = Some(replaced);
                }
            }
            earlier.release.take_if(|it| Some(it.kind()) == kind);
        }
        self.shelved.retain(|_, change| !change.is_empty());
        let bytes = |it: &Change| {
            it.config
                .iter()
                .chain(&it.queries)
                .chain(it.files.values())
                .map(String::len)
                .sum::<usize>()
        };
        while self.shelved.len() > SHELVED_MAX
            || self.shelved.values().map(bytes).sum::<usize>() > SHELVED_BYTES_MAX
        {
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
        for (serial, shelved) in self.shelved.iter_mut().filter(|(_, it)| it.config.is_none()) {
            self.pending.entry(*serial).and_modify(|it| it.files.append(&mut shelved.files));
        }
    }

    fn newest(&self, kind: &str) -> u64 {
        self.newest.get(kind).copied().unwrap_or(0)
    }
}

fn kind_of_file(key: &str) -> String {
    format!("file {key}")
}
