//! `re-drive`: retries dead letters at their original destinations.

use anyhow::Context;
use clap::Args;
use mq_wire::{MsgId, QMgrName, QName};

use super::connect::{ADMIN_CHANNEL, ToolConnectArgs};
use crate::cli::block_on;
use crate::cli::destructive::{ConfirmArgs, prompt_to_continue};
use crate::dead_letters::{Settings, Table, run_handler};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway re-drive --dry-run\n  mqe-gateway re-drive --where 'REASON(MQRC_Q_FULL) \
         DESTQ(SHOP.*)' --rate 50\n  mqe-gateway re-drive --id \
         414D5120514D31202020202020202020682B1A6701000000\n\n\
         A retried message has its dead-letter header removed. If the retry fails, the message stays on \
         the queue and the reason is printed.\n\
         --dry-run counts the messages by reason, queue and action.\n\
         --where accepts the runmqdlq pattern keywords: APPLIDAT APPLNAME APPLTYPE DESTQ DESTQM FEEDBACK \
         FORMAT MSGTYPE PERSIST REASON REPLYQ REPLYQM USERID"
)]
pub(in crate::cli) struct ReDriveArgs {
    /// Dead-letter queue [default: the queue manager's DEADQ]
    #[arg(value_name = "QUEUE")]
    queue: Option<QName>,
    /// Expected queue manager name; the command fails if it differs [default: any]
    #[arg(value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    /// Retry only the message with this MsgId (48 hexadecimal digits)
    #[arg(long, value_name = "ID", value_parser = msg_id)]
    id: Option<MsgId>,
    /// Retry only messages that match these patterns
    #[arg(long = "where", value_name = "PATTERNS", default_value = "", hide_default_value = true)]
    patterns: String,
    /// Maximum number of messages to retry per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Summarise what would be retried without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ToolConnectArgs,
}

pub(in crate::cli) fn run(args: &ReDriveArgs) -> anyhow::Result<()> {
    let table = Table::for_re_drive(&args.patterns)
        .map_err(|error| anyhow::anyhow!("--where {:?}: {error}", args.patterns))?;
    // A queue manager that is reached through a channel has no policy, and neither has a service that is not running.
    if !args.dry_run
        && args.id.is_none()
        && let Some(service) =
            args.connect.preferred_service().filter(|service| service.get("/healthz").is_ok())
        && args.confirm.is_required_by(service)?
    {
        prompt_to_continue(&[
            "every dead letter that matches will be retried; --dry-run counts them".to_owned()
        ])?;
    }
    let settings = Settings {
        table,
        dry_run: args.dry_run,
        is_re_drive: true,
        msg_id_filter: args.id,
        rate_max: args.rate,
    };
    let totals = block_on(async {
        let connection =
            args.connect.connect("re-drive", ADMIN_CHANNEL, args.qmgr.unwrap_or(QMgrName::BLANK)).await?;
        run_handler(connection, args.queue, settings, std::io::stdout()).await
    })
    .context("not all dead letters were processed")?;
    if !args.dry_run && totals.put == 0 {
        anyhow::ensure!(totals.refused == 0, "every retry was refused");
        anyhow::ensure!(args.id.is_none(), "no dead letter with that MsgId was found");
    }
    Ok(())
}

fn msg_id(text: &str) -> anyhow::Result<MsgId> {
    let digits = text.trim_start_matches("X'").trim_end_matches('\'');
    let id = hex::FromHex::from_hex(digits).ok();
    id.map(MsgId).context("a MsgId must be 48 hexadecimal digits, as shown by amqsbcg")
}
