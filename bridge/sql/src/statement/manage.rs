//! `DROP`, `PAUSE`, `RESUME` and `ALTER`.

use std::time::{Duration, Instant};

use weir_protocol::auth::{Operation, Principal};
use weir_protocol::error::ErrorCode;

use super::{Context, conflict, definition, denied};
use crate::access::Owner;
use crate::catalog::{self, Definition, Entries, Progress, Query, RESULTS_WRITER};
use crate::error::{Error, Result};
use crate::plan::raised_alarms;
use crate::run::whose_turn;
use crate::source::{Kind, Source};
use crate::sql::ast::Name;
use crate::status::QueryState;
use crate::store::{Changes, Reach};
use weir_client::{TransactionalId, Turn};
use weir_net::auth::User;
use weir_net::runtime::sleep;

/// The time that `PAUSE` or an edit waits for a commit of its queries before it fences them.
const PAUSE_WITHIN: Duration = Duration::from_secs(5);

impl Context {
    pub(super) async fn drop(
        &self,
        kind: Option<Kind>,
        name: &Name,
        (if_exists, deletes_topic): (bool, bool),
    ) -> Result<String> {
        if if_exists
            && definition(&self.definitions, name)?.is_none_or(|it| !it.is_visible_to(&self.access))
        {
            return Ok(format!("There is no stream or table {}.", name.text));
        }
        let dropped = self.managed(&self.definitions, name)?;
        self.require_writable()?;
        let (topic, its_kind) = (&dropped.source.topic, dropped.source.kind.name());
        if kind.is_some_and(|kind| kind.name() != its_kind) {
            let message =
                format!("{} is a {its_kind}: use DROP {}", name.text, its_kind.to_uppercase());
            return Err(Error::invalid(name.position, message));
        }
        if deletes_topic {
            self.require(Operation::Delete, topic, name, &format!("delete the topic {topic}"))?;
        }
        let decide = |definitions: &Entries<Definition>| {
            self.managed(definitions, name)?;
            let uses = |other: &Definition, query: &Query| {
                let is_used = |input: &Source| {
                    input.name == name.text && input.kind != Kind::Topic
                        || deletes_topic && input.topic == *topic
                };
                query.inputs.iter().any(is_used) || deletes_topic && other.source.topic == *topic
            };
            let mut others =
                catalog::queries(definitions).filter(|(other, _)| other.source.name != name.text);
            let Some((other, _)) = others.find(|(other, query)| uses(other, query)) else {
                return Ok(vec![(name.text.clone(), None)]);
            };
            let other = other.name_for(&self.access);
            Err(conflict(name, format!("{} is in use: drop {other} first", name.text)))
        };
        // A query whose state cannot be read can still be dropped.
        let alarms = self.describe_alarms(dropped).await.unwrap_or_default();
        self.shared.definitions().change(&self.client, &decide).await?;
        if dropped.query.is_some() {
            self.fence().await?;
        }
        if !deletes_topic {
            return Ok(format!(
                "Dropped the {its_kind} {}. Its topic {topic} remains.{alarms}",
                name.text
            ));
        }
        match self.client.delete_topic(topic).await {
            Err(error) if error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                Err(error.into())
            }
            _ => Ok(format!(
                "Dropped the {its_kind} {} and deleted its topic {topic}.{alarms}",
                name.text
            )),
        }
    }

    /// Without a name, it applies to all queries that the user may manage.
    pub(super) async fn set_paused(&self, name: Option<&Name>, is_paused: bool) -> Result<String> {
        let chosen = |definitions: &Entries<Definition>| -> Result<Vec<Definition>> {
            let Some(name) = name else {
                let all = catalog::queries(definitions).map(|(it, _)| &**it);
                return Ok(all.filter(|it| it.is_managed_by(&self.access)).cloned().collect());
            };
            let found = self.managed(definitions, name)?;
            if found.query.is_none() {
                let message = format!("{} is a declaration, not a query", name.text);
                return Err(Error::invalid(name.position, message));
            }
            Ok(vec![found.clone()])
        };
        let decide = |definitions: &Entries<Definition>| -> Result<Changes> {
            let changed = chosen(definitions)?.into_iter().filter_map(|mut definition| {
                let query =
                    definition.query.as_mut().filter(|query| !(is_paused && query.is_paused))?;
                (query.is_paused, query.attempt) =
                    (is_paused, query.attempt.wrapping_add(u32::from(!is_paused)));
                Some((definition.source.name.clone(), Some(definition)))
            });
            Ok(changed.collect())
        };
        let queries = chosen(&self.definitions)?;
        self.require_writable()?;
        self.shared.definitions().change(&self.client, &decide).await?;
        self.shared.signal();
        let has_paused = |_: &Query, at: &Progress| at.state == QueryState::Paused;
        let mut site_pause = self.client.safe_mode().message();
        if site_pause.is_some() && !matches!(whose_turn(&self.client).await?, Turn::Paused { .. }) {
            site_pause = None;
        }
        // While safe mode pauses all queries, no session is there to commit.
        if is_paused
            && (site_pause.is_some() || !self.have_committed(&queries, &has_paused).await?)
        {
            self.fence().await?;
        }
        let what = match (name, queries.len()) {
            (Some(name), _) => name.text.clone(),
            (None, 1) => "1 query".into(),
            (None, count) => format!("{count} queries"),
        };
        Ok(match (is_paused, site_pause) {
            (true, _) => format!("Paused {what}."),
            (false, None) => format!("Resumed {what}."),
            (false, Some(reason)) => format!("Resumed {what}, but all queries are {reason}."),
        })
    }

    pub(super) async fn set_owner(&self, name: &Name, owner: &Name) -> Result<String> {
        if !self.access.is_administrator() {
            return Err(denied(name, "only an administrator can change the owner".into()));
        }
        self.require_writable()?;
        let rights = self.shared.rights();
        if !rights.has_user(&owner.text) {
            return Err(Error::invalid(owner.position, format!("there is no user {}", owner.text)));
        }
        // The new owner's address is unknown, so ACLs for a host do not apply.
        let user =
            User { principal: Principal::User(owner.text.as_str().into()), host: String::new() };
        let decide = |definitions: &Entries<Definition>| {
            let mut changed = self.managed(definitions, name)?.clone();
            changed.owner = Owner::of(&user, &rights);
            Ok(vec![(name.text.clone(), Some(changed))])
        };
        self.shared.definitions().change(&self.client, &decide).await?;
        Ok(format!("{} now belongs to {}.", name.text, owner.text))
    }

    pub(super) fn managed<'d>(
        &self,
        definitions: &'d Entries<Definition>,
        name: &Name,
    ) -> Result<&'d Definition> {
        let found = Some(self.find(definitions, name)?).filter(|it| it.is_managed_by(&self.access));
        found.ok_or_else(|| {
            denied(name, format!("only its owner or an administrator can change {}", name.text))
        })
    }

    /// Returns a sentence about the alarms that a query has raised, if there are any.
    async fn describe_alarms(&self, definition: &Definition) -> Result<String> {
        let Some(query) = &definition.query else { return Ok(String::new()) };
        let all = self.shared.progress().read(&self.client, Reach::Visible).await?;
        let progress = query.progress(&all).unwrap_or_default();
        let (basis, query) = definition.at(&progress)?;
        if basis.plan(query)?.alarm.is_none() {
            return Ok(String::new());
        }
        if self.client.safe_mode().is_on() {
            return Ok(" Any alarms that it had raised will not be cleared.".into());
        }
        Ok(match self.count_alarms(query, &progress).await? {
            0 => String::new(),
            count => format!(
                " It had {}, which nothing will clear. CREATE OR REPLACE changes a query and \
                 keeps its alarms.",
                raised_alarms(count)
            ),
        })
    }

    /// Waits until the running gateway has committed progress that shows a change of the queries.
    pub(super) async fn have_committed(
        &self,
        definitions: &[Definition],
        is_done: &dyn Fn(&Query, &Progress) -> bool,
    ) -> Result<bool> {
        let start = Instant::now();
        while start.elapsed() < PAUSE_WITHIN {
            let all = self.shared.progress().read(&self.client, Reach::Visible).await?;
            let mut queries = definitions.iter().filter_map(|definition| definition.query.as_ref());
            if queries.all(|query| query.stored_progress(&all).is_some_and(|it| is_done(query, it)))
            {
                return Ok(true);
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(false)
    }

    /// Aborts the open transaction of the queries, and keeps the running gateway from committing
    /// another until it has read the definitions again.
    pub(super) async fn fence(&self) -> Result<()> {
        let id = TransactionalId { id: RESULTS_WRITER.into(), timeout: PAUSE_WITHIN };
        self.client.init_producer_id(Some(&id)).await?;
        Ok(())
    }
}
