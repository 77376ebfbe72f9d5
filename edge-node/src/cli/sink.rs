//! `weir sink`: tests a sink that sends notifications.

use super::args::sink::{Sink, TestArgs};
use super::connect::run;
use super::http::parse;
use super::output::{plain, print_either};
use super::{Failure, Outcome};
use crate::gateway::notify;
use std::time::Duration;
use weir_net::http::{Method, Request, escaped};
use weir_sink::notify::Tested;

/// Longer than any sink's own timeout.
const TIMEOUT: Duration = Duration::from_secs(660);

pub fn command(Sink::Test(TestArgs { name, config, target }): &Sink) -> Outcome {
    let tested: Tested = match config {
        Some(path) => {
            let config = crate::config::load(Some(path), std::iter::empty(), &[]);
            let config = config.map_err(Failure::Usage)?;
            run(Box::pin(notify::test(&config, name)))?.map_err(Failure::Failed)?
        }
        None => {
            let path = format!("/api/v1/sinks/{}/test", escaped(name));
            parse(&target.body_of(Request::new(Method::POST, &path), TIMEOUT)?)?
        }
    };
    let mut text = String::new();
    if let Some(status) = tested.status {
        let colon = if tested.response.is_empty() { "" } else { ": " };
        let (server, response) = (plain(&tested.target), plain(&tested.response));
        text = format!("{server} responded with status {status}{colon}{response}\n");
    }
    if tested.error.is_none() {
        text += "the test message was accepted\n";
    }
    print_either(target.json, &tested, &text)?;
    tested.error.map_or(Ok(()), |error| {
        Err(Failure::Failed(format!("the test message was not delivered: {}", plain(&error))))
    })
}
