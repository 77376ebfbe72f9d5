//! The gateways of a site can still serve each other when all clients must log in.

use serde_json::Value;
use std::collections::BTreeSet;
use weir_tests::site::WHOLE;
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{Site, free_port, release_binary, wait_for};

const LOGIN: &str = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanisms=SCRAM-SHA-512 \
                     -X sasl.username=ann -X sasl.password=water-21";

/// Three gateways that admit only the user `ann`.
fn closed_site(name: &str) -> Site {
    let mut site = Site::new(name, 3);
    for number in 1..=3 {
        let file = site.gateway(number).folder().join("users");
        let users = format!("mosquitto_passwd -b -c {} ann water-21", file.display());
        run(&mut command(&users)).success();
        let auth = format!("[auth]\nanonymous = false\npassword_file = {file:?}\n");
        site.gateway(number).reconfigure(|text| format!("{text}{auth}"));
    }
    site.started()
}

fn kcat(site: &Site, args: &str) -> Output {
    run(&mut command(&format!("kcat -b {} {args}", site.bootstrap())))
}

/// Publishes at this gateway, whichever gateway leads the target partition.
fn publish(site: &mut Site, gateway: usize, topic: &str, payload: &str) {
    let address = site.gateway(gateway).mqtt_address();
    let (host, port) = address.rsplit_once(':').unwrap();
    let user = "-u ann -P water-21 -q 1";
    let line = format!("mosquitto_pub -h {host} -p {port} {user} -t {topic} -m {payload}");
    run(&mut command(&line)).success();
}

/// Waits until exactly the published records can be read.
fn check(site: &Site, published: &BTreeSet<String>) {
    wait_for("all of them can be read", WHOLE, || {
        let read = kcat(site, &format!("{LOGIN} -C -t sensors -o beginning -e -q"));
        let read: Vec<String> = read.stdout.lines().map(String::from).collect();
        assert!(read.len() <= published.len(), "{read:?}");
        (read.into_iter().collect::<BTreeSet<_>>() == *published).then_some(())
    });
}

#[test]
fn gateways_reach_partitions_of_others_that_nobody_does_without_a_login() {
    let mut site = closed_site("site-closed");
    let mut published = BTreeSet::new();
    let mut publish_at = |site: &mut Site, gateways: &[usize], round: usize| {
        for (gateway, device) in gateways.iter().flat_map(|at| (0..4).map(move |it| (*at, it))) {
            let payload = format!("{round}-{gateway}-{device}");
            publish(site, gateway, &format!("plant/device{device}"), &payload);
            published.insert(payload);
        }
        check(site, &published);
    };
    publish_at(&mut site, &[1, 2, 3], 1);
    site.kill(2);
    publish_at(&mut site, &[1, 3], 2);
    site.start_all();
    publish_at(&mut site, &[2], 3);
    // On a machine without network namespaces, clients use loopback and need no login yet.
    if site.network.is_real() {
        let refused = kcat(&site, "-L -t sensors -m 5");
        assert_ne!(refused.code, Some(0), "{}", refused.stdout);
    }
}

#[test]
fn clients_that_speak_tls_are_shown_each_gateway_at_its_own_port() {
    let mut site = Site::new("site-tls-ports", 3);
    let mut wanted = BTreeSet::new();
    for number in 1..=3 {
        let address = site.gateway(number).bootstrap();
        let listen = format!("{}:{}", address.rsplit_once(':').unwrap().0, free_port());
        let section = format!("[kafka]\nlisten_tls = {listen:?}\n");
        site.gateway(number).reconfigure(|text| format!("{text}{section}"));
        wanted.insert(listen);
    }
    let site = site.started();
    let any = wanted.first().unwrap();
    let tls = "-X security.protocol=SSL -X enable.ssl.certificate.verification=false";
    wait_for("gateways know each other's ports", WHOLE, || {
        let listed = run(&mut command(&format!("kcat -b {any} {tls} -L -m 5"))).stdout;
        let brokers = listed.lines().filter_map(|line| line.trim().strip_prefix("broker "));
        let at = brokers.filter_map(|line| line.split(' ').nth(2)).map(String::from);
        (at.collect::<BTreeSet<_>>() == wanted).then_some(())
    });
    drop(site);
}

#[test]
fn a_user_of_one_gateway_logs_in_on_all_also_with_the_controller_away() {
    let mut site = Site::new("site-users", 3).started();
    let at = site.gateway(1).bootstrap();
    let add = format!("{} user add ann --bootstrap {at}", release_binary().display());
    run_with_input(&mut command(&add), b"water-21\n").success();
    let ask = |site: &mut Site, number: usize| {
        let address = site.gateway(number).bootstrap();
        run(&mut command(&format!("kcat -b {address} {LOGIN} -L -J -m 5")))
    };
    let controller_in = |answer: Output| -> Option<usize> {
        let cluster: Value = serde_json::from_str(&answer.stdout).ok()?;
        cluster["controllerid"].as_u64().map(|number| number as usize)
    };
    for number in 1..=3 {
        wait_for("the user is known everywhere", WHOLE, || controller_in(ask(&mut site, number)));
    }
    let controller = controller_in(ask(&mut site, 1)).unwrap();
    // Cut off, a gateway hangs up on who asks it for the cluster, but not before the login.
    let logs_in = |site: &mut Site, number: usize| {
        let address = site.gateway(number).bootstrap();
        let output = run(&mut command(&format!("kcat -b {address} {LOGIN} -d security -L -m 2")));
        assert!(output.stderr.contains("Authenticated as ann"), "{number}: {}", output.stderr);
    };
    site.kill(controller);
    // Logins wait for no new controller, which cannot even be elected once two gateways are down.
    let others: Vec<usize> = (1..=3).filter(|number| *number != controller).collect();
    for number in &others {
        logs_in(&mut site, *number);
    }
    site.kill(others[0]);
    logs_in(&mut site, others[1]);
    wait_for("the last gateway is cut off", WHOLE, || {
        (ask(&mut site, others[1]).code != Some(0)).then_some(())
    });
    logs_in(&mut site, others[1]);
}
