//! Decides which gateway of a site reports what concerns them all, and shares what it has reported.
//!
//! The first serving gateway does. Nothing fences it, and no message waits for the site's record:
//! in doubt, a person gets a message twice.

use super::group::Group;
use async_channel::{Receiver, Sender};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_client::{Bootstrap, Client, LocalNode, Standby};
use weir_mirror::fleet::Saved;
use weir_net::runtime::within;
use weir_protocol::local::Standing;
use weir_sink::notify::{Role, Sent};

const STANDBY: Standby = Standby { topics: Some(&[]), interval: Duration::from_secs(1) };
const SITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the previous gateway gets to finish a message and to record it.
const HANDOVER: Duration = Duration::from_secs(3);
/// A gateway that lacks its site or the site's record for this long goes on without. An election
/// is much shorter.
const WAIT_MAX: Duration = Duration::from_secs(10);

pub struct Site<'a> {
    port: Arc<dyn LocalNode>,
    client: Client,
    group: &'a Group,
    /// The records that were read but not adopted yet, because the read did not finish.
    unread: RefCell<BTreeMap<String, Vec<Sent>>>,
    sent: (Sender<()>, Receiver<()>),
}

impl<'a> Site<'a> {
    pub fn new(port: Arc<dyn LocalNode>, group: &'a Group) -> Site<'a> {
        let settings = weir_client::Settings::new(Bootstrap::Local(port.clone()), "weir-notify");
        let client = Client::new(weir_client::Settings { retry_for: SITE_TIMEOUT, ..settings });
        if !port.is_standalone() {
            group.notifiers().iter().for_each(|it| it.assume(Role::StandsBy));
        }
        Site { port, client, group, unread: RefCell::default(), sent: async_channel::bounded(1) }
    }

    /// Shares a message that was just sent without delay.
    pub fn wake(&self) {
        // A full channel has the same request already.
        let _ = self.sent.0.try_send(());
    }

    pub async fn run(&self) -> Infallible {
        if self.port.is_standalone() {
            return std::future::pending().await;
        }
        let mut saved = Saved::notified(self.client.clone());
        // The role that the site's state suggests, and since when.
        let mut wanted = (Role::StandsBy, Instant::now());
        loop {
            let (role, is_current) = match self.port.site().standing {
                Standing::Starting => (Role::StandsBy, false),
                Standing::CutOff => (Role::Alone, false),
                Standing::InSite => {
                    let is_current = self.synchronize(&mut saved).await;
                    let check = within(SITE_TIMEOUT, Box::pin(STANDBY.check(&self.client))).await;
                    let is_first = check.and_then(Result::ok).map(|role| role.is_first);
                    let is_first = is_first.unwrap_or(wanted.0 == Role::Leads);
                    (if is_first { Role::Leads } else { Role::StandsBy }, is_current)
                }
            };
            if role != wanted.0 {
                wanted = (role, Instant::now());
            }
            let has_waited = wanted.1.elapsed() >= if is_current { HANDOVER } else { WAIT_MAX };
            let role = if has_waited { role } else { Role::StandsBy };
            self.group.notifiers().iter().for_each(|it| it.assume(role));
            within(STANDBY.interval, self.sent.1.recv()).await;
        }
    }

    /// Records the last messages before the gateway stops.
    pub async fn close(&self) {
        if !self.port.is_standalone() && self.port.site().standing == Standing::InSite {
            let saved = Saved::notified(self.client.clone());
            within(SITE_TIMEOUT, Box::pin(self.write(&saved))).await;
        }
    }

    /// Returns whether this gateway knows all that the others have reported.
    async fn synchronize(&self, saved: &mut Saved) -> bool {
        let notifiers = self.group.notifiers();
        let mut apply = |name: &str, record: Option<Vec<Sent>>| {
            if notifiers.iter().any(|it| it.name() == name) {
                self.unread.borrow_mut().extend(record.map(|record| (name.into(), record)));
            }
        };
        let read = within(WAIT_MAX, Box::pin(saved.read(&mut apply))).await;
        if !matches!(read, Some(Ok(()))) {
            return false;
        }
        for (name, record) in self.unread.take() {
            if let Some(notifier) = notifiers.iter().find(|it| it.name() == name) {
                notifier.adopt(record);
                self.group.save_soon();
            }
        }
        if let Some(Err(error)) = within(SITE_TIMEOUT, Box::pin(self.write(saved))).await {
            log::debug!("notifications: {error}");
        }
        true
    }

    async fn write(&self, saved: &Saved) -> weir_client::Result<()> {
        for notifier in self.group.notifiers() {
            if let Some(record) = notifier.unshared() {
                saved.create().await?;
                saved.write(&[(notifier.name(), Some(&record))]).await?;
                notifier.on_shared(&record);
            }
        }
        Ok(())
    }
}
