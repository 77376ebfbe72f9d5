//! Topics and their configs, as in `weir topic`.

use crate::http::dispatch::Call;
use crate::http::response::{Reply, done, json};
use weir_admin::configs::{self, Change, Resource};
use weir_admin::holdings::{self, Holdings, Outlet};
use weir_admin::topics::{self, NewTopic};

pub async fn configs(call: Call) -> Reply {
    Ok(json(&configs::overrides(call.client(), Resource::Topic(&call.name)).await?))
}

pub async fn holdings(call: Call) -> Reply {
    let mut topics = holdings::count(call.client()).await?;
    topics.retain(|it| call.access.may_read(&it.topic));
    holdings::measure(call.client(), &mut topics).await?;
    let config = call.state().parts.running.config();
    Ok(json(&Holdings { topics, outlets: Outlet::all(&config.mirrors, &config.sinks) }))
}

pub async fn create(call: Call) -> Reply {
    // As in Kafka's CreateTopics request, -1 selects the default.
    let topic = NewTopic {
        name: call.name.clone(),
        partitions: call.parameters.number("partitions")?.filter(|count| *count != -1),
        replication_factor: call.parameters.number("replicas")?.filter(|count| *count != -1),
        configs: changes(&call),
    };
    topics::create(call.client(), &topic).await?;
    Ok(done())
}

pub async fn alter(call: Call) -> Reply {
    let partitions = call.parameters.number("partitions")?;
    topics::alter(call.client(), &call.name, &changes(&call), partitions).await?;
    Ok(done())
}

pub async fn delete(call: Call) -> Reply {
    topics::delete(call.client(), &call.name).await?;
    Ok(done())
}

/// Changes the site's defaults for all topics.
pub async fn alter_defaults(call: Call) -> Reply {
    configs::alter(call.client(), Resource::Site, &changes(&call)).await?;
    Ok(done())
}

fn changes(call: &Call) -> Vec<Change> {
    call.parameters.all("config").map(Change::parse).collect()
}
