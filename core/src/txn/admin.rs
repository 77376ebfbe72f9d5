//! ListTransactions and DescribeTransactions.

use super::Transactions;
use super::state::{State, Transaction};
use alloc::string::String;
use alloc::vec::Vec;
use regex_lite::{Regex, RegexBuilder};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::txn::*;

/// Kafka's transaction states that Weir never uses.
const OTHER_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// The largest compiled pattern of ListTransactions.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// The filters of ListTransactions.
#[derive(Debug)]
pub struct Filter {
    request: ListTransactionsRequest,
    pattern: Option<Regex>,
}

impl Filter {
    /// Parses the filters. Also returns any state names that Kafka does not define.
    pub fn new(request: ListTransactionsRequest) -> Result<(Filter, Vec<String>), ErrorCode> {
        let is_known = |name: &String| {
            let mut names = State::ALL.iter().map(|state| state.name());
            names.any(|known| known == name) || OTHER_STATES.contains(&name.as_str())
        };
        let unknown = request.state_filters.iter().filter(|name| !is_known(name)).cloned();
        let unknown = unknown.collect();
        // The pattern must match the entire id, as in Kafka.
        let pattern = request.transactional_id_pattern.as_ref().filter(|it| !it.is_empty());
        let pattern = pattern.map(|pattern| {
            let anchored = alloc::format!("^(?:{pattern})$");
            RegexBuilder::new(&anchored).size_limit(PATTERN_BYTES_MAX).build()
        });
        let pattern = pattern.transpose().map_err(|_| ErrorCode::INVALID_REGULAR_EXPRESSION)?;
        Ok((Filter { request, pattern }, unknown))
    }

    fn passes(&self, wall_ms: i64, id: &str, txn: &Transaction) -> bool {
        let ListTransactionsRequest { state_filters, producer_id_filters, .. } = &self.request;
        let is_long = |ms: i64| txn.started_ms >= 0 && wall_ms - txn.started_ms > ms;
        (state_filters.is_empty() || state_filters.iter().any(|name| name == txn.state.name()))
            && (producer_id_filters.is_empty() || producer_id_filters.contains(&txn.producer_id))
            && (self.request.duration_filter < 0 || is_long(self.request.duration_filter))
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
    }
}

impl Transactions {
    pub fn list(&self, now: Time, filter: &Filter) -> impl Iterator<Item = ListedTransaction> {
        let wall_ms = self.clock.wall_ms(now);
        let known = self.by_id.iter().filter(|(_, txn)| txn.producer_epoch >= 0);
        let passing = known.filter(move |(id, txn)| filter.passes(wall_ms, id, txn));
        passing.map(|(id, txn)| ListedTransaction {
            transactional_id: id.clone(),
            producer_id: txn.producer_id,
            transaction_state: txn.state.name().into(),
        })
    }

    pub fn describe(&self, id: &str) -> DescribedTransaction {
        let known = self.by_id.get(id).filter(|txn| txn.producer_epoch >= 0);
        let Some(txn) = known else {
            return DescribedTransaction {
                error_code: ErrorCode::TRANSACTIONAL_ID_NOT_FOUND,
                transactional_id: id.into(),
                ..DescribedTransaction::default()
            };
        };
        let topics = txn.partitions().iter().map(|(topic, indexes)| DescribedTransactionTopic {
            topic: topic.clone(),
            partitions: indexes.iter().copied().collect(),
        });
        DescribedTransaction {
            error_code: ErrorCode::NONE,
            transactional_id: id.into(),
            transaction_state: txn.state.name().into(),
            transaction_timeout_ms: txn.timeout_ms,
            transaction_start_time_ms: txn.started_ms,
            producer_id: txn.producer_id,
            producer_epoch: txn.producer_epoch,
            topics: topics.collect(),
        }
    }
}
