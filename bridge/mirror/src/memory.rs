//! The mirror's reserved share of memory, which it uses without waiting for the shared budget.
//!
//! | use | limit for all routes together |
//! |---|---|
//! | batch sets in flight or read ahead, and responses of downward routes | [`SETS_BYTES_MAX`] |
//! | a record or batch that is larger than its route's part of that | one at a time |
//! | a large decompressed batch | one at a time |

use std::sync::Arc;
use std::time::Duration;

use smol::lock::{Mutex, MutexGuardArc};
use weir_net::runtime;

use crate::settings::Route;

/// With up to six routes, each has room for transactions of the default size.
const SETS_BYTES_MAX: usize = 12 << 20;

/// Smaller batch sets would waste the link. It takes 96 routes to get there.
const SET_BYTES_MIN: usize = 64 << 10;

/// The longest wait for another route's oversized record, after which other partitions get a turn.
const OVERSIZED_WITHIN: Duration = Duration::from_secs(2);

/// The memory that these routes take when all are busy: each holds records as they were fetched, as
/// they are sent, and for its next transaction.
pub fn memory_bytes(routes: &[Route]) -> usize {
    let set_bytes = Share::among(routes.len()).set_bytes;
    routes.iter().map(|route| 3 * route.transaction_bytes.min(set_bytes)).sum()
}

/// The right to hold one of the things that exist one at a time.
pub(crate) type Permit = MutexGuardArc<()>;

/// One route's part of the memory. Clones share their permits.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    set_bytes: usize,
    oversized: Arc<Mutex<()>>,
    unpacking: Arc<Mutex<()>>,
}

impl Share {
    /// Returns the equal part of each of `routes` routes.
    pub fn among(routes: usize) -> Share {
        let set_bytes = (SETS_BYTES_MAX / 2 / routes.max(1)).max(SET_BYTES_MIN);
        Share { set_bytes, oversized: Arc::default(), unpacking: Arc::default() }
    }

    /// The size limit of a fetch, and of a batch set in memory.
    pub fn set_bytes(&self) -> usize {
        self.set_bytes
    }

    /// Waits briefly for the right to exceed [`Share::set_bytes`] by one record or batch.
    pub async fn oversized(&self) -> Option<Permit> {
        runtime::within(OVERSIZED_WITHIN, self.oversized.lock_arc()).await
    }

    /// Waits for the right to decompress a large batch. Never hold it while using the link.
    pub async fn unpacking(&self) -> Permit {
        self.unpacking.lock_arc().await
    }
}
