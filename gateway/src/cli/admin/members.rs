//! `members list|add|drain|accept|haproxy`: shows and changes the members of a sharded gateway.

mod haproxy;

use std::io::{self, Write};
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::http::ServiceArgs;
use crate::cli::response::{ListingArgs, parse};
use crate::cli::table::table_from_items;
use crate::schema::{MemberChange, MembersReport, OperationReport, StepReport, human};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway members add M1 --address member1.example.com:7415\n  mqe-gateway members list"
)]
pub(in crate::cli) struct MembersArgs {
    #[command(subcommand)]
    command: MembersCommand,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// List the members, with their slots, devices and queues
    #[command(
        after_help = "Example:\n  mqe-gateway members list\n\nExit status: 1 if a member does not respond."
    )]
    List(ListingArgs),
    /// Add a member and move its share of the devices to it, or change a member's address
    #[command(
        after_help = "Example:\n  mqe-gateway members add M1 --address m1a.example.com:7415,m1b.example.com:7415"
    )]
    Add {
        /// The name in the member's [sharding] section
        name: String,
        /// The host:port of its sharding listener, or those of its nodes, separated by commas
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
        #[command(flatten)]
        progress: ProgressArgs,
    },
    /// Move all devices away from a member, and then remove it; the hub stays and only routes
    #[command(after_help = "Example:\n  mqe-gateway members drain M1")]
    Drain {
        /// The member's name
        name: String,
        #[command(flatten)]
        progress: ProgressArgs,
    },
    /// Continue after the store of the hub or a member was restored or replaced
    #[command(
        after_help = "Example:\n  mqe-gateway members accept\n  mqe-gateway members accept --member M1=new.example.com:7415"
    )]
    Accept {
        /// A member that has a new address, or any member if the hub has lost their list. Can be repeated
        #[arg(long, value_name = "NAME=HOST:PORT", value_parser = parse_member)]
        member: Vec<(String, String)>,
        #[command(flatten)]
        service: ServiceArgs,
    },
    /// Print the HAProxy configuration that takes each device to its member; it needs no change when slots move
    #[command(
        after_help = "Example:\n  mqe-gateway members haproxy --hub hub.example.com:9415 > /etc/haproxy/haproxy.cfg\n  \
        mqe-gateway members haproxy --script > /etc/haproxy/mqe-gateway.lua"
    )]
    Haproxy(haproxy::HaproxyArgs),
}

#[derive(Debug, Args)]
struct ProgressArgs {
    /// Return at once; the hub moves the devices either way
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    service: ServiceArgs,
}

pub(in crate::cli) fn run(args: MembersArgs) -> anyhow::Result<()> {
    match args.command {
        MembersCommand::List(output) => list(&output),
        MembersCommand::Haproxy(args) => haproxy::run(&args),
        MembersCommand::Add { name, address, progress } => {
            progress.follow(&MemberChange::Add { name, address })
        }
        MembersCommand::Drain { name, progress } => progress.follow(&MemberChange::Drain { name }),
        MembersCommand::Accept { member, service } => {
            change(&service, &MemberChange::Accept { addresses: member.into_iter().collect() })
        }
    }
}

fn parse_member(text: &str) -> Result<(String, String), &'static str> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=HOST:PORT")?;
    Ok((name.to_owned(), address.to_owned()))
}

fn list(output: &ListingArgs) -> anyhow::Result<()> {
    let report: &MembersReport = &output.get("/members")?;
    let columns =
        "name responds is_draining slots devices messages queued_at_hub queued_at_member address problem";
    output.format.print(&report.members, columns, |_| {
        let problems = problems(report).map(|problem| format!("PROBLEM: {}\n", user_input::escape(problem)));
        let answers = (report.answers_pending > 0).then(|| {
            format!(
                "{} in progress\n",
                human::count_with(
                    report.answers_pending,
                    "summary or receipt is",
                    "summaries or receipts are"
                )
            )
        });
        let progress = (!is_settled(report)).then(|| format_progress(report) + "\n");
        let older =
            report.members.iter().filter(|it| it.responds && (it.version.is_none() || it.has_older_node));
        let older = older.map(|it| {
            format!(
                "{} has a node with version 0.1.14, so no rollout can be halted or rolled back\n",
                it.name
            )
        });
        [format_members(report)]
            .into_iter()
            .chain(older)
            .chain(progress)
            .chain(answers)
            .chain(problems)
            .collect()
    })?;
    ensure_complete(&Vec::from_iter(
        report.members.iter().filter(|it| !it.responds).map(|it| it.name.clone()),
    ))
}

/// Fails if an answer lacks these members.
pub(super) fn ensure_complete(missing: &[String]) -> anyhow::Result<()> {
    anyhow::ensure!(
        missing.is_empty(),
        "the figures lack those of {}, which did not respond",
        missing.join(", ")
    );
    Ok(())
}

fn change(service: &ServiceArgs, change: &MemberChange) -> anyhow::Result<()> {
    let report: OperationReport = service.post_change("/members/change", change)?;
    report.done.iter().try_for_each(|line| Ok(writeln!(io::stdout(), "{}", user_input::escape(line))?))
}

impl ProgressArgs {
    /// Makes a change, and prints its progress until the slots have moved. It outlasts a restart or takeover of the hub.
    fn follow(&self, request: &MemberChange) -> anyhow::Result<()> {
        change(&self.service, request)?;
        if self.no_wait {
            return Ok(());
        }
        let mut last = String::new();
        loop {
            let line = match self.service.get_json("/members").and_then(|json| parse::<MembersReport>(&json))
            {
                Ok(report) if is_settled(&report) && report.members.iter().all(|member| member.responds) => {
                    return Ok(io::stdout().write_all(format_members(&report).as_bytes())?);
                }
                Ok(report) if is_settled(&report) && problems(&report).next().is_some() => {
                    return list_problems(&report);
                }
                Ok(report) => {
                    Vec::from_iter([&format_progress(&report)].into_iter().chain(problems(&report)).cloned())
                        .join("; ")
                }
                Err(error) => format!("waiting for the hub: {error:#}"),
            };
            if line != last {
                writeln!(io::stderr(), "{}", user_input::escape(&line))?;
            }
            last = line;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn list_problems(report: &MembersReport) -> anyhow::Result<()> {
    io::stdout().write_all(format_members(report).as_bytes())?;
    problems(report)
        .try_for_each(|problem| Ok(writeln!(io::stderr(), "warning: {}", user_input::escape(problem))?))
}

fn problems(report: &MembersReport) -> impl Iterator<Item = &String> {
    report.members.iter().filter_map(|member| member.problem.as_ref())
}

fn is_settled(report: &MembersReport) -> bool {
    report.slots_to_move == 0
        && report.step.is_none()
        && !report.members.iter().skip(1).any(|member| member.is_draining)
}

fn format_progress(report: &MembersReport) -> String {
    let left = format!("{} left to move", human::count(report.slots_to_move, "slot"));
    match &report.step {
        Some(StepReport { from, to, .. }) => format!("{left}, now from {from} to {to}"),
        None if report.slots_to_move == 0 => {
            "all slots have moved; waiting for the last entries in the queues".to_owned()
        }
        None => left,
    }
}

pub(super) fn format_members(report: &MembersReport) -> String {
    let heading = ["MEMBER", "STATE", "SLOTS", "DEVICES", "MESSAGES", "FROM HUB", "TO HUB", "ADDRESS"];
    table_from_items(&heading, &report.members, |member| {
        let state = match (member.responds, member.is_draining) {
            (false, _) => "no response",
            (_, true) if member.slots == 0 => "drained",
            (_, true) => "draining",
            (_, false) => "running",
        };
        let counts =
            [member.slots, member.devices, member.messages, member.queued_at_hub, member.queued_at_member];
        let address = if member.address.is_empty() { "(hub)" } else { &member.address };
        [
            &[member.name.clone(), state.to_owned()][..],
            &counts.map(|count| count.to_string()),
            &[address.to_owned()],
        ]
        .concat()
    })
}
