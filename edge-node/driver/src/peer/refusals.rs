//! Remembers why gateways refuse each other, and keeps a new gateway to one cluster.

use super::Peers;
use super::greet::Failed;
use std::time::{Duration, Instant};
use weir_core::peer::handshake::Hello;
use weir_protocol::small::SmallMap;

/// A refusal is reported once it has been repeated for this long, and until it has not been
/// repeated for as long. Gateways dial again within two seconds.
const LASTING: Duration = Duration::from_secs(5);
/// Strangers can connect from any number of addresses.
const REFUSALS_MAX: usize = 8;

/// The first and the last time of each refusal, by its text.
#[derive(Default)]
pub(super) struct Refusals(SmallMap<String, (Instant, Instant)>);

impl Peers {
    /// The reasons why gateways that do reach each other stay disconnected.
    pub fn refusals(&self) -> Vec<String> {
        let is_lasting = |(first, last): &(Instant, Instant)| {
            *last - *first >= LASTING && last.elapsed() < LASTING
        };
        let refusals = self.refusals.borrow();
        refusals.0.iter().filter(|it| is_lasting(it.1)).map(|it| it.0.clone()).collect()
    }

    /// Says that this gateway's log belongs to no cluster yet.
    pub fn set_new(&self) {
        self.is_new.set(true);
    }

    pub(super) fn note_failure(&self, about: String, failed: &Failed) {
        if let Failed::Refused(why) = failed {
            let (refusals, now) = (&mut self.refusals.borrow_mut().0, Instant::now());
            refusals.retain(|_, (_, last)| now - *last < LASTING);
            if refusals.len() < REFUSALS_MAX {
                refusals.entry(format!("{about}: {why}")).or_insert((now, now)).1 = now;
            }
        }
        self.warn_once(about, failed.to_string());
    }

    /// A new gateway belongs to the first cluster that it meets, and from then on the handshake
    /// refuses any other. That cluster must be the one that its `cluster.voters` describes.
    pub(super) fn choose_cluster(&self, peer: &Hello) -> Result<(), Failed> {
        let mut own = self.hello.borrow_mut();
        let Some(own) = own.as_mut().filter(|_| self.is_new.get() && peer.cluster.is_some()) else {
            return Ok(());
        };
        let is_listed = self.settings.voters.contains_key(&peer.node) || peer.voters == own.voters;
        match own.cluster {
            None if is_listed => own.cluster = peer.cluster,
            cluster if cluster == peer.cluster => {}
            _ => {
                let why = "it belongs to another cluster than the one that this gateway joins";
                return Err(Failed::Refused(why.into()));
            }
        }
        Ok(())
    }
}
