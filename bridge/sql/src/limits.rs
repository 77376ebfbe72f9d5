//! The limits of statements and queries. The manual lists them, too.

/// The longest statement.
pub const STATEMENT_BYTES_MAX: usize = 64 << 10;

/// The deepest nesting of expressions. Parsing, checking and evaluating recurse that deep.
pub const DEPTH_MAX: usize = 64;

/// The most operators, names and literals in a query. Each use of an alias counts in full.
pub const TERMS_MAX: usize = 20_000;

/// The most columns of a result or a declaration, and the most fields and aggregates of a query.
pub const COLUMNS_MAX: usize = 256;

pub const JOINS_MAX: usize = 8;

/// The most expressions after `GROUP BY`. Every part of the result is compared with each.
pub const GROUPS_MAX: usize = 32;

/// The most hopping windows that contain one record, since each is updated separately.
pub const HOPS_MAX: i64 = 1_000;

/// The longest duration, ten years. Sums of times and durations therefore cannot overflow.
pub const DURATION_MS_MAX: i64 = 3_660 * 86_400_000;

/// The latest time of a record, in the year 9999.
pub const TIME_MS_MAX: i64 = 253_402_207_200_000;

/// The longest text that an expression builds. Nested calls of `REPLACE` grow exponentially.
pub const TEXT_BYTES_MAX: usize = 64 << 10;

/// The most bytes of a record that a query with state uses, and the largest entry of its state,
/// which must fit into a record batch.
pub const STORED_BYTES_MAX: usize = 512 << 10;
pub const ENTRY_BYTES_MAX: usize = 3 << 20;

/// The most results, in bytes, that one record may cause.
pub const BURST_BYTES_MAX: usize = 16 << 20;

pub const QUERIES_MAX: usize = 100;

/// The most streams and tables, including queries. Every gateway keeps them in memory.
pub const DEFINITIONS_MAX: usize = 1_000;

/// The most `SELECT`s that run on a gateway at the same time.
pub const SELECTS_MAX: usize = 8;

/// The state of all persistent queries, and of all other ones, in units of `queries.state_bytes`.
pub const QUERY_SHARES: usize = 4;
pub const SELECT_SHARES: usize = 2;
