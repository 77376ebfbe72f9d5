//! Merges a [cut](crate::cut) into the site, while the gateway goes on serving its devices alone.
//!
//! ```text
//! turn      one gateway merges at a time        writer    produces to the site
//! site      reads the site's partitions         messages  records, retained messages and entries
//! sessions  the site's copies of sessions       resends   finds merged publishes for the hub
//! search    finds the messages that the site has already
//! commands  lists the receivers of the commands that alarms have sent
//! ```
//!
//! A pass reads what the site has stored since the cut began, and then appends the local records
//! that it lacks. Passes repeat until little is left. For the last one, new messages wait, and then
//! the hub returns to the site in one step.
//!
//! Every merged record carries a [mark](crate::cut::Mark), so an attempt that was interrupted, even
//! by a power cut, is repeated without writing anything twice.

mod commands;
mod messages;
mod resends;
mod search;
mod sessions;
mod site;
mod turn;
mod writer;

pub(crate) use resends::search as search_resends;

use super::{current_cut, with_alone};
use crate::commands::tasks::unfinished;
use crate::cut::Offsets;
use crate::delivery::{LOG, RETAINED, SiteLog};
use crate::hub::{Rejoin, Tail};
use crate::ingest::{TopicMetadata, TopicNumber, topics};
use crate::net::context::{Context, all_topics, clock};
use crate::net::{start, tails, takeover};
use futures_lite::future;
use messages::Messages;
use sessions::Sessions;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{Error, join_all};
use weir_net::runtime;

/// A pass over fewer records is followed by the last one. So is a pass that has not gained on the
/// publishers.
const LAST_PASS_RECORDS: i64 = 2_000;

/// Time for which new messages wait for the last pass, or twice the time of the pass before it if
/// that is longer. It doubles whenever it is not enough.
const HOLD: Duration = Duration::from_millis(500);

/// A longer pass has waited for a timeout, and says nothing about the next one.
const PASS_MAX: Duration = Duration::from_secs(3);

/// Merges the cut and returns the hub to the site.
pub(super) async fn run(context: &Rc<Context>) -> Result<(), Error> {
    let client = context.client();
    start::create_rule_topics(context).await;
    let specs = context.peek().internal_topics();
    let found = join_all(specs.iter().map(|spec| topics::open(client, spec))).await;
    let found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
    let internal: Vec<_> = specs.iter().map(|spec| spec.topic).zip(found).collect();
    turn::wait(context).await?;
    let result = future::or(merge(context, internal), turn::keep(context)).await;
    context.spawn(end_turn(context.clone(), result.is_ok()));
    result
}

/// Lets the next gateway merge. After a merge, it must first see which sessions this one has kept.
async fn end_turn(context: Rc<Context>, has_merged: bool) {
    if has_merged {
        let is_cut_again = context.until(&|hub| hub.mode().alone().is_some());
        runtime::within(turn::VALID_FOR / 2, future::or(context.sessions_stored(), is_cut_again))
            .await;
    }
    if context.peek().mode().alone().is_none() || !has_merged {
        turn::release(&context).await;
    }
}

async fn merge(
    context: &Rc<Context>,
    mut topics: Vec<(TopicNumber, TopicMetadata)>,
) -> Result<(), Error> {
    let client = context.client();
    let began = runtime::now();
    let epoch = weir_client::site_epoch(context.peek().ingest().node());
    let new_producer = async || {
        let granted = client.init_producer_id(None).await?;
        Ok::<_, Error>((granted.producer_id, epoch))
    };
    let (producer, merger) = future::try_zip(new_producer(), new_producer()).await?;
    let time = context.site().time;
    let correction = with_alone(context, |it| it.correction(time, clock())).unwrap_or_default();
    // The notices are read again from their start.
    context.hub().notices().forget();
    tails::read_to_end(context, Tail::Notices).await?;
    let mut messages = Messages::new(context, merger, correction).await?;
    let mut sessions = Sessions::new(context, correction);
    let existing = all_topics(client).await;
    takeover::note_present(context).await;
    start::position_feeds(context, &existing, client.log_end(LOG, 0).await?).await;
    let mut pass = async |messages: &mut Messages| {
        sessions.read(context, &existing).await?;
        let moved = context.peek().moved_subscribers(sessions.site());
        messages.pass(context, &moved).await
    };
    let mut hold = HOLD;
    let ends = loop {
        let mut before = i64::MAX;
        let mut pass_began = runtime::now();
        while let count = pass(&mut messages).await?
            && (LAST_PASS_RECORDS..before).contains(&count)
        {
            (before, pass_began) = (count, runtime::now());
        }
        hold = hold.max(2 * runtime::elapsed(pass_began).min(PASS_MAX));
        context.hub().update_merge(|merge| merge.holds_messages = true);
        let last_pass = async {
            context.until(&|hub| hub.settled_ends().is_some()).await;
            pass(&mut messages).await
        };
        future::or(last_pass, release_after(context, hold)).await?;
        if let Some(ends) = context.peek().settled_ends().filter(|ends| messages.has_merged(ends)) {
            break ends;
        }
        context.hub().update_merge(|merge| merge.holds_messages = false);
        hold *= 2;
    };
    let count = messages.records_count();
    let cut = current_cut(context)?.id;
    let (log, conflicts) = messages.finish(context);
    set_ends(context, &mut topics, &log);
    context.next_era();
    let (sessions, own) = sessions.finish();
    let rejoin = Rejoin { producer, topics, log, sessions, own, time };
    context.hub().join_site(rejoin, &|unsure| conflicts.heard(cut, unsure));
    context.peek().counters().alarms().end_cut(correction);
    let seconds = runtime::elapsed(began).as_secs_f32();
    log::info!("mqtt: this gateway is back in its site: merged {count} records in {seconds:.1} s");
    start::follow_site(context, unfinished::Unfinished::default());
    context.spawn_in_era(finish(context.clone(), ends));
    Ok(())
}

/// Moves the ends of the delivery log and the retained messages to where the merge has read them.
fn set_ends(context: &Context, topics: &mut [(TopicNumber, TopicMetadata)], log: &SiteLog) {
    for (number, found) in topics {
        let end = match context.peek().ingest().name_of(*number) {
            LOG => log.unread.end,
            RETAINED => log.retained.end(),
            _ => continue,
        };
        found.partitions.iter_mut().for_each(|partition| partition.end = end);
    }
}

/// Lets the waiting messages go on after some time. It never returns.
async fn release_after<T>(context: &Context, hold: Duration) -> T {
    runtime::sleep(hold).await;
    context.hub().update_merge(|merge| merge.holds_messages = false);
    future::pending().await
}

/// Deletes the cut once the site has this gateway's sessions.
async fn finish(context: Rc<Context>, ends: Offsets) {
    context.sessions_stored().await;
    while let Err(error) = context.store().finish(ends).await {
        log::debug!("mqtt: {error}");
        runtime::sleep(Duration::from_secs(1)).await;
    }
    context.hub().notices().withdraw_announcement();
    unfinished::forget(&context).await;
}
