//! Inspects and manages the broker's clients from another thread.

use super::context::{Context, Query};
use super::manage::Task;
use crate::devices::{
    Details, Error, Group, NewMessage, RetainedPage, RetainedSearch, Search, Stored, TIMEOUT,
};
use async_channel::Sender;
use std::rc::Rc;
use std::time::Duration;
use weir_net::auth::User;
use weir_net::runtime::within;

/// The broker's clients, as one user may see and change them. The caller must check that the user
/// may see the gateway's status, and for a change that the user is an administrator.
pub struct Devices {
    queries: Sender<Query>,
    user: User,
}

impl Devices {
    pub(crate) fn new(queries: Sender<Query>, user: User) -> Devices {
        Devices { queries, user }
    }

    /// Returns a group for each state, or only for that of the search.
    pub async fn list(&self, search: Search) -> Result<Vec<Group>, Error> {
        self.request(async move |task| Ok(task.list(&search))).await
    }

    pub async fn show(&self, client_id: &str) -> Result<Details, Error> {
        let client_id = client_id.to_string();
        self.request(async move |task| task.show(&client_id).await).await
    }

    /// Ends a client's connection. Its will is published, and a persistent session stays.
    pub async fn disconnect(&self, client_id: &str) -> Result<(), Error> {
        let client_id = client_id.to_string();
        self.request(async move |task| task.disconnect(&client_id).await).await
    }

    /// Ends a client's connection and its session. Returns when that is durable.
    pub async fn delete_session(&self, client_id: &str) -> Result<(), Error> {
        let client_id = client_id.to_string();
        self.request(async move |task| task.delete_session(&client_id).await).await
    }

    /// Publishes a message as a device would. Returns when it is durable, whatever its QoS.
    pub async fn publish(&self, message: NewMessage) -> Result<Stored, Error> {
        self.request(async move |task| task.publish(&message).await).await
    }

    pub async fn retained(&self, search: RetainedSearch) -> Result<RetainedPage, Error> {
        self.request(async move |task| task.retained(&search).await).await
    }

    /// Clears a retained message by publishing an empty one. Returns when that is durable.
    pub async fn clear_retained(&self, topic: &str) -> Result<(), Error> {
        let topic = topic.to_string();
        self.request(async move |task| task.clear_retained(topic).await).await
    }

    /// Deletes a retained message without sending anything. Returns whether there was one.
    pub async fn forget_retained(&self, topic: &str) -> Result<bool, Error> {
        let topic = topic.to_string();
        self.request(async move |task| task.forget_retained(topic).await).await
    }

    /// Runs a request on the MQTT thread, in a task of its own.
    async fn request<T: Send + 'static>(
        &self,
        run: impl AsyncFnOnce(&Task) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, response) = async_channel::bounded(1);
        let user = self.user.clone();
        let start = move |context: &Rc<Context>| {
            // The caller may have reported a timeout while the broker was starting.
            if !sender.is_closed() {
                let task = Task::new(context.clone(), user);
                context.spawn(async move { _ = sender.try_send(run(&task).await) });
            }
        };
        let exchange = async {
            self.queries.send(Box::new(start)).await.ok()?;
            response.recv().await.ok()
        };
        // The broker's own timeout has the better message.
        let response = within(TIMEOUT + Duration::from_secs(2), exchange).await;
        let why = "the MQTT broker did not respond because it is starting, stopping or \
                   overloaded; a change may still take effect";
        response.flatten().unwrap_or(Err(Error::Failed(why.into())))
    }
}
