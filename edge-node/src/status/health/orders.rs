//! The health rules for orders from the centre.

use super::{Findings, clause};
use crate::status::{Kind, Status};
use weir_mirror::fleet::State;
use weir_mirror::fleet::orders::{Attempt, Rejected, Stage};

impl Findings {
    pub(super) fn orders(&mut self, status: &Status) {
        let Some(fleet) = &status.fleet else { return };
        let Some(orders) = &fleet.orders else { return };
        self.about(Kind::Site, "");
        for fault in &fleet.order_faults {
            let summary = format!("Orders are not followed: {}.", clause(fault));
            self.warning("ORDERS BLOCKED", summary, "");
        }
        let others = self.problems.len();
        let last = |state| orders.tried.iter().rfind(|it| it.state == state && !it.why.is_empty());
        if let Some(Attempt { serial, why, .. }) = last(Stage::Failed) {
            let summary = format!("Order {serial} has failed: {}.", clause(why));
            let advice = "Apply a corrected order, or acknowledge this.";
            self.episode("ORDER FAILED", *serial, summary, advice);
        }
        if let Some(Attempt { serial, why, .. }) = last(Stage::Waiting) {
            self.notice("ORDER WAITING", format!("Order {serial} waits: {}.", clause(why)), "");
        }
        if let Some(Rejected { count, offset, why }) = &orders.rejected {
            let summary = format!("Rejected orders: {count}. The last, at offset {offset}: {why}.");
            let advice = "Find out who can write to weir.fleet.orders, then acknowledge this.";
            self.episode("ORDER REJECTED", *count, summary, advice);
        }
        // The gateway that reports speaks for the site. The others keep its acknowledgements.
        if fleet.state == State::Standby {
            self.problems.truncate(others);
        }
    }
}
