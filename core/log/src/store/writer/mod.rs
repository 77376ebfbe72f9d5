//! The write path: frames that are not yet durable.

pub mod budget;
pub mod buffer;
pub mod checkpoint;
pub mod commit;
pub mod lanes;
pub mod moves;
pub mod pending;
pub mod spenders;
pub mod window;
