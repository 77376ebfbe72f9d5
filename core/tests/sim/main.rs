//! The deterministic simulation that verifies Weir's guarantees. Every run is derived from a seed.
//!
//! Level 1 drives a [`weir_log::Log`] on its own: `log_run` randomly and `crash_points`
//! exhaustively. Level 2, `node_run`, drives a complete [`weir_core::node::Node`] with a
//! `population` of clients, or with the users of `life`, which exercise every API. Separately,
//! `quorum` simulates the members of a metadata quorum, `replica` the leader and followers of one
//! partition, and `controller` a site's controller. Level 3, `cluster`, is a site of complete nodes
//! and clients.
//!
//! All levels are built on `world` (clock and randomness), `flash` and `disk`. `history` records
//! what clients have seen, and `checks` compares it with the state after a restart. `mutations`
//! tests the checkers.

#![allow(clippy::unwrap_used)]

mod admin;
mod audit;
mod campaign;
mod checkpoints;
mod checks;
mod cleaning;
mod client;
mod cluster;
mod compacting;
mod consumer;
mod controller;
mod coordinated;
mod crash_loop;
mod crash_points;
mod damage;
mod disk;
mod faults;
mod fetching;
mod flash;
mod flash_usage;
mod garbage_client;
mod gathering;
mod harm;
mod history;
mod large_batches;
mod life;
mod liveness;
mod log_run;
mod log_tests;
mod mutations;
mod node_audit;
mod node_run;
mod node_tests;
mod packing;
mod plan;
mod population;
mod producer;
mod quorum;
mod replacing;
mod replica;
mod runner;
mod scrub;
mod trace;
mod transactor;
mod truncating;
mod wall_clock;
mod work;
mod world;
