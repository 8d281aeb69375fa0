//! Presents an [`App`] to the key-value state machine, which works with bytes.

use std::marker::PhantomData;

use bytes::Bytes;
use d_engine_core::Direction;
use d_engine_kv::app::{self as untyped, Failure, Handler};

use super::context::{Reads, Writes};
use super::{App, Context, View, codec};

pub(super) struct Typed<A>(PhantomData<fn() -> A>);

impl<A: App> Typed<A> {
    pub(super) fn new() -> Self {
        Self(PhantomData)
    }

    pub(super) fn apply_to(writes: &mut dyn Writes, command: &[u8]) -> Result<Bytes, Failure> {
        let command = codec::decode_request(command).map_err(Failure::Undecodable)?;
        match A::apply(&mut Context::new(writes), command) {
            Ok(output) => Ok(codec::encode(&output).into()),
            Err(error) => Err(Failure::Refused(codec::encode(&error).into())),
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
        let answer = A::query(&View::new(view), codec::decode_request(query)?);
        Ok(codec::encode(&answer).into())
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
}
