//! `weir device`: inspects and manages a gateway's MQTT clients and retained messages.

use super::args::HttpTarget;
use super::args::device::{Device as Command, DeviceArgs, PublishArgs};
use super::http::{READ_TIMEOUT, parse};
use super::output::{Table, print, print_done, print_either, print_json};
use super::{Failure, Outcome};
use base64ct::{Base64, Encoding};
use std::io::Read;
use std::path::Path;
use weir_admin::devices::{
    self, Details, Device, LIMIT_MAX, Listing, Message, NAME_CHARS_MAX, RetainedPage, Stored,
    TIMEOUT, display_name, printable,
};
use weir_admin::text::moment::format_time;
use weir_admin::text::units::{format_bytes, format_seconds};
use weir_net::http::{FORM, Method, Request, escaped};

/// In Base64, this much fits into the body of a request together with its topic.
const PAYLOAD_BYTES_MAX: usize = 128 << 10;

/// Characters of a payload in a table.
const SHOWN_MAX: usize = 60;

pub fn command(command: &Command) -> Outcome {
    match command {
        Command::List { search, state, target } => {
            list(target, search.as_deref().unwrap_or_default(), state.as_deref())
        }
        Command::Show(args) => show(args),
        Command::Disconnect(DeviceArgs { client_id, target }) => {
            change(target, "devices/disconnect", ("id", client_id), "disconnected")
        }
        Command::Delete(DeviceArgs { client_id, target }) => {
            change(target, "devices/delete", ("id", client_id), "deleted")
        }
        Command::Publish(args) => publish(args),
        Command::Retained { filter, target } => {
            retained(target, filter.as_deref().unwrap_or_default())
        }
        Command::Clear { topic, target } => {
            change(target, "retained/clear", ("topic", topic), "cleared")
        }
    }
}

fn list(target: &HttpTarget, search: &str, state: Option<&str>) -> Outcome {
    let first = format!("devices/list?limit={LIMIT_MAX}&filter={}", escaped(search));
    let page = |state: &str, after: &str| -> Result<Listing, Failure> {
        parse(&get(target, &format!("{first}&state={state}{after}"))?)
    };
    let mut all: Vec<Device> = Vec::new();
    for mut group in page(state.unwrap_or_default(), "")?.groups {
        all.append(&mut group.devices);
        while let Some(last) = all.last().filter(|_| group.more) {
            let after = format!("&after={}", escaped(&last.client_id));
            let Some(next) = page(group.state.name(), &after)?.groups.pop() else { break };
            group = next;
            all.append(&mut group.devices);
        }
    }
    let is_all = search.is_empty() && state.is_none();
    let empty = if is_all { "no devices yet\n" } else { "no device matches\n" };
    table(&all).print_list(target.json, &all, empty)
}

pub fn table(all: &[Device]) -> Table {
    let mut table = Table::new(&["CLIENT ID", "STATUS", "USER", "ADDRESS", "WAITING", "PROBLEM"]);
    for device in all {
        let problem = device.last_event.as_ref().filter(|event| event.is_problem);
        let problem = problem.map_or("-".into(), devices::describe);
        let user = printable(device.user.as_deref().unwrap_or("-"), NAME_CHARS_MAX);
        let (name, address) = (display_name(&device.client_id), device.address.as_deref());
        let (status, waiting) = (devices::status(device), devices::waiting(device));
        table.row(&[&name, &status, &user, &address.unwrap_or("-"), &waiting, &problem]);
    }
    table
}

fn show(DeviceArgs { client_id, target }: &DeviceArgs) -> Outcome {
    let details: Details =
        parse(&get(target, &format!("devices/show?id={}", escaped(client_id)))?)?;
    if target.json {
        return print_json(&details);
    }
    let mut text = format!("{}\n", display_name(&details.device.client_id));
    for (name, value) in devices::facts(&details) {
        text += &format!("  {name:<15}{}\n", printable(&value, usize::MAX));
    }
    if let Some(gateway) = details.device.gateway {
        text +=
            &format!("\nTo see its session, pass the address of gateway {gateway} to --http.\n");
    }
    if !details.subscriptions.is_empty() {
        let mut table = Table::new(&["SUBSCRIPTION", "OPTIONS"]);
        for it in &details.subscriptions {
            let filter = printable(&it.filter, NAME_CHARS_MAX);
            table.row(&[&filter, &devices::subscription_options(it)]);
        }
        let more = if details.more_subscriptions { "and more\n" } else { "" };
        text += &format!("\n{}{more}", table.render(false));
    }
    for (head, messages) in [
        ("WILL", details.will.as_slice()),
        ("IN FLIGHT", details.in_flight_messages.as_slice()),
        ("WAITING, OLDEST FIRST", details.waiting_messages.as_slice()),
    ] {
        if !messages.is_empty() {
            text += &format!("\n{}", message_table(head, messages).render(false));
        }
    }
    if !details.events.is_empty() {
        let mut table = Table::new(&["AGO", "ADDRESS", "EVENT"]);
        for event in &details.events {
            let address = event.address.as_deref().unwrap_or("-");
            table.row(&[&format_seconds(event.age_seconds), &address, &devices::describe(event)]);
        }
        text += &format!("\n{}", table.render(false));
    }
    print(&text)
}

fn publish(args: &PublishArgs) -> Outcome {
    let payload = match &args.file {
        Some(path) => read_payload(path)?,
        None => args.payload.clone().unwrap_or_default().into_bytes(),
    };
    let body = format!(
        "topic={}&qos={}&retain={}&payload_base64={}",
        escaped(&args.topic),
        args.qos,
        args.retain,
        escaped(&Base64::encode_string(&payload))
    );
    let stored: Stored = parse(&post(&args.target, "mqtt/publish", body)?)?;
    let text = printable(&devices::published(&stored), usize::MAX) + "\n";
    print_either(args.target.json, &stored, &text)
}

fn read_payload(path: &Path) -> Result<Vec<u8>, Failure> {
    let (mut bytes, limit) = (Vec::new(), PAYLOAD_BYTES_MAX as u64 + 1);
    let read = match path.as_os_str() == "-" {
        true => std::io::stdin().take(limit).read_to_end(&mut bytes),
        false => std::fs::File::open(path).and_then(|it| it.take(limit).read_to_end(&mut bytes)),
    };
    read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if bytes.len() > PAYLOAD_BYTES_MAX {
        let max = format_bytes(PAYLOAD_BYTES_MAX as u64);
        return Err(Failure::Failed(format!("the payload exceeds {max}: use an MQTT client")));
    }
    Ok(bytes)
}

fn retained(target: &HttpTarget, filter: &str) -> Outcome {
    let (mut all, mut more) = (Vec::<Message>::new(), true);
    while more {
        let last = all.last().map_or("", |message| &message.topic);
        let (filter, after) = (escaped(filter), escaped(devices::cursor(last)));
        let path = format!("retained?limit={LIMIT_MAX}&filter={filter}&after={after}");
        let mut page: RetainedPage = parse(&get(target, &path)?)?;
        page.messages.retain(|message| *message.topic > *last);
        more = page.more;
        if more && page.messages.is_empty() {
            return Err(Failure::Failed("too many long topics start alike: use a filter".into()));
        }
        all.append(&mut page.messages);
    }
    message_table("TOPIC", &all).print_list(target.json, &all, "no retained messages\n")
}

fn message_table(head: &'static str, messages: &[Message]) -> Table {
    let mut table = Table::new(&[head, "TIME", "OPTIONS", "PAYLOAD"]);
    for message in messages {
        let time = message.timestamp.and_then(|ms| u64::try_from(ms).ok());
        let time = time.map_or("-".into(), format_time);
        let payload = match message.payload_base64 {
            Some(_) => format!("(binary, {})", format_bytes(message.bytes)),
            None => printable(&message.payload, SHOWN_MAX),
        };
        let topic = printable(&message.topic, NAME_CHARS_MAX);
        table.row(&[&topic, &time, &devices::message_options(message), &payload]);
    }
    table
}

fn change(target: &HttpTarget, path: &str, (field, name): (&str, &str), done: &str) -> Outcome {
    post(target, path, format!("{field}={}", escaped(name)))?;
    let name = if target.json { name.into() } else { printable(name, NAME_CHARS_MAX) };
    print_done(done, &[name], target.json)
}

fn get(target: &HttpTarget, path: &str) -> Result<Vec<u8>, Failure> {
    send(target, Request::new(Method::GET, &format!("/api/v1/{path}")))
}

fn post(target: &HttpTarget, path: &str, body: String) -> Result<Vec<u8>, Failure> {
    send(target, Request::new(Method::POST, &format!("/api/v1/{path}")).body(FORM, body))
}

/// Waits longer than the gateway does, so that its explanation arrives.
fn send(target: &HttpTarget, request: Request) -> Result<Vec<u8>, Failure> {
    target.body_of(request, TIMEOUT + READ_TIMEOUT)
}
