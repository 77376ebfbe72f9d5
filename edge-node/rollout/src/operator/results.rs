//! Reads the results of commands.

use crate::outcome::{Inventory, Outcome};
use crate::question::Question;
use crate::topic;
use std::collections::BTreeMap;
use weir_admin::Result;
use weir_admin::fleet::{self, Filter, FleetSite};
use weir_client::reserved::FLEET_RESULTS;
use weir_client::{Client, FetchFrom, OwnedRecord};

/// Returns each selected site's result of the command with this serial, or else of its last one.
pub async fn results(
    client: &Client,
    filter: &Filter,
    serial: Option<u64>,
) -> Result<Vec<Outcome>> {
    let (overview, mut found) = (fleet::read(client).await?, BTreeMap::<String, Outcome>::new());
    let mut visit = |outcome: Outcome| {
        // A card that has forgotten a command reports it again, but only the first has run it.
        let is_newer = found.get(&outcome.site).is_none_or(|it| it.serial < outcome.serial);
        if is_newer && outcome.serial > 0 && serial.is_none_or(|serial| serial == outcome.serial) {
            found.insert(outcome.site.clone(), outcome);
        }
    };
    let mut from = FetchFrom::new(FLEET_RESULTS, 0, 0);
    read(client, &mut from, &overview.list(filter).sites, &mut visit).await?;
    Ok(found.into_values().collect())
}

/// Returns each site's first outcome of a question. A new card may answer it again.
pub(super) async fn of_question(
    client: &Client,
    sites: &[&FleetSite],
    (serial, question): (u64, &Question),
) -> Result<BTreeMap<String, Outcome>> {
    let mut found = BTreeMap::new();
    let mut visit = |it: Outcome| {
        if it.serial == serial && it.command == question.name() {
            found.entry(it.site.clone()).or_insert(it);
        }
    };
    read(client, &mut FetchFrom::new(FLEET_RESULTS, 0, 0), sites, &mut visit).await?;
    Ok(found)
}

/// Returns the newest inventory of each site that has sent one.
pub(super) async fn inventories(
    client: &Client,
    sites: &[&FleetSite],
) -> Result<BTreeMap<String, Inventory>> {
    let mut found = BTreeMap::new();
    let mut visit =
        |it: Outcome| found.extend(Inventory::from_outcome(&it).map(|all| (it.site, all)));
    read(client, &mut FetchFrom::new(FLEET_RESULTS, 0, 0), sites, &mut visit).await?;
    Ok(found)
}

/// Visits the outcomes that one of their site's cards has signed. Returns whether there were others
/// with a valid signature, whose card may be about to appear in the reports.
pub async fn read(
    client: &Client,
    from: &mut FetchFrom,
    sites: &[&FleetSite],
    visit: &mut dyn FnMut(Outcome),
) -> Result<bool> {
    let mut has_others = false;
    let mut visit = |record: crate::Result<OwnedRecord, i64>| {
        let Some((outcome, key)) = record.as_ref().ok().and_then(Outcome::verify) else { return };
        let Some(site) = sites.iter().find(|site| site.name == outcome.site) else { return };
        let mut cards = site.cards.iter().filter(|it| matches!(it.state, "current" | "replaced"));
        match cards.any(|card| card.fingerprint == key) {
            true => visit(outcome),
            false => has_others |= outcome.serial > 0,
        }
    };
    topic::read_to_end(client, from, &mut visit).await?;
    Ok(has_others)
}
