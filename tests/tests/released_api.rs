//! An outside crate that uses the public API of release 0.1.0. It is only compiled: a change that breaks such
//! a crate breaks this one.
//!
//! The included files were generated from that release's rustdoc, and are never edited. They name public
//! paths, call functions with their argument and result types, construct and match exhaustive types, and
//! implement traits. testing.md#compatibility lists what they omit.

#![allow(warnings, clippy::all, clippy::restriction, reason = "frozen code that is never run")]

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

/// A placeholder for a value of any type.
fn v<T>() -> T {
    unreachable!()
}

/// Implements only the required methods of each trait.
#[derive(Debug, Default)]
struct Own;

/// Implements the provided methods too.
#[derive(Debug, Default)]
struct Overriding;

/// Checks that a type implements the listed traits, and that the statements compile.
macro_rules! api {
    (type $name:ident = $type:ty: [$($bounds:tt)*]; $($statements:tt)*) => {
        const _: () = {
            type $name = $type;
            fn implements<X: $($bounds)*>() {}
            async fn uses() {
                implements::<$name>();
                $($statements)*
            }
        };
    };
}

macro_rules! released {
    ($($module:ident: $file:literal),*) => {
        $(mod $module {
            use super::*;
            include!(concat!("../fixtures/release-0.1/api/", $file, ".api"));
        })*
    };
}

released!(
    gateway: "mqe_gateway", exits: "mqe_exits", device: "mqe_device", simulator: "device_sim", client: "mq_client",
    channel: "mq_channel", wire: "mq_wire", protocol: "mqe", commands: "mqsc", queue_manager: "qmgr", storage: "store"
);
