//! A request to add or remove a voter that waits for its change to be committed (`admin::quorum`).

use super::super::connections::Caller;
use crate::quorum::{Member, Quorum};
use weir_protocol::wire::Frame;

/// The request waiting for a voter change. There is at most one, because changes happen one at a
/// time.
#[derive(Debug, Default)]
pub(in crate::node) struct Votes {
    pub waiting: Option<Vote>,
}

/// A pending addition or removal of a voter.
#[derive(Debug)]
pub(in crate::node) struct Vote {
    pub caller: Caller,
    pub answer: Frame,
    pub voter: Member,
    pub given: bool,
    /// The index of the metadata log entry that started the change.
    pub since: u64,
}

impl Votes {
    /// Returns the caller waiting for a change that this gateway can no longer complete, having
    /// lost leadership of `quorum`. A controller that removed itself as a voter has thereby
    /// completed its change, which is answered when its entry is applied.
    pub fn drain(&mut self, quorum: Option<&Quorum>) -> Option<Caller> {
        let is_over = |vote: &mut Vote| {
            let members = quorum.map(Quorum::members);
            members.is_some_and(|it| !it.is_changing() && it.is_voter(&vote.voter) == vote.given)
        };
        self.waiting.take_if(|vote| !is_over(vote)).map(|vote| vote.caller)
    }
}
