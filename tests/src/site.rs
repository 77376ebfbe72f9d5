//! A site of real gateways, each in its own network, and the faults that tests inject into it.

use crate::network::{End, Network};
use crate::tools::{self, command, run};
use crate::{Gateway, folder, free_port, release_binary, wait_for};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Time limit for a site to become healthy again: log recovery, an election and catching up.
pub const WHOLE: Duration = Duration::from_secs(60);

/// Gateways are numbered from 1 up, which are their node ids, too.
#[derive(Debug)]
pub struct Site {
    gateways: Vec<Gateway>,
    /// The gateways that hold partitions.
    pub brokers: Vec<usize>,
    pub network: Network,
    /// Each gateway's listening address for its peers.
    peers: Vec<String>,
    folder: PathBuf,
}

/// One partition, as a gateway says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    pub leader: usize,
    pub replicas: Vec<usize>,
    pub isr: Vec<usize>,
}

/// The role of a site's last gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    Voter,
    Witness,
    Spare,
}

impl Site {
    /// Not started yet. All of them vote and hold partitions.
    pub fn new(name: &str, count: usize) -> Site {
        Site::of(name, count, Last::Voter)
    }

    /// Two data gateways, and a third that only votes.
    pub fn with_witness(name: &str) -> Site {
        Site::of(name, 3, Last::Witness)
    }

    /// Three voters, and a fourth gateway that is not listed among them.
    pub fn with_spare(name: &str) -> Site {
        Site::of(name, 4, Last::Spare)
    }

    fn of(name: &str, count: usize, last: Last) -> Site {
        let witnesses = usize::from(last == Last::Witness);
        let (network, folder) = (Network::new(count), folder(name));
        let peers: Vec<String> = (1..=count)
            .map(|number| format!("{}:{}", network.address(End::Gateway(number)), free_port()))
            .collect();
        let voters = (1..=count - usize::from(last == Last::Spare)).zip(&peers);
        let voters: Vec<String> = voters.map(|(id, at)| format!("{id}@{at}")).collect();
        let gateway = |number: usize| {
            let roles = match if number == count { last } else { Last::Voter } {
                Last::Voter => r#"["broker", "voter"]"#,
                Last::Witness => r#"["voter"]"#,
                Last::Spare => r#"["broker"]"#,
            };
            let secret = folder.join(format!("secret-{number}"));
            write_secret(&secret, SECRET);
            let text = format!(
                "[node]\nid = {number}\nroles = {roles}\nrack = \"rack{number}\"\n\
                 [cluster]\nvoters = {voters:?}\nsecret_file = {secret:?}\n\
                 [peer]\nlisten = {:?}\n",
                peers[number - 1]
            );
            let mut program = network.enter(number);
            program.push(release_binary().into());
            Gateway::new(&format!("{name}-{number}"))
                .on_host(&network.address(End::Gateway(number)))
                .emulated(program)
                .config(&text)
                .set("kafka.num_partitions=2")
        };
        let gateways = (1..=count).map(gateway).collect();
        Site { gateways, brokers: (1..=count - witnesses).collect(), network, peers, folder }
    }

    /// Adds `--set KEY=VALUE` to every gateway.
    pub fn set(mut self, setting: &str) -> Site {
        self.gateways = self.gateways.drain(..).map(|gateway| gateway.set(setting)).collect();
        self
    }

    /// Starts all gateways together, and waits until they are ready.
    pub fn started(mut self) -> Site {
        self.start_all();
        self
    }

    pub fn count(&self) -> usize {
        self.gateways.len()
    }

    pub fn gateway(&mut self, number: usize) -> &mut Gateway {
        &mut self.gateways[number - 1]
    }

    /// A `mosquitto_pub` or `mosquitto_sub` command that connects to a gateway.
    pub fn mosquitto(&mut self, number: usize, line: &str) -> Command {
        let address = self.gateway(number).mqtt_address();
        let (host, port) = address.rsplit_once(':').expect("an address has a port");
        let (program, options) = line.split_once(' ').expect("the command has options");
        command(&format!("{program} -h {host} -p {port} {options}"))
    }

    /// The port on which it listens for the others.
    pub fn peer_port(&self, number: usize) -> u16 {
        self.peers[number - 1].rsplit_once(':').unwrap().1.parse().unwrap()
    }

    /// The addresses of all that hold partitions.
    pub fn bootstrap(&self) -> String {
        let addresses = self.brokers.iter().map(|number| self.gateways[number - 1].bootstrap());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Starts the gateways that are not running, and waits until all are ready.
    pub fn start_all(&mut self) {
        let idle = self.gateways.iter_mut().filter(|gateway| !gateway.is_running());
        idle.for_each(Gateway::launch);
        for gateway in &mut self.gateways {
            gateway.try_serve(WHOLE).unwrap_or_else(|why| panic!("{why}"));
        }
    }

    /// `kill -9` of one.
    pub fn kill(&mut self, number: usize) {
        self.gateway(number).kill();
    }

    /// Kills all gateways with SIGKILL, as nearly simultaneously as possible.
    pub fn kill_all(&mut self) {
        for gateway in self.gateways.iter().filter(|gateway| gateway.is_running()) {
            tools::signal(gateway.pid(), "STOP");
        }
        self.gateways.iter_mut().for_each(Gateway::kill);
    }

    /// It does nothing until it is thawed, and its connections stay open.
    pub fn freeze(&mut self, number: usize) {
        tools::signal(self.gateway(number).pid(), "STOP");
    }

    pub fn thaw(&mut self, number: usize) {
        tools::signal(self.gateway(number).pid(), "CONT");
    }

    /// From its next start on; `None`: the site's own.
    pub fn set_secret(&mut self, number: usize, secret: Option<&str>) {
        let path = self.folder.join(format!("secret-{number}"));
        write_secret(&path, secret.unwrap_or(SECRET));
    }

    /// Takes away everything that it has on flash, as if its card was replaced.
    pub fn wipe(&mut self, number: usize) {
        assert!(!self.gateway(number).is_running());
        fs::remove_dir_all(self.gateway(number).data()).unwrap();
    }

    /// Creates a topic whose writes need `min_insync` replicas.
    pub fn create(&self, topic: &str, partitions: usize, replicas: usize, min_insync: usize) {
        let said = self.try_create(topic, partitions, replicas, min_insync);
        assert_eq!(said, "created", "{topic}");
        wait_for("a new topic is in sync", WHOLE, || {
            self.is_in_sync(topic, replicas).then_some(())
        });
    }

    /// The same; gives `created` or `refused` and the name of an error code.
    pub fn try_create(
        &self,
        topic: &str,
        partitions: usize,
        replicas: usize,
        min_insync: usize,
    ) -> String {
        let mut client = tools::python("site.py");
        client.args(["create", &self.bootstrap(), topic]);
        client.args([partitions.to_string(), replicas.to_string()]);
        client.arg(format!("min.insync.replicas={min_insync}"));
        run(&mut client).success().trim().into()
    }

    /// A command of the binary, such as `topic list`, by whichever gateway answers.
    pub fn weir(&self, line: &str) -> tools::Output {
        let mut command = command(&format!("{} {line}", release_binary().display()));
        run(command.env("WEIR_BOOTSTRAP", self.bootstrap()))
    }

    /// Returns a topic's partitions as clients see them, or `None` if no gateway responds.
    pub fn partitions(&self, topic: &str) -> Option<Vec<PartitionView>> {
        let list = format!("kcat -b {} -L -J -m 5 -t {topic}", self.bootstrap());
        let output = run(&mut command(&list));
        let value: Value = serde_json::from_str(&output.stdout).ok()?;
        let found = value["topics"].as_array()?.iter().find(|found| found["topic"] == topic)?;
        let number = |value: &Value| value.as_i64().and_then(|number| usize::try_from(number).ok());
        let ids = |value: &Value| {
            value
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|replica| number(&replica["id"]))
                .collect()
        };
        let mut partitions = found["partitions"].as_array()?.clone();
        partitions.sort_by_key(|partition| partition["partition"].as_i64());
        let view = |partition: &Value| {
            Some(PartitionView {
                leader: number(&partition["leader"])?,
                replicas: ids(&partition["replicas"]),
                isr: ids(&partition["isrs"]),
            })
        };
        partitions.iter().map(view).collect()
    }

    /// Whether each partition of the topic has a leader and this many in-sync replicas.
    pub fn is_in_sync(&self, topic: &str, replicas: usize) -> bool {
        self.partitions(topic).is_some_and(|partitions| {
            !partitions.is_empty() && partitions.iter().all(|view| view.isr.len() == replicas)
        })
    }

    pub fn leader(&self, topic: &str, partition: usize) -> Option<usize> {
        Some(self.partitions(topic)?.get(partition)?.leader)
    }

    /// All links, all gateways, and all replicas of these topics in sync.
    pub fn make_whole(&mut self, topics: &[(&str, usize)]) {
        self.network.heal();
        self.start_all();
        for (topic, replicas) in topics {
            wait_for(&format!("{topic} is in sync again"), WHOLE, || {
                self.is_in_sync(topic, *replicas).then_some(())
            });
        }
    }
}

const SECRET: &str = "the same on each gateway of this site";

fn write_secret(path: &Path, secret: &str) {
    fs::write(path, secret).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

impl Drop for Site {
    fn drop(&mut self) {
        // SIGKILL also ends a frozen gateway.
        self.gateways.iter_mut().for_each(Gateway::kill);
        if !std::thread::panicking() {
            fs::remove_dir_all(&self.folder).ok();
        }
    }
}
