//! Serves other threads' requests for the status, and for inspecting and managing clients.

use super::context::Context;
use super::manage::{self, Request, Response};
use crate::devices::Error;
use crate::status::ClientStatus;
use async_channel::{Receiver, Sender};
use std::rc::Rc;
use weir_net::auth::User;

pub(crate) enum Query {
    /// The channel closes when the status is up to date.
    Status(Sender<()>),
    Clients(Sender<Vec<ClientStatus>>),
    Manage(Box<(User, Request)>, Sender<Result<Response, Error>>),
}

pub(crate) async fn serve_queries(context: Rc<Context>, query_receiver: Receiver<Query>) {
    while let Ok(query) = query_receiver.recv().await {
        match query {
            Query::Status(_done) => context.hub_now().update_status(),
            Query::Clients(response) => {
                _ = response.try_send(context.hub_now().directory().clients())
            }
            // Its sender has reported a timeout while the broker was starting.
            Query::Manage(_, response) if response.is_closed() => {}
            Query::Manage(request, response) => {
                let (own, (user, request)) = (context.clone(), *request);
                context.spawn(async move {
                    _ = response.try_send(manage::perform(&own, user, request).await);
                });
            }
        }
    }
}
