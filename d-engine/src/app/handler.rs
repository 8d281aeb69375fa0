//! Presents an [`App`] to the key-value state machine, which works with bytes.

use std::marker::PhantomData;

use bytes::Bytes;
use d_engine_kv::app::{self as untyped, Failure, Handler};

use super::context::{Reads, Writes};
use super::{App, Caller, Context, Progress, View, codec};

pub(super) struct Typed<A>(PhantomData<fn() -> A>);

impl<A: App> Typed<A> {
    pub(super) fn new() -> Self {
        Self(PhantomData)
    }

    pub(super) fn apply_to(writes: &mut dyn Writes, command: &[u8]) -> Result<Bytes, Failure> {
        let command = codec::decode_request(command).map_err(Failure::Undecodable)?;
        let mut cx = Context::new(writes);
        match A::apply(&mut cx, command) {
            Ok(output) => Ok(cx.encode(&output).into()),
            Err(error) => Err(Failure::Refused(cx.encode(&error).into())),
        }
    }
}

impl<A: App> Handler for Typed<A> {
    fn name(&self) -> &str {
        A::NAME
    }

    fn version(&self) -> u32 {
        A::VERSION
    }

    fn since(&self, command: &[u8]) -> Result<u32, String> {
        codec::decode_request(command).map(|command| A::since(&command))
    }

    fn apply(&self, cx: &mut untyped::Context<'_>, command: &[u8]) -> Result<Bytes, Failure> {
        Self::apply_to(cx, command)
    }

    fn query(&self, view: &untyped::View<'_>, query: &[u8]) -> Result<Bytes, String> {
        let view = View::new(view);
        Ok(view.encode(&A::query(&view, codec::decode_request(query)?)).into())
    }

    fn runs_on_leader(&self) -> bool {
        A::RUNS_ON_LEADER
    }

    fn retention(&self) -> untyped::Retention {
        A::RETENTION
    }

    fn oldest_version(&self) -> u32 {
        A::OLDEST_VERSION
    }

    fn migrate(&self, cx: &mut untyped::Context<'_>, from: u32) -> Progress {
        A::migrate(&mut Context::new(cx), from)
    }
}

impl Reads for untyped::View<'_> {
    fn view(&self) -> &untyped::View<'_> {
        self
    }
}

impl Reads for untyped::Context<'_> {
    fn view(&self) -> &untyped::View<'_> {
        self
    }
}

impl Writes for untyped::Context<'_> {
    fn put(&mut self, key: &[u8], value: Vec<u8>) {
        untyped::Context::put(self, key, value);
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        untyped::Context::remove(self, key)
    }

    fn emit(&mut self, event: Vec<u8>) {
        untyped::Context::emit(self, event);
    }

    fn schedule(&mut self, name: &str, at_ms: u64, command: Vec<u8>) {
        untyped::Context::schedule(self, name, at_ms, command);
    }

    fn cancel(&mut self, name: &str) -> bool {
        untyped::Context::cancel(self, name)
    }

    fn random(&mut self) -> u64 {
        untyped::Context::random(self)
    }

    fn clear(&mut self, start: &[u8], end: Option<&[u8]>) -> Progress {
        untyped::Context::clear(self, start, end)
    }

    fn caller(&self) -> &Caller {
        untyped::Context::caller(self)
    }

    fn checks_values(&self) -> bool {
        self.is_on_leader()
    }
}
