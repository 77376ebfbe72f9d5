//! Finds the schemas with which `weir consume` and `weir last` decode records.
//!
//! They come from the topic `_schemas`, which needs no second address and also works at a Kafka
//! cluster with another registry. A user who may not read that topic gets them over HTTP.

use super::args::schema::Decoding;
use super::args::{HttpTarget, KafkaTarget};
use super::output::print_notice_folded;
use smol::lock::Mutex;
use std::rc::Rc;
use std::sync::Arc;
use weir_admin::records::Decoder;
use weir_admin::schemas::Bundle;
use weir_client::{Client, OwnedRecord, StateTopic};
use weir_net::budget::Budget;
use weir_protocol::error::ErrorCode;
use weir_schema::TOPIC;
use weir_schema::format::Schema;
use weir_schema::state::State;

struct Source {
    client: Client,
    http: Option<HttpTarget>,
    state: State,
    topic: StateTopic<'static>,
    has_warned: bool,
}

impl Decoding {
    pub fn decoder(&self, client: &Client, target: &KafkaTarget) -> Decoder {
        if self.raw {
            return Decoder::default();
        }
        // The password goes only to an address that the user has named.
        let http = self.http.clone().or_else(|| std::env::var("WEIR_HTTP").ok());
        let http =
            http.map(|it| HttpTarget { http: Some(it), login: target.login.clone(), json: false });
        let (client, state, topic) = (client.clone(), State::default(), StateTopic::new(TOPIC, 0));
        let source = Rc::new(Mutex::new(Source { client, http, state, topic, has_warned: false }));
        Decoder::within(Budget::unlimited(), move |id| {
            let source = source.clone();
            Box::pin(async move { Ok(source.lock().await.schema(id).await.map(Arc::new)) })
        })
    }
}

impl Source {
    async fn schema(&mut self, id: u32) -> Option<Schema> {
        let mut apply = |record: OwnedRecord| {
            self.state.apply(record.key.as_deref().unwrap_or_default(), record.value.as_deref());
        };
        let read = self.topic.catch_up(&self.client, &mut apply).await;
        if let Some(resolved) = self.state.schema(id) {
            return resolved.ok()?.parse().ok();
        }
        if let Some(http) = &self.http {
            return http.get::<Bundle>(&format!("/api/v1/schema-ids/{id}")).ok()?.parse();
        }
        let is_denied =
            read.is_err_and(|it| it.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        if is_denied && !std::mem::replace(&mut self.has_warned, true) {
            print_notice_folded(
                "some records may be encoded with a schema: to decode them, give the gateway's \
                 HTTP address with --http, or use --raw to keep them as they are\n",
            );
        }
        None
    }
}
