//! The effects of one command, buffered until it succeeds.
//!
//! | Relative key | Value |
//! |---|---|
//! | `.events/` + number | the event |
//! | `.timers/` + name | the timer's deadline |
//! | `.due/` + deadline + `/` + name | the timer's command |
//!
//! Numbers and deadlines are 20 decimal digits, so that they sort numerically.

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use d_engine_core::command::{APP_EVENTS_KEPT, AppError, MAX_APP_VALUE_LEN, MAX_KEY_LEN, app_event_key};
use d_engine_core::{Direction, Error, Result};

use super::view::{View, Writes, is_row_key};
use super::{Handler, check_command};

const TIMERS: &[u8] = b".timers/";
const DUE: &[u8] = b".due/";
const AFTER_DUE: &[u8] = b".due0";
const DIGITS: usize = 20;

/// What a command can read and change. It dereferences to a [`View`], which sees the command's own writes.
///
/// The command fails with [`AppError::Misuse`] if it writes a key that is empty, starts with a dot or is too long, or a value of
/// more than [`MAX_APP_VALUE_LEN`] bytes.
pub struct Context<'a> {
    view: View<'a>,
    handler: &'a dyn Handler,
    random: u64,
    next_event: u64,
    next_timer_ms: Option<u64>,
    misuse: Option<AppError>,
}

/// What a command has done, if it succeeds.
pub(super) struct Effects {
    pub(super) writes: Writes,
    pub(super) next_event: u64,
    pub(super) next_timer_ms: Option<u64>,
}

impl<'a> Context<'a> {
    pub(super) fn new(view: View<'a>, handler: &'a dyn Handler, seed: u64) -> Self {
        let (next_event, next_timer_ms) = (view.app.next_event, view.app.next_timer_ms);
        Self { view, handler, random: seed, next_event, next_timer_ms, misuse: None }
    }

    /// Sets a row.
    pub fn put(&mut self, key: &[u8], value: impl Into<Bytes>) {
        if is_row_key(key) {
            self.write(self.full_key(&[key]), value.into());
        } else {
            self.fail("the application wrote a key that is empty or starts with a dot".to_owned());
        }
    }

    /// Deletes a row, and returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        is_row_key(key) && self.take(self.full_key(&[key])).is_some()
    }

    /// Publishes an event. Events are numbered consecutively from 1, and the newest [`APP_EVENTS_KEPT`] are kept.
    pub fn emit(&mut self, event: impl Into<Bytes>) {
        let (app, number) = (self.view.app, self.next_event);
        self.next_event += 1;
        self.write(app_event_key(&app.name, number).into(), event.into());
        if number > APP_EVENTS_KEPT {
            self.view.writes.insert(app_event_key(&app.name, number - APP_EVENTS_KEPT).into(), None);
        }
    }

    /// Sets a timer that runs `command` once, no earlier than `at_ms` milliseconds after the Unix epoch. It replaces a timer of the
    /// same name. A command that fails is not retried, and its output is discarded.
    pub fn schedule(&mut self, name: &str, at_ms: u64, command: impl Into<Bytes>) {
        let command = command.into();
        match check_command(self.handler, &command, self.version()) {
            Ok(()) => {}
            // Without the decoder's message, which can differ between builds.
            Err(AppError::Undecodable { .. }) => {
                return self.fail("the application scheduled a command that it cannot decode".to_owned());
            }
            Err(error) => {
                self.misuse.get_or_insert(error);
                return;
            }
        }
        self.cancel(name);
        // The greatest value is stored for "no timer".
        let at_ms = at_ms.min(u64::MAX - 1);
        let deadline = digits(at_ms);
        self.write(self.full_key(&[DUE, deadline.as_bytes(), b"/", name.as_bytes()]), command);
        self.write(self.full_key(&[TIMERS, name.as_bytes()]), deadline.into());
        self.next_timer_ms = Some(self.next_timer_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
    }

    /// Cancels a timer, and returns whether it was waiting.
    pub fn cancel(&mut self, name: &str) -> bool {
        let Some(deadline) = self.take(self.full_key(&[TIMERS, name.as_bytes()])) else { return false };
        self.take(self.full_key(&[DUE, &deadline, b"/", name.as_bytes()]));
        true
    }

    /// Returns a random number that is the same on every replica. It is not suitable for secrets.
    pub fn random(&mut self) -> u64 {
        split_mix(&mut self.random)
    }

    /// Removes a timer and returns its command, unless it has been cancelled or moved since it was listed.
    pub(super) fn take_timer(&mut self, timer: &Timer) -> Option<Bytes> {
        let command = self.take(self.full_key(&[&timer.key]))?;
        self.take(self.full_key(&[TIMERS, &timer.key[DUE.len() + DIGITS + 1..]]));
        Some(command)
    }

    fn take(&mut self, key: Vec<u8>) -> Option<Bytes> {
        let value = self.get_full(&key)?;
        self.view.writes.insert(key, None);
        Some(value)
    }

    fn write(&mut self, key: Vec<u8>, value: Bytes) {
        if key.len() > MAX_KEY_LEN {
            self.fail(format!("the application wrote a key of {} bytes; the maximum is {MAX_KEY_LEN}", key.len()));
        } else if self.check_len(&value) {
            self.view.writes.insert(key, Some(value));
        }
    }

    /// Fails the command if the value is too long.
    pub(super) fn check_len(&mut self, value: &[u8]) -> bool {
        let len = value.len();
        if len > MAX_APP_VALUE_LEN {
            self.fail(format!("the application produced a value of {len} bytes; the maximum is {MAX_APP_VALUE_LEN}"));
        }
        len <= MAX_APP_VALUE_LEN
    }

    fn fail(&mut self, why: String) {
        self.misuse.get_or_insert(AppError::Misuse { why });
    }

    /// The outer error comes from the store, and the inner one is the first rule that the command broke.
    pub(super) fn finish(self) -> Result<Result<Effects, AppError>> {
        let Self { view, next_event, next_timer_ms, misuse, .. } = self;
        let writes = view.finish()?;
        Ok(misuse.map_or(Ok(Effects { writes, next_event, next_timer_ms }), Err))
    }
}

impl<'a> Deref for Context<'a> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        &self.view
    }
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("view", &self.view).finish_non_exhaustive()
    }
}

/// A waiting timer.
pub(super) struct Timer {
    pub(super) at_ms: u64,
    /// The relative key of its command.
    key: Bytes,
}

impl Timer {
    /// The `limit` earliest timers.
    pub(super) fn earliest(view: View<'_>, limit: usize) -> Result<Vec<Self>> {
        let Some(first_ms) = view.app.next_timer_ms else { return Ok(Vec::new()) };
        let start = [DUE, digits(first_ms).as_bytes()].concat();
        let found = view.scan(&start, Some(AFTER_DUE), Direction::Forward, limit);
        view.finish()?;
        let timer = |key: Bytes| {
            let deadline = key.get(DUE.len()..=DUE.len() + DIGITS)?.strip_suffix(b"/")?;
            Some(Self { at_ms: str::from_utf8(deadline).ok()?.parse().ok()?, key })
        };
        let timers = found.into_iter().map(|(key, _)| timer(key)).collect::<Option<_>>();
        timers.ok_or_else(|| Error::corrupt("key-value state: the key of a timer has no deadline"))
    }
}

fn digits(number: u64) -> String {
    format!("{number:0DIGITS$}")
}

/// SplitMix64. Replicas must produce the same sequence, so the algorithm can never change.
pub(super) fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
