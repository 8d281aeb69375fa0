//! Integration tests that run the binary.

#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod addresses;
mod app;
mod archives;
mod audit;
mod bad_input;
mod bench;
mod cluster;
mod common;
mod config;
mod coordination;
mod copies;
mod demo;
mod descriptors;
mod disaster;
mod doctor;
mod engines;
mod footprint;
mod help;
mod key_value;
mod load_balancers;
mod log;
mod metrics;
mod mistakes;
mod no_backup;
mod otel;
mod owner;
mod proxies;
mod reopening;
mod retries;
mod secret;
mod sides;
mod stack;
mod streams;
mod supervisor;
mod tls;
mod transfer;
mod ui;
mod unavailable;
mod up;
mod verify;
mod watches;
