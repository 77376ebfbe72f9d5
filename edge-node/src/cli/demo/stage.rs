//! The gateway, the centre and the link between them: their configuration and their controls.

use super::link;
use super::nursery::FREEZER_TOPIC;
use super::world::{Addresses, Shared, TICK};
use crate::cli::scratch::{DEMO_PREFIX, Directory, Port, Process};
use crate::cli::{Failure, Login, Outcome};
use rustix::process::{Resource, getrlimit};
use smol::{LocalExecutor, Task, Timer};
use std::cell::RefCell;
use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::time::Duration;
use weir_net::http::{Method, Request};
use weir_net::runtime::spawn_local;
use weir_rollout::operator::Signer;

/// The gateway's name, and the prefix of its topics at the centre.
pub const SITE: &str = "nursery";
pub const PREFIX: &str = "nursery.";
/// The time that any step may wait for its condition. It allows for a slow board under load.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The gateway looks for orders as often as it reports.
const BRISK: &str = "interval = \"2s\"";
/// File descriptors and connections that are needed besides one for each sensor.
const SPARE_CONNECTIONS: usize = 100;

/// Dropping this kills both processes, and then removes their directory.
pub struct Stage {
    gateway_process: RefCell<Process>,
    centre_process: RefCell<Process>,
    directory: Directory,
    /// The link's port, and the port that it leads to.
    link_ports: [Port; 2],
    _ports: [Port; 4],
    /// `None` while the link is cut.
    link: RefCell<Option<Task<()>>>,
    executor: Rc<LocalExecutor<'static>>,
    world: Shared,
    pub gateway: Addresses,
    pub centre: Addresses,
    /// Holds the key that the gateway obeys.
    pub signer: Signer,
}

impl Stage {
    /// Prepares both processes without starting them.
    pub fn new(world: &Shared, executor: &Rc<LocalExecutor<'static>>) -> Result<Stage, Failure> {
        let needed = (world.borrow().sensors + SPARE_CONNECTIONS) as u64;
        if let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < needed) {
            return Err(Failure::Failed(format!(
                "the demo needs {needed} open files, but the limit is {limit}: lower --sensors"
            )));
        }
        let parent = std::env::temp_dir();
        let directory = Directory::create(&parent, DEMO_PREFIX).map_err(|error| {
            let parent = parent.display();
            format!("cannot create a directory in {parent}: {error}. Set TMPDIR to another one")
        })?;
        Stage::within(directory, world, executor)
            .map_err(|error| Failure::Failed(format!("cannot set up the demo: {error}")))
    }

    fn within(
        directory: Directory,
        world: &Shared,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> io::Result<Stage> {
        let port = Port::reserve;
        let (link_ports, ports) = ([port()?, port()?], [port()?, port()?, port()?, port()?]);
        let address = |port: &Port| port.address.to_string();
        let [link, centre_kafka] = link_ports.each_ref().map(address);
        let [kafka, mqtt, http, centre_http] = ports.each_ref().map(address);
        let gateway = Addresses { kafka, mqtt, http: Some(http), login: Login::none() };
        let (kafka, mqtt, http) = (centre_kafka, "off".into(), Some(centre_http));
        let centre = Addresses { kafka, mqtt, http, login: Login::none() };
        let (signer, key) = Signer::temporary().map_err(io::Error::other)?;
        std::fs::write(directory.path().join("order_keys"), key)?;
        let settings = gateway_settings(&gateway, &link, world.borrow().sensors);
        Ok(Stage {
            gateway_process: Process::new("gateway", &directory, &settings)?.into(),
            centre_process: Process::new("centre", &directory, &centre_settings(&centre, &link))?
                .into(),
            directory,
            _ports: ports,
            link_ports,
            link: RefCell::new(None),
            executor: executor.clone(),
            world: world.clone(),
            gateway,
            centre,
            signer,
        })
    }

    pub fn directory(&self) -> String {
        self.directory.path().display().to_string()
    }

    pub async fn start_centre(&self) -> Outcome {
        self.centre_process.borrow_mut().start()?;
        ready("centre", &self.centre).await
    }

    /// Starts the gateway unless it is running, and waits until it serves clients.
    pub async fn start_gateway(&self) -> Outcome {
        self.gateway_process.borrow_mut().start()?;
        ready("gateway", &self.gateway).await?;
        self.world.borrow_mut().story_mut().gateway_pid = self.gateway_process.borrow().id();
        Ok(())
    }

    pub fn kill_gateway(&self) {
        self.gateway_process.borrow_mut().kill();
        self.world.borrow_mut().story_mut().gateway_pid = None;
    }

    /// Makes reports rare, since each costs the centre a flush.
    pub fn calm_reports(&self) -> Outcome {
        let changed = self.gateway_process.borrow().reconfigure(&|it| it.replace(BRISK, ""));
        Ok(changed.map_err(|error| format!("cannot change the gateway's settings: {error}"))?)
    }

    pub fn cut_link(&self) {
        self.link.take();
        self.world.borrow_mut().story_mut().is_link_cut = true;
    }

    /// Opens the link unless it is open.
    pub fn open_link(&self) -> Outcome {
        let mut relay = self.link.borrow_mut();
        if relay.is_none() {
            let [link, centre] = &self.link_ports;
            let listener = TcpListener::bind(link.address).and_then(TryInto::try_into);
            let listener = listener.map_err(|error| format!("cannot open the link: {error}"))?;
            let task = link::relay(listener, centre.address, self.executor.clone());
            *relay = Some(spawn_local(&self.executor, task));
        }
        self.world.borrow_mut().story_mut().is_link_cut = false;
        Ok(())
    }

    /// Also resumes the mirror, which would otherwise take up to half a minute to retry.
    pub async fn restore_link(&self) -> Outcome {
        self.open_link()?;
        _ = self.gateway.send(Request::new(Method::POST, "/api/v1/mirror/centre/resume")).await;
        Ok(())
    }

    /// Restarts a process that the user has killed, as systemd would. Returns when one has failed.
    pub async fn supervise(&self) -> Outcome {
        loop {
            Timer::after(5 * TICK).await;
            self.centre_process.borrow_mut().revive()?;
            let mut gateway = self.gateway_process.borrow_mut();
            if gateway.revive()? {
                let mut world = self.world.borrow_mut();
                let story = world.story_mut();
                story.gateway_pid = gateway.id();
                story.news.push("The gateway was stopped from outside and has restarted.".into());
            }
        }
    }
}

async fn ready(name: &str, addresses: &Addresses) -> Outcome {
    for _ in 0..STEP_TIMEOUT.as_millis() / TICK.as_millis() {
        if addresses.send(Request::new(Method::GET, "/readyz")).await.is_ok() {
            return Ok(());
        }
        Timer::after(TICK).await;
    }
    Err(Failure::Failed(format!("the {name} did not start in time")))
}

/// Retention keeps the two topics of readings, with four partitions each, within half of the log.
fn gateway_settings(gateway: &Addresses, link: &str, sensors: usize) -> String {
    let Addresses { kafka, mqtt, http, .. } = gateway;
    let (http, connections) = (http.as_deref().unwrap_or("off"), sensors + SPARE_CONNECTIONS);
    format!(
        r#"[kafka]
listen = "{kafka}"

[http]
listen = "{http}"

[flash]
bytes = "256MiB"

[topic_defaults]
"retention.ms" = 86400000
"retention.bytes" = 16777216

[mqtt]
listen = "{mqtt}"
connections_max = {connections}
sessions_max = {connections}

[[mqtt.rule]]
filter = "tele/#"
topic = "tasmota"

[[mqtt.rule]]
filter = "zigbee2mqtt/seed_store/#"
topic = "{FREEZER_TOPIC}"

[fleet]
name = "{SITE}"
{BRISK}
order_keys = "order_keys"
orders_may_set = ["read", "logs"]
readable = [".*"]

[[mirror]]
name = "centre"
bootstrap = ["{link}"]
topics = ["sensors", "tasmota", "hourly_climate"]
prefix = "{PREFIX}"
linger_ms = 200
"#
    )
}

/// The centre advertises the link's address, or the mirror would bypass the link.
fn centre_settings(centre: &Addresses, link: &str) -> String {
    let Addresses { kafka, mqtt, http, .. } = centre;
    let http = http.as_deref().unwrap_or("off");
    format!(
        r#"[kafka]
listen = "{kafka}"
advertise = "{link}"

[http]
listen = "{http}"

[flash]
bytes = "128MiB"

[topic_defaults]
"retention.ms" = 3600000

[mqtt]
listen = "{mqtt}"
"#
    )
}
