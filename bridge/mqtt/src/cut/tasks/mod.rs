//! The I/O of a [cut](super).
//!
//! ```text
//! alarms       sends the commands of the alarms that run here
//! alone        decides when the gateway leaves its site, and when it returns
//! local_store  the gateway's own partitions
//! merge        writes their records to the site
//! ```

pub(crate) mod alarms;
pub(crate) mod alone;
pub(crate) mod local_store;
pub(crate) mod merge;

use super::Cut;
use super::alone::Alone;
use crate::net::context::Context;
use weir_client::{Error, ErrorKind};

/// Uses the state of the current cut, if there is one.
fn with_alone<T>(context: &Context, run: impl FnOnce(&mut Alone) -> T) -> Option<T> {
    context.peek().mode().alone().map(run)
}

fn current_cut(context: &Context) -> Result<Cut, Error> {
    let cut = with_alone(context, |alone| alone.cut().clone());
    cut.ok_or_else(|| Error::new(ErrorKind::Unsupported, "there is no cut"))
}

/// Changes the current cut, and returns when that is durable.
async fn update_cut(context: &Context, update: impl FnOnce(&mut Cut)) -> Result<(), Error> {
    let mut cut = current_cut(context)?;
    update(&mut cut);
    context.store().store(Some(&cut)).await?;
    with_alone(context, |alone| alone.cut_stored(cut));
    Ok(())
}
