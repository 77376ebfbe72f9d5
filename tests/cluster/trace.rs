//! Prints the gateways' log. `SIM_LOG=debug` sets its level, and `trace` adds the Kafka requests.

use bytes::Bytes;
use log::{Log, Metadata, Record};
use weir_net::runtime;
use weir_protocol::wire::fetch::FetchRequest;
use weir_protocol::wire::{ApiKey, Message, decode_request_header};

struct Printer;

impl Log for Printer {
    fn enabled(&self, _: &Metadata) -> bool {
        true
    }

    fn log(&self, record: &Record) {
        println!("{:>7} {} {}", runtime::wall_ms() % 10_000_000, record.level(), record.args());
    }

    fn flush(&self) {}
}

pub(super) fn start() {
    if let Some(level) = std::env::var("SIM_LOG").ok().and_then(|level| level.parse().ok())
        && log::set_logger(&Printer).is_ok()
    {
        log::set_max_level(level);
    }
}

pub(super) fn request(from: Option<usize>, to: usize, frame: &Bytes) {
    let Some(from) = from.filter(|_| log::log_enabled!(log::Level::Trace)) else { return };
    let (header, mut reader) = decode_request_header(frame).unwrap();
    let api = i16::from_be_bytes([frame[0], frame[1]]);
    let mut offsets = Vec::new();
    if api == ApiKey::Fetch as i16 {
        for topic in FetchRequest::decode(&mut reader, header.api_version).unwrap().topics {
            offsets
                .extend(topic.partitions.iter().map(|it| (topic.topic.clone(), it.fetch_offset)));
        }
    }
    log::trace!("gateway {from} to {to}: API {api} {offsets:?}");
}
