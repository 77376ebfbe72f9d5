//! The results of the checks, as text of 80 columns and as JSON.

use crate::cli::output::{folded, plain};
use serde_json::{Value, json};

const COLUMNS: usize = 80;
const CAVEAT: &str = "No program can see whether a card really stores what it confirms. Only \
    pulling the plug proves it: do so many times while a client publishes numbered readings at QoS \
    1, and check that each acknowledged one is there.";

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Ok,
    Unknown,
    Warning,
    Failed,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Unknown => "unknown",
            Verdict::Warning => "warning",
            Verdict::Failed => "failed",
        }
    }
}

pub struct Check {
    verdict: Verdict,
    summary: String,
    advice: &'static str,
    figures: Value,
}

impl Check {
    pub fn new(verdict: Verdict, summary: &str) -> Check {
        Check { verdict, summary: summary.into(), advice: "", figures: json!({}) }
    }

    pub fn advice(self, advice: &'static str) -> Check {
        Check { advice, ..self }
    }

    /// Turns an OK into unknown, for the reason that `advice` gives.
    pub fn unproven(self, advice: &'static str) -> Check {
        match self.verdict {
            Verdict::Ok => Check { verdict: Verdict::Unknown, advice, ..self },
            _ => self,
        }
    }

    /// Adds the fields of an object to the JSON form.
    pub fn figures(self, figures: Value) -> Check {
        Check { figures, ..self }
    }

    pub fn json(&self) -> Value {
        let mut json = self.figures.clone();
        json["verdict"] = self.verdict.name().into();
        json["summary"] = self.summary.as_str().into();
        json["advice"] = Some(self.advice).filter(|it| !it.is_empty()).into();
        json
    }
}

/// The name of a property of the board, and its value if that is known.
pub type Fact = (&'static str, Option<String>);

pub struct Report {
    facts: Vec<Fact>,
    checks: Vec<(&'static str, Check)>,
}

impl Report {
    pub fn new(facts: Vec<Fact>, checks: Vec<(&'static str, Check)>) -> Report {
        Report { facts, checks }
    }

    pub fn json(&self) -> Value {
        let worst = self.checks.iter().map(|(_, check)| check.verdict).max();
        let mut json = json!({ "verdict": worst.map(Verdict::name), "caveat": CAVEAT });
        self.facts.iter().for_each(|(name, value)| json[name] = value.as_deref().into());
        self.checks.iter().for_each(|(name, check)| json["checks"][name] = check.json());
        json
    }

    pub fn text(&self) -> String {
        let label = |name: &str| format!("{:13}", name.replace('_', " "));
        let mut text = String::new();
        for (name, value) in &self.facts {
            text += &paragraph(&label(name), value.as_deref().unwrap_or("unknown"));
        }
        text += "\n";
        for (name, check) in &self.checks {
            let head = format!("{}{:9}", label(name), check.verdict.name().to_uppercase());
            text += &paragraph(&head, &check.summary);
            text += &paragraph(&" ".repeat(head.len()), check.advice);
        }
        text + "\n" + &paragraph("", CAVEAT)
    }

    /// Fails unless every check is ok.
    pub fn outcome(&self) -> Result<(), String> {
        let open = self.checks.iter().filter(|(_, check)| check.verdict != Verdict::Ok);
        let names: Vec<_> = open.map(|(name, _)| name.replace('_', " ")).collect();
        if names.is_empty() { Ok(()) } else { Err(format!("not ok: {}", names.join(", "))) }
    }
}

/// Wraps text in the columns to the right of `head`.
fn paragraph(mut head: &str, text: &str) -> String {
    let (width, words) = (head.len(), text.split_whitespace().collect::<Vec<_>>());
    let line = |line: &str| format!("{:width$}{}\n", std::mem::take(&mut head), line.trim_start());
    folded(&plain(&words.join(" ")), COLUMNS - width).lines().map(line).collect()
}
