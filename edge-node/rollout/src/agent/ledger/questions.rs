//! The questions that a site has yet to answer.
//!
//! They are apart from the commands, so that none holds up a restart, and so that release 0.4 can
//! still read the ledger.

use crate::Result;
use crate::question::{Question, Subject};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A week of hourly questions for a site that is offline, within the limit for the ledger.
const WAITING_MAX: usize = 256;
const WAITING_BYTES_MAX: usize = 128 << 10;
/// Operators who ask at the same time may write their questions in any order.
const SEEN_MAX: usize = 64;

pub const CANCELLED: &str = "it was cancelled";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Questions {
    /// Oldest first.
    waiting: Vec<Asked>,
    /// The highest serials so far.
    seen: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Asked {
    pub serial: u64,
    pub question: Question,
    pub expires_ms: i64,
    /// The outcome, if it needs no work.
    pub verdict: Option<Result<String>>,
    /// Set for a pull that may have started, and must end its transaction.
    pub is_cancelled: bool,
}

impl Questions {
    pub fn is_empty(&self) -> bool {
        self.seen.is_empty()
    }

    pub fn waiting(&self) -> &[Asked] {
        &self.waiting
    }

    /// The oldest pull, and the oldest other question. They run side by side.
    pub fn current(&self) -> impl Iterator<Item = &Asked> {
        let oldest = |is_pull| {
            self.waiting.iter().find(|it| it.verdict.is_none() && it.question.is_pull() == is_pull)
        };
        [true, false].into_iter().filter_map(oldest)
    }

    /// Takes a genuine question, unless it is a replay.
    pub fn accept(&mut self, mut asked: Asked) -> Result<()> {
        let serial = asked.serial;
        let is_forgotten = self.seen.len() == SEEN_MAX && self.seen.first() > Some(&serial);
        if is_forgotten || !self.seen.insert(serial) {
            return Err(format!("question {serial} is a repeat"));
        }
        if self.seen.len() > SEEN_MAX {
            self.seen.pop_first();
        }
        if let Subject::Cancel(other) = asked.question.subject {
            asked.verdict = Some(self.cancel(other));
        }
        let bytes: usize = self.waiting.iter().chain([&asked]).map(|it| it.question.bytes()).sum();
        if self.waiting.len() == WAITING_MAX || bytes > WAITING_BYTES_MAX {
            return Err(format!("too many questions are waiting before question {serial}"));
        }
        log::info!("orders: received question {serial} ({})", asked.question.name());
        self.waiting.push(asked);
        Ok(())
    }

    pub fn remove(&mut self, serial: u64) {
        self.waiting.retain(|it| it.serial != serial);
    }

    fn cancel(&mut self, serial: u64) -> Result<String> {
        let has_started = self.current().any(|it| it.serial == serial && it.question.is_pull());
        let asked = self.waiting.iter_mut().find(|it| it.serial == serial);
        match asked.ok_or(format!("question {serial} has already ended"))? {
            asked if has_started => asked.is_cancelled = true,
            asked => _ = asked.verdict.get_or_insert(Err(CANCELLED.into())),
        }
        Ok(format!("cancelled question {serial}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::question::Extract;

    fn asked(serial: u64, subject: Subject) -> Asked {
        let question = Question::new(subject);
        Asked { serial, question, expires_ms: 0, verdict: None, is_cancelled: false }
    }

    fn pull(serial: u64) -> Asked {
        let extract = Extract { topic: "t".into(), since_ms: 0, until_ms: 1, sensors: Vec::new() };
        asked(serial, Subject::Pull(extract))
    }

    #[test]
    fn a_pull_holds_up_only_pulls_and_only_a_running_one_needs_work_to_end() {
        let mut all = Questions::default();
        let current = |all: &Questions| Vec::from_iter(all.current().map(|it| it.serial));
        for next in [pull(1), pull(2), pull(3), asked(4, Subject::Logs { since_ms: None })] {
            assert_eq!(all.accept(next), Ok(()));
        }
        assert_eq!(current(&all), [1, 4]);
        for (serial, other) in [(5, 1), (6, 2), (7, 99)] {
            assert_eq!(all.accept(asked(serial, Subject::Cancel(other))), Ok(()));
        }
        let verdicts = all.waiting.iter().map(|it| it.verdict.as_ref().map(Result::is_ok));
        let (done, failed) = (Some(true), Some(false));
        assert_eq!(Vec::from_iter(verdicts), [None, failed, None, None, done, done, failed]);
        assert!(all.waiting[0].is_cancelled);
        all.remove(1);
        assert_eq!(current(&all), [3, 4]);
    }

    #[test]
    fn questions_may_arrive_out_of_order_but_never_twice() {
        let mut all = Questions::default();
        let mut is_taken = |serial| {
            let taken = all.accept(pull(serial)).is_ok();
            all.remove(serial);
            taken
        };
        assert_eq!([9, 7, 8, 7].map(&mut is_taken), [true, true, true, false]);
        assert!((10..1_000).all(&mut is_taken));
        assert!(!(0..1_000).any(is_taken));
    }

    #[test]
    fn a_stored_queue_keeps_its_bytes() {
        let stored = concat!(
            r#"{"waiting":[{"serial":1,"question":{"subject":{"pull":{"topic":"t","since_ms":0,"#,
            r#""until_ms":1,"sensors":[]}},"limits":{"rows":10000000,"bytes":100000000,"#,
            r#""work_ms":3600000}},"expires_ms":0,"verdict":null,"is_cancelled":false}],"#,
            r#""seen":[1]}"#
        );
        let all = Questions { waiting: vec![pull(1)], seen: [1].into() };
        assert_eq!(serde_json::to_string(&all).ok().as_deref(), Some(stored));
        assert_eq!(serde_json::from_str(stored).ok(), Some(all));
    }
}
