//! Sends a subscriber's queued messages as capacity allows, and handles its acknowledgements.

use super::entry::{Arrival, Entry, Origin};
use super::jobs::Task;
use super::log::Log;
use super::outlet::{Outlet, Readiness};
use super::queue::{Slot, Terms};
use super::subscriber::Subscriber;
use super::window::Sent;
use super::{Delivery, Outputs};
use crate::clock::Clock;
use crate::commands::clearance::Clearance;
use crate::commands::journal::Recipient;
use crate::connection::{Blocked, Connection};
use weir_packet::slab::Key;
use weir_packet::{Acknowledged, Acknowledgement};

/// Whether a subscriber can be sent a message with these terms, origin and size now.
pub(super) fn readiness_for(
    subscriber: &Subscriber,
    (terms, origin, size): (&Terms, &Origin, usize),
    outlet: &Outlet,
    log: &Log,
    outputs: &Outputs,
) -> Readiness {
    let is_unflushed = || origin.log_offset().is_some_and(|offset| offset >= log.durable());
    match outlet.readiness(subscriber, terms.qos, size, outputs) {
        Readiness::Ready if terms.qos == 2 && subscriber.is_persistent && is_unflushed() => {
            Readiness::Gateway
        }
        room => room,
    }
}

impl Delivery {
    /// Sends a subscriber as many messages as its limits allow.
    pub fn flush(&mut self, key: Key, outputs: &mut Outputs) {
        let Some(subscriber) = self.subscribers.get(key) else { return };
        if subscriber.queue.is_empty() && subscriber.window.first_to_resend().is_none() {
            return;
        }
        let before = subscriber.memory();
        let room = loop {
            match self.send_next(key, outputs) {
                Readiness::Ready => {}
                room => break room,
            }
        };
        if room == Readiness::Gateway {
            self.waiting.insert(key);
        }
        let after = self.subscribers.get(key).map_or(before, Subscriber::memory);
        self.outlet.capacity.changed(before, after);
        self.schedule_read(key);
    }

    /// Returns [`Readiness::Ready`] if it made progress.
    fn send_next(&mut self, key: Key, outputs: &mut Outputs) -> Readiness {
        let subscriber = self.subscribers.get_mut(key);
        let Some(subscriber) = subscriber.filter(|one| one.online.is_some()) else {
            return Readiness::Client;
        };
        if subscriber.window.first_to_resend().is_some() {
            return self.resend_next(key, outputs);
        }
        let item = match subscriber.queue.front() {
            Some(Slot::Message(item)) => item,
            Some(Slot::Job(_)) => return self.run_job(key),
            None => {
                if let Some(online) = subscriber.online.as_mut()
                    && subscriber.queue.is_empty()
                {
                    (online.last_job, online.superseded) = Default::default();
                }
                return Readiness::Client;
            }
        };
        let next = (&item.terms, item.entry.origin(), item.entry.size());
        let room = readiness_for(subscriber, next, &self.outlet, &self.log, outputs);
        if room != Readiness::Ready {
            return room;
        }
        let (entry, qos) = (item.entry.clone(), item.terms.qos);
        let clearance = self.clear_next(key, &entry, qos, outputs.clock);
        let Some(subscriber) =
            self.subscribers.get_mut(key).filter(|_| clearance != Clearance::Wait)
        else {
            return Readiness::Gateway;
        };
        if let Some(Slot::Message(item)) = subscriber.queue.pop_front()
            && let Clearance::Send(message) = clearance
        {
            let mut arrival = Arrival::of(&entry);
            arrival.message = message;
            let sent = self.outlet.send(subscriber, &mut arrival, item.terms, outputs);
            if let Some(identifier) = sent.filter(|_| message.is_command()) {
                self.command_sent((key, identifier), &entry, qos, outputs.clock);
            }
        }
        Readiness::Ready
    }

    /// Sends the next unacknowledged message again. MQTT completes the delivery of one that has
    /// expired (MQTT-4.3.3-7), but a command must never be late.
    fn resend_next(&mut self, key: Key, outputs: &mut Outputs) -> Readiness {
        let Some(subscriber) = self.subscribers.get(key) else { return Readiness::Client };
        let Some(Sent { copy: Some(entry), terms, packet_identifier, .. }) =
            subscriber.window.first_to_resend().cloned()
        else {
            return Readiness::Client;
        };
        let room = self.outlet.readiness(subscriber, terms.qos, entry.size(), outputs);
        if room != Readiness::Ready {
            return room;
        }
        let clearance = match entry.message() {
            message if message.is_command() || message.tag().is_some() => {
                self.clear_next(key, &entry, terms.qos, outputs.clock)
            }
            message => Clearance::Send(message),
        };
        let Some(subscriber) = self.subscribers.get_mut(key) else { return Readiness::Client };
        match clearance {
            Clearance::Send(message) => {
                if self.outlet.resend(subscriber, message, outputs) && message.is_command() {
                    self.command_sent((key, packet_identifier), &entry, terms.qos, outputs.clock);
                }
            }
            Clearance::Skip => {
                let is_it = |sent: &Sent| sent.packet_identifier == packet_identifier;
                self.outlet.give_up(subscriber, is_it, outputs);
            }
            Clearance::Wait | Clearance::Hold => return Readiness::Gateway,
        }
        Readiness::Ready
    }

    fn command_sent(&mut self, packet: (Key, u16), entry: &Entry, qos: u8, clock: Clock) {
        let Some(subscriber) = self.subscribers.get(packet.0) else { return };
        let Recipient { qos, is_persistent, .. } = subscriber.as_recipient(qos);
        let name = subscriber.client_id.clone();
        self.note_sent(packet, entry, Recipient { name: &name, qos, is_persistent }, clock);
    }

    /// Prepares the next read of the job whose turn it is, or removes it when it is done.
    fn run_job(&mut self, key: Key) -> Readiness {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return Readiness::Client };
        let Some(job) = subscriber.queue.job_mut() else { return Readiness::Client };
        let has_more = match &mut job.task {
            Task::Retained(task) if subscriber.subscriptions.get(&task.path).is_none() => false,
            Task::Retained(task) if !self.syncs.is_done(task.sync) => return Readiness::Gateway,
            Task::Retained(task) => self.retained.list_next(task, self.reads.wanting_count()),
            Task::History(history) => {
                while history.ranges.front().is_some_and(|(_, range)| range.is_empty()) {
                    history.ranges.pop_front();
                }
                !history.ranges.is_empty()
            }
            Task::Replay { plan, is_requested } => {
                if !std::mem::replace(is_requested, true) {
                    self.reads.request_plan(key, plan.clone());
                }
                true
            }
        };
        if has_more {
            return Readiness::Client;
        }
        subscriber.queue.pop_front();
        if subscriber.is_stored_with_job && subscriber.queue.jobs().next().is_none() {
            self.outlet.unwritten.push(subscriber.session);
        }
        Readiness::Ready
    }

    /// Resumes the subscribers that waited for memory, a flush or a sync.
    pub fn resume(&mut self, outputs: &mut Outputs) {
        for key in std::mem::take(&mut self.waiting) {
            self.flush(key, outputs);
        }
    }

    /// Does the work that needs no I/O. Call it before the outputs are written.
    pub fn run_pending(&mut self, outputs: &mut Outputs) {
        if self.outlet.capacity.take_released() {
            outputs.connections.resume(|it| it.blocked() == Some(Blocked::Subscriber));
            self.resume(outputs);
        }
        self.read_recent(outputs);
        self.hand_out(outputs);
    }

    /// Notes that the log of a standalone gateway is durable up to `end`.
    pub fn flushed(&mut self, end: i64, outputs: &mut Outputs) {
        if end > self.log.durable() {
            self.log.advance(end, 0);
            self.resume(outputs);
        }
    }

    /// Updates the totals after a socket has taken output, or its connection was closed.
    pub fn count_output(&mut self, connection: &mut Connection) {
        self.outlet.capacity.count_output(connection);
        self.outlet.capacity.trim_output(connection);
    }

    /// Sends the response to a SUBSCRIBE or UNSUBSCRIBE once the session's record has the change.
    pub fn respond(&mut self, key: Key, packet: &[u8], outputs: &mut Outputs) {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        self.outlet.emit(subscriber, true, outputs, |out| out.extend_from_slice(packet), &[]);
    }

    /// Notes that the session's record with this version has everything that is staged.
    pub fn record_written(&mut self, key: Key, version: u32) {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        subscriber.subscriptions.set_dirty(false);
        subscriber.is_stored_as_idle = subscriber.is_idle();
        subscriber.is_stored_with_job = subscriber.queue.jobs().next().is_some();
        if let Some((staged, _)) = subscriber.online.as_mut().and_then(|it| it.staged.back_mut()) {
            staged.get_or_insert(version);
        }
    }

    pub fn record_durable(&mut self, key: Key, version: u32, outputs: &mut Outputs) {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        let is_durable = |awaited: u32| (version.wrapping_sub(awaited) as i32) >= 0;
        self.outlet.release(subscriber, |awaited| awaited.is_some_and(is_durable), outputs);
        self.flush(key, outputs);
    }

    /// Schedules a message in flight to be resent as soon as the window allows.
    pub fn retry(&mut self, key: Key, packet_identifier: u16, outputs: &mut Outputs) {
        self.change(key, |subscriber, outlet| {
            outlet.gaps.disconnected(&subscriber.client_id);
            subscriber.window.retry(packet_identifier);
        });
        self.flush(key, outputs);
    }

    /// Handles a PUBACK, PUBREC or PUBCOMP. Returns whether its packet identifier is known.
    pub fn acknowledged(&mut self, key: Key, ack: Acknowledgement, outputs: &mut Outputs) -> bool {
        let Acknowledgement { what, packet_identifier, rejected, .. } = ack;
        let Some(subscriber) = self.subscribers.get_mut(key) else { return false };
        let before = subscriber.memory();
        let is_known = match what {
            Acknowledged::Once => subscriber.window.acknowledged(packet_identifier, 1),
            Acknowledged::Received if rejected => {
                subscriber.window.acknowledged(packet_identifier, 2)
            }
            Acknowledged::Received => subscriber.window.received(packet_identifier),
            Acknowledged::Completed => subscriber.window.completed(packet_identifier),
        };
        self.outlet.counts.delivered +=
            u64::from(is_known && !rejected && subscriber.bridge().is_some());
        self.outlet.gaps.acknowledged(&subscriber.client_id, packet_identifier);
        self.outlet.capacity.changed(before, subscriber.memory());
        self.groups.acknowledged(key, packet_identifier);
        if is_known {
            self.note_answer((key, packet_identifier), rejected, outputs.clock);
        }
        self.flush(key, outputs);
        is_known
    }
}
