//! Kafka's record batch, magic 2: its layout, its checksum, its records, and producer sequence
//! numbers.
//!
//! This module neither compresses nor decompresses: batches pass through unchanged, and the driver
//! decompresses those whose records are needed ([`weir_log::Io::Unpack`]). `header` has the
//! layout of a batch, `records` that of a record.
//!
//! A produced batch is validated in three steps, each where it is cheapest: [`next_batch`] (lengths
//! and checksum, by the thread that reads the socket), [`check_produced`] (Kafka's rules for
//! clients), [`Producers::check`] (the sequence, by the node).

mod builder;
mod header;
mod marker;
mod producers;
mod records;
mod rewrite;
#[cfg(test)]
mod tests;
mod transactions;

pub use builder::{Builder, ProducerStamp, empty, marker_batch, repack, seal};
pub use header::{
    BatchError, Codec, HEADER_BYTES, Header, next_batch, stamp, stamp_append_time, stamp_external,
    stamp_max_timestamp, summed,
};
pub use marker::Marker;
pub use producers::{ActiveProducer, Producers, Sequence};
pub use records::{Headers, Record, check_produced, check_produced_with, records};
pub use rewrite::{check_stored, emptied, rewrite};
pub use transactions::{Aborted, Transactions};
