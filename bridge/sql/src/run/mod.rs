//! Feeds plans with records from topics, and commits the results of persistent queries.
//!
//! | module | purpose |
//! |---|---|
//! | `start`, `cursor`, `inputs` | fetch the input partitions, and merge them by time |
//! | `schemas` | decodes Avro and Protobuf |
//! | `clock` | tells when records have arrived |
//! | `task` | joins those with a plan and its state: one running query, persistent or not |
//! | `writer`, `outbox` | turn results into record batches, and produce them |
//! | `entry`, `session`, `runner` | run all persistent queries in one transaction, on one thread |
//! | `handover` | carries positions over to the definition that replaces a query |
//! | `backlog`, `holds` | measure the lag of queries that are not running; hold back retention |
//! | `elsewhere` | corrects the status of queries that another gateway should run |
//! | `space`, `orphans` | keep queries from filling the log, and clean up after dropped ones |
//! | `alone` | runs the alarms on a gateway that is cut off from its site |

pub mod alone;
mod backlog;
pub mod clock;
mod cursor;
mod elsewhere;
mod entry;
mod handover;
pub mod holds;
mod inputs;
mod orphans;
mod outbox;
mod pace;
mod runner;
mod schemas;
mod session;
mod space;
mod start;
mod task;
mod writer;

pub use inputs::wait_for_records;
pub use outbox::Outbox;
pub use runner::{run, whose_turn};
pub use start::locate;
pub use task::{FieldUse, Output, Task, Turn, meter};
pub use writer::new_topics;
