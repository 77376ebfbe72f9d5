//! Rejected records and dead letters, as in `weir replay`.

use crate::http::Parts;
use crate::http::dispatch::Call;
use crate::http::login::Access;
use crate::http::response::{Reply, error, json};
use weir_admin::replay::{self, Owner, Replayed, Resend, Rules};
use weir_admin::{Error, Result};
use weir_mqtt::Wiring;
use weir_sink::Resent;

/// Two replays at a time could send a record twice.
static TURN: smol::lock::Mutex<()> = smol::lock::Mutex::new(());

struct Job {
    topic: String,
    at: Option<String>,
    access: Access,
    parts: Parts,
}

/// Each part has a thread, so that it saves its progress even if the client disconnects.
pub async fn run(call: Call) -> Reply {
    if !call.access.may_read(&call.name) {
        return Err(error(403, "the ACLs do not allow you to read this topic"));
    }
    let turn = TURN.try_lock().ok_or_else(|| error(409, "another replay is running: try again"))?;
    let job = Job {
        topic: call.name.clone(),
        at: call.parameters.get("at").map(String::from),
        access: call.access.clone(),
        parts: call.state().parts.clone(),
    };
    let (sender, result) = smol::channel::bounded(1);
    let thread = std::thread::Builder::new().name("weir-replay".into());
    let started = thread.stack_size(weir_schema::STACK_BYTES).spawn(move || {
        let replayed = smol::block_on(Box::pin(job.run()));
        drop(turn);
        sender.try_send(replayed).ok();
    });
    started.map_err(|why| error(503, &format!("cannot start a thread: {why}")))?;
    Ok(json(&result.recv().await.map_err(|_| error(500, "the replay has failed"))??))
}

impl Job {
    async fn run(&self) -> Result<Replayed> {
        let Parts { running, bridge, port, .. } = &self.parts;
        let config = running.config();
        let (topic, mqtt) = (self.topic.as_str(), &config.mqtt);
        let (node, at) = (port.clone(), self.at.as_deref());
        if let Some(sink) = config.sinks.iter().find(|sink| sink.rejected_topic() == topic) {
            let resend: Resend<'_> = &|index, offsets| {
                Box::pin(async move {
                    let Resent { next, delivered: replayed, rejected: remaining, skipped, error } =
                        bridge.sinks().resend(sink, index, offsets).await.map_err(Error::Failed)?;
                    Ok((
                        next,
                        Replayed { replayed, remaining, skipped, error, ..Replayed::default() },
                    ))
                })
            };
            return replay::replay(node, topic, Owner::Sink(resend), at).await;
        }
        let owns = |it: &Wiring| {
            (0..mqtt.rule.len()).any(|rule| it.dead_letter_topic(rule) == Some(topic))
        };
        let Some(wiring) = Wiring::new(mqtt).filter(owns) else {
            return Err(Error::Invalid(format!(
                "{topic} is neither the .rejected topic of a sink nor the dead-letter topic of an \
                 MQTT rule on this gateway"
            )));
        };
        let (registry, may_write) = (bridge.registry(), &|it: &str| self.access.may_produce(it));
        let rules = Rules { wiring, registry, topics_max: mqtt.topics_max, may_write };
        replay::replay(node, topic, Owner::Rules(rules), at).await
    }
}
