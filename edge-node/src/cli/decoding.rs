//! Finds the schemas with which `weir consume` and `weir last` decode records.
//!
//! They come from the topic `_schemas`, which needs no second address and also works at a Kafka
//! cluster with another registry. A user who may not read that topic gets them over HTTP.

use super::args::schema::Decoding;
use super::args::{HttpTarget, KafkaTarget, Login};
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
    http: HttpTarget,
    /// Whether `http` was named, and is not just the other listener of the Kafka address.
    is_http_named: bool,
    state: State,
    topic: StateTopic<'static>,
    has_warned: bool,
}

impl Decoding {
    /// Makes `--http` name the gateway to read from, unless something else does.
    pub fn name_gateway(&self, target: &mut KafkaTarget) {
        let is_set = |name: &&str| std::env::var(name).is_ok_and(|text| !text.is_empty());
        if !["WEIR_BOOTSTRAP", "WEIR_GATEWAY"].iter().any(is_set) {
            target.login.gateway = target.login.gateway.take().or(self.http.clone());
        }
    }

    pub fn decoder(&self, client: &Client, target: &KafkaTarget) -> Decoder {
        if self.raw {
            return Decoder::default();
        }
        let variable = std::env::var("WEIR_HTTP").ok().filter(|_| target.login.gateway.is_none());
        let http = self.http.clone().or(variable);
        let is_http_named = http.is_some();
        let gateway = target.bootstrap().ok().map(|addresses| addresses.join(","));
        let login = Login { gateway, ..target.login.clone() };
        let http = HttpTarget { http, login, json: false };
        let (client, state, topic) = (client.clone(), State::default(), StateTopic::new(TOPIC, 0));
        let source = Rc::new(Mutex::new(Source {
            client,
            http,
            is_http_named,
            state,
            topic,
            has_warned: false,
        }));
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
        let is_denied =
            read.is_err_and(|it| it.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        if self.is_http_named || is_denied && !self.has_warned {
            let path = format!("/api/v1/schema-ids/{id}");
            let response = self.http.send_empty(weir_net::http::Method::GET, &path);
            if response.is_ok() || self.is_http_named {
                return super::http::parse::<Bundle>(&response.ok()?.body).ok()?.parse();
            }
            self.has_warned = true;
            print_notice_folded(
                "some records may be encoded with a schema: to decode them, give the gateway's \
                 HTTP address with --http, or use --raw to keep them as they are\n",
            );
        }
        None
    }
}
