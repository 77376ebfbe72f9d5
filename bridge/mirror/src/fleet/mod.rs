//! Fleet status: each site reports its state to a compacted topic at the centre.
//!
//! ```text
//! record          the format of a report, for gateways and for readers
//! Reporter        signs and sends the reports that its caller observes
//! Schedule        when a report is due
//! Link            the connection to the centre, and the topic there
//! IdentityStore   the site's signing key
//! ```

mod identity;
mod link;
pub mod record;
mod reporter;
mod schedule;
mod status;

pub use reporter::{Observation, Reporter};
pub use status::{Handle, Settings, State, Status};
