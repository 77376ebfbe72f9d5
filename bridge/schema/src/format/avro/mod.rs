//! Avro schemas, following Apache Avro's Java library 1.12 as Confluent's registry configures it.
//!
//! Values are read and written as plain JSON:
//!
//! | Avro | decoded as | also accepted |
//! |---|---|---|
//! | record, map | object, in the order of the data | fields that have a default may be missing |
//! | union | the value of the branch | `{"branch name": value}` |
//! | int, long | number | `5.0`, `1e3` |
//! | float, double | number, `"NaN"`, `"Infinity"`, `"-Infinity"` | integers that fit exactly |
//! | enum | the symbol | |
//! | bytes, fixed | base64 with padding | |
//! | decimal, big-decimal | number with all its digits | the number as a string |
//! | date, time, timestamp | ISO 8601, or the number if it is out of range | the number |
//! | uuid | text with hyphens | |
//! | duration | `{"months":1,"days":2,"milliseconds":3}` | |
//!
//! A fraction becomes the nearest float or double. Any other loss of information is an error.
//!
//! Why a type graph of our own: `apache-avro` 0.23 drops properties when it parses, compares
//! references to named types by name alone, and reserves memory for the item count that a record
//! claims.

mod compatibility;
mod decode;
mod encode;
mod logical;
mod parse;
mod print;
#[cfg(test)]
mod tests;
mod tree;
mod types;

use weir_net::text::{Replacement, replace_controls};

use self::types::{Id, Types};
use super::{Import, Invalid, ValueError, shorten};

#[derive(Debug)]
pub struct Avro {
    types: Types,
    root: Id,
    /// The top-level types of the references, which the text names without defining them.
    imported: Vec<Id>,
    text_bytes: usize,
}

impl ValueError {
    fn in_field(mut self, name: &str) -> ValueError {
        self.path.push(format!(".{}", excerpt(name)));
        self
    }

    fn in_item(mut self, index: usize) -> ValueError {
        self.path.push(format!("[{index}]"));
        self
    }
}

/// Shortens untrusted text for an error message, and keeps it on one line.
fn excerpt(text: &str) -> String {
    replace_controls(&shorten(text, 80), char::is_control, Replacement::MARK)
}
