//! Follows `boards/README.md` from `boards/image` to a card that mirrors to an Apache Kafka with
//! SCRAM and TLS, and the manual from a backup to a new card.

use super::{BOOT_MAX, Parts, boards_cache, parts};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_protocol::rng::Rng;
use weir_tests::board::{Guest, Ledgers, NEIGHBOUR, firmware_of};
use weir_tests::{Kafka, folder, free_port, release_binary, root, tools, wait_for};

const PASSWORD: &str = "the-centre-knows-this";

/// Lets the page's commands run in a scratch directory, and reach the guest by its name.
const PRELUDE: &str = r#"
mount --bind hosts /etc/hosts
sudo() { "$ROOT/$1" "${@:2}" --out pump-07.img; }
scp() { command scp -P "$SSH_PORT" -i .ssh/id_ed25519 -o StrictHostKeyChecking=no \
  -o UserKnownHostsFile=/dev/null -o HostName=127.0.0.1 "$@"; }
weir() { "$WEIR" "$@"; }
"#;

/// The reader's computer.
struct Reader<'a> {
    parts: &'a Parts,
    home: PathBuf,
}

impl Reader<'_> {
    fn new(parts: &Parts) -> Reader<'_> {
        let home = folder("board-manual");
        fs::create_dir(home.join(".ssh")).unwrap();
        fs::copy(&parts.key, home.join(".ssh/id_ed25519")).unwrap();
        fs::copy(parts.key.with_extension("pub"), home.join(".ssh/id_ed25519.pub")).unwrap();
        fs::write(home.join("hosts"), "").unwrap();
        fs::write(home.join("centre-password"), format!("{PASSWORD}\r\n")).unwrap();
        Reader { parts, home }
    }

    /// Runs the first block of commands under a heading.
    fn follow(&self, heading: &str, guest: Option<&Guest>) -> String {
        let commands = block(heading, "sh").replace("kafka.example", NEIGHBOUR);
        let mut bash = Command::new("unshare");
        bash.args(["--mount", "bash", "-ec", &format!("{PRELUDE}{commands}")]);
        bash.current_dir(&self.home).env("HOME", &self.home).env("ROOT", root());
        bash.env("deb", &self.parts.package).env("WEIR_BOARDS_CACHE", boards_cache());
        if let Some(guest) = guest {
            let hosts = format!("{} pump-07.local\n", guest.tls_address());
            fs::write(self.home.join("hosts"), hosts).unwrap();
            bash.env("SSH_PORT", guest.ssh_port.to_string()).env("WEIR", release_binary());
        }
        tools::run_for(&mut bash, Duration::from_secs(2_400)).success()
    }
}

/// Returns the first code block in this language under a heading of the page.
fn block(heading: &str, language: &str) -> String {
    block_of("boards/README.md", heading, language)
}

fn block_of(page: &str, heading: &str, language: &str) -> String {
    let page = fs::read_to_string(root().join(page)).unwrap();
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    let (_, rest) = section.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.into()
}

#[test]
fn a_backup_of_one_card_is_restored_onto_another_as_the_manual_says() {
    let Some(parts) = parts() else { return };
    let ledgers = Ledgers::default();
    let mut old = parts.guest("backed-up", parts.plain_image(), "weir.open");
    old.boot(BOOT_MAX).unwrap();
    old.publish_for(&ledgers, Duration::from_secs(2));
    let backup = "weir backup /media/stick/pump-07 >&2 && tar -cz /media/stick | base64";
    let (backup, node) = (parts.ask(&old, backup), "grep NODE_ID /run/gateway/weir.env");
    let old_node = parts.ask(&old, node);
    drop(old);

    let mut new = parts.guest("restored", parts.plain_image(), "weir.open");
    new.boot(BOOT_MAX).unwrap();
    assert_ne!(parts.ask(&new, node), old_node);
    new.ssh(&parts.key, "base64 -d | tar -xzC /", backup.as_bytes()).success();
    let commands = block_of("edge-node/docs/how-to/replace-a-card.md", "On the card image", "sh");
    let said = new.ssh(&parts.key, &format!("set -e\n{commands}"), b"");
    assert!(said.stdout.contains("restored gateway"), "{said:?}");
    new.wait_for_the_end(BOOT_MAX).unwrap();
    new.boot(BOOT_MAX).unwrap();
    assert_eq!(parts.ask(&new, node), old_node);
    ledgers.check(new.kafka_port).unwrap();
}

/// Starts a Kafka that knows the user `pump-07`, and returns it with the port of its TLS listener.
fn centre(ca: &Path) -> (Kafka, u16) {
    let (folder, own, port) = (folder("board-centre"), free_port(), free_port());
    let made = rcgen::generate_simple_self_signed([NEIGHBOUR.to_string()]).unwrap();
    fs::write(ca, made.cert.pem()).unwrap();
    let identity = folder.join("centre.pem");
    fs::write(&identity, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let lines = format!(
        "ssl.keystore.type=PEM\nssl.keystore.location={}\nsasl.enabled.mechanisms=SCRAM-SHA-512\n\
         listener.name.cards.scram-sha-512.sasl.jaas.config=\
         org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{own},OWN://127.0.0.1:{own},\
         CARDS://{NEIGHBOUR}:9093\n",
        identity.display()
    );
    let user = format!("--add-scram SCRAM-SHA-512=[name=pump-07,password={PASSWORD}]");
    let listeners = [("OWN", own, "PLAINTEXT"), ("CARDS", port, "SASL_SSL")];
    (Kafka::with_listeners(folder, &listeners, &lines, &user), port)
}

fn fleet(kafka: &Kafka, args: &[&str]) -> tools::Output {
    let mut weir = Command::new(release_binary());
    tools::run(weir.arg("fleet").args(args).args(["--bootstrap", &kafka.bootstrap()]))
}

fn await_readings(kafka: &Kafka, expected: &str) {
    let read =
        format!("kcat -b {} -C -t pump-07.sensors -o beginning -e -q -m 30", kafka.bootstrap());
    wait_for("the readings are at the centre", BOOT_MAX, || {
        (tools::run(&mut tools::command(&read)).stdout == expected).then_some(())
    });
}

/// Adds what Raspberry Pi Imager and the installer of a remote station would write to the card.
fn customize(reader: &Reader, guest: &Guest) {
    let edit = "mcopy -i \"$0\" ::gateway.conf .
        printf '%s\\r\\n' address=10.0.2.15/24 router=10.0.2.2 dns=10.0.2.3 ntp=10.0.2.4 \\
          apn=internet >>gateway.conf
        echo 'touch /run/firstrun-ran' >firstrun.sh
        mcopy -o -i \"$0\" gateway.conf firstrun.sh ::
        mcopy -i \"$0\" .ssh/id_ed25519.pub ::update_keys.txt";
    let mut bash = Command::new("bash");
    bash.args(["-ec", edit]).arg(firmware_of(&guest.disk()).unwrap());
    tools::run(bash.current_dir(&reader.home)).success();
}

fn assert_customized(parts: &Parts, guest: &Guest) {
    let commands = "ip -4 address; ip route; resolvectl dns; timedatectl show-timesync; \
                    stat -c '%n %a %U:%G' /etc/weir/password; ls /run/firstrun-ran; \
                    until [ -s /run/gateway/modem ]; do sleep 1; done; cat /run/gateway/modem; \
                    mmcli -L; weir-update install /etc/passwd; systemctl --failed";
    let found = parts.ask(guest, &format!("exec 2>&1; {commands}"));
    for part in [
        "default via 10.0.2.2",
        "proto static",
        "Global: 10.0.2.3",
        "SystemNTPServers=10.0.2.4",
        "/etc/weir/password 640 root:weir",
        "'/run/firstrun-ran': No such file",
        "no modem found",
        "No modems were found",
        "/etc/passwd.sig is missing",
        "0 loaded units",
    ] {
        assert!(found.contains(part), "{part}:\n{found}");
    }
    assert!(!guest.console().contains("PROBLEMS"), "{}", guest.console());
}

#[test]
fn a_card_made_by_the_manual_mirrors_to_a_kafka_with_scram_and_tls() {
    let Some(parts) = parts() else { return };
    let reader = Reader::new(parts);
    let (kafka, port) = centre(&reader.home.join("centre-ca.pem"));
    fleet(&kafka, &["init"]).success();
    let config = reader.home.join("weir.toml");
    fs::write(&config, block("Mirroring to a central Kafka", "toml")).unwrap();
    fleet(&kafka, &["acls", "pump-07", "--apply", "--config", config.to_str().unwrap()]).success();
    reader.follow("Mirroring to a central Kafka", None);

    let words = "weir.advertise= systemd.run=/boot/firmware/firstrun.sh \
                 systemd.run_success_action=reboot systemd.unit=kernel-command-line.target";
    let guest = parts.guest("manual", &reader.home.join("pump-07.img"), words);
    let mut guest = guest.with_neighbour(9093, port);
    customize(&reader, &guest);
    guest.power_on().unwrap();
    guest.wait_for_console("memory in use", BOOT_MAX).unwrap();
    let topics = reader.follow("The first login", Some(&guest));
    assert!(topics.contains("sensors"), "{topics}");
    await_readings(&kafka, "21.5\n");
    wait_for("the card reports to the fleet", BOOT_MAX, || {
        fleet(&kafka, &[]).stdout.contains("pump-07").then_some(())
    });
    assert_customized(parts, &guest);

    guest.pull_the_plug(guest.position()(), &mut Rng::new(1)).unwrap();
    let mut first_partition = vec![0; 128 << 20];
    fs::File::open(guest.disk()).unwrap().read_exact(&mut first_partition).unwrap();
    assert!(!first_partition.windows(PASSWORD.len()).any(|bytes| bytes == PASSWORD.as_bytes()));
    guest.power_on().unwrap();
    guest.wait_for_console("memory in use", BOOT_MAX).unwrap();
    reader.follow("The first login", Some(&guest));
    await_readings(&kafka, "21.5\n21.5\n");
}
