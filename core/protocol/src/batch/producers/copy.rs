//! Keeps a replica's producers right while it copies batches whose headers it does not see.

use super::Producers;
use crate::bytes::Malformed;
use crate::types::Offset;
use alloc::vec::Vec;

impl Producers {
    /// Forgets all sequences. An unknown producer may continue at any sequence, whereas an outdated
    /// entry would reject it for ever.
    pub fn forget_sequences(&mut self) {
        self.by_id = Default::default();
    }

    pub fn has_sequences(&self) -> bool {
        !self.by_id.is_empty()
    }

    /// Encodes the sequences as they were when the log ended at `end`; empty if there were none.
    pub fn sequences_below(&self, end: Offset) -> Vec<u8> {
        let mut then = Producers { by_id: self.by_id.clone(), ..Producers::default() };
        then.by_id.retain(|_, producer| producer.truncate(end));
        let mut encoded = Vec::new();
        if then.has_sequences() {
            then.encode(&mut encoded);
        }
        encoded
    }

    /// Replaces the sequences with those of [`Producers::sequences_below`].
    pub fn adopt_sequences(&mut self, encoded: &[u8]) -> Result<(), Malformed> {
        self.by_id = match encoded {
            [] => Default::default(),
            _ => Producers::decode(encoded)?.by_id,
        };
        Ok(())
    }
}
