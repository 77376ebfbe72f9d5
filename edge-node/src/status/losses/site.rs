//! Extends an acknowledgement to the other gateways of a site.
//!
//! Gateways tell each other of their open losses, each with a [`Mark`] of its extent. To
//! acknowledge another gateway's loss is to send that mark back. The receipt waits in the file
//! while that gateway is away, and covers nothing that it loses meanwhile.
//!
//! Why marks and not times: the clock of a gateway that has just started may be behind.

use super::{LossLog, Subject};
use crate::status::health::Problem;
use crate::status::{Kind, excerpt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weir_net::runtime::lock;

/// The limits on what one gateway tells the others.
const OPEN_MAX: usize = 200;
const SUMMARY_CHARACTERS_MAX: usize = 300;

/// The extent of a problem at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mark {
    /// The run in which a loss last grew, and a number that rises within that run.
    GrewAt(Option<(u32, u64)>),
    Count(u64),
    Episode(u64),
}

/// The acknowledgement of a problem up to a mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    #[serde(flatten)]
    pub subject: Subject,
    pub mark: Mark,
}

/// A problem that waits for an acknowledgement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Open {
    pub problem: Problem,
    pub mark: Mark,
}

/// A request of one gateway to another, or the response.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Exchange {
    /// The sender's open problems.
    pub open: Vec<Open>,
    /// In a request: the receipts for the recipient.
    pub receipts: Vec<Receipt>,
    /// In a request: the acknowledgements that a new card starts with.
    pub shared: Vec<Receipt>,
    /// In a request: whether `open` must be current in the response.
    pub refresh: bool,
    /// In a response: whether the receipts are on the card.
    pub saved: bool,
}

/// This gateway's knowledge of its site.
#[derive(Default)]
pub(super) struct Site {
    own: Vec<Open>,
    /// The other gateways, with their open problems as last heard.
    others: BTreeMap<i32, Vec<Open>>,
    /// Whether the card has no acknowledgements yet. Any other may have outlived those that a
    /// returning gateway still holds.
    is_new: bool,
}

impl Site {
    pub fn new(is_new: bool) -> Site {
        Site { is_new, ..Site::default() }
    }
}

impl Receipt {
    /// Whether the tally behind it is the same on all gateways of a site.
    pub(super) fn is_shared(&self) -> bool {
        match self.mark {
            Mark::GrewAt(_) => false,
            Mark::Count(_) => self.subject.kind == Kind::Query,
            Mark::Episode(_) => self.subject.kind == Kind::Site && self.subject.name.is_empty(),
        }
    }
}

impl Open {
    pub fn receipt(&self) -> Receipt {
        Receipt { subject: self.problem.subject(), mark: self.mark }
    }
}

impl LossLog {
    /// Notes the problems of the status that was observed last.
    pub fn set_problems(&self, problems: &[Problem]) {
        let open = |problem: &Problem| {
            let mark = lock(&self.ledger).mark(&problem.subject())?;
            let summary = excerpt(&problem.summary, SUMMARY_CHARACTERS_MAX);
            Some(Open { problem: Problem { summary, ..problem.clone() }, mark })
        };
        let all = problems.iter().filter(|it| it.is_acknowledgeable).filter_map(open);
        let own = all.take(OPEN_MAX).collect();
        lock(&self.site).own = own;
    }

    /// Sets the ids of the site's other gateways.
    pub fn set_gateways(&self, ids: &[i32]) {
        let others = &mut lock(&self.site).others;
        others.retain(|id, _| ids.contains(id));
        ids.iter().for_each(|id| _ = others.entry(*id).or_default());
    }

    pub fn open_here(&self) -> Vec<Open> {
        lock(&self.site).own.clone()
    }

    pub fn request_for(&self, gateway: i32) -> Exchange {
        let (open, ledger) = (self.open_here(), lock(&self.ledger));
        let receipts = ledger.pending().iter().filter(|it| it.0 == gateway);
        let receipts = receipts.map(|it| it.1.clone()).collect();
        Exchange { open, receipts, shared: ledger.shared(), ..Exchange::default() }
    }

    /// Handles a request, and returns the problems that it has acknowledged.
    pub fn on_request(&self, gateway: i32, request: Exchange) -> Vec<Subject> {
        let is_new = lock(&self.site).is_new;
        let shared = request.shared.into_iter().filter(|_| is_new);
        let receipts = request.receipts.into_iter().chain(shared);
        let applied = receipts.filter(|receipt| lock(&self.ledger).apply(receipt));
        let applied: Vec<Subject> = applied.map(|receipt| receipt.subject).collect();
        let mut site = lock(&self.site);
        site.is_new &= applied.is_empty();
        site.others.insert(gateway, request.open);
        applied
    }

    pub fn on_response(&self, gateway: i32, sent: &[Receipt], open: Vec<Open>) {
        lock(&self.ledger).on_delivered(gateway, sent);
        lock(&self.site).others.insert(gateway, open);
    }

    /// Acknowledges the selected problems of the other gateways, and returns them.
    pub fn acknowledge_others(
        &self,
        selects: impl Fn(i32, &Problem) -> bool,
    ) -> Vec<(i32, Problem)> {
        let mut selected = Vec::new();
        for (id, all) in &mut lock(&self.site).others {
            selected.extend(all.extract_if(.., |it| selects(*id, &it.problem)).map(|it| (*id, it)));
        }
        for (id, open) in &selected {
            let receipt = open.receipt();
            lock(&self.ledger).send(*id, receipt.clone());
            if receipt.is_shared() {
                lock(&self.ledger).apply(&receipt);
                self.share(&receipt.subject);
            }
        }
        selected.into_iter().map(|(id, open)| (id, open.problem)).collect()
    }

    /// The gateways for which receipts are waiting.
    pub fn pending_gateways(&self) -> Vec<i32> {
        let mut ids: Vec<i32> = lock(&self.site).others.keys().copied().collect();
        ids.retain(|id| lock(&self.ledger).pending().iter().any(|it| it.0 == *id));
        ids
    }

    /// Sends an acknowledgement to all gateways if they have the same tally, since they may show it
    /// only later, such as after a failover.
    pub(super) fn share(&self, subject: &Subject) {
        lock(&self.site).is_new = false;
        let ids: Vec<i32> = lock(&self.site).others.keys().copied().collect();
        let mut ledger = lock(&self.ledger);
        if let Some(receipt) = ledger.shared().into_iter().find(|it| it.subject == *subject) {
            ids.into_iter().for_each(|id| ledger.send(id, receipt.clone()));
        }
    }
}
