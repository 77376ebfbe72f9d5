//! Fleet status: each site reports its state to a compacted topic at the centre.
//!
//! ```text
//! record          the format of a report, for gateways and for readers
//! orders          the settings for orders, and their part of a report
//! Reporter        signs and sends the reports that its caller observes
//! Schedule        when a report is due
//! Link            the connection to the centre, and the topic there
//! Courier         sends the answers to questions, and pulled records in Parcels
//! IdentityStore   the site's signing key
//! Saved           the site's sensors, and the problems of the gateways that do not report
//! ```

pub mod courier;
mod identity;
mod link;
pub mod orders;
pub mod parcel;
pub mod record;
mod reporter;
mod rights;
mod saved;
mod schedule;
mod status;

pub use crate::target::client as connect;
pub use identity::{card_key, site_key};
pub use reporter::{Observation, Reporter, budget_left};
pub use rights::question_rights;
pub use saved::Saved;
pub use status::{Handle, Joining, Sensors, Settings, State, Status};
