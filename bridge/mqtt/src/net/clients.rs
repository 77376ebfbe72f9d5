//! Serves other threads' requests for the status, and for inspecting and managing clients.

use super::context::Context;
use super::manage::{self, Answer, Request};
use crate::devices::Error;
use crate::status::ClientStatus;
use async_channel::{Receiver, Sender};
use std::rc::Rc;
use weir_net::auth::User;
use weir_net::runtime;

pub(crate) enum Look {
    /// The channel closes when the status is up to date.
    Status(Sender<()>),
    Clients(Sender<Vec<ClientStatus>>),
    Manage(Box<(User, Request)>, Sender<Result<Answer, Error>>),
}

pub(crate) async fn answer(context: Rc<Context>, looked: Receiver<Look>) {
    while let Ok(look) = looked.recv().await {
        match look {
            Look::Status(_done) => context.peek().update_status(),
            Look::Clients(answer) => _ = answer.try_send(context.peek().clients(runtime::now())),
            // Its sender has reported a timeout while the broker was starting.
            Look::Manage(_, answer) if answer.is_closed() => {}
            Look::Manage(request, answer) => {
                let (own, (user, request)) = (context.clone(), *request);
                context.spawn(async move {
                    _ = answer.try_send(manage::perform(&own, user, request).await);
                });
            }
        }
    }
}
