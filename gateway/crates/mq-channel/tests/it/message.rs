//! Message channel tests in simulated time: both ends together, each end against an independently written
//! peer, and random sequences with disconnects.

mod both_ends;
mod golden;
mod pair;
mod partner;
mod randomized;
mod security;
mod violations;

use mq_channel::message::MessageChannelConfig;
