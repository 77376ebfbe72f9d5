//! The commands of one topic that have no outcome yet. Stored with the topic's positions.
//!
//! | an open command | outcome |
//! |---|---|
//! | is answered by a client | delivered or rejected; one receipt for each client |
//! | has no subscriber at any gateway | no subscriber |
//! | reaches its deadline without having been sent | expired |
//! | was sent and is not answered in time, or waits for too long | unknown |
//! | was open on a card that is lost | unknown; with QoS 1 after a restore, it is sent again |

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weir_client::commands::{CommandId, Delivery, Step};
use weir_protocol::small::SmallMap;

use super::note::Note;
use super::receipt::{Answer, Outcome, Receipt};
use super::recipients::Recipients;
use super::verdict::{Verdict, overdue, reconsidered};

/// Beyond this many, the oldest commands are closed as unknown.
const OPEN_MAX: usize = 10_000;

const CARD_LOST: &str = "the gateway's card was replaced or restored while it was open";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCommands {
    /// The site's last restore, once the ledger has been brought up to date with it.
    pub restore: i32,
    /// The serial of the last note; 0 before the first.
    pub serial: u32,
    /// The next offset to read in the journal.
    pub journal: i64,
    /// Whether any command has had a deadline, for which the broker needs the true time.
    pub has_deadlines: bool,
    /// By partition: the commands that an earlier card has taken.
    earlier: SmallMap<i32, Earlier>,
    open: BTreeMap<(i32, i64), Open>,
    /// Stored after the rest, where earlier releases ignore it.
    #[serde(skip)]
    pub recipients: Recipients,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Earlier {
    taken: i64,
    /// Those of them that are still to be sent.
    due: Vec<Range<i64>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Open {
    timestamp: Option<i64>,
    deadline_ms: Option<i64>,
    may_be_sent: bool,
    /// The gateways that have no subscriber for it.
    unmatched: Vec<i32>,
    /// An outcome that only awaits its receipt, and the reason for it.
    decided: Option<(Outcome, Option<String>)>,
    /// The start of its current wait in this process.
    #[serde(skip)]
    since: Option<Instant>,
    /// The gateways and recipients that it was about to be sent to. Empty if anything else suggests
    /// that it was sent, so that no withdrawal can end the doubt.
    #[serde(skip)]
    announced: Vec<(i32, u64)>,
}

impl OpenCommands {
    pub fn has_open(&self) -> bool {
        !self.open.is_empty() || !self.recipients.is_empty()
    }

    /// Whether no more commands may be taken until receipts have been written.
    pub fn is_full(&self) -> bool {
        self.open.len() > OPEN_MAX
    }

    /// Whether a command is this card's to deliver.
    pub fn is_due(&self, id: &CommandId) -> bool {
        let earlier = self.earlier.get(&id.partition).filter(|it| id.offset < it.taken);
        earlier.is_none_or(|it| it.due.iter().any(|due| due.contains(&id.offset)))
    }

    /// Opens a command that [is due](OpenCommands::is_due).
    pub fn take(&mut self, id: &CommandId, deadline_ms: Option<i64>) {
        let may_be_sent = self.earlier.get(&id.partition).is_some_and(|it| id.offset < it.taken);
        let open =
            Open { timestamp: Some(id.timestamp), deadline_ms, may_be_sent, ..Open::default() };
        self.has_deadlines |= deadline_ms.is_some();
        self.open.insert((id.partition, id.offset), open);
    }

    /// Opens a command that is due but cannot be copied, so that it gets its receipt.
    pub fn refuse(&mut self, id: &CommandId, outcome: Outcome, reason: Option<&str>) {
        self.take(id, None);
        self.open.entry((id.partition, id.offset)).and_modify(|it| it.decide(outcome, reason));
    }

    /// Applies an event of the journal. Returns the receipt if a client has answered.
    pub fn apply(&mut self, event: &Delivery) -> Option<Receipt> {
        let id = event.command.as_ref()?;
        let key = (id.partition, id.offset);
        let open = self.open.get_mut(&key).filter(|it| it.timestamp == Some(id.timestamp));
        self.recipients.apply(event, open.as_ref().map(|it| it.deadline_ms));
        match (&event.step, open) {
            (Step::Answered { client, qos, time_ms, is_rejected }, open) => {
                if open.is_some() {
                    self.open.remove(&key);
                }
                let outcome = if *is_rejected { Outcome::Rejected } else { Outcome::Delivered };
                let receipt = Receipt::new(key, Some(id.timestamp), outcome);
                if *is_rejected && event.mqtt_topic.is_empty() {
                    let reason = "its key and headers give no valid MQTT topic";
                    return Some(Receipt { reason: Some(reason.into()), ..receipt });
                }
                let (client, mqtt_topic) = (client.clone(), event.mqtt_topic.clone());
                let answer = Some(Answer { client, mqtt_topic, qos: *qos, time: *time_ms });
                return Some(Receipt { answer, ..receipt });
            }
            (Step::Sending { .. }, Some(open)) => open.announce((event.node, event.recipient)),
            (Step::Withdrawn, Some(open)) => open.withdraw((event.node, event.recipient)),
            (Step::Unmatched { gateways }, Some(open)) => {
                open.unmatched.retain(|node| *node != event.node);
                open.unmatched.push(event.node);
                if open.unmatched.len() >= *gateways as usize {
                    open.decide(Outcome::NoSubscriber, None);
                }
            }
            (Step::Queued { .. }, _) | (_, None) => {}
        }
        None
    }

    /// Notes that the journal has lost events before they were read.
    pub fn doubt_all(&mut self) {
        self.open.values_mut().for_each(Open::doubt);
        self.recipients.doubt_all();
    }

    /// Closes the commands whose outcome is clear by now. The journal must have been read after
    /// `true_ms`.
    pub fn close(&mut self, now: Instant, true_ms: Option<i64>) -> Vec<Receipt> {
        let (mut receipts, mut excess) = (Vec::new(), self.open.len().saturating_sub(OPEN_MAX));
        self.open.retain(|key, open| {
            let waited = now - *open.since.get_or_insert(now);
            if let Some((outcome, reason)) = open.overdue(waited, true_ms, excess > 0) {
                open.decide(outcome, reason);
            }
            let Some((outcome, reason)) = open.decided.take() else { return true };
            receipts.push(Receipt { reason, ..Receipt::new(*key, open.timestamp, outcome) });
            excess = excess.saturating_sub(1);
            false
        });
        receipts.extend(self.recipients.close(&|key| self.open.contains_key(key), now, true_ms));
        receipts
    }

    /// Whether [`OpenCommands::close`] would change nothing.
    pub fn is_waiting(&self, now: Instant, true_ms: Option<i64>) -> bool {
        let is_waiting = self.open.values().all(|open| {
            let is_in_time = |since| open.overdue(now - since, true_ms, self.is_full()).is_none();
            open.decided.is_none() && open.since.is_some_and(is_in_time)
        });
        is_waiting && self.recipients.is_waiting(now, true_ms)
    }

    /// An open command that waits for the true time.
    pub fn held(&self) -> Option<Receipt> {
        let (key, open) = self.open.iter().find(|(_, open)| open.deadline_ms.is_some())?;
        Some(Receipt::new(*key, open.timestamp, Outcome::Held))
    }

    /// The offset after the commands that have been taken from a partition, and the open ones.
    pub fn taken(&self, partition: i32, position: i64) -> (i64, Vec<Range<i64>>) {
        let earlier = self.earlier.get(&partition).cloned().unwrap_or_default();
        let mut open = ranges(self.offsets(partition).filter(|offset| *offset < position));
        let uncopied = earlier.due.iter().map(|due| due.start.max(position)..due.end);
        open.extend(uncopied.filter(|due| !due.is_empty()));
        (position.max(earlier.taken), open)
    }

    /// Continues after an earlier card, of which the centre may have a note. With `resends`, its
    /// open commands stay due. Returns those of them that are before `position`.
    pub fn resume(
        &mut self,
        (partition, position): (i32, i64),
        note: Option<&Note>,
        resends: bool,
    ) -> Vec<Range<i64>> {
        if let Some(Note { taken, open, .. }) = note {
            let is_open = |offset| offset >= *taken || open.iter().any(|it| it.contains(&offset));
            self.open.retain(|key, _| key.0 != partition || is_open(key.1));
            let due = if resends { open.clone() } else { Vec::new() };
            self.earlier.insert(partition, Earlier { taken: *taken, due });
            let lost = open.iter().cloned().flatten().filter(|it| !resends || *it < position);
            for offset in lost.take(OPEN_MAX) {
                self.open.entry((partition, offset)).or_default();
            }
        }
        self.recipients.doubt_all();
        let mut due = Vec::new();
        for (key, open) in self.open.range_mut((partition, 0)..=(partition, i64::MAX)) {
            match resends && open.timestamp.is_some() && open.decided.is_none() {
                true => due.push(key.1),
                false => open.decide(Outcome::Unknown, Some(CARD_LOST)),
            }
            open.doubt();
        }
        ranges(due.into_iter())
    }

    /// Notes that the centre has lost a partition's records from an offset on. New ones reuse their
    /// offsets.
    pub fn rewind(&mut self, partition: i32, offset: i64) {
        for (_, open) in self.open.range_mut((partition, offset)..=(partition, i64::MAX)) {
            open.decide(Outcome::Unknown, Some("the centre has lost it, but it may still wait"));
        }
        self.recipients.forget_from((partition, offset));
        if let Some(earlier) = self.earlier.get_mut(&partition) {
            earlier.taken = earlier.taken.min(offset);
            earlier.due.retain(|due| due.end <= offset);
        }
    }

    fn offsets(&self, partition: i32) -> impl Iterator<Item = i64> {
        self.open.range((partition, 0)..=(partition, i64::MAX)).map(|(key, _)| key.1)
    }
}

impl Open {
    fn overdue(
        &self,
        waited: Duration,
        true_ms: Option<i64>,
        is_excess: bool,
    ) -> Option<Verdict<'static>> {
        overdue((self.deadline_ms, self.may_be_sent), waited, true_ms, is_excess)
    }

    fn doubt(&mut self) {
        (self.may_be_sent, self.announced) = (true, Vec::new());
    }

    fn announce(&mut self, to: (i32, u64)) {
        self.since = None;
        // A repeat can follow a restart, before which the command may have been sent.
        if self.announced.contains(&to) || self.may_be_sent && self.announced.is_empty() {
            return self.doubt();
        }
        self.may_be_sent = true;
        self.announced.push(to);
    }

    fn withdraw(&mut self, to: (i32, u64)) {
        self.may_be_sent &= self.announced != [to];
        self.announced.retain(|other| *other != to);
    }

    /// The first decision holds.
    fn decide(&mut self, outcome: Outcome, reason: Option<&str>) {
        let (outcome, reason) = reconsidered((outcome, reason), self.may_be_sent);
        self.decided.get_or_insert((outcome, reason.map(String::from)));
    }
}

/// Joins ascending offsets.
fn ranges(offsets: impl Iterator<Item = i64>) -> Vec<Range<i64>> {
    let mut ranges: Vec<Range<i64>> = Vec::new();
    for offset in offsets {
        match ranges.last_mut().filter(|last| last.end == offset) {
            Some(last) => last.end += 1,
            None => ranges.push(offset..offset + 1),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::super::verdict::ANSWER_WITHIN;
    use super::*;

    fn id(offset: i64) -> CommandId {
        CommandId { topic: "t".into(), partition: 0, offset, timestamp: 100 }
    }

    fn taken(offsets: Range<i64>) -> OpenCommands {
        let mut ledger = OpenCommands::default();
        offsets.for_each(|offset| ledger.take(&id(offset), Some(1_000)));
        ledger
    }

    fn event(node: i32, offset: i64, step: Step) -> Delivery {
        let (command, mqtt_topic, audience) = (Some(id(offset)), "m".into(), Vec::new());
        Delivery { node, entry: (0, 0), command, mqtt_topic, recipient: 0, audience, step }
    }

    fn closed(ledger: &mut OpenCommands, now: Instant, true_ms: i64) -> Vec<(i64, Outcome)> {
        ledger.close(now, Some(true_ms)).iter().map(|it| (it.offset, it.outcome)).collect()
    }

    #[test]
    fn a_command_that_may_have_been_sent_is_never_called_expired() {
        let (mut ledger, now) = (taken(0..3), Instant::now());
        ledger.apply(&event(1, 0, Step::Sending { qos: 1 }));
        for (node, offset) in [(1, 1), (1, 1), (1, 2), (2, 2)] {
            ledger.apply(&event(node, offset, Step::Unmatched { gateways: 2 }));
        }
        assert_eq!(closed(&mut ledger, now, 2_999), [(2, Outcome::NoSubscriber)]);
        assert_eq!(closed(&mut ledger, now, 3_000), [(1, Outcome::Expired)]);
        assert_eq!(closed(&mut ledger, now + ANSWER_WITHIN, 3_000), [(0, Outcome::Unknown)]);
    }

    #[test]
    fn a_command_has_expired_if_every_attempt_to_send_it_was_withdrawn() {
        let cases: [(&[i32], &[i32], bool, Outcome); 5] = [
            (&[1], &[1], false, Outcome::Expired),
            (&[1, 2], &[1, 2], false, Outcome::Expired),
            (&[1, 2], &[1, 1], false, Outcome::Unknown),
            (&[1, 1], &[1, 1], false, Outcome::Unknown),
            (&[1], &[1], true, Outcome::Unknown),
        ];
        for (sending, withdrawn, has_gap, outcome) in cases {
            let (mut ledger, now) = (taken(0..1), Instant::now());
            if has_gap {
                ledger.doubt_all();
            }
            let sending = sending.iter().map(|node| event(*node, 0, Step::Sending { qos: 2 }));
            for event in sending.chain(withdrawn.iter().map(|it| event(*it, 0, Step::Withdrawn))) {
                ledger.apply(&event);
            }
            assert_eq!(closed(&mut ledger, now, 0), []);
            assert_eq!(closed(&mut ledger, now + ANSWER_WITHIN, 3_000), [(0, outcome)]);
        }
    }

    #[test]
    fn after_a_restore_only_the_commands_that_were_open_at_the_end_can_be_due() {
        let note = Note { taken: 6, open: vec![1..2, 4..5], ..Note::default() };
        for resends in [false, true] {
            let mut ledger = taken(0..3);
            assert_eq!(ledger.resume((0, 3), Some(&note), resends).len(), usize::from(resends));
            let due: Vec<_> = (3..7).filter(|offset| ledger.is_due(&id(*offset))).collect();
            assert_eq!(due, if resends { vec![4, 6] } else { vec![6] });
            assert_eq!(ledger.taken(0, 3).0, 6);
            let unknown =
                if resends { vec![] } else { vec![(1, Outcome::Unknown), (4, Outcome::Unknown)] };
            assert_eq!(closed(&mut ledger, Instant::now(), 0), unknown);
        }
    }
}
