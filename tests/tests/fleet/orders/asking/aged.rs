//! The answers of sites that have run for a year match DuckDB, while gateways die and links fail.

use super::*;
use weir_tests::long;

/// Weir's statements. `aged_sites.py` has the same ones for DuckDB, in this order.
const QUESTIONS: [&str; 3] = [
    "SELECT key, COUNT(*) AS n, MIN(value) AS low, MAX(value) AS high, \
     SUM(value) AS total FROM sensors GROUP BY key",
    "SELECT ROWTIME AS ms, serial, frame FROM `old-readings` \
     WHERE key = 'old-readings/7' AND ROWTIME >= MONTH",
    "SELECT key, COUNT(*) AS n, MAX(serial) AS newest FROM `old-meter` \
     WHERE serial % 3 = 0 GROUP BY key",
];

fn helper(operator: &Operator, args: &[&str]) -> String {
    let mut command = tools::python("aged_sites.py");
    tools::run_for(command.args(args).current_dir(&operator.folder), 10 * LIMIT).success()
}

/// Publishes a site's own readings, and returns them as CSV.
fn publish(gateway: &Gateway, number: usize) -> String {
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, false, "device", true).unwrap();
    let mut lines = String::new();
    for id in 1..=40 + number as u16 {
        let (sensor, value) =
            (format!("well/{}", id % 4), (id as usize * 7_919 + number * 31) % 1_000);
        device.publish(&sensor, value.to_string().as_bytes(), 1, id, false).unwrap();
        lines += &format!("aged-{number:02},{sensor},{value}\n");
    }
    (1..=40 + number as u16).for_each(|id| device.expect(0x40, id).unwrap());
    lines
}

#[test]
fn the_answers_of_aged_sites_match_duckdb_through_kills_and_cut_links() {
    let (operator, count) = (Operator::new("aged"), if long() { 50 } else { 3 });
    let binary = release_binary().canonicalize().unwrap();
    let month = helper(&operator, &["age", binary.to_str().unwrap()]);
    let aged = |number: usize| {
        let gateway =
            operator.open_site(&format!("{number:02}"), "").set("fleet.readable=sensors,old-.*");
        let gateway = [
            "fleet.interval=5s",
            "flash.slot_bytes=1MiB",
            "flash.keep_until_full=true",
            "flash.card_tbw=16",
        ]
        .into_iter()
        .fold(gateway, Gateway::set);
        tools::run(
            Command::new("cp").arg("-a").arg(operator.folder.join("aged-1")).arg(gateway.data()),
        )
        .success();
        gateway
    };
    let mut sites: Vec<Gateway> = (0..count).map(aged).collect();
    let mut published = String::new();
    for (number, gateway) in sites.iter_mut().enumerate() {
        start(gateway);
        published += &publish(gateway, number);
    }
    operator.write("published.csv", published);

    sites[0].stop();
    for (number, question) in QUESTIONS.iter().enumerate() {
        let first = std::thread::scope(|scope| {
            let asking = scope
                .spawn(|| operator.sql("*", &question.replace("MONTH", month.trim()), "--json"));
            for round in 0..3 {
                std::thread::sleep(Duration::from_millis(1_500));
                operator.link.cut_after(20_000);
                let victims = sites.iter_mut().skip(1 + (number + round) % 2).step_by(6 + round);
                victims.take(if round == number { count } else { 0 }).for_each(|it| {
                    it.kill();
                    it.start();
                });
            }
            asking.join().unwrap()
        });
        let serial = serial_in(&first).parse().unwrap();
        if number == 0 {
            check(first, 1, &["aged-00: it is offline, and answers when it returns"]);
            sites[0].start();
        }
        pulls::await_result(&operator, serial).success();
        let answers = operator.fleet(&format!("results {serial} --json")).success();
        operator.write(&format!("answers-{number}.json"), answers);
    }
    assert_eq!(helper(&operator, &["compare"]).trim(), format!("{count} sites match"));
}
