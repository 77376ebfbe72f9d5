//! The last step: the centre asks the gateway for readings that no mirror has sent.

use super::centre;
use super::nursery::FREEZER_TOPIC;
use super::stage::{SITE, STEP_TIMEOUT, Stage};
use crate::cli::Failure;
use weir_admin::fleet::Filter;
use weir_admin::text::moment::Moment;
use weir_client::Client;
use weir_client::reserved::FLEET_STATUS;
use weir_mirror::fleet::orders::pulled_topic;
use weir_rollout::operator::{self, Asking};
use weir_rollout::{Extract, Question, Subject};

/// Pulls the freezer's history, compares it with the gateway's, and returns the number of readings.
pub async fn freezer(stage: &Stage) -> Result<usize, Failure> {
    let centre = centre::client(&stage.centre)?;
    let until_ms = Moment::now().0;
    let has_time = || Moment::now().0 - until_ms < STEP_TIMEOUT.as_millis() as i64;
    // In a short demo, the site may not have reported yet.
    while readings(&centre, FLEET_STATUS).await?.is_empty() && has_time() {
        smol::Timer::after(super::world::TICK).await;
    }
    let extract = Extract { topic: FREEZER_TOPIC.into(), since_ms: 0, until_ms, sensors: vec![] };
    let asking = Asking {
        question: Question::new(Subject::Pull(extract)),
        sites: Filter { names: vec![SITE.into()], ..Filter::default() },
        signer: &stage.signer,
        lifetime: STEP_TIMEOUT,
        timeout: Some(STEP_TIMEOUT),
    };
    let mut answers = operator::ask(&centre, asking, &mut |_| {}).await?;
    // The centre takes the gateway for offline until its first report after the outage.
    while answers.all.iter().any(|it| it.waiting) && has_time() {
        smol::Timer::after(10 * super::world::TICK).await;
        answers = operator::collect(&centre, answers.serial, &Filter::default())
            .await?
            .unwrap_or(answers);
    }
    if let Some(why) = answers.all.into_iter().find_map(|answer| answer.problem) {
        return Err(Failure::Failed(format!("the pull has failed: {why}")));
    }
    let mut stored = readings(&stage.gateway.client("weir-demo")?, FREEZER_TOPIC).await?;
    stored.retain(|(timestamp, _)| *timestamp < until_ms);
    match readings(&centre, &pulled_topic(SITE, FREEZER_TOPIC)).await? == stored {
        true => Ok(stored.len()),
        false => Err(Failure::Failed("the pulled readings differ from the gateway's".into())),
    }
}

async fn readings(client: &Client, topic: &str) -> weir_admin::Result<Vec<(i64, Vec<u8>)>> {
    let mut all = Vec::new();
    for partition in client.topic(topic).await?.partitions {
        let add = |it: weir_client::OwnedRecord| {
            all.push((it.timestamp, it.value.unwrap_or_default().to_vec()))
        };
        client.read_to_end(topic, partition.index, None, add).await?;
    }
    Ok(all)
}
