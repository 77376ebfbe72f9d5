//! The steps of a session that read and write ledgers, notes and receipts.

use std::collections::HashMap;
use std::time::Duration;

use weir_client::commands::{Event, JOURNAL};
use weir_client::{Client, Error, FetchFrom, FetchLimits, Partition, Topic, murmur2};
use weir_net::runtime::{self, LocalBoxed};

use super::note::{Note, fallback_group};
use super::{OpenCommands, Receipt};
use crate::inbound::positions::{InboundPositions, TopicOffsets};
use crate::inbound::session::InboundSession;
use crate::inbound::state::InboundEnd;
use crate::session_end::{concerns_topic, is_refusal};
use crate::store::notes_group;

/// Kafka expires offsets after seven days without a commit.
const RENEW_EVERY: Duration = Duration::from_secs(12 * 3_600);

/// The delay after the centre has refused receipts.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The longest time that a local fetch waits for the journal.
const JOURNAL_WAIT: Duration = Duration::from_secs(60);

/// Sessions that may fail for a coordinator before a route that has no notes yet goes on without.
const COORDINATOR_ATTEMPTS: u32 = 3;

impl InboundSession<'_> {
    /// Gives each topic with a downlink a ledger that agrees with the centre's notes.
    pub async fn resume_commands(&mut self) -> Result<(), InboundEnd> {
        let (route, resumed) = (self.route, &self.inbound.commands.resumed);
        let is_new = |topic: &&Topic| {
            route.command_qos(&topic.name).is_some()
                && !resumed.iter().any(|it| it.name == topic.name && it.id == topic.id)
        };
        let topics: Vec<Topic> = self.topics.values().filter(is_new).cloned().collect();
        if topics.is_empty() {
            return Ok(());
        }
        self.read_notes().await?;
        let restore = route.local().last_restore().await.map_err(InboundEnd::Local)?;
        let journal = route.local().open_journal().await.map_err(InboundEnd::Local)?;
        for topic in topics {
            self.resume_ledger(&topic, restore, journal).await.map_err(InboundEnd::Local)?;
            self.inbound.commands.resumed.push(topic);
        }
        self.writer.commit(InboundPositions::default()).await.map_err(InboundEnd::Local)?;
        if let Some(receipts) = &mut self.inbound.commands.receipts {
            let prepared = receipts.prepare(route.remote()).await;
            self.note_receipts(prepared.map(drop))?;
        }
        self.find_time_for_waiting().await
    }

    /// Finds the group that this site may use, and reads its notes.
    async fn read_notes(&mut self) -> Result<(), InboundEnd> {
        let site = self.route.settings().site.as_deref();
        let (commands, mut refusal) = (&mut self.inbound.commands, None);
        (commands.group, commands.notes) = (None, HashMap::new());
        for group in [notes_group(site)].into_iter().chain(site.map(fallback_group)) {
            match self.route.remote().committed(&group, None, false).await {
                Ok(all) if commands.notes.is_empty() => {
                    let notes = all
                        .iter()
                        .map(|it| Some(((it.topic.clone(), it.partition), Note::decode(it)?)));
                    commands.notes = notes.flatten().collect();
                    commands.group.take_if(|_| !commands.notes.is_empty());
                    commands.group.get_or_insert(group);
                }
                Ok(_) => {}
                Err(error) if is_refusal(&error) => {
                    refusal.get_or_insert(error);
                }
                Err(error) => return self.go_without_notes(error),
            }
            if !commands.notes.is_empty() {
                break;
            }
        }
        match refusal.filter(|_| commands.group.is_none()) {
            Some(error) => self.go_without_notes(error),
            None => Ok(()),
        }
    }

    /// Fails unless the site has never had notes. Its ACLs may be those of an earlier release.
    fn go_without_notes(&mut self, error: Error) -> Result<(), InboundEnd> {
        let mut ledgers = self.writer.committed().topics.values().flat_map(|it| &it.ledger);
        let is_expected = ledgers.any(|ledger| ledger.serial > 0)
            || self.writer.was_empty() && self.inbound.upward().shares_login(self.route.settings());
        let commands = &mut self.inbound.commands;
        commands.coordinator_failures += u32::from(error.code().is_some());
        let may_pass =
            error.is_retriable() && commands.coordinator_failures <= COORDINATOR_ATTEMPTS;
        if is_expected || may_pass || !concerns_topic(&error) {
            return Err(InboundEnd::Centre(error));
        }
        commands.group = None;
        self.route.set_risk(
            "notes",
            Some(format!(
                "a new or restored card would repeat commands, because the centre does not store \
                 which ones were taken ({error}). Grant the ACLs that weir mirror acls lists"
            )),
        );
        Ok(())
    }

    async fn resume_ledger(
        &mut self,
        topic: &Topic,
        restore: i32,
        journal: i64,
    ) -> Result<(), Error> {
        let (route, writer) = (self.route, self.note_writer(restore));
        let mut progress = self.progress_in(topic);
        let is_new = progress.ledger.is_none();
        let mut ledger = progress.ledger.take().unwrap_or_default();
        let note = |partition| {
            let note = self.inbound.commands.notes.get(&(topic.name.clone(), partition));
            note.filter(|note| note.topic_id == topic.id)
        };
        let notes = topic.partitions.iter().filter_map(|it| note(it.index));
        let own = notes.filter(|it| it.writer == writer);
        // The note is one step ahead after a crash.
        let is_behind = own.clone().any(|note| note.serial > ledger.serial + 1);
        let is_restored = restore > ledger.restore;
        if !is_new && !is_restored && !is_behind {
            return Ok(());
        }
        // A client with QoS 1 expects a repeat if its acknowledgement is lost, here with the card.
        let resends = is_restored && own.count() == 0 && route.command_qos(&topic.name) < Some(2);
        let mut due = Vec::new();
        for partition in topic.partitions.iter().map(|it| it.index) {
            let (position, note) = (progress.offset(partition), note(partition));
            let kept = ledger.resume((partition, position), note, resends);
            due.extend(kept.into_iter().map(|offsets| (partition, offsets)));
            if let Some(Note { taken, .. }) = note.filter(|note| note.taken > position) {
                log::warn!(
                    "mirror {}: an earlier card has taken the commands of {}-{partition} before \
                     offset {taken}, so devices do not get them again",
                    route.name(),
                    topic.name
                );
            }
            ledger.serial = ledger.serial.max(note.map_or(0, |note| note.serial));
        }
        if is_restored {
            let resumed = Event::Resumed { topic: progress.local.clone(), restore, due };
            route.local().write_journal(&[resumed]).await?;
        }
        ledger.restore = ledger.restore.max(restore);
        ledger.journal = if is_new { journal } else { ledger.journal.min(journal) };
        self.writer.defer(&topic.name, TopicOffsets { ledger: Some(ledger), ..progress });
        Ok(())
    }

    fn note_writer(&self, restore: i32) -> (u32, i32) {
        (murmur2(self.inbound.site().as_bytes()), restore)
    }

    /// Commits the notes of a topic that have changed, or `all` of them.
    pub async fn write_notes(
        &mut self,
        name: &str,
        progress: &mut TopicOffsets,
        all: bool,
    ) -> Result<(), InboundEnd> {
        let (Some(group), Some(topic), Some(ledger)) =
            (self.inbound.commands.group.clone(), self.topics.get(name), &progress.ledger)
        else {
            return Ok(());
        };
        let (writer, serial) = (self.note_writer(ledger.restore), ledger.serial + 1);
        let (mut notes, mut is_news) = (Vec::new(), false);
        for partition in topic.partitions.iter().map(|it| it.index) {
            let (taken, open) = ledger.taken(partition, progress.offset(partition));
            let key = (name.into(), partition);
            let note = Note { writer, topic_id: topic.id, serial, open, taken };
            let known = self.inbound.commands.notes.get(&key);
            let has_changed = known.is_none_or(|known| Note { serial, ..known.clone() } != note);
            is_news |= has_changed;
            notes.extend((all || has_changed).then_some((key, note)));
        }
        let offsets: Vec<_> = notes.iter().map(|(key, note)| note.encode(name, key.1)).collect();
        if offsets.is_empty() {
            return Ok(());
        }
        if let Err(error) = self.centre_client().commit(&group, &offsets).await {
            return self.go_without_notes(error);
        }
        self.route.set_risk("notes", None);
        self.inbound.commands.notes.extend(notes);
        progress.ledger.iter_mut().filter(|_| is_news).for_each(|ledger| ledger.serial = serial);
        Ok(())
    }

    /// Writes the notes that the centre lacks, and all of them now and then.
    pub async fn renew_notes(&mut self) -> Result<(), InboundEnd> {
        let all = runtime::now() >= self.inbound.commands.renew_at;
        let mut changes = InboundPositions::default();
        let ledgers = self.ledgers().map(|(name, it)| (name.clone(), it.clone()));
        for (name, before) in ledgers.collect::<Vec<_>>() {
            let mut progress = before.clone();
            let writer = before.ledger.as_ref().map(|it| self.note_writer(it.restore));
            let note = |index| self.inbound.commands.notes.get(&(name.clone(), index));
            let is_own = |it: &Partition| note(it.index).map(|note| note.writer) == writer;
            if all || !self.topics.get(&name).is_some_and(|it| it.partitions.iter().all(is_own)) {
                self.write_notes(&name, &mut progress, all).await?;
            }
            changes.topics.extend((progress != before).then_some((name, progress)));
        }
        if all {
            self.inbound.commands.renew_at = runtime::now() + RENEW_EVERY;
        }
        self.commit_locally(changes).await
    }

    /// The topics whose commands are followed.
    fn ledgers(&self) -> impl Iterator<Item = (&String, &TopicOffsets)> {
        let resumed = self.inbound.commands.resumed.iter();
        let current = resumed.filter_map(|it| Some((&it.name, self.writer.committed().of(it)?)));
        current.filter(|(_, progress)| progress.ledger.is_some())
    }

    fn journal_position(&self) -> Option<i64> {
        self.ledgers().flat_map(|(_, it)| &it.ledger).map(|ledger| ledger.journal).min()
    }

    pub fn has_open_commands(&self) -> bool {
        self.ledgers().flat_map(|(_, it)| &it.ledger).any(OpenCommands::has_open)
    }

    /// Resolves when the journal may have new events, and they can be reported.
    pub fn watch_journal(&self) -> LocalBoxed<'static, ()> {
        // The fetch blocks its connection, which is closed with the client.
        let client = Client::new(self.route.local().settings().clone());
        let (report_from, position) = (self.inbound.commands.report_from, self.journal_position());
        Box::pin(async move {
            let Some(position) = position else { return std::future::pending().await };
            runtime::sleep_until(report_from).await;
            let limits =
                FetchLimits { max_wait: JOURNAL_WAIT, min_bytes: 1, ..FetchLimits::immediate(1) };
            let fetched = client.fetch(&[FetchFrom::new(JOURNAL, 0, position)], limits).await;
            if !fetched.is_ok_and(|all| all.iter().any(|it| !it.records.is_empty())) {
                runtime::sleep(Duration::from_secs(1)).await;
            }
        })
    }

    /// Reads the journal, and reports the outcomes to the centre.
    pub async fn report_outcomes(&mut self) -> Result<(), InboundEnd> {
        let is_due = runtime::now() >= self.inbound.commands.report_from;
        let Some(from) = self.journal_position().filter(|_| is_due) else { return Ok(()) };
        let (local, true_ms) = (self.route.local(), self.inbound.time.clocks().true_ms);
        let (mut events, mut first) = (Vec::new(), None);
        let each = |record: weir_client::OwnedRecord| {
            first.get_or_insert(record.offset);
            if let Some(Event::Delivery(event)) = Event::decode(&record) {
                events.extend(event.command.is_some().then_some((record.offset, event)));
            }
        };
        let next =
            local.read_to_end(JOURNAL, 0, Some(from), each).await.map_err(InboundEnd::Local)?;
        let names: Vec<String> = self.ledgers().map(|(name, _)| name.clone()).collect();
        for name in names {
            let progress = &self.writer.committed().topics[&name];
            let is_idle =
                |it: &OpenCommands| it.journal == next && it.is_waiting(runtime::now(), true_ms);
            if progress.ledger.as_ref().is_some_and(is_idle) {
                continue;
            }
            // Change a copy, which is dropped if the centre refuses the receipts.
            let mut progress = progress.clone();
            let Some(ledger) = &mut progress.ledger else { continue };
            if first.unwrap_or(next) > ledger.journal {
                ledger.doubt_all();
            }
            let own = events.iter().filter(|(offset, event)| {
                *offset >= ledger.journal
                    && event.command.as_ref().is_some_and(|id| id.topic == progress.local)
            });
            let own: Vec<_> = own.collect();
            let mut receipts: Vec<_> =
                own.iter().filter_map(|(_, event)| ledger.apply(event)).collect();
            receipts.extend(ledger.close(runtime::now(), true_ms));
            ledger.journal = next;
            if receipts.is_empty() {
                // A restart reads the same events again.
                self.writer.remember(&name, progress);
            } else if self.write_receipts(&name, &receipts).await? {
                self.write_notes(&name, &mut progress, false).await?;
                self.writer.defer(&name, progress);
                self.commit_locally(InboundPositions::default()).await?;
            }
        }
        Ok(())
    }

    /// Returns false if the centre has refused them.
    pub async fn write_receipts(
        &mut self,
        topic: &str,
        receipts: &[Receipt],
    ) -> Result<bool, InboundEnd> {
        let centre = self.centre_client();
        let Some(writer) = &mut self.inbound.commands.receipts else { return Ok(true) };
        let result = writer.write(&centre, topic, receipts).await;
        self.note_receipts(result)
    }

    /// Commands go on while the centre refuses their receipts.
    fn note_receipts(&mut self, result: Result<(), Error>) -> Result<bool, InboundEnd> {
        let error = match result {
            Err(error) if !concerns_topic(&error) => return Err(InboundEnd::Centre(error)),
            result => result.err(),
        };
        if error.is_some() {
            self.inbound.commands.report_from = runtime::now() + RETRY_AFTER;
        }
        let risk = error.as_ref().map(|error| format!("its receipts cannot be written ({error})"));
        self.route.set_risk("receipts", risk);
        Ok(error.is_none())
    }

    /// Finds the true time for the commands that were already waiting when the gateway started.
    async fn find_time_for_waiting(&mut self) -> Result<(), InboundEnd> {
        let has_deadlines =
            self.ledgers().flat_map(|(_, it)| &it.ledger).any(|it| it.has_deadlines);
        if !has_deadlines || self.inbound.time.time().now_ms().is_some() {
            return Ok(());
        }
        self.inbound.time.ask(self.route.remote()).await.map_err(InboundEnd::Centre)?;
        let held =
            self.ledgers().find_map(|(name, it)| Some((name.clone(), it.ledger.as_ref()?.held()?)));
        if let Some((name, receipt)) = held.filter(|_| self.inbound.time.time().now_ms().is_none())
        {
            self.write_receipts(&name, &[receipt]).await?;
        }
        Ok(())
    }

    /// Whether a command waits at the gateway for the true time.
    pub fn has_held_commands(&self) -> bool {
        self.inbound.time.time().now_ms().is_none()
            && self.ledgers().flat_map(|(_, it)| &it.ledger).any(|ledger| ledger.held().is_some())
    }
}
