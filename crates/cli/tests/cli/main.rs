//! End-to-end tests that run the `ringwood` binary against servers on loopback.
//!
//! All tests share one process and run in parallel. A test must not change process-wide state,
//! such as the environment or resource limits, and must not leak descriptors to child processes.
// The tests use real files and real time, and a failed `unwrap` is a test failure.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod audit;
mod backup;
mod bootstrap;
mod client;
mod closed;
mod cluster;
mod cold_data;
mod commands;
mod config;
mod copies;
mod csv;
mod damage;
mod data_dir;
mod demo;
mod deployment;
mod encryption;
mod findings;
mod hangup;
mod healing;
mod hot_key;
mod import_export;
mod large;
mod limits;
mod operations;
mod ownerless;
mod protections;
mod s3;
mod sdk;
mod settings;
mod shards;
mod shortcuts;
mod slowlog;
mod strong;
mod support;
mod terminal;
mod tls;
mod tokens;
mod transcripts;
mod upgrade;
