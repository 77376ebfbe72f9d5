//! Runs the demo's gateway as a child process, in a temporary directory.

use crate::cli::{Failure, Login};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// The addresses of a gateway, and the login to use.
#[derive(Clone, Debug)]
pub struct Addresses {
    pub kafka: String,
    pub mqtt: String,
    pub http: Option<String>,
    pub login: Login,
}

/// A child process. Dropping this stops it and removes its directory.
#[derive(Debug)]
pub struct Gateway {
    child: Child,
    folder: PathBuf,
}

impl Gateway {
    /// Starts a gateway and waits until it is ready.
    pub fn start() -> Result<(Gateway, Addresses), Failure> {
        let folder = std::env::temp_dir().join(format!("weir-demo-{}", std::process::id()));
        let program = std::env::current_exe()
            .map_err(|error| format!("cannot find this program on disk: {error}"))?;
        let mut command = Command::new(program);
        command.arg("serve").arg("--data").arg(&folder);
        for setting in [
            "kafka.listen=127.0.0.1:0",
            "mqtt.listen=127.0.0.1:0",
            "http.listen=127.0.0.1:0",
            "flash.bytes=256MiB",
        ] {
            command.arg("--set").arg(setting);
        }
        // Settings in the environment are meant for a real gateway, not for this one.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("WEIR_") {
                command.env_remove(name);
            }
        }
        command.env("WEIR_LOG", "warn").stdin(Stdio::null()).stdout(Stdio::piped());
        let child = command.spawn().map_err(|error| format!("cannot start a gateway: {error}"))?;
        let mut gateway = Gateway { child, folder };
        let addresses = gateway.read_addresses()?;
        Ok((gateway, addresses))
    }

    /// Reads the addresses from the gateway's start-up banner.
    fn read_addresses(&mut self) -> Result<Addresses, Failure> {
        let output = self.child.stdout.take().expect("its output is piped");
        let (mut kafka, mut mqtt, mut http) = (None, None, None);
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let mut words = line.split_whitespace();
            match (words.next(), words.next()) {
                (Some("Kafka"), Some(address)) => kafka = Some(address.to_string()),
                (Some("MQTT"), Some(address)) => mqtt = Some(address.to_string()),
                (Some("HTTP"), Some(url)) => {
                    let address = url.trim_start_matches("http://").trim_end_matches('/');
                    http = Some(address.to_string());
                }
                (Some("Try:"), _) => break,
                _ => {}
            }
        }
        match (kafka, mqtt) {
            (Some(kafka), Some(mqtt)) => Ok(Addresses { kafka, mqtt, http, login: Login::none() }),
            _ => {
                Err(Failure::Failed("the gateway did not start; see its log messages above".into()))
            }
        }
    }

    pub fn folder(&self) -> String {
        self.folder.display().to_string()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // Its data is about to be deleted, so there is no reason to let it stop cleanly.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.folder);
    }
}
