//! Runs queries on the node's own thread. Each takes a few microseconds there; the results are
//! processed on the caller's thread.

use crate::driver::Handle;
use async_channel::Sender;
use smol::LocalExecutor;

type Query = Box<dyn FnOnce(&Handle) + Send>;

#[derive(Clone)]
pub struct Node(Sender<Query>);

impl Node {
    /// `executor` must belong to the node's thread.
    pub fn new(handle: Handle, executor: &LocalExecutor<'static>) -> Node {
        let (sender, queries) = async_channel::bounded::<Query>(1);
        let serve = async move {
            while let Ok(run) = queries.recv().await {
                run(&handle);
            }
        };
        executor.spawn(serve).detach();
        Node(sender)
    }

    pub async fn query<T: Send + 'static>(
        &self,
        run: impl FnOnce(&Handle) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = async_channel::bounded(1);
        let run = move |handle: &Handle| _ = sender.try_send(run(handle));
        let _ = self.0.send(Box::new(run)).await;
        match result.recv().await {
            Ok(result) => result,
            // The gateway is shutting down, and this thread ends with it.
            Err(_) => std::future::pending().await,
        }
    }
}
