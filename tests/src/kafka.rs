//! A real Apache Kafka, used as the target of mirrors and as the reference for tests.

use crate::{Proxy, folder, free_port, root, tools};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

/// One node in a folder of its own, started by `tests/setup/kafka`; ended when dropped.
#[derive(Debug)]
pub struct Kafka {
    folder: PathBuf,
    pub port: u16,
    /// A file that is appended to the broker's properties.
    properties: Option<PathBuf>,
    /// More arguments of its formatting.
    format: String,
}

/// An additional listener of a broker.
#[derive(Debug)]
pub struct Listener {
    pub name: String,
    pub port: u16,
    /// The port on `localhost` that its metadata names.
    pub advertised_port: u16,
    /// A security protocol, such as `SASL_SSL`.
    pub protocol: String,
}

/// The script that starts Kafka and runs its tools.
pub fn script() -> Command {
    let mut command = Command::new(root().join("tests/setup/kafka"));
    command.env("WEIR_TESTS_CACHE", crate::installed("kafka"));
    command
}

impl Kafka {
    pub fn started(name: &str) -> Kafka {
        let kafka = Kafka {
            folder: folder(name),
            port: free_port(),
            properties: None,
            format: String::new(),
        };
        kafka.start();
        kafka
    }

    /// One that clients reach through a proxy only, as its metadata says.
    pub fn behind_a_proxy(name: &str) -> (Kafka, Proxy) {
        let port = free_port();
        let proxy = Proxy::to(port);
        (Kafka::listening(name, port, proxy.port, &[]), proxy)
    }

    /// Starts a broker with several independent links: a client that bootstraps from one of the
    /// proxies keeps using it. [`Kafka::bootstrap`] bypasses them.
    pub fn behind_proxies(name: &str, count: usize) -> (Kafka, Vec<Proxy>) {
        let ports: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let proxies: Vec<Proxy> = ports.iter().map(|port| Proxy::to(*port)).collect();
        let links: Vec<_> = ports.into_iter().zip(proxies.iter().map(|it| it.port)).collect();
        let port = free_port();
        (Kafka::listening(name, port, port, &links), proxies)
    }

    /// Starts a broker that directs clients to another port, where the caller runs its own proxy.
    pub fn advertising(name: &str, advertised_port: u16) -> Kafka {
        Kafka::listening(name, free_port(), advertised_port, &[])
    }

    /// `links` has the port and the advertised port of each further listener. The broker's
    /// connections to itself bypass the advertised ports, so that they survive a cut.
    fn listening(name: &str, port: u16, advertised_port: u16, links: &[(u16, u16)]) -> Kafka {
        let (folder, internal) = (folder(name), free_port());
        let properties = folder.join("more.properties");
        let mut bound = format!("CONTROLLER://127.0.0.1:{},OWN://127.0.0.1:{internal}", port + 1);
        let mut advertised = format!("OWN://127.0.0.1:{internal}");
        let mut protocols = "CONTROLLER:PLAINTEXT,OWN:PLAINTEXT,PLAINTEXT:PLAINTEXT".to_string();
        for (number, (port, advertised_port)) in links.iter().enumerate() {
            bound += &format!(",LINK{number}://127.0.0.1:{port}");
            advertised += &format!(",LINK{number}://127.0.0.1:{advertised_port}");
            protocols += &format!(",LINK{number}:PLAINTEXT");
        }
        let lines = [
            format!("listeners=PLAINTEXT://127.0.0.1:{port},{bound}"),
            format!("advertised.listeners=PLAINTEXT://127.0.0.1:{advertised_port},{advertised}"),
            format!("listener.security.protocol.map={protocols}"),
            "inter.broker.listener.name=OWN\n".into(),
        ];
        let text = lines.join("\n");
        std::fs::write(&properties, text).unwrap();
        let format = String::new();
        let kafka = Kafka { folder, port, properties: Some(properties), format };
        kafka.start();
        kafka
    }

    /// Starts a broker with additional listeners, each given as name, port and security protocol.
    /// Anonymous clients of the default listener are superusers.
    pub fn with_listeners(
        folder: PathBuf,
        listeners: &[(&str, u16, &str)],
        lines: &str,
        format: &str,
    ) -> Kafka {
        let direct = listeners.iter().map(|&(name, port, protocol)| Listener {
            name: name.into(),
            port,
            advertised_port: port,
            protocol: protocol.into(),
        });
        Kafka::with_proxied_listeners(folder, &direct.collect::<Vec<_>>(), lines, format)
    }

    /// Like [`Kafka::with_listeners`], for listeners that may direct their clients to a proxy.
    pub fn with_proxied_listeners(
        folder: PathBuf,
        listeners: &[Listener],
        lines: &str,
        format: &str,
    ) -> Kafka {
        let (port, properties) = (free_port(), folder.join("more.properties"));
        let own = format!("PLAINTEXT://127.0.0.1:{port}");
        let controller = format!("CONTROLLER://127.0.0.1:{}", port + 1);
        let more = |each: fn(&Listener) -> String| listeners.iter().map(each).collect::<String>();
        let all = more(|it| format!(",{}://127.0.0.1:{}", it.name, it.port));
        let shown = more(|it| format!(",{}://localhost:{}", it.name, it.advertised_port));
        let map = more(|it| format!(",{}:{}", it.name, it.protocol));
        let text = format!(
            "listeners={own},{controller}{all}\nadvertised.listeners={own}{shown}\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT{map}\n\
             inter.broker.listener.name=PLAINTEXT\nsuper.users=User:ANONYMOUS\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n{lines}"
        );
        std::fs::write(&properties, text).unwrap();
        let properties = Some(properties);
        let kafka = Kafka { folder, port, properties, format: format.into() };
        kafka.start();
        kafka
    }

    pub fn start(&self) {
        let mut command = script();
        command.arg("start").arg(&self.folder).arg(self.port.to_string());
        if let Some(properties) = &self.properties {
            command.env("KAFKA_PROPS", properties);
        }
        if !crate::long() {
            // Without the optimising compiler, a short-lived broker uses half the CPU time.
            command.env("KAFKA_JIT_LEVEL", "1");
        }
        tools::run(command.env("KAFKA_FORMAT", &self.format)).success();
    }

    /// Signals the broker, such as `KILL` or `STOP`; all but `STOP` and `CONT` wait for its end.
    pub fn signal(&self, signal: &str) {
        if matches!(signal, "STOP" | "CONT") {
            tools::signal(self.pid(), signal);
        } else {
            tools::run(script().arg("kill").arg(&self.folder).arg(signal)).success();
        }
    }

    pub fn pid(&self) -> u32 {
        let output = tools::run(script().arg("pid").arg(&self.folder)).success();
        output.trim().parse().expect("the broker runs")
    }

    /// Keeps the broker until this process ends, for one that is never dropped because all tests
    /// of a binary share it. A shell waits for the end of a pipe and then cleans up.
    pub fn kill_at_exit(&self) {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"read -r _; "$0" kill "$1" KILL; rm -rf "$1""#]);
        shell.arg(script().get_program()).arg(&self.folder).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        static SHELLS: Mutex<Vec<Child>> = Mutex::new(Vec::new());
        SHELLS.lock().unwrap().push(shell.spawn().unwrap());
    }

    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        tools::run(script().arg("kill").arg(&self.folder).arg("KILL"));
        if !std::thread::panicking() {
            std::fs::remove_dir_all(&self.folder).ok();
        }
    }
}

/// One of Kafka's own command line tools, such as `topics`; `tests/setup/kafka tool` lists them.
pub fn tool(name: &str, args: &[&str]) -> tools::Output {
    tools::run(script().arg("tool").arg(name).args(args))
}

/// Runs one of them against brokers.
pub fn ask(servers: &str, name: &str, args: &[&str]) -> tools::Output {
    tool(name, &[&["--bootstrap-server", servers], args].concat())
}

/// Puts each line of the input into a topic.
pub fn console_producer(servers: &str, topic: &str, more: &[&str], input: &str) {
    let mut command = script();
    command.args(["tool", "console-producer", "--bootstrap-server", servers, "--topic", topic]);
    tools::run_with_input(command.args(more), input.as_bytes()).success();
}
