//! Serves other threads' requests for the status, and for inspecting and managing clients.

use super::context::Context;
use crate::status::ClientStatus;
use async_channel::{Receiver, Sender};
use std::rc::Rc;

pub(crate) enum Query {
    /// The channel closes when the status is up to date.
    Status(Sender<()>),
    Clients(Sender<Vec<ClientStatus>>),
    Manage(Box<dyn FnOnce(Rc<Context>) + Send>),
}

pub(crate) async fn serve_queries(context: Rc<Context>, query_receiver: Receiver<Query>) {
    while let Ok(query) = query_receiver.recv().await {
        match query {
            Query::Status(_done) => context.hub_now().update_status(),
            Query::Clients(response) => {
                _ = response.try_send(context.hub_now().directory().clients())
            }
            Query::Manage(start) => start(context.clone()),
        }
    }
}
