//! The scripts of the card image, run without QEMU. `board_image` boots the image itself.

mod card;
mod floating;
mod modem;
mod ports;
mod update;

use card::{Card, assert_has, utf16};
use std::fs;
use weir_tests::pki::Pki;
use weir_tests::root;

const PSK: &str = "f42c6fc52df0ebef9ebb4b90b38a5f902e83fe1b135a70e23aed762e9710a12e";
const WIFI: &str = "etc/wpa_supplicant/wpa_supplicant-wlan0.conf";

#[test]
fn files_are_read_however_notepad_saved_them() {
    let saves: [fn(&str) -> Vec<u8>; 4] = [
        utf16,
        |text| format!("\u{feff}{}", text.replace('\n', " \r\n")).into(),
        |text| text.replace('\n', "\r").into(),
        |text| text.trim_end().into(),
    ];
    let forms = [("true", ".txt"), ("YES", ""), ("1", ""), ("\"on\" # for now", "")];
    for (save, (yes, suffix)) in saves.into_iter().zip(forms) {
        let card = Card::new("notepad");
        let key = card.key("key");
        card.save(
            &format!("gateway.conf{suffix}"),
            save(&format!("hostname = pump-07\nOpen={yes}\n")),
        );
        card.save(&format!("authorized_keys{suffix}"), save(&format!("{key}\n")));
        card.save(&format!("weir.toml{suffix}"), save("[kafka]\nnum_partitions = 2\n"));
        assert_eq!(card.setup("authorized_keys configure"), "");
        assert_eq!(card.read("etc/hostname"), "pump-07\n");
        assert_eq!(card.read("run/gateway/authorized_keys"), format!("{key}\n"));
        assert_has(&card.configuration(), &["num_partitions = 2"]);
        assert_has(&card.read("run/gateway/weir.env"), &["WEIR_AUTH_ANONYMOUS=true"]);
    }
}

#[test]
fn a_card_acknowledges_alone_only_if_its_settings_say_so() {
    let variable = |settings: &str, own: Option<&str>| {
        let card = Card::new("alone");
        // An update brings the package's file, which has the key.
        card.write("run/gateway/default.toml", "[mqtt]\nacknowledge_alone = true\n");
        card.save("gateway.conf", settings);
        own.into_iter().for_each(|own| card.save("weir.toml", own));
        assert_eq!(card.setup("configure"), "");
        let variables = card.read("run/gateway/weir.env");
        let value = |line: &str| line.strip_prefix("WEIR_MQTT_ACKNOWLEDGE_ALONE=")?.parse().ok();
        variables.lines().find_map(value)
    };
    let yes = "acknowledge_alone=yes\n";
    assert_eq!(variable("open=no\n", None), Some(false));
    assert_eq!(variable(yes, None), Some(true));
    assert_eq!(variable(yes, Some("[mqtt]\n# acknowledge_alone = false\n")), Some(true));
    assert_eq!(variable(yes, Some("[mqtt]\nacknowledge_alone = false\n")), None);
}

#[test]
fn a_card_that_is_in_use_keeps_its_flush_limit_and_its_retention() {
    let variables = |settings: &str| {
        let card = Card::new("spare");
        let packaged = "[flash]\ncard_tbw = \"auto\"\nkeep_until_full = true\n";
        card.write("run/gateway/default.toml", packaged);
        card.save("gateway.conf", settings);
        assert_eq!(card.setup("configure"), "");
        card.read("run/gateway/weir.env")
    };
    let old = variables("open=no\n");
    assert_has(&old, &["WEIR_FLASH_FLUSHES_PER_SECOND=", "WEIR_FLASH_KEEP_UNTIL_FULL=false"]);
    let new = variables("spare_card=yes\nkeep_until_full=yes\n");
    assert_has(&new, &["WEIR_FLASH_CARD_TBW=auto", "WEIR_FLASH_KEEP_UNTIL_FULL=true"]);
    assert!(!new.contains("FLUSHES_PER_SECOND"), "{new}");
}

#[test]
fn an_invalid_setting_is_reported_and_ignored() {
    let card = Card::new("invalid");
    card.save("gateway.conf", "");
    card.save(
        "gateway.conf.txt",
        "hostname=$(touch ran)\nopen=maybe\nmirror=a\":1\nsim_pin=12x4\naddress=10.0.0.7\n\
         dns=1.1.1.300\nrtc=sundial\nopen: yes\n$(touch ran)]=1\n*=1\n=\n",
    );
    let problems = card.setup("static_addresses servers configure");
    assert_has(&problems, &["open is maybe: use yes or no", "sim_pin is invalid", "10.0.0.7"]);
    assert_has(&problems, &["dns is", "ds3231", "open without =", "both gateway.conf and"]);
    assert!(!problems.contains("12x4") && !card.path("ran").exists(), "{problems}");
    assert_eq!(card.read("etc/hostname"), "weir-012345\n");
    assert_eq!(card.configuration(), "");
    assert_has(&card.read("run/gateway/weir.env"), &["WEIR_AUTH_ANONYMOUS=false"]);
}

#[test]
fn a_card_without_a_site_name_keeps_its_topics_and_joins_no_fleet() {
    let card = Card::new("released");
    card.save("gateway.conf", "hostname=pump-07\nopen=no\nmirror=centre:9092\nlink=metered\n");
    assert_eq!(card.setup("configure"), "");
    assert_eq!(
        card.configuration(),
        "\n[[mirror]]\nname = \"central\"\nbootstrap = [\"centre:9092\"]\ntopics = [\"[^_].*\"]\n\
         prefix = \"pump-07.\"\nlink = \"metered\"\n"
    );
}

#[test]
fn a_token_in_gateway_conf_is_passed_on_and_never_shown() {
    let card = Card::new("join");
    card.save("gateway.conf", "hostname=gw2\r\njoin = \"weir-0.4.0_a-b_c\"\r\n");
    assert_eq!(card.setup("check_settings configure"), "");
    let variables = card.read("run/gateway/weir.env");
    assert!(variables.contains("\nWEIR_CLUSTER_JOIN=weir-0.4.0_a-b_c\n"), "{variables}");
    card.save("gateway.conf", "join=weir-0.4.0_a-b c\n");
    assert_has(&card.setup("check_settings"), &["join is invalid: use the token"]);
}

#[test]
fn a_site_with_a_login_at_the_centre_is_configured_from_the_first_partition() {
    let card = Card::new("site");
    let conf = "hostname=gw1\nnode_id=1\nvoters=1@gw1:9093, 2@gw2:9093,3@gw3.local:9093\n\
                mirror=SASL_SSL://centre:9093\n";
    card.save("gateway.conf", format!("{conf}site={{hostname}}\n"));
    assert_has(&card.setup("configure"), &["secrets/secret", "secrets/password", "need one name"]);

    card.save("gateway.conf", format!("{conf}site=plant-2\n"));
    let pki = Pki::new(&card.path("etc"));
    card.save("secrets/ca.pem", fs::read(pki.ca()).unwrap());
    card.save("secrets/server.pem", fs::read(pki.identity("gw1")).unwrap());
    card.save("secrets/password.txt", utf16("wäter\n"));
    let binary = b"\xff\xfe\r\n\x01 a secret of random bytes\r";
    card.save("secrets/secret", binary);
    assert_eq!(card.setup("mount_secrets import_secrets configure"), "");
    let configuration = card.configuration();
    assert_has(&configuration, &["[cluster]", "name = \"plant-2\"", "username = \"{site}\""]);
    assert_has(&configuration, &["ca = \"/etc/weir/ca.pem\"", "/etc/weir/server.pem"]);
    assert_eq!(card.read("etc/weir/password"), "wäter\n");
    assert_eq!(card.read("etc/weir/password.txt"), "wäter\n");
    assert_eq!(fs::read(card.path("etc/weir/secret")).unwrap(), binary);
    assert_eq!((card.mode("etc/weir"), card.mode("etc/weir/password")), (0o750, 0o640));
    assert_eq!(fs::read_dir(card.path("boot/firmware/secrets")).unwrap().count(), 0);
}

#[test]
fn the_secrets_of_a_site_ca_issue_the_generated_certificate() {
    let card = Card::new("issuer");
    card.save("gateway.conf", "");
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).unwrap().pem();
    card.save("secrets/issuer.pem", key.serialize_pem() + &ca);
    assert_has(&card.setup("mount_secrets import_secrets configure"), &["secrets/issuer.key"]);
    assert_eq!(card.configuration(), "");

    card.save("secrets/issuer.key", key.serialize_pem());
    assert_eq!(card.setup("import_secrets configure"), "");
    assert_eq!(
        card.configuration(),
        "\n[tls]\nissuer = \"/etc/weir/issuer.pem\"\nissuer_key = \"/etc/weir/issuer.key\"\n"
    );
    card.call("usr/lib/weir-gateway/first-user", "load_settings", "write_card").success();
    assert_eq!(card.read("boot/firmware/ca.pem"), ca);

    let identity = Pki::new(&card.path("etc")).identity("gw1");
    card.save("secrets/server.pem", fs::read(identity).unwrap());
    assert_has(&card.setup("import_secrets configure"), &["because server.pem"]);
    assert!(!card.configuration().contains("issuer"));
    card.save("weir.toml", "[tls]\n");
    assert_has(&card.setup("configure"), &["set tls.issuer there"]);
}

#[test]
fn a_secret_survives_an_interrupted_move_and_can_be_replaced() {
    let card = Card::new("secrets");
    let (new, stored) = ("boot/firmware/secrets/key", "run/gateway/state/secrets/key");
    card.save("gateway.conf", "");
    let key = "k".repeat(1_100);
    card.write(new, &key);
    // Without a state partition, the first partition has the only lasting copy.
    card.write("run/gateway/no-state", "");
    card.setup("mount_secrets import_secrets");
    assert_eq!(card.read(new), key);
    fs::remove_file(card.path("run/gateway/no-state")).unwrap();
    for zeros in [0..0, 0..512, 512..1_024, 1_024..1_100, 0..1_100] {
        let mut torn = key.clone().into_bytes();
        torn[zeros].fill(0);
        card.write(new, torn);
        card.setup("import_secrets");
        assert_eq!(card.read(stored), key);
        assert!(!card.path(new).exists());
    }
    card.write(new, "second");
    assert_eq!(card.setup("import_secrets"), "");
    assert_eq!(card.read(stored), "second");
    card.bash("printf third | bash usr/sbin/weir-secret set key").success();
    assert_has(&card.bash("bash usr/sbin/weir-secret set key").stderr, &["key is unchanged"]);
    assert_has(&card.bash("bash usr/sbin/weir-secret set ../key").stderr, &["only letters"]);
    assert_eq!(card.read(stored), "third");
    card.bash("bash usr/sbin/weir-secret remove key").success();
    assert_eq!(card.bash("bash usr/sbin/weir-secret list").success(), "");
}

#[test]
fn the_files_of_raspberry_pi_imager_are_parsed_and_not_run() {
    let tool = "   /usr/lib/raspberrypi-sys-mods/imager_custom";
    let firstrun = format!(
        "#!/bin/sh\ntouch ran\n{tool} set_hostname Pump-08\n{tool} enable_ssh -k 'KEY\nKEY' 'KEY'\n\
         {tool} set_wlan  -h 'Al'\"'\"'s \"$x\"' '{PSK}' 'DE'\n"
    );
    let toml = "config_version = 1\n[system]\nhostname = \"pump-08\" # here\n[user]\n\
                password = \"other\"\n[ssh]\nauthorized_keys = [ \"KEY\",\n  'KEY', \"KEY\",\n]\n\
                [wlan]\nssid = \"Al's \\\"$x\\\"\"\npassword = 'pass #word'\ncountry = \"DE\"\n";
    let user_data = "#cloud-config\nhostname: pump-08\nusers:\n- name: pi\n  \
                     ssh_authorized_keys:\n    - KEY\n    - \"KEY\"\n- name: b\n  \
                     ssh_authorized_keys: [\"KEY\"]\nruncmd:\n  - touch ran\n";
    let network = format!(
        "network:\n  version: 2\n  wifis:\n    wlan0:\n      regulatory-domain: \"DE\"\n      \
         access-points:\n        \"Al's \\\"$x\\\"\":\n          hidden: true\n          \
         password: \"{PSK}\"\n        other:\n          password: different\n"
    );
    for (files, psk) in [
        (vec![("firstrun.sh", firstrun.as_str())], PSK),
        (vec![("custom.toml", toml)], "\"pass #word\""),
        (vec![("user-data", user_data), ("network-config", &network)], PSK),
    ] {
        let card = Card::new("imager");
        let key = card.key("key").replace('\'', "");
        card.save("gateway.conf", "hostname=weir\nwifi_ssid=old\nwifi_password=old password\n");
        for (name, text) in files {
            card.save(name, text.replace("KEY", &key));
        }
        assert_eq!(card.setup("authorized_keys wireless"), "");
        assert_eq!(card.read("etc/hostname"), "pump-08\n");
        assert_eq!(card.read("run/gateway/authorized_keys"), format!("{key}\n").repeat(3));
        let psk = format!("psk={psk}\n");
        assert_has(&card.read(WIFI), &["country=DE\n", "ssid=416c27732022247822\n", &psk]);
        assert!(!card.path("ran").exists());
    }
}

/// `imager/` holds the output of `src/customization_generator.cpp` at two tags of
/// raspberrypi/rpi-imager, for the `init_format` in a release's manifest.
#[test]
fn the_output_of_imager_2_configures_a_published_card() {
    // The networks are named `Café "#1":` and ` guests `.
    let private = ("keys", 2, ["ssid=436166c3a920222331223a\n", "psk=f2d1b82e572d4462"]);
    let open = ("open", 0, ["ssid=2067756573747320\n", "key_mgmt=NONE"]);
    for version in ["2.0.0", "2.0.11"] {
        for (case, keys, wifi) in [private, open] {
            let card = Card::new("imager-2");
            let key = card.key("key");
            let files = root().join(format!("tests/tests/board_scripts/imager/{version}-{case}"));
            card.save("gateway.conf", "hostname=weir\n");
            for name in ["user-data", "network-config"] {
                card.save(name, fs::read_to_string(files.join(name)).unwrap().replace("KEY", &key));
            }
            let problems = card.setup("authorized_keys wireless");
            // A password for ssh is not supported, which the card reports.
            assert_eq!(problems.lines().count(), usize::from(keys == 0), "{problems}");
            assert_eq!(card.read("etc/hostname"), "pump-08\n");
            assert_eq!(card.read("run/gateway/authorized_keys").matches(&key).count(), keys);
            assert_has(&card.read(WIFI), &[wifi[0], wifi[1], "country=DE\n"]);
        }
    }
}

#[test]
fn a_remote_station_gets_its_address_servers_modem_and_clock() {
    let card = Card::new("station");
    card.save(
        "gateway.conf",
        "address=192.168.1.7/24\nrouter=192.168.1.1\ndns=192.168.1.1, fd00::1\nntp=time.example\n\
         apn=internet\nrtc=ds3231\n",
    );
    let clock = "sys/bus/i2c/devices/3-0068/rtc/rtc0/since_epoch";
    card.write(clock, "4102444800\n");
    card.write("sys/bus/i2c/devices/i2c-3/new_device", "");
    card.bash("ln -s ../soc/i2c@7e804000 sys/bus/i2c/devices/i2c-3/of_node").success();
    let stubs = "modprobe() { :; }\ndate() { echo \"$*\" >set-clock; }\n";
    card.write("usr/lib/weir-gateway/lib", card.read("usr/lib/weir-gateway/lib") + stubs);
    assert_eq!(card.setup("clock_module static_addresses servers modem"), "");
    let network = card.read("run/systemd/network/40-static.network");
    assert_has(&network, &["Address=192.168.1.7/24\n", "Gateway=192.168.1.1\n"]);
    assert_has(&network, &["Driver=!cdc_ether cdc_ncm rndis_host huawei_cdc_ncm ipheth\n"]);
    assert_has(&card.read("run/systemd/resolved.conf.d/servers.conf"), &["192.168.1.1  fd00::1"]);
    assert_has(&card.read("run/systemd/timesyncd.conf.d/servers.conf"), &["NTP=time.example\n"]);
    assert_has(&card.read("run/systemctl"), &["start weir-gateway-modem"]);
    assert_eq!(card.read("set-clock"), "-s @4102444800\n");

    card.write(clock, "946684800\n");
    assert_has(&card.setup("clock_module"), &["replace its battery"]);
    assert_ne!(card.read("set-clock"), "-s @946684800\n");
}

/// systemd-networkd uses the first file that matches a port, in the order of their names.
#[test]
fn a_usb_stick_carries_traffic_only_after_the_wired_port_and_wifi() {
    let directory = root().join("boards/gateway/root/etc/systemd/network");
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    let expected = [("Driver=cdc_ether ", 700), ("Type=ether", 100), ("Type=wlan", 600)];
    assert_eq!(files.len(), expected.len());
    for (file, (port, metric)) in files.iter().zip(expected) {
        let routes = ["DHCPv4", "IPv6AcceptRA"].map(|it| format!("[{it}]\nRouteMetric={metric}\n"));
        assert_has(&fs::read_to_string(file).unwrap(), &[port, &routes[0], &routes[1]]);
    }
}

#[test]
fn the_first_password_is_a_file_of_its_own_until_it_is_forgotten() {
    let card = Card::new("login");
    card.write("etc/hostname", "pump-07\n");
    card.write("var/lib/weir/tls/ca.pem", "the CA\n");
    card.bash("weir() { cat >given; }; source usr/lib/weir-gateway/first-user make").success();
    assert_eq!(card.read("given").len(), 19);
    assert_eq!(card.read("boot/firmware/password.txt"), card.read("given"));
    assert_eq!(card.read("boot/firmware/ca.pem"), "the CA\n");
    card.call("usr/lib/weir-gateway/first-user", "load_settings", "erase_card").success();
    assert_eq!(card.bash("ls boot/firmware").success(), "ca.pem\nsecrets\n");
}
