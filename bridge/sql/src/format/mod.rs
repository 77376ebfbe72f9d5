//! Turns records into rows, and results into records.

mod csv;
mod decode;
mod encode;
pub mod json;

pub use decode::{Origin, Read, Record, decode};
pub use encode::encode;
