//! All of Weir's decision logic, as state machines without I/O.
//!
//! The crate is `no_std`, so the compiler keeps clocks, files, sockets, threads and random numbers
//! out of it. Time and the random seed are arguments; disk and network operations are requested
//! through [`node::Output`] and complete through [`node::Input`]. Each module imports only from
//! lower layers: `peer`, `coordinator` < `metadata`, `group`, `share`, `txn` < `replica` < `node`.

#![no_std]

extern crate alloc;
/// Tests read from the environment how much they try.
#[cfg(test)]
extern crate std;

pub mod coordinator;
pub mod group;
pub mod metadata;
pub mod node;
pub mod peer;
pub mod replica;
pub mod share;
pub mod txn;

pub use weir_quorum as quorum;
