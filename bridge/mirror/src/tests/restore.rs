//! Tests topics that move between routes while only one of them has dealt with a restore.

use weir_client::centre::Centre;
use weir_client::{Acks, NewTopic};
use weir_protocol::batch::Builder;

use super::world::{Process, RealNode, World, block_on, sleep_ms};
use crate::State;
use crate::gap::Gap;
use crate::settings::Route;

struct Site {
    node: RealNode,
    centre: Centre,
}

impl Site {
    /// A site whose route `r` has sent one record of `a` and of `b`, and has a backlog in `a`.
    fn restored() -> Site {
        let site = Site { node: RealNode::start(), centre: Centre::named("centre", 1) };
        for topic in ["a", "b"] {
            block_on(site.node.client().create_topic(&NewTopic::new(topic, 1, &[]))).unwrap();
            site.write(topic);
        }
        site.catch_up("r", &["a", "b"]);
        site.write("a");
        site.node.power_off();
        site.node.with(|cluster| cluster.machines[0].is_restored = true);
        site.node.power_on();
        ["a", "b"].into_iter().for_each(|topic| site.write(topic));
        site
    }

    fn write(&self, topic: &str) {
        let mut builder = Builder::new();
        builder.push(1_000, None, Some(b"record"), &[]);
        let batch = builder.build(None).into();
        block_on(self.node.client().produce(topic, 0, batch, Acks::All)).unwrap();
    }

    fn start(&self, name: &str, topics: &[&str]) -> Process {
        let route = Route {
            name: name.into(),
            bootstrap: self.centre.bootstrap(),
            topics: topics.iter().map(|it| it.to_string()).collect(),
            prefix: "m.".into(),
            linger_ms: Some(0),
            ..Route::default()
        };
        Process::run(self.node.bootstrap(), route)
    }

    fn catch_up(&self, name: &str, topics: &[&str]) {
        let process = self.start(name, topics);
        sleep_ms(60_000);
        process.wait("all records", |route| route.state == State::Streaming && route.lag == 0);
        process.stop();
    }

    fn arrived(&self, topic: &str) -> Vec<&str> {
        let values = self.centre.values(&format!("m.{topic}"), 0).into_iter();
        values.map(|it| if it.contains(Gap::RESTORED) { "marker" } else { "record" }).collect()
    }
}

#[test]
fn a_topic_that_returns_to_a_route_with_an_old_backlog_is_not_marked_again() {
    let _world = World::start();
    let site = Site::restored();
    site.catch_up("s", &["b"]);
    site.catch_up("r", &["a", "b"]);
    assert_eq!(site.arrived("a"), ["record", "record", "marker", "record"]);
    assert_eq!(site.arrived("b"), ["record", "marker", "record"]);
}

#[test]
fn a_topic_that_leaves_a_route_with_an_old_backlog_is_still_marked() {
    let _world = World::start();
    let site = Site::restored();
    site.catch_up("s", &["b"]);
    site.centre.script(|script| script.link_bytes_per_second = Some(200));
    let process = site.start("r", &["a"]);
    process.wait("the backlog", |route| route.records == 1);
    drop(process);
    site.centre.script(|script| script.link_bytes_per_second = None);
    site.catch_up("s", &["a", "b"]);
    assert_eq!(site.arrived("a"), ["record", "record", "marker", "record"]);
}

#[test]
fn a_topic_that_is_recreated_after_a_restore_gets_no_marker_for_it_from_a_renamed_route() {
    let _world = World::start();
    let site = Site::restored();
    site.catch_up("r", &["a", "b"]);
    block_on(site.node.client().delete_topic("b")).unwrap();
    block_on(site.node.client().create_topic(&NewTopic::new("b", 1, &[]))).unwrap();
    site.write("b");
    site.catch_up("s", &["a", "b"]);
    assert_eq!(site.arrived("b").iter().filter(|it| **it == "marker").count(), 1);
}
