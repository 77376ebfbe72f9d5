//! Exchanges the lists of [commands that were sent in cuts](crate::commands::heard).

use super::Notices;
use super::records::{COMMANDS, encode};
use crate::commands::heard::Receipts;
use weir_protocol::types::NodeId;

impl Notices {
    /// Takes the lists that have been read since the last call.
    pub fn take_receipts(&mut self) -> Vec<(NodeId, Receipts)> {
        std::mem::take(&mut self.receipts)
    }

    /// The key and value of this gateway's list.
    pub fn receipts_record(&self, receipts: &Receipts) -> (String, Vec<u8>) {
        (format!("{COMMANDS}{}", self.node.0), encode(receipts))
    }

    pub fn write_receipts(&mut self, receipts: &Receipts) {
        let (key, value) = self.receipts_record(receipts);
        self.write(key, Some(value));
    }
}
