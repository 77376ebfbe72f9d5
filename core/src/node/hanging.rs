//! Aborts hanging transactions: those that are open in a partition but unknown to their
//! coordinator, because records were lost on all replicas. Otherwise `read_committed` consumers
//! would be blocked until an operator aborted them (`kafka-transactions`).
//!
//! | checked every minute | action |
//! |---|---|
//! | a transaction has been open for a minute | query the coordinators for its transactional id |
//! | an id is found | check with its coordinator that the partition is in the transaction |
//! | no coordinator knows it, twice in a row | abort it |
//!
//! Two checks are needed because a gateway with stale metadata may not know what it coordinates. A
//! transaction is not hanging if its producer has written in the meantime.

use super::Node;
use super::coordinators::VerificationFor;
use crate::metadata::TRANSACTION_STATE;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallSet;
use weir_protocol::types::{NodeId, Offset, PartitionNumber, Time};
use weir_protocol::wire::txn::*;

const CHECK_EVERY_MS: u64 = 60_000;

/// The number of consecutive checks in which a transaction must be unknown before it is aborted.
const UNKNOWN_TIMES: u32 = 2;

/// A producer's transaction in one partition.
pub(super) type TransactionKey = (PartitionNumber, i64);

#[derive(Debug, Default)]
pub(super) struct Hanging {
    next: Time,
    open: BTreeMap<TransactionKey, Suspect>,
    /// The number of coordinators that have not responded yet.
    left: usize,
    /// Transactional ids by producer id, from the responses so far. `None` if a coordinator has
    /// failed.
    ids: Option<BTreeMap<i64, String>>,
}

#[derive(Clone, Copy, Debug)]
struct Suspect {
    /// The producer's last offset when the transaction was found.
    last: Option<Offset>,
    unknown: u32,
}

/// Whether a coordinator's error code means that the transaction is unknown.
pub(super) fn is_unknown(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::TRANSACTION_ABORTABLE
            | ErrorCode::PRODUCER_FENCED
            | ErrorCode::INVALID_PRODUCER_ID_MAPPING
    )
}

impl Node {
    /// Runs the periodic check for transactions that have been open for a minute, if it is due.
    pub(super) fn check_hanging(&mut self, now: Time) {
        if now < self.hanging.next || !self.verifies_transactions() {
            return;
        }
        self.hanging.next = now.plus_ms(CHECK_EVERY_MS);
        let (mut open, mut producers) = (BTreeMap::new(), BTreeSet::new());
        for (number, _) in self.log.partitions() {
            let view = self.log.partition(number).filter(|_| self.replicas.leader(number).is_ok());
            let Some(view) = view else { continue };
            for producer_id in view.producers.transactions().open_producers() {
                let last = view.producers.last_offset_of(producer_id);
                let before = self.hanging.open.get(&(number, producer_id));
                let before = before.filter(|suspect| suspect.last == last);
                // A newly found transaction is checked in the next round.
                let suspect = before.copied().unwrap_or(Suspect { last, unknown: 0 });
                open.insert((number, producer_id), suspect);
                producers.extend(before.map(|_| producer_id));
            }
        }
        self.hanging.open = open;
        if !producers.is_empty() {
            self.look_up_producers(now, producers.into_iter().collect());
        }
    }

    fn look_up_producers(&mut self, now: Time, producer_id_filters: Vec<i64>) {
        let Some(topic) = self.image.topic(TRANSACTION_STATE) else { return };
        let leaders = topic.partitions.iter().map(|number| self.known_leader(*number));
        let is_near = |it: &NodeId| self.site.is_reachable(*it);
        let leaders: Option<SmallSet<NodeId>> = leaders.map(|it| it.filter(is_near)).collect();
        let Some(leaders) = leaders else { return };
        (self.hanging.left, self.hanging.ids) = (leaders.len(), Some(BTreeMap::new()));
        let request = ListTransactionsRequest { producer_id_filters, ..Default::default() };
        for leader in leaders {
            self.send_list_transactions(now, leader, &request);
        }
    }

    /// Handles a coordinator's ListTransactions response.
    pub(super) fn on_transactions_listed(
        &mut self,
        now: Time,
        response: Option<ListTransactionsResponse>,
    ) {
        self.hanging.left = self.hanging.left.saturating_sub(1);
        match (response.filter(|it| !it.error_code.is_error()), &mut self.hanging.ids) {
            (Some(listed), Some(ids)) => {
                let listed = listed.transaction_states.into_iter();
                ids.extend(listed.map(|it| (it.producer_id, it.transactional_id)));
            }
            _ => self.hanging.ids = None,
        }
        if self.hanging.left > 0 {
            return;
        }
        let Some(ids) = self.hanging.ids.take() else { return };
        let keys: Vec<TransactionKey> = self.hanging.open.keys().copied().collect();
        for (number, producer_id) in keys {
            let view = self.log.partition(number);
            let epoch = view.and_then(|view| view.producers.epoch_of(producer_id));
            let (Some((name, index)), Some(producer_epoch)) = (self.name_of(number), epoch) else {
                continue;
            };
            let Some(transactional_id) = ids.get(&producer_id).cloned() else {
                self.on_suspect_checked(now, (number, producer_id), false);
                continue;
            };
            let topics = Vec::from([AddPartitionsToTxnTopic { name, partitions: [index].into() }]);
            let transaction = AddPartitionsToTxnTransaction {
                transactional_id,
                producer_id,
                producer_epoch,
                verify_only: true,
                topics,
            };
            let purpose = VerificationFor::Suspect((number, producer_id));
            self.verify_transaction(now, transaction, purpose);
        }
    }

    pub(super) fn on_suspect_checked(&mut self, now: Time, key: TransactionKey, is_known: bool) {
        let (number, producer_id) = key;
        let Some(suspect) = self.hanging.open.get_mut(&key) else { return };
        suspect.unknown = if is_known { 0 } else { suspect.unknown + 1 };
        let (unknown, last) = (suspect.unknown, suspect.last);
        let view = self.log.partition(number);
        let is_same = view.is_some_and(|it| it.producers.last_offset_of(producer_id) == last);
        if unknown < UNKNOWN_TIMES || !is_same {
            return;
        }
        self.hanging.open.remove(&key);
        let Some((name, index)) = self.name_of(number) else { return };
        let view = self.log.partition(number);
        let active = view.and_then(|view| {
            view.producers.active().find(|producer| producer.producer_id == producer_id)
        });
        let Some(producer) = active else { return };
        log::warn!(
            "{name}-{index}: aborting a hanging transaction of producer {producer_id}: it is \
             unknown to all coordinators and blocks read_committed consumers"
        );
        let marker = WritableTxnMarker {
            producer_id,
            producer_epoch: producer.producer_epoch,
            coordinator_epoch: producer.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        };
        if let Err(code) = self.write_marker(now, &marker, &name, index) {
            log::warn!("{name}-{index}: could not write the abort marker: {code}");
        }
    }

    fn name_of(&self, number: PartitionNumber) -> Option<(String, i32)> {
        let partition = self.image.partition_of(number)?;
        let topic = self.image.topic_by_id(partition.topic)?;
        Some((topic.name.clone(), partition.index))
    }
}
