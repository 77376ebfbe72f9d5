//! Passes the problems of a site's other gateways to the one that reports.

use super::SITE_TIMEOUT;
use super::summary::most_urgent;
use std::time::{Duration, Instant};
use weir_client::Client;
use weir_mirror::fleet::Saved;
use weir_mirror::fleet::record::{Problem, Severity};
use weir_net::runtime::within;

/// The shortest time between two writes, so that a flapping problem does not wear the cards.
const WRITE_INTERVAL: Duration = Duration::from_secs(15);

pub struct Peers {
    saved: Saved,
    /// The problems that each gateway has published, by its id.
    published: Vec<(i32, Vec<Problem>)>,
    /// This gateway's id and the problems that it has written, once it has been a standby.
    own: Option<(i32, Vec<Problem>)>,
    attempted: Option<Instant>,
}

impl Peers {
    pub fn new(client: Client) -> Peers {
        Peers { saved: Saved::problems(client), published: Vec::new(), own: None, attempted: None }
    }

    /// Returns the problems of these gateways, as far as the site can be read.
    pub async fn read(&mut self, gateways: &[i32]) -> Vec<Problem> {
        self.refresh().await;
        let published = self.published.iter().filter(|(id, _)| gateways.contains(id));
        let named = |id: i32, problem: &Problem| Problem {
            summary: format!("Gateway {id}: {}", problem.summary),
            ..problem.clone()
        };
        published.flat_map(|(id, all)| all.iter().map(move |it| named(*id, it))).collect()
    }

    /// Publishes the problems of this standby gateway when one appears or clears.
    pub async fn publish(&mut self, id: i32, mut problems: Vec<Problem>) {
        if self.attempted.is_some_and(|at| at.elapsed() < WRITE_INTERVAL) {
            return;
        }
        // An earlier process may have left problems behind.
        if self.own.is_none() && self.refresh().await {
            let earlier = self.published.iter().find(|(other, _)| *other == id).cloned();
            self.own = earlier.or(Some((id, Vec::new())));
        }
        problems.retain(|problem| problem.severity != Severity::Notice);
        self.write(most_urgent(problems)).await;
    }

    /// Deletes this gateway's problems, which it no longer keeps current.
    pub async fn withdraw(&mut self) {
        self.write(Vec::new()).await;
    }

    async fn write(&mut self, problems: Vec<Problem>) {
        let Some((id, written)) = &mut self.own else { return };
        let kind = |problem: &Problem| (problem.severity, problem.label.clone());
        if problems.iter().map(kind).eq(written.iter().map(kind)) {
            return;
        }
        self.attempted = Some(Instant::now());
        let name = id.to_string();
        let values = [(&*name, Some(&problems).filter(|it| !it.is_empty()))];
        let write = within(SITE_TIMEOUT, Box::pin(self.saved.write(&values)));
        if matches!(write.await, Some(Ok(_))) {
            *written = problems;
        } else {
            // The write may still take effect, so the next call reads it back.
            self.own = None;
        }
    }

    async fn refresh(&mut self) -> bool {
        let mut apply = |name: &str, problems: Option<Vec<Problem>>| {
            let Ok(id) = name.parse() else { return };
            self.published.retain(|(other, _)| *other != id);
            self.published.extend(problems.map(|problems| (id, problems)));
        };
        let read = within(SITE_TIMEOUT, Box::pin(self.saved.read(&mut apply)));
        matches!(read.await, Some(Ok(_)))
    }
}
