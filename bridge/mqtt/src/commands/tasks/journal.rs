//! Writes and reads the [journal of commands](weir_client::commands), and looks after held
//! commands. Without downlinks it does nothing.

use crate::net::context::Context;
use crate::pipeline::Pipeline;
use std::rc::Rc;
use std::time::Duration;
use weir_client::commands::{Event, JOURNAL};
use weir_client::{Client, Error};
use weir_net::runtime;

/// Interval at which held commands are checked, and a failed write is retried.
const RETRY_EVERY: Duration = Duration::from_millis(500);

struct Task<'a> {
    context: &'a Context,
    client: Client,
    has_topic: bool,
    /// The offset up to which the journal has been searched for the mirror's decisions.
    searched_to: i64,
}

/// Serves the journal forever.
pub(crate) async fn run(context: Rc<Context>) {
    let client = context.new_client();
    let mut task = Task { context: &context, client, has_topic: false, searched_to: 0 };
    // A gateway that is cut off later could not look up the last restore.
    let mut is_unprepared = true;
    loop {
        let has_held = context.peek().delivery().commands().clearances().take_held();
        let has_downlinks = !context.peek().delivery().downlinks().is_empty();
        let is_first = has_downlinks && std::mem::take(&mut is_unprepared);
        if has_held || is_first {
            task.find_decisions(has_held)
                .await
                .unwrap_or_else(|error| log::debug!("mqtt: {error}"));
            context.hub().resume_commands();
        }
        // A power cut repeats a command until its answer is stored, so that must not have to wait
        // for the topic's creation.
        if is_first {
            task.has_topic = task.client.open_journal().await.is_ok();
        }
        let has_failed =
            task.write().await.inspect_err(|error| log::debug!("mqtt: {error}")).is_err();
        if has_failed {
            task.has_topic = false;
            context.peek().delivery().commands().journal().written(None);
            context.hub().resume_commands();
        }
        match has_failed || has_held {
            true => task.pause(has_failed).await,
            false => context.wakeups.journal.wait().await,
        }
    }
}

/// Stands in for [`run`] during a cut, when a held command can only be given up.
pub(crate) async fn run_alone(context: Rc<Context>) {
    context.hub().resume_commands();
    loop {
        context.wakeups.journal.wait().await;
        while context.peek().delivery().commands().clearances().take_held() {
            context.hub().resume_commands();
            runtime::sleep(RETRY_EVERY).await;
        }
    }
}

/// Applies the events from an offset on. `failed` is the gateway whose clients are expected to
/// return.
pub(super) async fn load(context: &Context, from: i64, failed: Option<i32>) -> Result<(), Error> {
    let each = |record| {
        if let Some(Event::Delivery(event)) = Event::decode(&record) {
            context.peek().delivery().commands().journal().read(&event, failed);
        }
    };
    let end = context.client().read_to_end(JOURNAL, 0, Some(from), each).await?;
    context.peek().delivery().commands().journal().read_to = end;
    Ok(())
}

/// While commands are redelivered, reads which of them clients have had at other gateways.
pub(crate) async fn catch_up(context: &Context) {
    let from = context.peek().delivery().commands().journal().read_to;
    let redelivers = context.peek().delivery().commands().redelivered_from().is_some();
    if redelivers && context.peek().mode().clients_roam() {
        load(context, from, None).await.unwrap_or_else(|error| log::debug!("mqtt: {error}"));
    }
}

impl Task<'_> {
    async fn write(&mut self) -> Result<(), Error> {
        loop {
            let events = {
                let mut hub = self.context.peek();
                let Pipeline { delivery, notices, .. } = hub.pipeline();
                delivery.unwritten_events(&|topic| notices.count_interested(topic))
            };
            if events.is_empty() {
                return Ok(());
            }
            if !self.has_topic {
                self.client.open_journal().await?;
                self.has_topic = true;
            }
            self.client.write_journal(&events).await?;
            self.context.peek().delivery().commands().journal().written(Some(events.len()));
            self.context.hub().resume_commands();
        }
    }

    /// Waits for the next attempt, and meanwhile writes the events of other commands.
    async fn pause(&mut self, has_failed: bool) {
        let until = runtime::now() + RETRY_EVERY;
        while !has_failed && runtime::now() < until && self.write().await.is_ok() {
            self.context.wakeups.journal.wait_until(Some(until)).await;
        }
        runtime::sleep_until(until).await;
    }

    /// Looks up the site's last restore, and if `is_needed` what the mirror has decided since.
    async fn find_decisions(&mut self, is_needed: bool) -> Result<(), Error> {
        let known = self.context.peek().delivery().commands().clearances().restore();
        let restore = match known {
            Some(restore) => restore,
            None => self.client.last_restore().await?,
        };
        self.context.peek().delivery().commands().clearances().set_restore(restore);
        if restore > 0 && is_needed {
            let each = |record| {
                if let Some(event) = Event::decode(&record) {
                    self.context.peek().delivery().commands().clearances().read(event);
                }
            };
            let from = Some(self.searched_to);
            self.searched_to = self.client.read_to_end(JOURNAL, 0, from, each).await?;
        }
        Ok(())
    }
}
