//! Parses statements. The grammar is in the manual (`docs/sql.md`).
//!
//! Why not `sqlparser`: it adds 1.1 MB to the binary, rejects `WINDOW TUMBLING` and `EMIT`, and
//! reports no position for an error at the end of a statement.

pub mod ast;
mod declaration;
mod expression;
mod lexer;
mod parser;
mod select;
mod statement;
mod unsupported;
mod window;

pub use declaration::Declaration;
pub use expression::{ARITHMETIC, COMPARISONS};
pub use lexer::{Piece, split};
pub use select::mqtt_hint;
pub use statement::{parse, parse_condition, parse_stored};
pub use unsupported::unsupported;
