//! Commands named after IBM MQ tools, and their shared helpers.

pub(super) mod amqsbcg;
pub(super) mod amqsget;
pub(super) mod amqsput;
pub(super) mod authority;
pub(super) mod connect;
pub(super) mod dmpmqcfg;
pub(super) mod dspmq;
pub(super) mod json_lines;
pub(super) mod mqrc;
pub(super) mod re_drive;
pub(super) mod runmqdlq;
pub(super) mod runmqsc;
pub(super) mod runmqtrm;
pub(super) mod unsupported;
