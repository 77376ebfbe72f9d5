//! The settings of one `[[sink]]`, and their validation.

use std::time::Duration;

use http::{HeaderName, HeaderValue};

use super::notify::Notify;
use super::secret::SecretText;
use super::template::{Database, Dialect, Format, Template};
use weir_client::{Proxy, Secret};
use weir_client::{StartAt, TopicFilter};
use weir_net::Redactor;
use weir_net::http::Url;
use weir_net::tls::client::ClientTls;

const REJECTED: &str = ".rejected";

/// The headers that frame a request, which the HTTP client sets.
const FRAMING: [&str; 4] = ["connection", "content-length", "transfer-encoding", "upgrade"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub name: String,
    /// Regular expressions that match whole topic names.
    pub topics: Vec<String>,
    /// Present if the sink sends notifications instead of the records of topics.
    pub notify: Option<Notify>,
    pub url: SecretText,
    /// Whether requests use PUT instead of POST.
    pub uses_put: bool,
    pub headers: Vec<(String, SecretText)>,
    /// A user name and password for HTTP Basic.
    pub login: Option<(String, Secret)>,
    pub tls: ClientTls,
    pub proxy: Option<Proxy>,
    /// Statuses that mean success, besides 2xx and 303.
    pub success_statuses: Vec<u16>,
    pub database: Option<Database>,
    pub format: Format,
    pub body: Option<String>,
    pub gzip: bool,
    pub start: StartAt,
    pub retention_waits: bool,
    pub batch_records: usize,
    pub batch_bytes: usize,
    pub linger: Duration,
    pub request_timeout: Duration,
    /// 0 for no limit.
    pub bytes_per_second: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            name: String::new(),
            topics: Vec::new(),
            notify: None,
            url: SecretText::default(),
            uses_put: false,
            headers: Vec::new(),
            login: None,
            tls: ClientTls::default(),
            proxy: None,
            success_statuses: Vec::new(),
            database: None,
            format: Format::Json,
            body: None,
            gzip: false,
            start: StartAt::Earliest,
            retention_waits: true,
            batch_records: 1_000,
            batch_bytes: 64 << 10,
            linger: Duration::from_millis(200),
            request_timeout: Duration::from_secs(30),
            bytes_per_second: 0,
        }
    }
}

impl Settings {
    /// Validates the sink, which follows `others` in the configuration. Variables and files may be
    /// missing: the gateway must start without them.
    pub fn check(&self, others: &[Settings]) -> Result<(), String> {
        let name = &self.name;
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if !(1..=100).contains(&name.len()) || !name.chars().all(is_legal) || name.starts_with("__")
        {
            return Err(format!(
                "name {name:?} must have 1 to 100 letters, digits, '.', '_' or '-', and must not \
                 start with \"__\""
            ));
        }
        if others.iter().any(|other| other.name == *name) {
            return Err(format!("name \"{name}\" is already used by another sink"));
        }
        match &self.notify {
            Some(notify) => self.check_record_keys().and_then(|()| notify.check())?,
            None => drop(self.filter()?),
        }
        TopicFilter::memory_bytes(&mut others.iter().chain([self]).flat_map(|sink| &sink.topics))
            .map_err(|why| format!("topics of this and the earlier sinks {why}"))?;
        if self.reads_own_rejects(others) {
            let topic = self.rejected_topic();
            return Err(format!("topics would send the records of {topic} back to this sink"));
        }
        let url = self.url.sample().map_err(|why| format!("url: {why}"))?;
        if !self.url.has_references() {
            let url = Url::parse(&url).map_err(|why| format!("url: {why}"))?;
            if !url.is_https() && self.tls != ClientTls::default() {
                return Err("ca, certificate and key need a url that starts with https://".into());
            }
        }
        for (name, value) in &self.headers {
            check_header(name, value).map_err(|why| format!("header {name:?}: {why}"))?;
        }
        if self.request_timeout < Duration::from_millis(100) {
            return Err("request_timeout_ms must be at least 100".into());
        }
        if self.database.is_some() && self.format != Format::Line {
            return Err("format must be \"line\" for a database".into());
        }
        self.template().map(drop)
    }

    /// Rejects the keys that select and shape records, for a sink that sends notifications.
    fn check_record_keys(&self) -> Result<(), String> {
        let keys = [
            ("topics", !self.topics.is_empty()),
            ("database", self.database.is_some()),
            ("body", self.body.is_some()),
            ("format", self.format != Format::Json),
        ];
        match keys.iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(format!(
                "{key} is for a sink that sends records, and notify sends alarms and problems: \
                 remove one of them"
            )),
            None => Ok(()),
        }
    }

    /// Whether rejected records would return to this sink, directly or through others.
    fn reads_own_rejects(&self, others: &[Settings]) -> bool {
        let mut reached = vec![self];
        let mut next = 0;
        while let Some(sink) = reached.get(next) {
            let topic = sink.rejected_topic();
            if self.names(&topic) {
                return true;
            }
            for other in others.iter().filter(|other| other.names(&topic)) {
                if !reached.contains(&other) {
                    reached.push(other);
                }
            }
            next += 1;
        }
        false
    }

    fn names(&self, topic: &str) -> bool {
        self.topics.iter().any(|pattern| pattern.replace("\\.", ".") == topic)
    }

    /// Whether the sink reads a topic. Wildcards never match a topic of rejected records.
    pub(super) fn reads(&self, filter: &TopicFilter, topic: &str) -> bool {
        filter.matches(topic) && (!topic.ends_with(REJECTED) || self.names(topic))
    }

    /// The pause that keeps a request of this size within the rate limit.
    pub(super) fn pause_after(&self, bytes: usize) -> Duration {
        match self.bytes_per_second {
            0 => Duration::ZERO,
            rate => Duration::from_secs_f64(bytes as f64 / rate as f64),
        }
    }

    pub(super) fn reads_only_rejects(&self) -> bool {
        self.topics.iter().all(|pattern| pattern.ends_with(REJECTED))
    }

    pub(super) fn filter(&self) -> Result<TopicFilter, String> {
        if self.topics.is_empty() {
            return Err("topics must name at least one topic or pattern".into());
        }
        TopicFilter::new(&self.topics).map_err(|why| format!("topics {why}"))
    }

    pub(super) fn template(&self) -> Result<Template, String> {
        let url = self.url.expand(&mut Redactor::default()).or_else(|_| self.url.sample());
        let dialect = Dialect::new(self.database, &url.unwrap_or_default());
        let template = Template::new(self.format, self.body.as_deref(), dialect);
        template.map_err(|why| format!("body: {why}"))
    }

    pub(super) fn records_max(&self) -> usize {
        if self.format == Format::Text { 1 } else { self.batch_records }
    }

    pub(super) fn group(&self) -> String {
        format!("weir.sink.{}", self.name)
    }

    pub fn rejected_topic(&self) -> String {
        format!("{}{REJECTED}", self.name)
    }
}

fn check_header(name: &str, value: &SecretText) -> Result<(), String> {
    let name = HeaderName::try_from(name).map_err(|_| "the name is not valid in HTTP")?;
    if FRAMING.contains(&name.as_str()) {
        return Err("the gateway sets this header itself".into());
    }
    let value = value.sample()?;
    if !value.is_ascii() {
        return Err("the value must be ASCII; some servers, such as ntfy, decode other text from \
                    the form =?UTF-8?Q?K=C3=BChlhaus?= (RFC 2047)"
            .into());
    }
    let value = HeaderValue::try_from(value);
    value.map(drop).map_err(|_| "the value contains a control character".into())
}
