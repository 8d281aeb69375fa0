//! The signal that stops a server, and rate limits for log lines that remote callers can cause.

mod once_a_minute;
mod rejections;
mod stop;

pub(crate) use d_engine_core::sync::lock;
pub(crate) use once_a_minute::OnceAMinute;
pub(crate) use rejections::Rejections;
pub(crate) use stop::{Phase, Stop};
