//! Downloads a release one chunk at a time. The file's length is the position to resume at.

use super::context::{Context, Retry};
use super::inbox::explain;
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
use weir_net::text::hex;

/// A chunk may take this long, which allows for 2 KB/s.
const CHUNK_WITHIN_MS: u64 = 130_000;
/// The space that a download leaves to the gateway's other files.
const SPARE_BYTES: u64 = 2 << 20;
/// A download leaves one part in this many of the budget to readings and reports.
const RESERVE_PARTS: u64 = 10;
/// TLS, TCP and IP add about one part in this many.
const OVERHEAD_PARTS: u64 = 12;

pub struct Download {
    file: File,
    bytes: u64,
    is_verified: bool,
    /// The route that the client was made for, and the client's meter.
    link: Option<(Route, Client, Meter)>,
    counted_bytes: u64,
    retry: Retry,
}

pub enum Step {
    /// The percentage so far, in steps of ten.
    Advanced(u64),
    Waiting(String),
    Complete,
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
        Ok(Download { file, bytes, is_verified: false, link: None, counted_bytes: 0, retry })
    }

    /// Fetches the next chunk. An error is final.
    pub async fn step(&mut self, context: &Context<'_>, release: &Release) -> Result<Step> {
        let missing = release.bytes - self.bytes;
        if missing == 0 {
            self.link = None;
            self.is_verified =
                self.is_verified || self.sha256().map_err(unwritable)? == release.sha256;
            let complete = self.is_verified.then_some(Step::Complete);
            return complete.ok_or("the download differs from the release that was ordered".into());
        }
        let reserve = budget_left(context.route, &Status::default()) / RESERVE_PARTS;
        if context.budget_left().saturating_sub(reserve) < missing + missing / OVERHEAD_PARTS {
            self.link = None;
            let why = format!("the data budget has no room for {}", format_bytes(missing));
            return Ok(Step::Waiting(why));
        }
        if let Err(why) = self.retry.admit(context.site.interval) {
            return Ok(Step::Waiting(why));
        }
        let index = (self.bytes / CHUNK_BYTES) as usize;
        let offset = release.offsets.iter().cloned().flatten().nth(index);
        let fetched = self.fetch(context.route, offset.ok_or("it lacks a chunk")?).await;
        let chunk = match self.retry.note(fetched) {
            Ok(record) => record.and_then(|record| record.value),
            Err(why) => return Ok(Step::Waiting(why)),
        };
        let chunk = chunk.filter(|it| it.len() as u64 == missing.min(CHUNK_BYTES));
        let chunk = chunk.ok_or("the centre no longer has the release: apply it again")?;
        let written = self.file.write_all_at(&chunk, self.bytes);
        written.and_then(|()| self.file.sync_data()).map_err(unwritable)?;
        self.bytes += chunk.len() as u64;
        Ok(Step::Advanced(self.bytes * 10 / release.bytes * 10))
    }

    /// The traffic since the last call.
    pub fn take_traffic(&mut self) -> u64 {
        let Some((.., meter)) = &self.link else { return 0 };
        let bytes = meter.bytes();
        bytes - std::mem::replace(&mut self.counted_bytes, bytes)
    }

    /// Returns `None` if the centre has no record at that offset.
    async fn fetch(&mut self, route: &Route, offset: i64) -> Result<Option<OwnedRecord>> {
        self.link.take_if(|(used, ..)| used != route);
        let (_, client, _) = self.link.get_or_insert_with(|| {
            let paced_ms = (CHUNK_BYTES * 1_000).checked_div(route.bytes_per_second).unwrap_or(0);
            let request_timeout_ms = route.request_timeout_ms.max(CHUNK_WITHIN_MS + paced_ms);
            let (patient, meter) =
                (Route { request_timeout_ms, ..route.clone() }, Meter::new(route.bytes_per_second));
            self.counted_bytes = 0;
            (route.clone(), fleet::connect(&patient, meter.clone()), meter)
        });
        let (mut from, mut found) = (FetchFrom::new(FLEET_RELEASES, 0, offset), None);
        let mut visit = |record: Result<OwnedRecord, i64>| {
            found = record.ok().filter(|it| it.offset == offset).or(found.take());
        };
        topic::read(client, &mut from, &mut visit).await.map_err(|error| explain(&error))?;
        // A broker's quota causes an empty response.
        match from.offset == offset {
            true => Err("the centre has sent nothing".into()),
            false => Ok(found),
        }
    }

    fn sha256(&self) -> io::Result<String> {
        let (mut hash, mut buffer) = (digest::Context::new(&SHA256), vec![0; CHUNK_BYTES as usize]);
        for at in (0..self.bytes).step_by(CHUNK_BYTES as usize) {
            let chunk = &mut buffer[..(self.bytes - at).min(CHUNK_BYTES) as usize];
            self.file.read_exact_at(chunk, at)?;
            hash.update(chunk);
        }
        Ok(hex(hash.finish().as_ref()))
    }
}

fn unwritable(error: io::Error) -> String {
    format!("cannot store the download: {error}")
}
