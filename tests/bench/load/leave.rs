//! Creates persistent sessions and disconnects their clients.

use crate::Options;
use crate::connection::{packet, string};
use std::io::{self, Read, Write};
use std::net::TcpStream;

/// Clients that are connected at a time.
const TOGETHER: usize = 200;

const DISCONNECT: [u8; 2] = [0xe0, 0];

/// Each client subscribes to what [`crate::connection`] publishes, with the option's QoS.
pub fn leave(options: &Options) -> io::Result<()> {
    let numbers: Vec<usize> = (0..options.connections).collect();
    for together in numbers.chunks(TOGETHER) {
        let streams = together.iter().map(|number| arrive(options, *number));
        for mut stream in streams.collect::<io::Result<Vec<_>>>()? {
            let mut answers = [0; 9];
            stream.read_exact(&mut answers)?;
            if answers[3] != 0 || answers[8] > 2 {
                return Err(io::Error::other(format!("CONNACK and SUBACK {answers:x?}")));
            }
            stream.write_all(&DISCONNECT)?;
        }
    }
    println!("{{\"sessions\":{}}}", options.connections);
    Ok(())
}

fn arrive(options: &Options, number: usize) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(&options.addr)?;
    let subscribe = [vec![0, 1], string("load/#"), vec![options.qos]].concat();
    stream.write_all(&[connect(number), packet(0x82, &subscribe)].concat())?;
    Ok(stream)
}

/// The CONNECT of a client, which keeps its session.
pub fn connect(number: usize) -> Vec<u8> {
    let name = string(&format!("away-{number}"));
    packet(0x10, &[string("MQTT"), vec![4, 0, 2, 88], name].concat())
}
