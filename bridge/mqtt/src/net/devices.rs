//! Inspects and manages the broker's clients from another thread.

use super::clients::Look;
use super::manage::{Answer, Request};
use crate::devices::{
    Details, Error, Group, NewMessage, RetainedPage, RetainedSearch, Search, Stored, TIMEOUT,
};
use async_channel::Sender;
use std::time::Duration;
use weir_net::auth::User;

/// The broker's clients, as one user may see and change them. The caller must check that the user
/// may see the gateway's status, and for a change that the user is an administrator.
pub struct Devices {
    looks: Sender<Look>,
    user: User,
}

impl Devices {
    pub(crate) fn new(looks: Sender<Look>, user: User) -> Devices {
        Devices { looks, user }
    }

    /// Returns a group for each state, or only for that of the search.
    pub async fn list(&self, search: Search) -> Result<Vec<Group>, Error> {
        let Answer::Groups(groups) = self.ask(Request::List(search)).await? else { unreachable!() };
        Ok(groups)
    }

    pub async fn show(&self, client_id: &str) -> Result<Details, Error> {
        let answer = self.ask(Request::Show(client_id.into())).await?;
        let Answer::Details(details) = answer else { unreachable!() };
        Ok(*details)
    }

    /// Ends a client's connection. Its will is published, and a persistent session stays.
    pub async fn disconnect(&self, client_id: &str) -> Result<(), Error> {
        self.ask(Request::Disconnect(client_id.into())).await.map(drop)
    }

    /// Ends a client's connection and its session. Returns when that is durable.
    pub async fn delete_session(&self, client_id: &str) -> Result<(), Error> {
        self.ask(Request::DeleteSession(client_id.into())).await.map(drop)
    }

    /// Publishes a message as a device would. Returns when it is durable, whatever its QoS.
    pub async fn publish(&self, message: NewMessage) -> Result<Stored, Error> {
        let answer = self.ask(Request::Publish(message)).await?;
        let Answer::Stored(stored) = answer else { unreachable!() };
        Ok(stored)
    }

    pub async fn retained(&self, search: RetainedSearch) -> Result<RetainedPage, Error> {
        let answer = self.ask(Request::Retained(search)).await?;
        let Answer::Retained(page) = answer else { unreachable!() };
        Ok(page)
    }

    /// Clears a retained message by publishing an empty one. Returns when that is durable.
    pub async fn clear_retained(&self, topic: &str) -> Result<(), Error> {
        self.ask(Request::ClearRetained(topic.into())).await.map(drop)
    }

    /// Sends a request to the MQTT thread. Each kind of request has one kind of response.
    async fn ask(&self, request: Request) -> Result<Answer, Error> {
        let (sender, answer) = async_channel::bounded(1);
        let ask = async {
            let look = Look::Manage(Box::new((self.user.clone(), request)), sender);
            self.looks.send(look).await.ok()?;
            answer.recv().await.ok()
        };
        let timeout = async {
            // The broker's own timeout has the better message.
            weir_net::runtime::sleep(TIMEOUT + Duration::from_secs(2)).await;
            None
        };
        let why = "the MQTT broker did not respond because it is starting, stopping or \
                   overloaded; a change may still take effect";
        futures_lite::future::or(ask, timeout).await.unwrap_or(Err(Error::Failed(why.into())))
    }
}
