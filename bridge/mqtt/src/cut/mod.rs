//! A cut: a time in which this gateway serves its devices without its site.
//!
//! The gateway then works like a standalone one, on its [local store](weir_protocol::local). The
//! local delivery log and retained messages continue the site's offsets from where this gateway had
//! read them, so a subscriber needs no change when a cut begins. When the site is back, the local
//! records are [merged](crate::cut::merge) into it.
//!
//! ```text
//! record   the stored description of a cut, and the marks of merged records
//! alone    the state of a gateway that serves alone
//! merge    which of its records enter the site
//! contest  which gateway keeps a session
//! tasks    leaving the site, the local store, and the reads and writes of a merge
//! ```

pub(crate) mod alone;
pub(crate) mod contest;
pub(crate) mod merge;
mod record;
pub(crate) mod tasks;

pub(crate) use record::{Cut, Mark, Offsets, hash};
pub(crate) use weir_client::Correction;
