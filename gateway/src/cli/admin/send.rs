//! `send`: sends a message through the exits to a device or group.

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use mq_wire::{Ccsid, Converter, EbcdicNewline, Encoding};

use super::devices::parse_seconds;
use crate::cli::response::ResultArgs;
use crate::clock;
use crate::schema::{SEND_DATA_MIB_MAX, SendReport, SendRequest, StoredAt};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway send PUMP7 ORDERS hello\n  mqe-gateway send /north PRICES --file prices.csv --expiry 12h\n\n\
    The input is sent unchanged, as one persistent message. The command succeeds once the message is stored. If an \
    exit or a limit refuses it, the command fails and leaves no dead letter."
)]
pub(in crate::cli) struct SendArgs {
    /// Device name, or /NAME for a group or class
    #[arg(value_name = "DEVICE")]
    to: String,
    /// Queue at the device
    #[arg(value_name = "QUEUE")]
    queue: String,
    /// The message [default: standard input]
    #[arg(value_name = "TEXT", conflicts_with_all = ["file", "empty"])]
    text: Option<String>,
    /// Read the message from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Send a message without data
    #[arg(long, conflicts_with = "file")]
    empty: bool,
    /// Code page of the message, such as 500 or 819; a file or standard input must already be in it, and only a TEXT argument is converted
    #[arg(long, value_name = "CCSID", value_parser = clap::value_parser!(u16).range(1..))]
    ccsid: Option<u16>,
    /// Set a string message property; can be repeated
    #[arg(long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// Priority, from 0 to 9; higher ones are delivered first [default: 0]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(..=9))]
    priority: Option<u8>,
    /// Let the message expire after this time, such as 90s, 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    expiry: Option<u64>,
    /// Hold the message until this time, such as 2027-01-04T02:00+01:00
    #[arg(long, value_name = "TIME", conflicts_with = "delay")]
    at: Option<jiff::Timestamp>,
    /// Hold the message for this time, such as 90s, 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    delay: Option<u64>,
    /// Source whose exits process the message [default: the first source]
    #[arg(long, value_name = "SOURCE")]
    from: Option<String>,
    #[command(flatten)]
    output: ResultArgs,
}

pub(in crate::cli) fn run(args: &SendArgs) -> anyhow::Result<()> {
    let delayed = args
        .delay
        .map(|seconds| clock::now().wall_ms.saturating_add(seconds.saturating_mul(1_000)).to_string());
    let not_before =
        args.at.map(|time| time.to_string()).or(delayed).map(|time| format!("mqe_not_before={time}"));
    anyhow::ensure!(
        not_before.is_none()
            || !args.properties.iter().any(|property| property.starts_with("mqe_not_before=")),
        "--at and --delay set the property mqe_not_before; give only one of them"
    );
    let request = SendRequest {
        to: args.to.clone(),
        queue: args.queue.clone(),
        data_base64: if args.empty {
            String::new()
        } else if let Some(text) = args.text.as_ref().filter(|text| *text != "-") {
            // An empty argument is usually an unset variable.
            anyhow::ensure!(
                !text.is_empty(),
                "the text is empty, so nothing was sent; use --empty for a message without data"
            );
            BASE64_STANDARD.encode(encode_text(text, args.ccsid)?)
        } else {
            BASE64_STANDARD.encode(read_data(args.file.as_deref())?)
        },
        properties: args.properties.iter().cloned().chain(not_before).collect(),
        ccsid: args.ccsid,
        priority: args.priority,
        expiry_s: args.expiry,
        from: args.from.clone(),
    };
    let report: SendReport = args.output.service.post_change("/send", &request)?;
    let mut out = io::stdout().lock();
    if args.output.json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&report)?)?);
    }
    for StoredAt { to, queue } in &report.stored {
        let is_as_typed = mqe::DeviceId::new(&args.to).is_ok_and(|id| id.name().as_str() == to);
        let to = if is_as_typed { &args.to } else { to };
        writeln!(out, "message {} is stored for queue {queue} at {to}", report.message_id)?;
    }
    Ok(())
}

fn encode_text(text: &str, ccsid: Option<u16>) -> anyhow::Result<Vec<u8>> {
    let Some(ccsid) = ccsid else { return Ok(text.into()) };
    let to = (Ccsid(ccsid.into()), Encoding::NATIVE);
    let converter =
        Converter::new((Ccsid::UTF_8, Encoding::NATIVE), to, EbcdicNewline::NlToLf).map_err(|_| {
            anyhow::anyhow!("cannot convert text to CCSID {ccsid}; give the converted data with --file")
        })?;
    let mut data = Vec::new();
    anyhow::ensure!(
        converter.convert(text.as_bytes(), &mut data) == Ok(0),
        "CCSID {ccsid} lacks a character of the text, so nothing was sent"
    );
    Ok(data)
}

fn read_data(file: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    const BYTES_MAX: usize = SEND_DATA_MIB_MAX << 20;
    let mut data = Vec::new();
    if let Some(file) = file.filter(|file| *file != "-") {
        let kind = user_input::Kind::MESSAGE.at_most_mib(SEND_DATA_MIB_MAX as u64);
        data =
            user_input::read_bytes(file, kind).with_context(|| format!("cannot read {}", file.display()))?;
    } else {
        if io::stdin().is_terminal() {
            eprintln!("Type the message, then press Ctrl-D on a new line.");
        }
        io::stdin()
            .take(BYTES_MAX as u64 + 1)
            .read_to_end(&mut data)
            .context("cannot read standard input")?;
        anyhow::ensure!(
            data.len() <= BYTES_MAX,
            "the input is longer than {SEND_DATA_MIB_MAX} MiB, so nothing was sent"
        );
    }
    // Empty input usually means that an earlier command of the pipeline has failed.
    anyhow::ensure!(
        !data.is_empty(),
        "the input is empty, so nothing was sent; use --empty for a message without data, or give its text, as in \
         `send DEVICE QUEUE TEXT`"
    );
    Ok(data)
}
