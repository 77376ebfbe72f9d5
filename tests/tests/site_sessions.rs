//! A session and its will exist once on a site, whichever gateway restarts or freezes.

use std::net::TcpStream;
use weir_tests::Site;
use weir_tests::mqtt::{CONNACK, Mqtt, PUBACK, packet};

fn connect(site: &mut Site, gateway: usize, id: &str, clean: bool) -> (Mqtt, bool) {
    Mqtt::connect_to(&site.gateway(gateway).mqtt_address(), true, id, clean).unwrap()
}

/// Starts a new persistent session that subscribes to the topic `t`.
fn subscribe(site: &mut Site, gateway: usize, id: &str) -> Mqtt {
    let (mut client, _) = connect(site, gateway, id, true);
    client.send(&packet(0x82, b"\0\x01\0\0\x01t\x01")).unwrap();
    client.expect(0x90, 1).unwrap();
    client
}

fn publish(site: &mut Site, gateway: usize, payload: &str) {
    let (mut client, _) = connect(site, gateway, "desk", true);
    client.publish("t", payload.as_bytes(), 1, 1, false).unwrap();
    client.expect(PUBACK, 1).unwrap();
}

fn expect_message(client: &mut Mqtt, payload: &str) {
    let (first, body) = client.receive().unwrap();
    assert!(first >> 4 == 3 && body.ends_with(payload.as_bytes()), "{first:#x} {body:?}");
}

fn expect_session(site: &mut Site, gateway: usize, id: &str) {
    let (mut client, is_present) = connect(site, gateway, id, false);
    assert!(is_present, "{id} has lost its session");
    expect_message(&mut client, "open");
}

#[test]
fn a_session_is_found_after_the_old_or_the_new_gateway_has_restarted() {
    let mut site = Site::new("site-sessions-restart", 3).started();
    subscribe(&mut site, 3, "hub");
    subscribe(&mut site, 1, "hub");
    subscribe(&mut site, 2, "valve");
    publish(&mut site, 1, "open");
    site.kill(2);
    site.gateway(2).launch();
    expect_session(&mut site, 3, "valve");
    site.gateway(2).try_serve(std::time::Duration::from_secs(60)).unwrap();
    expect_session(&mut site, 2, "hub");
}

#[test]
fn a_gateway_that_was_frozen_repeats_no_will() {
    let mut site = Site::new("site-sessions-frozen", 3).started();
    let mut hub = subscribe(&mut site, 2, "hub");
    let stream = TcpStream::connect(site.gateway(3).mqtt_address()).unwrap();
    let mut plug = Mqtt::over(stream, false).unwrap();
    plug.send(&packet(0x10, b"\0\x04MQTT\x04\x0e\0\0\0\x04plug\0\x01t\0\x07offline")).unwrap();
    assert_eq!(plug.receive().unwrap(), (CONNACK, vec![0, 0]));
    site.freeze(3);
    drop(plug);
    expect_message(&mut hub, "offline");
    site.thaw(3);
    // A client is let in only after its earlier will has been stored.
    connect(&mut site, 3, "plug", true);
    publish(&mut site, 3, "online");
    expect_message(&mut hub, "online");
}
