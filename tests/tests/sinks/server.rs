//! An HTTP server whose responses a test chooses.

use super::LIMIT;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use weir_tests::wait_for;

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub target: String,
    /// By lowercase name.
    pub headers: BTreeMap<String, String>,
    pub body: String,
    /// Counts the server's connections.
    pub connection: usize,
    pub at: Instant,
}

pub enum Reply {
    Status(u16),
    /// A status, header lines and a body.
    Full(u16, &'static str, String),
    /// Never responds.
    Hang,
    /// Closes the connection without a response.
    Close,
    /// Accepts the request, but closes the connection without a response.
    AcceptAndClose,
}

type Script = Box<dyn FnMut(&Request) -> Reply + Send>;

struct State {
    script: Script,
    accepted: Vec<Request>,
}

pub struct Server {
    pub url: String,
    state: Arc<Mutex<State>>,
}

impl Request {
    /// The records of a JSON body.
    pub fn records(&self) -> Vec<Value> {
        match serde_json::from_str(&self.body).unwrap() {
            Value::Array(records) => records,
            record => vec![record],
        }
    }

    pub fn numbers(&self) -> Vec<u64> {
        self.records().iter().map(|record| record["value"].as_u64().unwrap()).collect()
    }
}

impl Server {
    pub fn new(host: &str, script: impl FnMut(&Request) -> Reply + Send + 'static) -> Server {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(State { script: Box::new(script), accepted: Vec::new() }));
        let shared = state.clone();
        std::thread::spawn(move || {
            for (number, stream) in listener.incoming().flatten().enumerate() {
                let state = shared.clone();
                std::thread::spawn(move || serve(stream, number, &state));
            }
        });
        Server { url, state }
    }

    pub fn responding(status: u16) -> Server {
        Server::new("127.0.0.1", move |_| Reply::Status(status))
    }

    pub fn script(&self, script: impl FnMut(&Request) -> Reply + Send + 'static) {
        self.state.lock().unwrap().script = Box::new(script);
    }

    pub fn respond(&self, status: u16) {
        self.script(move |_| Reply::Status(status));
    }

    pub fn accepted(&self) -> Vec<Request> {
        self.state.lock().unwrap().accepted.clone()
    }

    /// The values of the accepted records, in their order of arrival.
    pub fn numbers(&self) -> Vec<u64> {
        self.accepted().iter().flat_map(Request::numbers).collect()
    }

    /// Waits for this many events in JSON notifications, and returns each one's name and subject,
    /// and whether it is active.
    pub fn wait_for_events(&self, count: usize) -> Vec<String> {
        let describe = |event: &Value| {
            format!("{} {} {}", event["name"], event["subject"], event["active"]).replace('"', "")
        };
        wait_for(&format!("{count} events"), LIMIT, || {
            let messages: Vec<Value> = self.accepted().iter().flat_map(Request::records).collect();
            let events = messages.iter().flat_map(|it| it["events"].as_array().unwrap());
            Some(events.map(describe).collect::<Vec<_>>()).filter(|all| all.len() >= count)
        })
    }

    pub fn wait_for(&self, numbers: impl IntoIterator<Item = u64>) {
        let mut missing: BTreeSet<u64> = numbers.into_iter().collect();
        wait_for(&format!("the delivery of {missing:?}"), LIMIT, || {
            self.numbers().iter().for_each(|number| _ = missing.remove(number));
            missing.is_empty().then_some(())
        });
    }
}

fn serve(mut stream: TcpStream, connection: usize, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    loop {
        let request = read_request(&mut reader, connection)?;
        let reply = {
            let mut state = state.lock().unwrap();
            let reply = (state.script)(&request);
            if let Reply::Status(200..300) | Reply::Full(200..300, ..) | Reply::AcceptAndClose =
                reply
            {
                state.accepted.push(request);
            }
            reply
        };
        let (status, headers, body) = match reply {
            Reply::Status(status) => (status, "", String::new()),
            Reply::Full(status, headers, body) => (status, headers, body),
            Reply::Hang => return io::copy(&mut reader, &mut io::sink()).map(drop),
            Reply::Close | Reply::AcceptAndClose => return Ok(()),
        };
        let head = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n", body.len());
        stream.write_all(format!("{head}\r\n{body}").as_bytes())?;
    }
}

fn read_request(reader: &mut BufReader<TcpStream>, connection: usize) -> io::Result<Request> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        match line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)? {
            "" => break,
            line => lines.push(line.to_string()),
        }
    }
    let pairs = lines[1..].iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<String, String> =
        pairs.map(|(name, value)| (name.to_lowercase(), value.into())).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |it| it.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let (target, body) = (lines[0].split(' ').nth(1).unwrap().into(), String::from_utf8(body));
    let method = lines[0].split(' ').next().unwrap().into();
    Ok(Request { method, target, headers, body: body.unwrap(), connection, at: Instant::now() })
}
