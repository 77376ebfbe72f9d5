//! Reads what cards have asked for, and what they have been told.

use crate::keys::{KeyList, LIST_KEY};
use crate::order::{self, Order};
use crate::outcome::Inventory;
use crate::request::{Card, Request};
use crate::topic;
use std::collections::{BTreeMap, BTreeSet};
use weir_admin::Result;
use weir_admin::fleet::{NewCard, Overview};
use weir_admin::text::counted;
use weir_client::reserved::{FLEET_ANSWERS, FLEET_ORDERS, FLEET_REQUESTS, FLEET_RESULTS};
use weir_client::{Client, FetchFrom, LATEST, OwnedRecord};
use weir_config::UNNAMED;
use weir_mirror::fleet::record::HEADER_SIGNATURE;
use weir_net::runtime::wall_ms;
use weir_net::text::first_chars;

/// A serial from a clock that is far ahead would block all orders until that time.
pub const SKEW_SECONDS_MAX: u64 = 3_600;
/// Anybody who has an image can make up cards.
const LISTED_MAX: usize = 100;
/// A card that is powered asks more often than this.
const FORGOTTEN_AFTER_MS: i64 = 86_400_000;

pub struct Petition {
    pub card: Card,
    pub request: Request,
    pub at_ms: i64,
}

#[derive(Default)]
pub struct Requests {
    /// The last request of each card, by fingerprint, unless it has been answered.
    pub open: BTreeMap<String, Petition>,
    /// The records that are forged, oversized or malformed.
    pub invalid: usize,
}

/// The part of the orders that a new one depends on.
#[derive(Default)]
pub struct Sent {
    /// A serial that no order has used.
    pub serial: u64,
    /// The checksums of the requests for certificates that an order has answered.
    pub answered: BTreeSet<u32>,
    pub key_list: Option<KeyList>,
    /// The offset up to which each partition of the orders was read.
    pub read_to: Vec<i64>,
}

impl Requests {
    pub async fn read(client: &Client) -> Result<Requests> {
        let mut all = Requests::default();
        if client.find_topic(FLEET_REQUESTS).await?.is_none() {
            return Ok(all);
        }
        let mut visit = |record: crate::Result<OwnedRecord, i64>| match record
            .ok()
            .and_then(|it| Some((Request::verify(&it)?, it.timestamp)))
        {
            Some(((card, request), at_ms)) => {
                all.open.insert(card.fingerprint.clone(), Petition { card, request, at_ms });
            }
            None => all.invalid += 1,
        };
        topic::read_to_end(client, &mut FetchFrom::new(FLEET_REQUESTS, 0, 0), &mut visit).await?;
        // An answer to an older request may have been deleted.
        let start = client.log_start(FLEET_ANSWERS, 0).await?;
        all.open.retain(|_, it| it.request.answers_end >= start);
        let mut visit = |record: crate::Result<OwnedRecord, i64>| {
            let Ok(OwnedRecord { key: Some(key), offset, .. }) = record else { return };
            let card = String::from_utf8_lossy(&key);
            if all.open.get(&*card).is_some_and(|it| offset >= it.request.answers_end) {
                all.open.remove(&*card);
            }
        };
        topic::read_to_end(client, &mut FetchFrom::new(FLEET_ANSWERS, 0, start), &mut visit)
            .await?;
        Ok(all)
    }

    /// Drops the requests of cards that have reported since, and so have a login that works.
    pub fn drop_settled(&mut self, overview: &Overview) {
        self.open.retain(|fingerprint, Petition { card, at_ms, .. }| {
            let cards = overview.site(&card.site).into_iter().flat_map(|site| &site.cards);
            !cards.into_iter().any(|it| {
                it.fingerprint == *fingerprint && it.state != "invalid" && it.reported_ms > *at_ms
            })
        });
    }
}

/// Adds the cards that wait for an answer to the view of the fleet.
pub async fn add_new_cards(client: &Client, overview: &mut Overview) -> Result<()> {
    let mut requests = Requests::read(client).await?;
    requests.drop_settled(overview);
    let mut open: Vec<Petition> = requests.open.into_values().collect();
    open.retain(|it| overview.now_ms() - it.at_ms < FORGOTTEN_AFTER_MS);
    let (count, invalid) = (open.len(), requests.invalid);
    let describe = |Petition { card, request, .. }: Petition| NewCard {
        fingerprint: card.fingerprint,
        host: first_chars(&request.host, 63).replace(|it: char| !it.is_ascii_graphic(), "?"),
        site: Some(card.site).filter(|site| site != UNNAMED),
    };
    let cards = open.into_iter().take(LISTED_MAX).map(describe).collect();
    let remark = (invalid > 0 || count > LISTED_MAX).then(|| {
        format!(
            "{FLEET_REQUESTS} has {} and {}. If you do not expect them, change the password of the \
             enrolment login.",
            counted(count, "open request"),
            counted(invalid, "invalid record")
        )
    });
    overview.set_new_cards(cards, remark);
    Ok(())
}

/// Returns the last inventory of each card, by its fingerprint. Its name is only a claim.
pub async fn inventories(client: &Client) -> Result<BTreeMap<String, (Card, Inventory)>> {
    let mut found = BTreeMap::new();
    let mut visit = |record: crate::Result<OwnedRecord, i64>| {
        let Some((card, outcome)) = record.as_ref().ok().and_then(Card::of) else { return };
        found.extend(
            Inventory::from_outcome(&outcome).map(|it| (card.fingerprint.clone(), (card, it))),
        );
    };
    topic::read_to_end(client, &mut FetchFrom::new(FLEET_RESULTS, 0, 0), &mut visit).await?;
    Ok(found)
}

impl Sent {
    /// `visit` gets each order. None is verified.
    pub async fn read(client: &Client, visit: &mut dyn FnMut(Order)) -> Result<Sent> {
        Sent::read_last(client, i64::MAX, visit).await
    }

    /// Reads only this many of the newest records of each partition.
    pub async fn read_last(
        client: &Client,
        count: i64,
        visit: &mut dyn FnMut(Order),
    ) -> Result<Sent> {
        let newest = async |topic, partition| {
            let end = client.offset_at(topic, partition, LATEST).await?;
            Result::Ok(FetchFrom::new(topic, partition, end.saturating_sub(count).max(0)))
        };
        let mut sent = Sent { serial: wall_ms() as u64 / 1_000, ..Sent::default() };
        // A forged record must not use up the serials.
        let plausible = sent.serial + 2 * SKEW_SECONDS_MAX;
        let mut each = |record: crate::Result<OwnedRecord, i64>| {
            let Ok(record) = record else { return };
            let newer = key_list(&record);
            let known = sent.key_list.as_ref().map(|it| it.serial);
            sent.key_list = newer.filter(|it| Some(it.serial) > known).or(sent.key_list.take());
            let Ok(order) = Order::decode(record.value.as_deref().unwrap_or_default()) else {
                return;
            };
            if order.serial <= plausible {
                sent.serial = sent.serial.max(order.serial + 1);
            }
            sent.answered.extend(order.answer.as_ref().and_then(|it| it.request));
            visit(order);
        };
        let mut read_to = Vec::new();
        for partition in 0..order::PARTITIONS {
            let mut from = newest(FLEET_ORDERS, partition).await?;
            topic::read_to_end(client, &mut from, &mut each).await?;
            read_to.push(from.offset);
        }
        // A fleet that enrols no cards needs neither this topic nor the right to read it.
        if client.find_topic(FLEET_ANSWERS).await.is_ok_and(|it| it.is_some()) {
            topic::read_to_end(client, &mut newest(FLEET_ANSWERS, 0).await?, &mut each).await?;
        }
        Ok(Sent { read_to, ..sent })
    }
}

pub fn key_list(record: &OwnedRecord) -> Option<KeyList> {
    record.key.as_deref().filter(|key| *key == LIST_KEY.as_bytes())?;
    let (_, signature) = record.headers.iter().find(|(name, _)| name == HEADER_SIGNATURE)?;
    KeyList::new(record.value.as_deref()?, signature.as_deref()?).ok().map(|(list, _)| list)
}
