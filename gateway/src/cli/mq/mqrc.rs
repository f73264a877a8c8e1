//! `mqrc`: explains an MQ reason code.

use std::io::{self, Write};

use anyhow::Context;
use clap::Args;
use mq_wire::Reason;
use mqsc::Amq;

use crate::settings::suggestion;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway mqrc 2085\n  mqe-gateway mqrc MQRC_UNKNOWN_OBJECT_NAME")]
pub(in crate::cli) struct MqrcArgs {
    /// Reason code as a number (decimal, or hexadecimal with 0x) or a name (the MQRC_ or MQRCCF_ prefix is
    /// optional), or an AMQ message of runmqsc
    #[arg(value_name = "CODE|NAME", required_unless_present_any = ["all", "first", "last"])]
    code: Option<String>,
    /// The argument is a reason code; this is the default
    #[arg(short = 'r')]
    _reason: bool,
    /// The argument is an AMQ message, even without that prefix
    #[arg(short = 'm', requires = "code")]
    message: bool,
    /// List all reason codes
    #[arg(short = 'R', conflicts_with = "code")]
    all: bool,
    /// List the reason codes from this one
    #[arg(short = 'f', value_name = "CODE", conflicts_with = "code")]
    first: Option<i32>,
    /// List the reason codes up to this one
    #[arg(short = 'l', value_name = "CODE", conflicts_with = "code")]
    last: Option<i32>,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &MqrcArgs) -> anyhow::Result<()> {
    let Some(code) = args.code.as_deref().map(str::trim) else {
        let range = args.first.unwrap_or(0)..=args.last.unwrap_or(i32::MAX);
        let mut reasons: Vec<_> = Reason::ALL.iter().filter(|reason| range.contains(&reason.0)).collect();
        reasons.sort();
        return Ok(reasons.into_iter().try_for_each(|reason| print_reason(args, *reason))?);
    };
    let upper = code.to_ascii_uppercase();
    let digits = upper.strip_prefix("AMQ").or(args.message.then_some(&upper));
    let Some(number) =
        digits.and_then(|digits| digits.trim_end_matches(['I', 'W', 'E', 'S', 'T']).parse().ok())
    else {
        return Ok(print_reason(args, find(code)?)?);
    };
    let message =
        Amq::from_number(number).with_context(|| format!("AMQ{number:04} is not a message of runmqsc"))?;
    Ok(print(args, number.into(), &message.with_letter(), message.text())?)
}

fn print_reason(args: &MqrcArgs, reason: Reason) -> io::Result<()> {
    print(args, reason.0, reason.name().unwrap_or_default(), reason.meaning().unwrap_or_default())
}

fn print(args: &MqrcArgs, code: i32, name: &str, meaning: &str) -> io::Result<()> {
    if args.json {
        writeln!(io::stdout(), "{}", serde_json::json!({ "code": code, "name": name, "meaning": meaning }))
    } else {
        writeln!(io::stdout(), "{code:10}  0x{code:08x}  {name}\n{meaning}")
    }
}

fn find(text: &str) -> anyhow::Result<Reason> {
    let hexadecimal = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let number = match hexadecimal {
        Some(digits) => i32::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    };
    if let Some(number) = number {
        return Reason::ALL.iter().copied().find(|reason| reason.0 == number).ok_or_else(|| {
            anyhow::anyhow!("unknown reason code {text}; see the reason codes in the MQ documentation")
        });
    }
    let name = text.to_ascii_uppercase();
    let name = strip_reason_prefix(&name).unwrap_or(&name);
    let short = |reason: &Reason| reason.name().and_then(strip_reason_prefix);
    Reason::from_name(text).ok_or_else(|| {
        let hint = suggestion(name, Reason::ALL.iter().filter_map(short));
        anyhow::anyhow!("unknown reason code name {text:?}{hint}")
    })
}

/// Strips the prefix from the name of an MQI (`MQRC_`) or command (`MQRCCF_`) reason code.
fn strip_reason_prefix(name: &str) -> Option<&str> {
    name.strip_prefix("MQRC_").or_else(|| name.strip_prefix("MQRCCF_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_reasons_by_code_or_name() {
        let check = |text: &str, code: i32| assert_eq!(find(text).unwrap().0, code, "{text}");
        check("2085", 2085);
        check("0x825", 2085);
        check("MQRC_UNKNOWN_OBJECT_NAME", 2085);
        check("unknown_object_name", 2085);
        check("0", 0);
        check("3065", 3065);
        check("MQRCCF_CHL_STATUS_NOT_FOUND", 3065);
        let refuse = |text: &str, part: &str| {
            let message = find(text).unwrap_err().to_string();
            assert!(message.contains(part), "{message}");
        };
        refuse("1", "unknown reason code 1");
        refuse("MQRC_UNKNOWN_OBJET_NAME", "did you mean `UNKNOWN_OBJECT_NAME`?");
    }
}
