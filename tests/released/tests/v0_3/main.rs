//! The interface of release 0.3, area by area. This crate's README says how it is kept.

#[rustfmt::skip]
mod api;
mod adaptor;
mod archives;
mod binary;
mod configuration;
mod embedding;
mod key_value;
mod laws;
mod membership;
mod protocol;
mod published_guides;
mod testing;
