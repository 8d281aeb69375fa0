//! Records the effects of each command, and finds where two runs differ.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_kv::app::{self as untyped, Failure, Handler};
use rmpv::Value;
use serde::{Deserialize, Serialize};

use crate::app::context::{Reads, Writes};
use crate::app::handler::Typed;
use crate::app::table::Schema;
use crate::app::{App, Caller, Context, Progress, codec};

/// For each step of a log, the effects of the commands that it ran.
pub(super) type Trace = Vec<Vec<Effects>>;

/// The encoded values that one command left. An empty value is a removal.
pub(super) type Effects = BTreeMap<Target, Vec<u8>>;

/// The tables that the code has used, by name, key type and value type.
pub(super) type Schemas = BTreeMap<[&'static str; 3], Schema>;

/// Something that a command determines. Recordings store these.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Target {
    /// Its value is the panic's text.
    Panic,
    Row(Vec<u8>),
    Event(u32),
    Deadline(String),
    Timer(String),
    Output,
    Error,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Panic => write!(f, "the panic"),
            Self::Row(key) => write!(f, "the row {}", key.escape_ascii()),
            Self::Event(number) => write!(f, "the command's event {number}"),
            Self::Deadline(name) => write!(f, "the deadline of timer {name}"),
            Self::Timer(name) => write!(f, "the command of timer {name}"),
            Self::Output => write!(f, "the output"),
            Self::Error => write!(f, "the error"),
        }
    }
}

/// The first thing that differs between two runs.
pub(super) struct Difference {
    pub(super) step: usize,
    pub(super) target: Target,
    pub(super) values: [Option<Vec<u8>>; 2],
}

impl Difference {
    pub(super) fn shown(&self) -> [String; 2] {
        self.values.each_ref().map(|value| match value {
            None => "not produced".to_owned(),
            Some(text) if self.target == Target::Panic => String::from_utf8_lossy(text).into_owned(),
            Some(value) if value.is_empty() => "removed".to_owned(),
            Some(value) => show(value),
        })
    }
}

/// Compares the steps that both traces have.
pub(super) fn first_difference(one: &Trace, other: &Trace) -> Option<Difference> {
    let (step, runs) = one.iter().zip(other).enumerate().find(|(_, (one, other))| one != other)?;
    let nothing = Effects::new();
    (0..runs.0.len().max(runs.1.len())).find_map(|command| {
        let (one, other) = (runs.0.get(command).unwrap_or(&nothing), runs.1.get(command).unwrap_or(&nothing));
        let target = one.keys().chain(other.keys()).filter(|target| one.get(target) != other.get(target)).min()?;
        Some(Difference { step, target: target.clone(), values: [one, other].map(|run| run.get(target).cloned()) })
    })
}

pub(super) fn parse(mut encoded: &[u8]) -> Value {
    rmpv::decode::read_value(&mut encoded).unwrap_or(Value::Nil)
}

/// Renders an encoded value like JSON, shortened if it is long.
pub(super) fn show(encoded: &[u8]) -> String {
    let text = parse(encoded).to_string();
    text.char_indices().nth(400).map_or(text.clone(), |(end, _)| format!("{}…", &text[..end]))
}

/// Runs an application, and appends the effects of each command to a journal.
pub(super) struct Observed<A> {
    pub(super) app: Typed<A>,
    pub(super) journal: Arc<Mutex<Vec<Effects>>>,
    pub(super) schemas: Arc<Mutex<Schemas>>,
}

impl<A: App> Observed<A> {
    fn observe<'a>(&'a self, inner: &'a mut dyn Writes) -> Observer<'a> {
        Observer {
            inner,
            effects: Effects::new(),
            events: 0,
            runs_on_leader: A::RUNS_ON_LEADER,
            schemas: &self.schemas,
        }
    }
}

impl<A: App> Handler for Observed<A> {
    fn name(&self) -> &str {
        self.app.name()
    }

    fn version(&self) -> u32 {
        self.app.version()
    }

    fn since(&self, command: &[u8]) -> Result<u32, String> {
        self.app.since(command)
    }

    fn apply(&self, cx: &mut untyped::Context<'_>, command: &[u8]) -> Result<Bytes, Failure> {
        let mut observer = self.observe(cx);
        let result = catch_unwind(AssertUnwindSafe(|| Typed::<A>::apply_to(&mut observer, command)));
        let mut effects = observer.effects;
        match &result {
            Ok(Ok(output)) => effects.extend([(Target::Output, output.to_vec())]),
            Ok(Err(Failure::Refused(error))) => effects = [(Target::Error, error.to_vec())].into(),
            Ok(Err(_)) => effects = [(Target::Panic, b"the command cannot be decoded".to_vec())].into(),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
                effects = [(Target::Panic, text.unwrap_or("no message").into())].into();
            }
        }
        lock(&self.journal).push(effects);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn query(&self, view: &untyped::View<'_>, query: &[u8]) -> Result<Bytes, String> {
        self.app.query(view, query)
    }

    fn migrate(&self, cx: &mut untyped::Context<'_>, from: u32) -> Progress {
        let mut observer = self.observe(cx);
        let progress = A::migrate(&mut Context::new(&mut observer), from);
        lock(&self.journal).extend(Some(observer.effects).filter(|effects| !effects.is_empty()));
        progress
    }
}

struct Observer<'a> {
    inner: &'a mut dyn Writes,
    effects: Effects,
    events: u32,
    runs_on_leader: bool,
    schemas: &'a Mutex<Schemas>,
}

impl Reads for Observer<'_> {
    fn view(&self) -> &untyped::View<'_> {
        self.inner.view()
    }

    fn note_table(&self, schema: Schema) {
        lock(self.schemas).insert([schema.table, schema.key, schema.value], schema);
    }
}

impl Writes for Observer<'_> {
    fn put(&mut self, key: &[u8], value: Vec<u8>) {
        self.effects.insert(Target::Row(key.to_vec()), value.clone());
        self.inner.put(key, value);
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let existed = self.inner.remove(key);
        self.effects.extend(existed.then(|| (Target::Row(key.to_vec()), Vec::new())));
        existed
    }

    fn emit(&mut self, event: Vec<u8>) {
        self.events += 1;
        self.effects.insert(Target::Event(self.events), event.clone());
        self.inner.emit(event);
    }

    fn schedule(&mut self, name: &str, at_ms: u64, command: Vec<u8>) {
        self.effects.insert(Target::Deadline(name.to_owned()), codec::encode(&at_ms));
        self.effects.insert(Target::Timer(name.to_owned()), command.clone());
        self.inner.schedule(name, at_ms, command);
    }

    fn cancel(&mut self, name: &str) -> bool {
        let existed = self.inner.cancel(name);
        self.effects.remove(&Target::Deadline(name.to_owned()));
        self.effects.extend(existed.then(|| (Target::Timer(name.to_owned()), Vec::new())));
        existed
    }

    fn random(&mut self) -> u64 {
        self.inner.random()
    }

    fn clear(&mut self, start: &[u8], end: Option<&[u8]>) -> Progress {
        self.inner.clear(start, end)
    }

    fn caller(&self) -> &Caller {
        match self.inner.caller() {
            Caller::Anonymous if self.runs_on_leader => &Caller::Local,
            caller => caller,
        }
    }

    fn checks_values(&self) -> bool {
        true
    }
}
