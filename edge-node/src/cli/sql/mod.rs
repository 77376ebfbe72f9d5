//! `weir sql`: runs statements from an argument, a file or a prompt through the gateway's API.
//!
//! Each statement is a request of its own, so a script is not subject to the limit on a body.

mod file;
mod printer;
mod prompt;
mod source;
mod table;

pub use file::CsvFile;
pub use printer::{Format, Printer};

use super::args::sql::SqlArgs;
use super::output::print_notice_folded;
use super::{Failure, Outcome};
use futures_lite::FutureExt;
use signal_hook::consts::SIGINT;
use smol::Async;
use source::Source;
use std::io::{self, IsTerminal, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use weir_admin::sql::{self, Event};
use weir_net::http::{Method, Request, StreamedResponse};

/// The gateway sends a line at least every 10 seconds while a result is open, but an election may
/// delay a change.
const READ_TIMEOUT: Duration = Duration::from_secs(90);
const LINE_BYTES_MAX: usize = 512 << 20;
/// The most that is read of an unsuccessful response.
const ERROR_BYTES_MAX: usize = 256 << 10;

pub fn command(args: &SqlArgs) -> Outcome {
    let source = match (args.statements.as_deref(), &args.file) {
        (None, None) if io::stdin().is_terminal() => return prompt::run(args),
        (None, None) | (Some("-"), _) => Source::read(Path::new("-"))?,
        (Some(text), _) => Source::from_argument(text)?,
        (None, Some(path)) => Source::read(path)?,
    };
    let mut runner = Runner::new(args)?;
    let ending = runner.run(&source)?;
    if runner.printer.file().is_some_and(|file| !file.has_result()) {
        print_notice_folded("No statement had a result, so no file was written.\n");
    }
    match ending {
        // Ctrl-C is the normal way to end a follower, unless statements remain.
        Ending::Complete | Ending::Interrupted { is_expected: true } => Ok(()),
        Ending::Interrupted { .. } => Err(Failure::interrupted()),
    }
}

enum Ending {
    Complete,
    Interrupted { is_expected: bool },
}

/// The reason why a statement did not complete.
enum Stop {
    Interrupted,
    /// The position counts from the start of the statement.
    Rejected(sql::Error),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

struct Runner<'a> {
    args: &'a SqlArgs,
    printer: Printer,
    /// Receives a byte for each Ctrl-C.
    interrupts: Async<UnixStream>,
}

impl Runner<'_> {
    fn new(args: &SqlArgs) -> Result<Runner<'_>, Failure> {
        let interrupts = UnixStream::pair().and_then(|(read, write)| {
            signal_hook::low_level::pipe::register(SIGINT, write)?;
            Async::new(read)
        });
        let interrupts = interrupts.map_err(|error| format!("cannot handle Ctrl-C: {error}"))?;
        let format = Format::of(args.target.json, args.csv || args.output.is_some());
        let printer = Printer::new(format, args.output.as_deref().map(CsvFile::new));
        Ok(Runner { args, printer, interrupts })
    }

    /// Runs statements until one fails or is interrupted.
    fn run(&mut self, source: &Source) -> Result<Ending, Failure> {
        let pieces = weir_sql::split(source.text());
        for piece in &pieces {
            sql::check_length(piece).map_err(|error| source.failure(&error))?;
        }
        self.take_interrupt();
        for (index, piece) in pieces.iter().enumerate() {
            let outcome = smol::block_on(self.execute(piece.text));
            let is_expected = self.printer.is_following() && index + 1 == pieces.len();
            match (self.printer.file(), &outcome) {
                (None, _) | (_, Ok(())) => {}
                (_, Err(Stop::Interrupted)) if is_expected => {}
                (Some(file), Err(Stop::Interrupted)) => file.cut_off("it was interrupted"),
                (Some(file), Err(Stop::Rejected(error))) => file.cut_off(&error.message),
                (Some(file), Err(Stop::Failed(failure))) => file.cut_off(failure.message()),
            }
            self.printer.end_result()?;
            match outcome {
                Ok(()) => {}
                Err(Stop::Interrupted) => return Ok(Ending::Interrupted { is_expected }),
                Err(Stop::Rejected(error)) => {
                    return Err(source.statement_failure(error, piece.start, pieces.len() > 1));
                }
                Err(Stop::Failed(failure)) => return Err(failure),
            }
        }
        Ok(Ending::Complete)
    }

    async fn execute(&mut self, statement: &str) -> Result<(), Stop> {
        let path = if self.args.follow { "/api/v1/sql?follow=1" } else { "/api/v1/sql" };
        let body = serde_json::json!({ "sql": statement }).to_string();
        let request = Request::new(Method::POST, path).body(weir_net::http::JSON, body);
        let target = &self.args.target;
        let response = async { Ok(target.stream(request, READ_TIMEOUT).await?) };
        let mut response = self.interrupted().or(response).await?;
        let mut buffer = Vec::new();
        if !response.status().is_success() {
            while buffer.len() < ERROR_BYTES_MAX && self.receive(&mut response, &mut buffer).await?
            {
            }
            let body = String::from_utf8_lossy(&buffer);
            return Err(match (serde_json::from_str(&body), response.status().as_str()) {
                (Ok(Event::Error(error)), _) => Stop::Rejected(error),
                (_, "404") => Stop::Failed(not_supported()),
                _ => Stop::Failed(target.explain_status(response.status(), &buffer)?),
            });
        }
        loop {
            let searched = buffer.len();
            if searched > LINE_BYTES_MAX || !self.receive(&mut response, &mut buffer).await? {
                return Err(Failure::Failed("the result was cut off before its end".into()).into());
            }
            let Some(end) = buffer[searched..].iter().rposition(|byte| *byte == b'\n') else {
                continue;
            };
            let rest = buffer.split_off(searched + end + 1);
            if self.print(&String::from_utf8_lossy(&buffer))? {
                return Ok(());
            }
            buffer = rest;
        }
    }

    /// Appends the next part of the body. Returns `false` at its end.
    async fn receive(
        &self,
        response: &mut StreamedResponse,
        buffer: &mut Vec<u8>,
    ) -> Result<bool, Stop> {
        let part = async { Ok(response.next().await.map_err(|error| lost(&error))?) };
        let part = self.interrupted().or(part).await?;
        Ok(part.map(|bytes| buffer.extend_from_slice(&bytes)).is_some())
    }

    /// Prints complete lines of the response. Returns whether the statement is done.
    fn print(&mut self, lines: &str) -> Result<bool, Stop> {
        for line in lines.lines() {
            if line.starts_with('[') {
                self.printer.row(line);
                continue;
            }
            match serde_json::from_str(line) {
                Ok(Event::Done { .. }) => return Ok(true),
                Ok(Event::Error(error)) => return Err(Stop::Rejected(error)),
                Ok(event) => self.printer.event(event)?,
                // An event of a newer release.
                Err(_) if line.starts_with('{') => {}
                Err(_) => return Err(not_supported().into()),
            }
        }
        self.printer.flush()?;
        Ok(false)
    }

    /// Resolves when the user presses Ctrl-C.
    async fn interrupted<T>(&self) -> Result<T, Stop> {
        while !self.take_interrupt() && self.interrupts.readable().await.is_ok() {}
        Err(Stop::Interrupted)
    }

    /// Returns whether Ctrl-C was pressed since the last call.
    fn take_interrupt(&self) -> bool {
        self.interrupts.get_ref().read(&mut [0; 256]).is_ok()
    }
}

fn lost(error: &weir_net::http::Error) -> Failure {
    Failure::Failed(format!(
        "the result was cut off: {error}. The gateway may have stopped, or the output was not \
         read for 30 seconds"
    ))
}

fn not_supported() -> Failure {
    let message = "the server does not run SQL. Does --http point to a gateway, and is its \
                   release recent enough?";
    Failure::Failed(message.into())
}
