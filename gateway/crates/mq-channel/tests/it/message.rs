//! Message channel tests in simulated time: both ends together, each end against an independently written
//! peer, and random sequences with disconnects.

mod both;
mod cuts;
mod pair;
mod partner;
mod script;
mod security;
mod wrong;

use mq_channel::message::MessageTerms;
