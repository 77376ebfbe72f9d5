//! TLS on the Kafka, MQTT and HTTP listeners, with real clients and certificates in the forms that
//! users supply.

mod advertise;
mod devices;
mod home_made;
mod issuer;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use weir_client::{Bootstrap, Broker, Client, Settings};
use weir_protocol::auth::{Operation, Permission, ResourceType};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::acls::{AclCreation, CreateAclsRequest};
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{Gateway, free_port, wait_for};

struct Secured {
    gateway: Gateway,
    kafka: u16,
    http: u16,
}

/// A gateway with both listeners, and what else is set.
fn secured(name: &str, settings: &[String]) -> Secured {
    let (kafka, http) = (free_port(), free_port());
    let mut gateway = Gateway::new(name)
        .env("WEIR_LOG", "debug")
        .set(&format!("kafka.listen_tls=127.0.0.1:{kafka}"))
        .set(&format!("http.listen_tls=127.0.0.1:{http}"));
    for setting in settings {
        gateway = gateway.set(setting);
    }
    gateway.start();
    Secured { gateway, kafka, http }
}

impl Secured {
    fn made_ca(&self) -> PathBuf {
        self.gateway.data().join("tls/ca.pem")
    }

    /// Runs `openssl s_client` against the Kafka listener.
    fn s_client(&self, arguments: &str) -> Output {
        let line = format!("openssl s_client -connect 127.0.0.1:{} {arguments}", self.kafka);
        run(&mut command(&line))
    }

    /// kcat with a CA to trust and further properties.
    fn kcat(&self, ca: &Path, arguments: &[&str], input: &[u8]) -> Output {
        let mut kcat = Command::new("kcat");
        kcat.args(["-b", &format!("localhost:{}", self.kafka), "-X", "security.protocol=SSL"]);
        kcat.arg("-X").arg(format!("ssl.ca.location={}", ca.display())).args(arguments);
        run_with_input(&mut kcat, input)
    }

    fn curl(&self, arguments: &[&str], path: &str) -> Output {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--cacert"]).arg(self.made_ca()).args(arguments);
        run(curl.arg(format!("https://localhost:{}{path}", self.http)))
    }
}

/// Runs a shell command that must succeed, and returns its output.
fn sh(folder: &Path, script: &str) -> String {
    let output = run(Command::new("bash").args(["-c", script]).current_dir(folder));
    assert_eq!(output.code, Some(0), "{script}\n{}{}", output.stdout, output.stderr);
    output.stdout
}

/// A certificate and its key, as `NAME.pem` and `NAME.key`: of itself, or of another one.
fn certificate(folder: &Path, name: &str, issuer: Option<&str>) {
    let file = |name: &str, kind: &str| folder.join(format!("{name}.{kind}")).display().to_string();
    let mut line = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj \
         /O=Plant/CN={name} -keyout {} -out {}",
        file(name, "key"),
        file(name, "pem"),
    );
    match issuer {
        Some(ca) => {
            line += &format!(
                " -CA {} -CAkey {} -addext basicConstraints=critical,CA:FALSE -addext \
                 subjectAltName=DNS:localhost,IP:127.0.0.1",
                file(ca, "pem"),
                file(ca, "key")
            );
        }
        None => line += " -addext keyUsage=critical,keyCertSign,cRLSign",
    }
    run(&mut command(&line)).success();
}

#[test]
fn who_trusts_the_gateways_own_ca_is_served() {
    let secured = secured("tls-made", &[]);
    let ca = secured.made_ca();
    assert!(secured.gateway.log().contains(&format!("CA     {}", ca.display())));
    for version in ["-tls1_2", "-tls1_3"] {
        let strict = "-verify_return_error -x509_strict -verify_ip 127.0.0.1";
        let said = secured.s_client(&format!("{version} {strict} -CAfile {}", ca.display()));
        assert!(said.success().contains("Verify return code: 0 (ok)"), "{version}");
    }
    // Large enough for many records of TLS, and for a socket that takes only a part.
    let line = "x".repeat(700_000) + "\n";
    let lines = line.repeat(5);
    secured.kcat(&ca, &["-P", "-t", "large"], lines.as_bytes()).success();
    let read = secured.kcat(&ca, &["-C", "-t", "large", "-e", "-q"], b"").success();
    assert!(read == lines, "{} of {} bytes came back", read.len(), lines.len());

    assert_eq!(secured.curl(&[], "/healthz").success(), "alive\n");
    assert!(secured.curl(&[], "/metrics").success().contains("weir_serving 1"));
    let refused = run(&mut command(&format!("curl -sS https://localhost:{}/", secured.http)));
    assert_eq!(refused.code, Some(60), "nobody trusts it by chance: {}", refused.stderr);
    let plain = format!("kcat -b 127.0.0.1:{} -L -m 2", secured.kafka);
    assert_ne!(run(&mut command(&plain)).code, Some(0));
    let log = secured.gateway.log();
    assert!(log.contains("it does not use TLS, which this port requires"), "{log}");
}

#[test]
fn a_new_certificate_is_shown_within_a_second_and_connections_stay() {
    let folder = weir_tests::folder("tls-files");
    for name in ["first", "second"] {
        certificate(&folder, name, None);
    }
    let (pem, key) = (folder.join("server.pem"), folder.join("server.key"));
    let take = |name: &str| {
        fs::copy(folder.join(format!("{name}.key")), &key).unwrap();
        fs::copy(folder.join(format!("{name}.pem")), &pem).unwrap();
    };
    take("first");
    let set = |name: &str, path: &Path| format!("tls.{name}={}", path.display());
    let secured = secured("tls-renewed", &[set("certificate", &pem), set("key", &key)]);
    let shows = |name: &str| {
        secured.s_client("").stdout.contains(&format!("CN = {name}"))
            || secured.s_client("").stdout.contains(&format!("CN={name}"))
    };
    assert!(shows("first"));

    let mut open =
        command(&format!("openssl s_client -quiet -connect 127.0.0.1:{}", secured.kafka));
    open.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut open = open.spawn().unwrap();
    let (mut to, mut from) = (open.stdin.take().unwrap(), open.stdout.take().unwrap());
    let mut ask = || {
        // ApiVersions, version 0, without a client id.
        to.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff]).unwrap();
        to.flush().unwrap();
        let mut size = [0; 4];
        from.read_exact(&mut size).unwrap();
        let mut answer = vec![0; u32::from_be_bytes(size) as usize];
        from.read_exact(&mut answer).unwrap();
        assert_eq!(answer[..6], [0, 0, 0, 7, 0, 0]);
    };
    ask();

    take("second");
    wait_for("the new certificate", Duration::from_secs(10), || shows("second").then_some(()));
    ask();
    fs::write(&pem, "-----BEGIN CERTIFICATE-----\nhalf").unwrap();
    wait_for("a warning", Duration::from_secs(10), || {
        let log = secured.gateway.log();
        log.contains("server.pem is not a complete PEM file").then_some(())
    });
    assert!(shows("second"), "the old one stays");
    ask();
    open.kill().unwrap();
    open.wait().unwrap();
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn a_client_is_who_its_certificate_says() {
    let folder = weir_tests::folder("tls-clients");
    certificate(&folder, "devices", None);
    certificate(&folder, "strangers", None);
    certificate(&folder, "pump-7", Some("devices"));
    certificate(&folder, "pump-8", Some("strangers"));
    let ca = folder.join("devices.pem");
    let secured = secured("tls-clients", &[format!("tls.client_ca={}", ca.display())]);
    let kcat = |name: &str| {
        let file = |kind: &str| folder.join(format!("{name}.{kind}")).display().to_string();
        let certificate = format!("ssl.certificate.location={}", file("pem"));
        let key = format!("ssl.key.location={}", file("key"));
        let arguments = ["-X", &certificate, "-X", &key, "-L", "-m", "5"];
        secured.kcat(&secured.made_ca(), &arguments, b"")
    };
    kcat("pump-7").success();
    assert!(secured.gateway.log().contains("authenticated by certificate as pump-7"));
    assert_ne!(kcat("pump-8").code, Some(0));
    let log = secured.gateway.log();
    assert!(log.contains("its certificate is not from a CA in tls.client_ca"), "{log}");
    assert!(!log.contains("pump-8"));
    // A client certificate is optional.
    secured.kcat(&secured.made_ca(), &["-L"], b"").success();
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn devices_speak_mqtt_over_tls_and_are_who_their_certificate_says() {
    let folder = weir_tests::folder("tls-mqtt-clients");
    certificate(&folder, "devices", None);
    certificate(&folder, "pump-7", Some("devices"));
    let file = |name: &str| folder.join(name).display().to_string();
    let (port, rules) = (free_port(), file("acl"));
    fs::write(&rules, "user pump-7\ntopic plant/#\n").unwrap();
    let settings = [
        format!("mqtt.listen_tls=127.0.0.1:{port}"),
        format!("tls.client_ca={}", file("devices.pem")),
        format!("auth.acl_file={rules}"),
        "auth.anonymous=false".into(),
    ];
    let secured = secured("tls-mqtt", &settings);
    let ca = secured.made_ca().display().to_string();
    for version in ["-tls1_2", "-tls1_3"] {
        let strict = "-verify_return_error -verify_hostname localhost";
        let line = format!("openssl s_client -connect 127.0.0.1:{port} {version} {strict}");
        let said = run(&mut command(&format!("{line} -CAfile {ca}"))).success();
        assert!(said.contains("Verify return code: 0 (ok)"), "{version}");
    }
    let at = format!("-h localhost -p {port} --cafile {ca} -q 1");
    let pump = format!("{at} --cert {} --key {}", file("pump-7.pem"), file("pump-7.key"));
    // A message of many TLS records, which waits for its subscriber.
    let subscribe = format!("mosquitto_sub {pump} -i sub -c -t plant/# -W 20");
    run(&mut command(&format!("{subscribe} -E"))).success();
    let message = "x".repeat(300_000);
    let publish = command(&format!("mosquitto_pub {pump} -t plant/large -s"));
    run_with_input(&mut { publish }, message.as_bytes()).success();
    run(&mut command(&format!("mosquitto_pub {pump} -t elsewhere -m no"))).success();
    let got = run(&mut command(&format!("{subscribe} -C 1"))).success();
    assert!(got.trim_end() == message, "{} bytes came", got.len());
    let refused = run(&mut command(&format!("mosquitto_pub {at} -t plant/1 -m x")));
    assert_ne!(refused.code, Some(0), "{}", refused.stderr);
    fs::remove_dir_all(folder).unwrap();
}

/// A gateway with users out of a file, of whom `ann` is an administrator: it is closed.
fn closed(name: &str) -> Secured {
    let folder = weir_tests::folder(&format!("{name}-users"));
    let users = folder.join("users");
    fs::write(&users, "").unwrap();
    for user in ["ann", "bob"] {
        let mut passwd = Command::new("mosquitto_passwd");
        run(passwd.arg("-b").arg(&users).args([user, &format!("{user}'s: secret")])).success();
    }
    let password_file = format!("auth.password_file={}", users.display());
    let secured = secured(name, &["auth.anonymous=false".into(), password_file]);
    let client = Client::new(Settings::new(Bootstrap::Tcp(vec![secured.gateway.bootstrap()]), "t"));
    let acl = AclCreation {
        resource_type: ResourceType::Cluster as i8,
        resource_name: "kafka-cluster".into(),
        principal: "User:ann".into(),
        host: "*".into(),
        operation: Operation::All as i8,
        permission_type: Permission::Allow as i8,
        ..AclCreation::default()
    };
    let request = CreateAclsRequest { creations: vec![acl] };
    let answer = smol::block_on(client.request(Broker::Any, &request)).unwrap();
    assert_eq!(answer.results[0].error_code, ErrorCode::NONE, "{answer:?}");
    secured
}

#[test]
fn the_console_takes_logins_and_lets_administrators_change() {
    let secured = closed("tls-console");
    let (ann, bob) = (["-u", "ann:ann's: secret"], ["-u", "bob:bob's: secret"]);
    let code = |arguments: &[&str], path: &str| {
        let with_code = [&["-o", "/dev/null", "-w", "%{http_code}"], arguments].concat();
        secured.curl(&with_code, path).success()
    };
    assert_eq!(secured.curl(&[], "/healthz").success(), "alive\n");
    for path in ["/", "/metrics", "/api/v1/status", "/nothing"] {
        assert_eq!(code(&[], path), "401", "{path}");
    }
    let challenge = secured.curl(&["-i"], "/metrics").success().to_lowercase();
    assert!(challenge.contains("www-authenticate: basic"), "{challenge}");
    let page = secured.curl(&["-i", "-H", "Accept-Language: en"], "/").success();
    assert!(page.contains("current-password"), "{page}");
    assert!(!page.to_lowercase().contains("www-authenticate"), "{page}");

    assert_eq!(code(&["-u", "bob:ann's: secret"], "/metrics"), "401");
    assert_eq!(code(&bob, "/metrics"), "200");
    let pause = "/api/v1/mirror/none/pause";
    assert_eq!(code(&[&bob[..], &["-X", "POST"]].concat(), pause), "403");
    assert_eq!(code(&[&ann[..], &["-X", "POST"]].concat(), pause), "404", "there is no mirror");

    let logged_in = secured.curl(&[&ann[..], &["-i", "-X", "POST"]].concat(), "/login").success();
    let cookie = logged_in.lines().find_map(|line| line.strip_prefix("Set-Cookie: ")).unwrap();
    assert!(cookie.ends_with("; HttpOnly; SameSite=Strict; Secure"), "{cookie}");
    let token = cookie.split(';').next().unwrap();
    assert_eq!(code(&["-b", token], "/api/v1/status"), "200");
    assert_eq!(code(&["-b", &token.replace("weir=", "weir=1")], "/"), "401");

    // A proxy that accepts plain HTTP from other hosts would expose the password.
    let plain = format!("http://127.0.0.1:{}/metrics", secured.gateway.http_port);
    let forwarded = |proto: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "-o", "/dev/null", "-w", "%{http_code}"]).args(bob);
        curl.args(["-H", "X-Forwarded-For: 10.0.0.9", "-H"]);
        run(curl.arg(format!("X-Forwarded-Proto: {proto}")).arg(&plain)).success()
    };
    assert_eq!((forwarded("http").as_str(), forwarded("https").as_str()), ("403", "200"));
    let log = secured.gateway.log();
    assert!(!log.contains("secret"), "{log}");
}

#[test]
fn who_does_not_log_in_gets_little_and_not_for_long() {
    let secured = closed("tls-strangers");
    let kcat = |arguments: &[&str]| {
        secured.kcat(&secured.made_ca(), &[arguments, &["-L", "-m", "3"]].concat(), b"").code
    };
    let login = ["security.protocol=SASL_SSL", "sasl.mechanism=PLAIN", "sasl.username=bob"];
    let login = login.map(|property| ["-X", property]).concat();
    let right = [&login[..], &["-X", "sasl.password=bob's: secret"]].concat();
    let wrong = [&login[..], &["-X", "sasl.password=bob"]].concat();
    assert_eq!(
        (kcat(&right), kcat(&wrong) == Some(0), kcat(&[]) == Some(0)),
        (Some(0), false, false)
    );

    let connect = || TcpStream::connect(("127.0.0.1", secured.gateway.kafka_port)).unwrap();
    let ended = |mut socket: &TcpStream, limit: u64| {
        socket.set_read_timeout(Some(Duration::from_secs(limit))).unwrap();
        matches!(socket.read(&mut [0]), Ok(0)) || socket.take_error().unwrap().is_some()
    };
    // A request that claims more than a login can have.
    let mut large = connect();
    large.write_all(&20_000_u32.to_be_bytes()).unwrap();
    assert!(ended(&large, 5));
    assert!(ended(&connect(), 20), "it has said nothing for 10 s");
    wait_for("room for others", Duration::from_secs(10), || {
        (kcat(&right) == Some(0)).then_some(())
    });
}
