//! A request to add or remove a voter that waits for its change to be committed (`admin::quorum`).

use super::super::connections::Caller;
use crate::quorum::{Member, Quorum};
use weir_protocol::wire::Frame;

/// The request waiting for a voter change. There is at most one, because changes happen one at a
/// time.
#[derive(Debug, Default)]
pub(in crate::node) struct VoterChanges {
    pub waiting: Option<VoterChange>,
}

/// A pending addition or removal of a voter.
#[derive(Debug)]
pub(in crate::node) struct VoterChange {
    pub caller: Caller,
    pub response: Frame,
    pub voter: Member,
    pub is_addition: bool,
    /// The index of the metadata log entry that started the change.
    pub since: u64,
}

impl VoterChanges {
    /// Returns the caller waiting for a change that this gateway can no longer complete, having
    /// lost leadership of `quorum`. A controller that removed itself as a voter has thereby
    /// completed its change, which is answered when its entry is applied.
    pub fn drain(&mut self, quorum: Option<&Quorum>) -> Option<Caller> {
        let is_complete = |change: &mut VoterChange| {
            let members = quorum.map(Quorum::members);
            members.is_some_and(|it| {
                !it.is_changing() && it.is_voter(&change.voter) == change.is_addition
            })
        };
        self.waiting.take_if(|change| !is_complete(change)).map(|change| change.caller)
    }
}
