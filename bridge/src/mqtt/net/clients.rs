//! Answers other threads that ask for the status or for the connected clients.

use super::context::Context;
use crate::mqtt::status::ClientStatus;
use crate::runtime;
use async_channel::{Receiver, Sender};
use std::rc::Rc;

pub(crate) enum Look {
    /// The channel closes when the status is up to date.
    Status(Sender<()>),
    Clients(Sender<Vec<ClientStatus>>),
}

pub(crate) async fn answer(context: Rc<Context>, looked: Receiver<Look>) {
    while let Ok(look) = looked.recv().await {
        match look {
            Look::Status(_done) => context.peek().update_status(),
            Look::Clients(answer) => _ = answer.try_send(context.peek().clients(runtime::now())),
        }
    }
}
