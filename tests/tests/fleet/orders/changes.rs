//! Settings and queries: waves, going back, and records that are no valid orders.

use super::*;
use std::net::{TcpListener, TcpStream};
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_tests::numbered;

fn query(name: &str, limit: u32) -> String {
    format!("CREATE STREAM {name} AS SELECT key, value FROM readings WHERE value > {limit};\n")
}

#[test]
fn waves_stop_at_a_failure_which_is_undone_and_an_offline_site_catches_up() {
    let operator = Operator::new("waves");
    let [mut a, b, c] = ["a", "b", "c"].map(|site| operator.started(site, ""));
    assert!(a.stop().success());
    let notepad = format!("\u{feff}{}", mirror("priority = 1").replace('\n', "\r\n"));
    operator.write("toml", notepad.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    operator.write("sql", query("hot", 80) + &query("warm", 20));
    let apply = "apply --config toml --queries sql --label team=waves --waves 1,100%";
    check(operator.fleet(&format!("{apply} --key key")), 2, &["+priority = 1", "--yes"]);
    check(operator.order("*", apply), 0, &["Wave 1: waves-b", "2 kept, 1 pending"]);
    a.start();

    operator.write("toml", mirror("priority = 2"));
    operator
        .write("sql", query("hot", 90) + &query("new", 1) + "CREATE STREAM x AS SELECT * FROM y");
    await_orders(&a, "it catches up", |it| it["queries"].is_u64());
    operator.await_shown("a", "queries of order");
    let texts = ["-priority = 1\n+priority = 2", "query x: there is no", "1 failed, 2 unsent"];
    check(operator.order("*", apply), 1, &texts);
    poll("the settings go back", || (priority(&a) == 1).then_some(()));
    assert_eq!([&b, &c].map(priority), [1, 1]);
    let names = || {
        let queries = a.status()["queries"].take();
        queries.as_array().unwrap().iter().map(|it| it["name"].clone()).collect::<Vec<_>>()
    };
    poll("the queries go back", || (names() == ["hot", "warm"]).then_some(()));
    check(a.weir(&["sql", "EXPLAIN hot"]), 0, &["> 80"]);
    check(operator.fleet("--label team=waves"), 1, &["TRIED", "DATA", "kept", "ORDER FAILED"]);

    operator.write("toml", "");
    operator.write("sql", query("hot", 90));
    check(operator.order("a", apply), 0, &["1 kept"]);
    poll("the query is dropped", || (names() == ["hot"]).then_some(()));
    assert_eq!(priority(&a), 0);
    operator.write("sql", "CREATE STREAM leak AS SELECT * FROM __mirrors");
    check(operator.order("c", "apply --queries sql"), 1, &["may not read"]);
}

#[test]
fn bad_records_are_reported_and_spoil_nothing() {
    let operator = Operator::new("forged");
    let (mut gateway, client) = (operator.started("a", ""), centre().client());
    operator.fleet("expect forged-b").success();
    let mut genuine = [("a", 1), ("a", 2), ("b", 3)].map(|(site, priority)| {
        operator.write("toml", mirror(&format!("priority = {priority}")));
        let (serial, name) = (operator.send(site, "apply -c toml"), format!("forged-{site}"));
        let all = smol::block_on(numbered::records(&client, ORDERS, partition(&name)));
        let record =
            all.into_iter().rfind(|it| it.key.as_deref() == Some(name.as_bytes())).unwrap();
        (serial, record.value.unwrap().to_vec(), record.headers[0].1.clone().unwrap().to_vec())
    });
    let changed = String::from_utf8_lossy(&genuine[1].1).replace("= 2", "= 4").into_bytes();
    let [old, last, other] = &mut genuine;
    for (count, (value, signature, why)) in (1..).zip([
        (&changed, Some(&last.2), "signature is invalid"),
        (&old.1, Some(&old.2), "older"),
        (&last.1, Some(&last.2), "repeat"),
        (&other.1, Some(&other.2), "other sites"),
        (&vec![b'['; 900_000], Some(&last.2), "the limit"),
        (&b"\xff{".to_vec(), None, "not signed"),
    ]) {
        let (mut batch, headers) =
            (Builder::new(), [("weir.signature", signature.map(|it| &it[..]))]);
        batch.push(numbered::first_timestamp(), Some(b"forged-a"), Some(value), &headers);
        let batch = batch.build(None).into();
        smol::block_on(client.produce(ORDERS, partition("forged-a"), batch, Acks::All)).unwrap();
        let orders = await_orders(&gateway, why, |it| it["rejected"]["count"] == count);
        assert!(orders["rejected"]["why"].as_str().unwrap().contains(why), "{orders}");
        assert!(gateway.log().contains(why));
    }
    await_orders(&gateway, "the genuine order", |it| it["config"] == last.0);
    assert_eq!(priority(&gateway), 2);
    operator.await_shown("a", "ORDER REJECTED: Rejected orders: 6");
    gateway.reconfigure(|text| format!("{text}priority = 7\n"));
    check(gateway.weir(&["reload"]), 0, &["overridden: mirror.central.priority"]);
    assert_eq!(priority(&gateway), 2);

    let spare = operator.make_key("spare");
    let with_spare = || operator.fleet("apply -c toml --key spare --yes --site forged-a");
    check(with_spare(), 1, &["not in fleet.order_keys"]);
    operator.write("keys", operator.make_key("third") + &spare);
    operator.write("toml", "mqtt.sessions_max = 5");
    check(with_spare(), 1, &["does not list \"mqtt.sessions_max\""]);

    // Settings that were kept can become unusable, by the machine or by the site's own file.
    let port = weir_tests::free_port();
    operator.write("toml", format!("kafka.listen = '127.0.0.1:{port}'"));
    check(with_spare(), 0, &["1 kept"]);
    gateway.kill();
    gateway.set_env("WEIR_FLEET_CONFIRM_WITHIN", "5s");
    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    gateway.start();
    operator.await_shown("a", "not in use: the gateway does not start");
    drop(taken);
    poll("the settings return", || TcpStream::connect(("127.0.0.1", port)).ok());
    gateway.reconfigure(|text| text.replace("'kafka', ", ""));
    gateway.restart();
    operator.await_shown("a", "not in use: the site's fleet.orders_may_set");
}
