//! Finds the offsets at which a query starts.

use crate::catalog::{InputPositions, Position, Start};
use crate::plan::{Mode, Plan};
use crate::sql::ast::Since;
use weir_client::{Client, EARLIEST, LATEST};
use weir_net::runtime::wall_ms;

/// With `tail`, the query starts that many records before the end of each partition.
pub async fn locate(
    client: &Client,
    plan: &Plan,
    since: Option<Since>,
    tail: Option<i64>,
) -> weir_client::Result<Start> {
    let since = since.or((plan.mode == Mode::Following).then_some(Since::Now));
    let since_ms = match since {
        Some(Since::Ago(duration)) => Some(wall_ms() - duration),
        Some(Since::Time(time)) => Some(time),
        Some(Since::Now) | None => None,
    };
    let mut inputs = Vec::new();
    for input in &plan.inputs {
        let (topic, mut partitions) = (client.topic(&input.source.topic).await?, Vec::new());
        for partition in &topic.partitions {
            let from = match since {
                Some(_) if !input.is_lookup => since_ms.map_or(LATEST, |time| time.max(0)),
                _ => EARLIEST,
            };
            let wanted = [LATEST, from].map(|time| (topic.name.clone(), partition.index, time));
            let found = client.list_offsets(&wanted).await?;
            let (history_end, offset) = (found[0].offset, found[1].offset);
            let offset = if offset < 0 { history_end } else { offset.min(history_end) };
            let offset = tail.map_or(offset, |tail| offset.max(history_end - tail));
            // A change of a joined table also concerns the rows from before the start.
            let reloads = plan.mode == Mode::Following && plan.joins_tables() && !input.is_lookup;
            let (offset, reload_end) = match reloads {
                true => (client.log_start(&topic.name, partition.index).await?, Some(offset)),
                false => (offset, None),
            };
            partitions.push(Position {
                offset,
                first: offset,
                history_end,
                reload_end,
                ..Position::default()
            });
        }
        inputs.push(InputPositions { topic_id: topic.id, partitions });
    }
    Ok(Start { inputs, since_ms, ..Start::default() })
}
