//! Streams any number of records as a CSV or JSON Lines download. Only one page of records is in
//! memory at a time: the next one is read when the client has received the previous one.

use super::records::busy;
use crate::admin;
use crate::admin::records::{EXPORT_PAGE_RECORDS, ExportFormat, Scan};
use crate::http::connection::Connection;
use crate::http::dispatch::Call;
use crate::http::look::Turn;
use crate::http::response::{Reply, Response};
use futures_lite::stream;
use std::io;
use std::rc::Rc;

struct Export {
    connection: Rc<Connection>,
    scan: Scan,
    format: ExportFormat,
    is_complete: bool,
}

/// Reads the first page before responding, so that an error still gets its status code.
pub async fn start(call: &Call, scan: Scan, format: ExportFormat) -> Reply {
    let (content_type, extension) = match format {
        ExportFormat::Csv => ("text/csv; charset=utf-8", "csv"),
        ExportFormat::Json => ("application/x-ndjson", "json"),
    };
    let scan = Scan { records_max: EXPORT_PAGE_RECORDS, ..scan };
    let mut export =
        Export { connection: call.connection.clone(), scan, format, is_complete: false };
    let first = export.next_page(format.header().to_vec()).await?.ok_or_else(busy)?;
    let rest = stream::try_unfold(export, |mut export| async move {
        if export.is_complete {
            return Ok(None);
        }
        // Without a turn the chunk is empty. Unread responses time out, so the download resumes.
        match export.next_page(Vec::new()).await {
            Ok(page) => Ok(Some((page.unwrap_or_default(), export))),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    });
    let file = format!("Content-Disposition: attachment; filename=\"{}.{extension}\"", call.name);
    Ok(Response::new(200, content_type, first).with(&file).followed_by(rest))
}

impl Export {
    /// Appends the next page to `out`. Returns `None` if the request gets no turn.
    async fn next_page(&mut self, mut out: Vec<u8>) -> admin::Result<Option<Vec<u8>>> {
        let (state, format) = (self.connection.state(), self.format);
        let Some(_turn) = Turn::wait(state).await else { return Ok(None) };
        let page = self.scan.next_page(&state.client, |record| record.export(&mut out, format));
        self.is_complete = page.await?.is_complete;
        Ok(Some(out))
    }
}
