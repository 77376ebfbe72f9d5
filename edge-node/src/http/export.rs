//! The records of a topic as a file, however many there are: `/api/v1/topics/NAME/records` with
//! `format=csv` or `format=json`, a record a line.

use super::connection::Connection;
use super::login::Access;
use super::look::{Look, Turn};
use super::operate::failed;
use super::request::{Head, decoded};
use super::response::text;
use crate::cli::Format;
use crate::cli::records::CSV_HEAD;
use std::io;

pub struct Export {
    look: Look,
    format: Format,
}

impl Export {
    /// `None`: something else is asked for, or it is refused elsewhere.
    pub fn read(access: &Access, head: &Head) -> Option<Export> {
        let name = head.path.strip_prefix("/api/v1/topics/")?.strip_suffix("/records")?;
        let format = match head.query.get("format")? {
            "csv" => Format::Csv,
            "json" => Format::Json,
            _ => return None,
        };
        let look = Look::read(&decoded(name), &head.query).ok()?.of_file();
        access.may_read(look.topic()).then_some(Export { look, format })
    }

    pub async fn send(mut self, connection: &mut Connection<'_>, head: &Head) -> io::Result<()> {
        let state = connection.state;
        let (kind, end) = match self.format {
            Format::Csv => ("text/csv; charset=utf-8", "csv"),
            _ => ("application/x-ndjson", "json"),
        };
        let mut body = if end == "csv" { CSV_HEAD.to_vec() } else { Vec::new() };
        let mut is_begun = false;
        loop {
            let format = self.format;
            let Some(turn) = Turn::wait(state).await else {
                if is_begun {
                    // Unread responses time out, so the download resumes.
                    continue;
                }
                return connection.write(&text(503, Turn::BUSY).encode(false, true)).await;
            };
            let found =
                self.look.go_on(&turn, |record| record.put(&mut body, format, false, false)).await;
            drop(turn);
            let is_complete = match found {
                Ok(found) => found.is_complete,
                Err(error) if !is_begun => {
                    return connection.write(&failed(error).encode(false, true)).await;
                }
                // The client sees that the last piece is missing.
                Err(error) => return Err(io::Error::other(error.to_string())),
            };
            if !is_begun {
                is_begun = true;
                let pieces = if head.is_old { "" } else { "Transfer-Encoding: chunked\r\n" };
                let answer = format!(
                    "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\n{pieces}Cache-Control: no-store\r\n\
                     Content-Disposition: attachment; filename=\"{}.{end}\"\r\n\
                     Connection: close\r\n\r\n",
                    self.look.topic(),
                );
                connection.write(answer.as_bytes()).await?;
            }
            if !body.is_empty() {
                let piece = piece(std::mem::take(&mut body), head.is_old);
                connection.write(&piece).await?;
            }
            if is_complete {
                return match head.is_old {
                    true => Ok(()),
                    false => connection.write(b"0\r\n\r\n").await,
                };
            }
        }
    }
}

/// RFC 9112, 7.1.
fn piece(body: Vec<u8>, is_old: bool) -> Vec<u8> {
    match is_old {
        true => body,
        false => [format!("{:x}\r\n", body.len()).as_bytes(), &body, b"\r\n"].concat(),
    }
}
