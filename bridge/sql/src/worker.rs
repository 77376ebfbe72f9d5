//! The thread on which `SELECT`s run. It exists only while there are any.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use smol::LocalExecutor;

use weir_net::runtime::{LocalBoxed, lock, spawn_local, within};
use weir_schema::STACK_BYTES;

/// The interval at which the thread checks whether it is still needed.
const LINGER: Duration = Duration::from_secs(2);

/// Makes a future that must stay on the thread.
pub type Job = Box<dyn FnOnce() -> LocalBoxed<'static, ()> + Send>;

type Inbox = Arc<Mutex<Option<Sender<Job>>>>;

#[derive(Default)]
pub struct Worker {
    /// `None` while there is no thread.
    inbox: Inbox,
}

impl Worker {
    pub fn spawn(&self, job: Job) -> io::Result<()> {
        let mut inbox = lock(&self.inbox);
        if inbox.as_ref().is_none_or(Sender::is_closed) {
            let ((sender, jobs), inbox_of_thread) =
                (async_channel::unbounded(), self.inbox.clone());
            let builder = std::thread::Builder::new().name("weir-select".into());
            builder.stack_size(STACK_BYTES).spawn(move || run(&jobs, &inbox_of_thread))?;
            *inbox = Some(sender);
        }
        let is_sent = inbox.as_ref().is_some_and(|sender| sender.try_send(job).is_ok());
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

fn run(jobs: &Receiver<Job>, inbox: &Inbox) {
    let executor = LocalExecutor::new();
    weir_net::runtime::block_on(executor.run(async {
        loop {
            if let Some(Ok(job)) = within(LINGER, jobs.recv()).await {
                spawn_local(&executor, job()).detach();
                continue;
            }
            let mut inbox = lock(inbox);
            if executor.is_empty() && jobs.is_empty() {
                *inbox = None;
                return;
            }
        }
    }));
}
