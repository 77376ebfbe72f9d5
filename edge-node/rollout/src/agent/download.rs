//! Downloads a release one chunk at a time. The file's length is the position to resume at.

use super::context::Context;
use super::inbox::explain;
use super::site::Member;
use super::step::{Chunk, Retry};
use super::store::Store;
use crate::order::{CHUNK_BYTES, Release};
use crate::{Result, topic};
use ring::digest::{self, SHA256};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use weir_admin::text::units::format_bytes;
use weir_client::reserved::FLEET_RELEASES;
use weir_client::{Client, FetchFrom, Meter, OwnedRecord};
use weir_machine::files::{directory_of, sync_directory_of};
use weir_mirror::fleet::{self, budget_left};
use weir_mirror::{Route, Status};
use weir_net::runtime::now;
use weir_net::text::hex;

/// A chunk may take this long, which allows for 2 KB/s.
const CHUNK_WITHIN_MS: u64 = 130_000;
/// The space that a download leaves to the gateway's other files.
const SPARE_BYTES: u64 = 2 << 20;
/// A download leaves one part in this many of the budget to readings and reports.
const RESERVE_PARTS: u64 = 10;
/// TLS, TCP and IP add about one part in this many.
const OVERHEAD_PARTS: u64 = 12;
/// A standby publishes its traffic in steps of this size.
const TRAFFIC_STEP_BYTES: u64 = 1 << 20;

pub struct Download {
    file: File,
    bytes: u64,
    is_verified: bool,
    /// The route that the client was made for, and the client's meter.
    link: Option<(Route, Client, Meter)>,
    uncharged_bytes: u64,
    retry: Retry,
}

impl Download {
    pub fn open(path: &Path, release: &Release) -> Result<Download> {
        let open = || {
            fs::create_dir_all(directory_of(path))?;
            sync_directory_of(directory_of(path))?;
            let file =
                File::options().read(true).write(true).create(true).truncate(false).open(path)?;
            sync_directory_of(path)?;
            // A power cut may have torn the last chunk.
            let bytes = file.metadata()?.len().min(release.bytes).saturating_sub(1);
            let bytes = bytes / CHUNK_BYTES * CHUNK_BYTES;
            file.set_len(bytes)?;
            let space = rustix::fs::fstatvfs(&file)?;
            Ok((file, bytes, space.f_bavail.saturating_mul(space.f_frsize)))
        };
        let (file, bytes, free) = open().map_err(unwritable)?;
        let needed = (release.bytes - bytes).saturating_add(SPARE_BYTES);
        if free < needed {
            let [needed, free] = [needed, free].map(format_bytes);
            return Err(format!("it needs {needed}, but the data directory has {free} free"));
        }
        let retry = Retry::default();
        Ok(Download { file, bytes, is_verified: false, link: None, uncharged_bytes: 0, retry })
    }

    /// Fetches the next chunk. An error is final.
    pub async fn step(&mut self, context: &Context<'_>, release: &Release) -> Result<Chunk> {
        let missing = release.bytes - self.bytes;
        if missing == 0 {
            self.link = None;
            self.is_verified =
                self.is_verified || self.sha256().map_err(unwritable)? == release.sha256;
            let complete = self.is_verified.then_some(Chunk::Complete);
            return complete.ok_or("the download differs from the release that was ordered".into());
        }
        let reserve = budget_left(context.route, &Status::default()) / RESERVE_PARTS;
        let left = budget_left(context.route, &context.host.mirrors().snapshot());
        if left.saturating_sub(reserve) < missing + missing / OVERHEAD_PARTS {
            self.link = None;
            let why = format!("the data budget has no room for {}", format_bytes(missing));
            return Ok(Chunk::Waiting(why));
        }
        if let Err(why) = self.retry.admit(now(), context.site.interval) {
            return Ok(Chunk::Waiting(why));
        }
        let index = (self.bytes / CHUNK_BYTES) as usize;
        let offset = release.offsets.iter().cloned().flatten().nth(index);
        let fetched = self.fetch(context.route, offset.ok_or("it lacks a chunk")?).await;
        let chunk = match self.retry.note(now(), fetched) {
            Ok(record) => record.and_then(|record| record.value),
            Err(why) => return Ok(Chunk::Waiting(why)),
        };
        let chunk = chunk.filter(|it| it.len() as u64 == missing.min(CHUNK_BYTES));
        let chunk = chunk.ok_or("the centre no longer has the release: apply it again")?;
        let written = self.file.write_all_at(&chunk, self.bytes);
        written.and_then(|()| self.file.sync_data()).map_err(unwritable)?;
        self.bytes += chunk.len() as u64;
        Ok(Chunk::Advanced(self.bytes * 10 / release.bytes * 10))
    }

    /// Charges the traffic to the route, or else publishes it for the first gateway to charge.
    pub async fn charge(
        &mut self,
        context: &Context<'_>,
        store: &mut Store,
        has_advanced: bool,
    ) -> Result<()> {
        if store.site().is_first() {
            let meter = context.host.mirrors().meter(&context.route.name);
            meter.inspect(|meter| meter.add(std::mem::take(&mut self.uncharged_bytes)));
        } else if !has_advanced || self.uncharged_bytes >= TRAFFIC_STEP_BYTES {
            let downloaded_bytes = store.site().own().downloaded_bytes + self.uncharged_bytes;
            store.publish(Member { downloaded_bytes, ..store.site().own() }).await?;
            self.uncharged_bytes = 0;
        }
        Ok(())
    }

    /// Returns `None` if the centre has no record at that offset.
    async fn fetch(&mut self, route: &Route, offset: i64) -> Result<Option<OwnedRecord>> {
        self.link.take_if(|(used, ..)| used != route);
        let (_, client, meter) = self.link.get_or_insert_with(|| {
            let paced_ms = (CHUNK_BYTES * 1_000).checked_div(route.bytes_per_second).unwrap_or(0);
            let request_timeout_ms = route.request_timeout_ms.max(CHUNK_WITHIN_MS + paced_ms);
            let patient = Route { request_timeout_ms, ..route.clone() };
            let meter = Meter::new(route.bytes_per_second);
            (route.clone(), fleet::connect(&patient, meter.clone()), meter)
        });
        let mut from = FetchFrom::new(FLEET_RELEASES, 0, offset);
        let mut found = None;
        let mut visit = |record: Result<OwnedRecord, i64>| {
            found = record.ok().filter(|it| it.offset == offset).or(found.take());
        };
        let before_bytes = meter.bytes();
        let read = topic::read(client, &mut from, &mut visit).await;
        self.uncharged_bytes += meter.bytes() - before_bytes;
        read.map_err(|error| explain(&error))?;
        // A broker's quota causes an empty response.
        match from.offset == offset {
            true => Err("the centre has sent nothing".into()),
            false => Ok(found),
        }
    }

    fn sha256(&self) -> io::Result<String> {
        let mut hash = digest::Context::new(&SHA256);
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        for at in (0..self.bytes).step_by(CHUNK_BYTES as usize) {
            let chunk = &mut buffer[..(self.bytes - at).min(CHUNK_BYTES) as usize];
            self.file.read_exact_at(chunk, at)?;
            hash.update(chunk);
        }
        Ok(hex(hash.finish().as_ref()))
    }
}

/// Adds the other gateways' downloads to the month's traffic, which only the first one counts.
pub async fn charge_standbys(context: &Context<'_>, store: &mut Store) -> Result<()> {
    let Some(meter) = context.host.mirrors().meter(&context.route.name) else { return Ok(()) };
    let mut ledger = Box::new(store.site().ledger.clone());
    let mut bytes = 0;
    for (node, member) in store.site().members.iter().filter(|(_, it)| it.downloaded_bytes > 0) {
        let charged = ledger.charged.entry(*node).or_default();
        bytes += member.downloaded_bytes.saturating_sub(*charged);
        *charged = member.downloaded_bytes.max(*charged);
    }
    store.save(ledger).await.map(|()| meter.add(bytes))
}

fn unwritable(error: io::Error) -> String {
    format!("cannot store the download: {error}")
}
