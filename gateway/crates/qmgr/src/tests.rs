//! Tests of the whole queue manager state machine. They feed in events and check the effects, using an
//! in-memory store that can be restarted.

mod any_put;
mod attributes;
mod authority;
mod browsing;
mod changes;
mod channels;
mod clearing;
mod commands;
mod disk_space;
mod dynamic;
mod events;
mod files;
mod groups;
mod handles;
mod harness;
mod initiators;
mod jms;
mod ledger;
mod local;
mod locks;
mod messages;
mod model;
mod monitoring;
mod opening;
mod puts;
mod read_first;
mod reports;
mod resolution;
mod restart;
mod selectors;
mod stopped_clients;
mod triggering;
mod units;
mod waits;
