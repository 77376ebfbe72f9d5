//! Tests the logins and ACLs of `weir fleet` against Apache Kafka.

use super::{DAY_MS, now_ms, report, send, states, weir_fleet, with_shifted_clock};
use crate::fleet::harness::centre;
use serde_json::json;
use weir_mirror::fleet::record::TOPIC;
use weir_tests::{folder, tools};

#[test]
fn each_role_gets_the_acls_that_it_needs_and_every_way_to_log_in_works() {
    let (centre, folder) = (centre(), folder("view-logins"));
    let address = centre.tls_bootstrap();
    let file = |name: &str, text: &str| {
        std::fs::write(folder.join(name), text).unwrap();
        folder.join(name).display().to_string()
    };
    let users = ["view-viewer", "view-operator", "view-writer", "view-nobody"];
    let [viewer, operator, writer, nobody] = users.map(|it| file(it, &centre.login(&address, it)));
    let run = |args: &[&str]| tools::run(&mut weir_fleet(args));
    centre.add_users(&users);
    centre.fleet(&["init"]).success();
    centre.fleet(&["acls", "--viewer", users[0], "--operator", users[1], "--apply"]).success();
    centre.allow(users[2], "topic", TOPIC, &["Read", "Write"]);
    // A version would be compared with those of other tests' sites.
    send(&centre.client(), now_ms(), &[report("view-a", 1, json!({ "version": "" }))]);

    run(&["--login", &operator, "init"]).success();
    run(&["--login", &operator, "expect", "view-b"]).success();
    for denied in [run(&["--login", &viewer, "forget", "view-b"]), run(&["--login", &nobody])] {
        assert!(denied.code == Some(1) && denied.stderr.contains("--operator view-"), "{denied:?}");
    }
    // The viewer reads the time from the controller, and the writer from a tombstone.
    for login in [&viewer, &writer] {
        let listing = with_shifted_clock(1, &["--login", login, "--site", "view-*"]);
        assert_eq!(states(&listing), "view-b:missing view-a:ok");
        assert!((listing["now_ms"].as_i64().unwrap() - now_ms()).abs() < DAY_MS / 24, "{listing}");
    }

    let mirror = |user| {
        let login = centre.login(&address, user);
        format!("[[mirror]]\nname = \"c\"\ntopics = [\"t\"]\nprefix = \"{{site}}.\"\n{login}")
    };
    let config = file("gateway.toml", &format!("[fleet]\nname = \"x\"\n{}", mirror(users[0])));
    run(&["show", "view-a", "--config", &config]).success();
    let mut flags = weir_fleet(&["show", "view-a", "-b", &address, "--user", users[0]]);
    flags.args(["--sasl", "scram-sha-256", "--ca"]).arg(&centre.ca);
    tools::run(flags.env("WEIR_PASSWORD_FILE", &centre.password_file)).success();
    let mistyped = run(&["--login", &file("mistyped", "usernme = \"u\"\n")]);
    assert!(mistyped.code == Some(2) && mistyped.stderr.contains("\"username\""), "{mistyped:?}");

    let cards = file("cards.toml", &mirror("{site}"));
    let script = run(&["acls", "view-c", "view-d", "--config", &cards]).success();
    for resource in ["topic 'view-d.'", "group 'weir.site.view-d.'", "topic 'weir.fleet.status'"] {
        assert!(script.contains(&format!("'User:view-d' --{resource}")), "{script}");
    }
    let shared = run(&["acls", "view-c", "view-d", "--config", &config]);
    assert!(shared.stderr.contains("all sites log in as User:view-viewer"), "{shared:?}");
    let denied = run(&["acls", "view-c", "--config", &cards, "--apply", "--login", &operator]);
    assert!(denied.code == Some(1) && denied.stderr.contains("alter the cluster"), "{denied:?}");
    std::fs::remove_dir_all(folder).unwrap();
}
