//! Wakes one task from another on the same thread.

use super::sleep_until;
use futures_lite::future;
use std::cell::{Cell, RefCell};
use std::task::{Poll, Waker};
use std::time::Instant;

/// Wakes the one task that waits for it.
#[derive(Default)]
pub struct Signal {
    set: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Signal {
    pub fn notify(&self) {
        if !self.set.replace(true)
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    pub async fn wait(&self) {
        future::poll_fn(|cx| {
            if self.set.replace(false) {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub async fn wait_until(&self, deadline: Option<Instant>) {
        match deadline {
            None => self.wait().await,
            Some(deadline) => future::or(self.wait(), sleep_until(deadline)).await,
        }
    }
}
