//! Remote brokers in a simulation, which a client reaches in memory instead of over TCP.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::MemoryConnection;
use crate::error::{Error, ErrorKind, Result};

type Accept = Box<dyn Fn() -> Option<MemoryConnection>>;

thread_local! {
    static LISTENERS: RefCell<BTreeMap<String, Accept>> = RefCell::default();
}

/// Serves this thread's connections to `host:port`. `accept` refuses one by returning `None`.
pub fn listen(address: &str, accept: impl Fn() -> Option<MemoryConnection> + 'static) {
    LISTENERS.with_borrow_mut(|all| all.insert(address.into(), Box::new(accept)));
}

/// Returns `None` if the address is not that of a simulated broker.
pub(crate) fn connect(address: &str) -> Option<Result<MemoryConnection>> {
    let accepted = LISTENERS.with_borrow(|all| all.get(address).map(|accept| accept()))?;
    let refused = || Error::new(ErrorKind::Network, format!("no connection to {address}"));
    Some(accepted.ok_or_else(refused))
}
