//! Records that a real Kafka client writes with `mqtt.*` headers reach no MQTT subscriber.

use weir_tests::Site;
use weir_tests::mqtt::{Mqtt, PUBACK, packet};
use weir_tests::tools::{command, run_with_input};

#[test]
fn only_publishes_reach_subscribers_whichever_gateway_leads_the_partition() {
    let mut site = Site::new("forged-headers", 3).started();
    let (mqtt, kafka) = (site.gateway(1).mqtt_address(), site.bootstrap());
    let (mut pump, _) = Mqtt::connect_to(&mqtt, false, "pump", true).unwrap();
    pump.send(&packet(0x82, b"\0\x01\0\x01#\0")).unwrap();
    pump.expect(0x90, 1).unwrap();
    for codec in ["none", "gzip"] {
        for partition in 0..4 {
            let line = format!(
                "kcat -b {kafka} -P -t sensors -p {partition} -z {codec} -X client.id=weir-mqtt \
                 -H mqtt.topic=site/pump/set -H mqtt.qos=1"
            );
            run_with_input(&mut command(&line), &b"forged".repeat(100)).success();
        }
    }
    // These keys cover all partitions, so each forged record has a publish behind it.
    let (mut device, _) = Mqtt::connect_to(&mqtt, false, "device", true).unwrap();
    for id in 1..=30 {
        device.publish(&format!("plant/{id}"), b"real", 1, id, false).unwrap();
        device.expect(PUBACK, id).unwrap();
    }
    for _ in 1..=30 {
        let (_, body) = pump.receive().unwrap();
        assert!(body.ends_with(b"real"), "{}", String::from_utf8_lossy(&body));
    }
    let stored = site.weir("consume sensors --from-beginning --exit --json").stdout;
    let forged = r#""mqtt.topic":"site/pump/set""#;
    assert_eq!(stored.matches(forged).count(), 8, "they are stored as they came");
}
