//! Administrative requests that the controller decides: leaders, replicas, gateways, voters, users,
//! ACLs and quotas.
//!
//! Other gateways forward these requests to the controller. The response is built immediately, and
//! sent once the decision is committed.

pub(super) mod acls;
pub(super) mod gateways;
pub(super) mod partitions;
mod quorum;
pub(super) mod quotas;
pub(super) mod users;

pub(super) use gateways::{DRAINING, alter_gateway};
pub(super) use quotas::too_early;
