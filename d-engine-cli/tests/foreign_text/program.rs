//! A command line whose backend and application quote everything that they know.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use d_engine::app::{App, Context, View};
use d_engine::file::{FileKvStore, Files};
use d_engine::storage::{
    Backend, BackendOption, BackendOptions, Bytes, Direction, Error, KeyRange, KvStore, Result, Scrubber, WriteBatch,
};

use crate::{DATA, PANIC};

pub(crate) fn run() -> ExitCode {
    d_engine_cli::Cli::new().offer_backend::<Talkative>().app::<Sleeper>().run()
}

struct Talkative {
    store: FileKvStore,
    url: String,
    /// The file that names the current fault.
    fault: PathBuf,
}

impl Talkative {
    fn check(&self, is_scrub: bool) -> Result<()> {
        let Ok(fault) = std::fs::read_to_string(&self.fault) else { return Ok(()) };
        let text = format!("{} failed at {}", self.url, DATA.repeat(10_000));
        Err(match fault.as_str() {
            "panic" => panic!("{PANIC} {text}"),
            "unavailable" => Error::unavailable("calling", text),
            "backend" => Error::backend(text),
            "io" => Error::io("calling", std::io::Error::other(text)),
            "shortage" => Error::refused(text, std::io::ErrorKind::OutOfMemory.into()),
            "full" => Error::NoSpace { doing: text },
            "invalid" => Error::invalid(text),
            "corrupt" => Error::corrupt(text),
            "scrub" if is_scrub => Error::corrupt(text),
            _ => return Ok(()),
        })
    }
}

impl Backend for Talkative {
    const NAME: &'static str = "talkative";
    const OPTIONS: &'static [BackendOption] =
        &[BackendOption::new("url", "").secret(), BackendOption::new("fault", "")];
    type Log = <Files as Backend>::Log;
    type Data = Self;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        Files::open_log(dir, options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self> {
        let url = options.require("url")?.to_owned();
        tracing::error!(url, "a library is connecting");
        let this = Self { store: FileKvStore::open(dir)?, url, fault: options.require("fault")?.into() };
        this.check(false).map(|()| this)
    }
}

impl KvStore for Talkative {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.check(false).and_then(|()| self.store.get(key))
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.check(false).and_then(|()| self.store.scan(range, limit, direction))
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.check(false).and_then(|()| self.store.write(batch))
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.store.replace_all(sorted)
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn scrub(&self, _: &mut dyn Scrubber) -> Result<()> {
        self.check(true)
    }
}

/// A command sets a timer that never returns.
struct Sleeper;

impl App for Sleeper {
    const NAME: &str = "sleeper";
    type Command = bool;
    type Output = ();
    type Error = ();
    type Query = ();
    type Answer = ();
    type Event = ();

    fn apply(cx: &mut Context<'_, Self>, is_timer: bool) -> Result<(), ()> {
        if is_timer {
            loop {
                std::thread::park();
            }
        }
        cx.schedule(DATA, cx.now(), true);
        Ok(())
    }

    fn query(_: &View<'_>, (): ()) {}
}
