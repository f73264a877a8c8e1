//! End-to-end tests with real processes, sockets and data directories. They share one test binary, because
//! each binary links the whole gateway.

// Clippy's exemptions for tests do not cover helper functions, which may panic too.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "tests report failures by panicking"
)]

mod acceptance;
mod address_lists;
mod addressing;
mod administration;
mod authority;
mod auto_definition;
mod backup;
mod bad_calls;
mod bad_input;
mod blocked;
mod bulk;
mod channel_exits;
mod channels;
mod clusters;
mod code_pages;
mod command_line;
mod configuration;
mod confirmation;
mod console;
mod counters;
mod damaged;
mod dead_letter_commands;
mod dead_letter_handler;
mod dead_letters;
mod defaults;
mod delivery;
mod device_protocol;
mod device_reports;
mod differential;
mod discarding;
mod dry_run;
mod escalation;
mod exits;
mod failover;
mod first_contact;
mod first_contact_script;
mod first_device;
mod graceful_stop;
mod groups;
mod ha;
mod http;
mod ibm_dump;
mod ibm_mq;
mod identity;
mod inputs;
mod interop;
mod jms;
mod large_messages;
mod listeners;
mod local_admin;
mod main_job;
mod manual;
mod memory;
mod moving;
mod mqi;
mod mqsc_cases;
mod mqsc_scripts;
mod mqtt;
mod nginx;
mod operating;
mod operators;
mod order;
mod outbox;
mod preflight;
mod presence;
mod production;
mod redrive;
mod registry;
mod remote;
mod requests;
mod resources;
mod restoring;
mod returning;
mod rollouts;
mod routing;
mod runmqsc;
mod scale_out;
mod scenarios;
mod scheduling;
mod secrets;
mod segments;
mod sending;
mod services;
mod sharding;
mod shared_bodies;
mod simulator;
mod slow_link;
mod start_errors;
mod successes;
mod support;
mod tills;
mod tls;
mod tools;
mod trigger_monitor;
mod triggering;
mod triggers;
mod undelivered;
mod upgrade;
mod watching;
mod written_bytes;

use std::process::{Command, Output};

use integration_tests::service::Service;

/// The path of the gateway executable under test.
const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
/// The path of the device simulator executable under test.
const DEVICE_SIM: &str = env!("CARGO_BIN_EXE_device-sim-under-test");

/// Runs an operator command on the service's data directory, asserts that it succeeds, and returns its
/// stdout.
#[track_caller]
fn run_tool(service: &Service, args: &[&str]) -> String {
    let output = command(service, args);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{args:?}: {text}\n{}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Runs an operator command, asserts that it exits with status 1, and returns its stderr.
#[track_caller]
fn expect_refusal(service: &Service, args: &[&str]) -> String {
    let output = command(service, args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stderr).unwrap()
}

fn command(service: &Service, args: &[&str]) -> Output {
    let mut command = Command::new(GATEWAY);
    command.args(args).arg("--data").arg(service.data()).current_dir(service.folder());
    command.output().unwrap()
}

/// Runs `users add` or `users passwd`, as selected by `verb`. Leaves the password in the file `password` in
/// the service's folder.
#[track_caller]
fn set_user(service: &Service, verb: &str, name: &str, password: &str) {
    std::fs::write(service.folder().join("password"), password).unwrap();
    run_tool(service, &["users", verb, name, "--password-file", "password"]);
}

/// Runs MQSC commands that must all succeed, and returns the output of `runmqsc`.
#[track_caller]
fn mqsc(service: &Service, text: &str) -> String {
    let file = service.folder().join("commands.mqsc");
    std::fs::write(&file, format!("{text}\n")).unwrap();
    run_tool(service, &["runmqsc", "-f", &file.display().to_string()])
}

/// Overwrites the configuration file of a service that was started with one.
fn configure(service: &Service, text: &str) {
    std::fs::write(service.folder().join("under-test.toml"), text).unwrap();
}
