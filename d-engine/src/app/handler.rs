//! Presents an [`App`] to the key-value state machine, which works with bytes.

use std::marker::PhantomData;

use bytes::Bytes;
use d_engine_core::Direction;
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

/// Implements [`Reads`] for a type that is or dereferences to the state machine's view.
macro_rules! reads_through_view {
    ($reader:ty) => {
        impl Reads for $reader {
            fn get(&self, key: &[u8]) -> Option<Bytes> {
                untyped::View::get(self, key)
            }

            fn range(
                &self,
                start: &[u8],
                end: Option<&[u8]>,
                direction: Direction,
                limit: usize,
            ) -> Vec<(Bytes, Bytes)> {
                untyped::View::range(self, start, end, direction, limit)
            }

            fn version(&self) -> u32 {
                untyped::View::version(self)
            }

            fn now_ms(&self) -> u64 {
                untyped::View::now_ms(self)
            }

            fn next_event(&self) -> u64 {
                untyped::View::next_event(self)
            }

            fn fail(&self, why: String) {
                untyped::View::fail(self, why);
            }
        }
    };
}

reads_through_view!(untyped::View<'_>);
reads_through_view!(untyped::Context<'_>);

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
