//! Runs the real Mosquitto and the imported gateway on the same ports, and compares what clients
//! can do. Also follows the manual's steps for retained messages.

use super::Setup;
use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;
use weir_tests::mqtt::{CONNACK, Mqtt, PUBACK, packet};
use weir_tests::pki::Pki;
use weir_tests::tools::{Output, command, run, run_with_input, signal};
use weir_tests::{Gateway, free_port, release_binary, root, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

/// A Mosquitto that saves its database when it is dropped, however long that takes.
pub(super) struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        signal(self.0.id(), "TERM");
        self.0.wait().ok();
    }
}

impl Setup {
    /// Starts Mosquitto, and waits until it listens on `port`.
    pub(super) fn mosquitto(&self, conf: &str, port: u16) -> Running {
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let mut mosquitto = command(&format!("mosquitto -c {conf}"));
        let running = Running(mosquitto.current_dir(&self.0).env("PATH", path).spawn().unwrap());
        wait_for("Mosquitto listens", LIMIT, || TcpStream::connect(("127.0.0.1", port)).ok());
        // It handles signals only once it also serves clients.
        log_in(port, "", "first");
        running
    }

    /// Starts a gateway with the imported configuration, on the imported MQTT listener.
    pub(super) fn gateway(&self, name: &str) -> Gateway {
        let toml = fs::read_to_string(self.0.join("weir.toml")).unwrap();
        let listen = toml.split("[mqtt]\nlisten = \"").nth(1).unwrap().split('"').next().unwrap();
        let mut gateway = Gateway::new(name).config(&toml).set(&format!("mqtt.listen={listen}"));
        gateway.start();
        gateway
    }

    pub(super) fn run(&self, line: &str) -> Output {
        run(command(line).current_dir(&self.0))
    }

    /// Whether the broker accepts a message that `mosquitto_pub` sends with these options.
    pub(super) fn publishes(&self, options: &str) -> bool {
        let output = self.run(&format!("mosquitto_pub -d -h 127.0.0.1 -V 5 -q 1 -m x {options}"));
        ["RC:0)", "RC:16)"].iter().any(|it| output.stdout.contains(it))
    }

    pub(super) fn add_user(&self, name: &str, password: &str) {
        let create = if self.0.join("passwd").exists() { "" } else { "-c" };
        let mut passwd = command(&format!("mosquitto_passwd -b {create} passwd"));
        run(passwd.args([name, password]).current_dir(&self.0)).success();
    }
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// Connects with MQTT 5 as `user:password`, or anonymously.
pub(super) fn log_in(port: u16, login: &str, id: &str) -> Option<Mqtt> {
    let mut client = Mqtt::raw(port, true).unwrap();
    client.stream.set_read_timeout(Some(LIMIT)).unwrap();
    let (flags, login) = match login.split_once(':') {
        Some((user, password)) => (0xc2, [string(user), string(password)].concat()),
        None => (2, Vec::new()),
    };
    let body = [string("MQTT"), vec![5, flags, 0, 0, 0], string(id), login].concat();
    client.send(&packet(0x10, &body)).unwrap();
    let (kind, body) = client.receive().unwrap();
    assert_eq!(kind, CONNACK);
    (body[1] == 0).then_some(client)
}

/// Lists the topics that each accepted login may publish to, and receives through `filters`.
pub(super) fn abilities(port: u16, filters: &[&str]) -> Vec<String> {
    let mut clients = Vec::new();
    for login in ["anonymous", "ann:a", "bob:b", "bob:wrong"] {
        let name = login.split(':').next().unwrap();
        let Some(mut reader) = log_in(port, login, &format!("{login}-reader")) else { continue };
        for filter in filters {
            reader.send(&packet(0x82, &[vec![0, 1, 0], string(filter), vec![0]].concat())).unwrap();
            assert_eq!(reader.receive().unwrap().0, 0x90);
        }
        clients.push((login, reader, log_in(port, login, name).unwrap()));
    }
    let mut found = Vec::new();
    for (login, _, writer) in &mut clients {
        // Everyone may use `end`, and a connection's messages arrive in order.
        for (id, topic) in (1..).zip(["public", "plant/a", "plant/secret", "own/bob", "end"]) {
            writer.publish(topic, b"x", 1, id, false).unwrap();
            let (kind, body) = writer.receive().unwrap();
            assert_eq!(kind, PUBACK);
            if body.get(2).is_none_or(|reason| *reason < 0x80) {
                found.push(format!("{login} writes {topic}"));
            }
        }
    }
    let count = clients.len();
    for (login, reader, _) in &mut clients {
        let mut ends = 0;
        while ends < count {
            let (_, body) = reader.receive().unwrap();
            let topic = String::from_utf8_lossy(&body[2..2 + usize::from(body[1])]);
            ends += usize::from(topic == "end");
            found.push(format!("{login} reads {topic}"));
        }
    }
    found.sort();
    found
}

#[test]
fn clients_can_do_the_same_with_a_configuration_like_debians() {
    let main = "user root\npersistence true\npersistence_location DIR/\nlog_dest none\n\n\
                include_dir DIR/conf.d\n";
    let (setup, port) = (Setup::new("import-debian", main), free_port());
    setup.add_user("ann", "a");
    setup.add_user("bob", "b");
    setup.write(
        "acl",
        "topic read public\nuser ann\ntopic plant/#\ntopic deny plant/secret\ntopic write public\n\
         user bob\ntopic read plant/#\npattern own/%u\npattern end\n",
    );
    // `Z` comes after `a`, and neither a nested directory nor another extension is read.
    setup.write("conf.d/a.conf", &format!("listener {port} 127.0.0.1\r\nallow_anonymous true\r\n"));
    setup.write("conf.d/z.conf.old", "allow_anonymous true\n");
    let files = "password_file DIR/passwd\nacl_file DIR/acl\ninclude_dir DIR/missing\n";
    for (last, admits_anonymous) in [("allow_anonymous false\n", false), ("", true)] {
        setup.write("conf.d/Z.conf", &format!("{files}{last}"));
        let mosquitto = setup.mosquitto("mosquitto.conf", port);
        let expected = abilities(port, &["#"]);
        drop(mosquitto);
        assert_eq!(expected.contains(&"anonymous reads public".into()), admits_anonymous);
        assert!(expected.contains(&"bob:b reads plant/a".into()), "{expected:?}");
        setup.import(&["mosquitto.conf:2: persistence: not needed", "Z.conf:3: include_dir"]);
        let gateway = setup.gateway("import-debian-weir");
        assert_eq!(abilities(port, &["#"]), expected);
        // With an administrator, as the manual says, Kafka and HTTP are no way around the ACL file.
        add_administrator(&gateway);
        assert_eq!(
            gateway.weir(&["consume", "sensors", "--from-beginning", "--count", "1"]).code,
            Some(1)
        );
        assert!(matches!(gateway.http("/api/v1/topics"), Some((401 | 403, _))));
    }
}

fn add_administrator(gateway: &Gateway) {
    let mut add = Command::new(release_binary());
    add.args(["user", "add", "admin"]).env("WEIR_BOOTSTRAP", gateway.bootstrap());
    run_with_input(&mut add, b"correct horse\n").success();
}

#[test]
fn a_password_is_no_substitute_for_a_required_certificate() {
    let (plain, tls) = (free_port(), free_port());
    let conf = format!(
        "user root\nlog_dest none\npassword_file DIR/passwd\nacl_file DIR/acl\n\
         listener {plain} 127.0.0.1\nlistener {tls} 127.0.0.1\ncafile DIR/ca.pem\n\
         certfile DIR/server.pem\nkeyfile DIR/server.pem\nrequire_certificate true\n\
         use_identity_as_username true\n"
    );
    let setup = Setup::new("import-certificates", &conf);
    let pki = Pki::new(&setup.0);
    pki.identity("server");
    pki.identity("pump");
    setup.add_user("ann", "a");
    setup.write("acl", "pattern own/%u\n");
    let secure = format!("-p {tls} --cafile ca.pem");
    let pump = format!("{secure} --cert pump.pem --key pump.pem");
    let attempts = [
        (format!("{pump} -t own/pump"), true),
        (format!("{pump} -u ann -P a -t own/ann"), false),
        (format!("{secure} -u ann -P a -t own/ann"), false),
        (format!("-p {plain} -u ann -P a -t own/ann"), true),
        (format!("-p {plain} -t own/ann"), false),
    ];
    let check = |broker: &str| {
        for (options, is_allowed) in &attempts {
            assert_eq!(setup.publishes(options), *is_allowed, "{broker}: {options}");
        }
    };
    let mosquitto = setup.mosquitto("mosquitto.conf", plain);
    check("Mosquitto");
    drop(mosquitto);
    setup.import(&["!stays closed"]);
    let _gateway = setup.gateway("import-certificates-weir");
    check("Weir");
}

/// One bridge logs in with a certificate as at AWS IoT Core, and one with a token as at Azure IoT
/// Hub. A local Mosquitto stands in for both services.
#[test]
fn cloud_bridges_carry_the_same_topics() {
    const USER: &str = "hub.example/pump/?api-version=2021-04-12";
    const TOKEN: &str = "SharedAccessSignature sr=hub.example%2Fdevices&sig=a#b%3D&se=1";
    let [local, aws, azure, cloud] = [(); 4].map(|()| free_port());
    let conf = format!(
        "user root\nlog_dest none\nlistener {local} 127.0.0.1\nallow_anonymous true\n\
         connection awsiot\naddress 127.0.0.1:{aws}\ntopic down in 1 aws/ \"\"\n\
         topic up/# out 2 \"\" things/\nbridge_protocol_version mqttv311\nbridge_insecure false\n\
         cleansession true\nclientid pump\nstart_type automatic\nnotifications false\n\
         bridge_cafile DIR/ca.pem\nbridge_certfile DIR/pump.pem\nbridge_keyfile DIR/pump.pem\n\
         connection iothub\naddress 127.0.0.1:{azure}\nremote_username {USER}\n\
         remote_password {TOKEN}\nbridge_cafile DIR/ca.pem\ntry_private false\n\
         topic # out 1 events/ devices/pump/messages/events/\n"
    );
    let setup = Setup::new("import-cloud", &conf);
    let pki = Pki::new(&setup.0);
    pki.identity("server");
    pki.identity("pump");
    setup.add_user(USER, TOKEN);
    let tls = "cafile DIR/ca.pem\ncertfile DIR/server.pem\nkeyfile DIR/server.pem";
    let remote = format!(
        "per_listener_settings true\nuser root\nlog_dest none\nlistener {aws} 127.0.0.1\n{tls}\n\
         require_certificate true\nuse_identity_as_username true\nlistener {azure} 127.0.0.1\n\
         {tls}\npassword_file DIR/passwd\nlistener {cloud} 127.0.0.1\nallow_anonymous true\n"
    );
    setup.write("cloud.conf", &remote);
    let check = || {
        for (from, topic, to, arrives_as) in [
            (cloud, "down", local, "aws/down"),
            (local, "up/t", cloud, "things/up/t"),
            (local, "events/t", cloud, "devices/pump/messages/events/t"),
        ] {
            setup
                .run(&format!("mosquitto_pub -h 127.0.0.1 -p {from} -q 1 -r -t {topic} -m x"))
                .success();
            let subscribe = format!("mosquitto_sub -h 127.0.0.1 -p {to} -C 1 -t {arrives_as}");
            assert_eq!(setup.run(&subscribe).success(), "x\n");
        }
    };
    let brokers = (setup.mosquitto("cloud.conf", cloud), setup.mosquitto("mosquitto.conf", local));
    check();
    drop(brokers);
    setup.import(&["client_id = \"pump\"", ":8: topic: forwarded with QoS 1", "!SharedAccess"]);
    let _cloud = setup.mosquitto("cloud.conf", cloud);
    let _gateway = setup.gateway("import-cloud-weir");
    check();
}

#[test]
fn retained_messages_move_to_weir_and_back_as_the_manual_says() {
    let setup = Setup::new("import-move", "");
    let gateway = Gateway::new("import-move-weir");
    let (old, weir, back) = (free_port(), gateway.mqtt_port, free_port());
    let page = fs::read_to_string(root().join("edge-node/docs/how-to/from-mosquitto.md")).unwrap();
    let block = |language: &str, number: usize| {
        let block = page.split(&format!("```{language}\n")).nth(number).unwrap();
        let port = |word: &str| match word.rsplit_once("188") {
            Some((before, rest)) if rest.starts_with(['4', '5', '6']) => {
                let port = [old, weir, back][usize::from(rest.as_bytes()[0] - b'4')];
                format!("{before}{port}{}", &rest[1..])
            }
            _ => word.replace("/var/lib/mosquitto", "DIR"),
        };
        let lines = block.split("```").next().unwrap().lines();
        lines.map(|line| port(line.trim()) + "\n").collect::<String>()
    };
    setup.write("move.conf", &format!("user root\nlog_dest none\n{}", block("ini", 1)));
    setup.write("back.conf", &format!("user root\nlog_dest none\n{}", block("ini", 2)));
    // More than Mosquitto queues by default.
    let count: u16 = 1_200;
    let mosquitto = setup.mosquitto("move.conf", old);
    let mut device = log_in(old, "", "device").unwrap();
    for id in 1..=count {
        let body = [string(&format!("r/{id}")), id.to_be_bytes().into(), vec![0, b'x']].concat();
        device.send(&packet(0x33, &body)).unwrap();
        assert_eq!(device.receive().unwrap().0, PUBACK);
    }
    drop(mosquitto);
    let has_all = |port: u16, count: u16| {
        let line = format!(
            "mosquitto_sub -h 127.0.0.1 -p {port} -t # --retained-only -W 20 -C {count} -F %t"
        );
        wait_for("the retained messages", LIMIT, || {
            (setup.run(&line).stdout.lines().count() == usize::from(count)).then_some(())
        });
    };

    let mosquitto = setup.mosquitto("move.conf", old);
    let mut gateway = gateway.config(&block("toml", 1));
    gateway.start();
    has_all(weir, count);
    add_administrator(&gateway);
    drop(mosquitto);
    gateway.reconfigure(|_| String::new());
    gateway.restart();
    setup.run(&format!("mosquitto_pub -h 127.0.0.1 -p {weir} -q 1 -r -t new -m x")).success();

    fs::remove_file(setup.0.join("mosquitto.db")).unwrap();
    gateway.reconfigure(|_| block("toml", 1));
    gateway.restart();
    let mosquitto = setup.mosquitto("back.conf", back);
    has_all(back, count + 1);
    drop((mosquitto, gateway));
    let _mosquitto = setup.mosquitto("move.conf", old);
    has_all(old, count + 1);
}
