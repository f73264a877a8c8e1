//! Formats a command as one line of MQSC, for use in command events. Passwords are masked, and a DISPLAY
//! shows only its object type and name.

use std::fmt;

use crate::attributes::Attributes;
use crate::command::{Command, ComponentKind, RecordAction, Start, Stop};
use crate::kind::ObjectKind;
use crate::print::{format_settings, quoted};
use crate::refresh::RefreshConfiguration;

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(refresh) = RefreshConfiguration::from_command(self) {
            return refresh.fmt(f);
        }
        let name_argument = |name: &dyn fmt::Display| match name.to_string() {
            name if name.is_empty() => String::new(),
            name => format!("({})", quoted(&name)),
        };
        let object =
            |kind: ObjectKind, name: &dyn fmt::Display| format!("{}{}", kind.noun(), name_argument(name));
        let given = |kind: ObjectKind, attributes: &Attributes| match kind
            .type_words()
            .filter(|_| !kind.is_queue())
        {
            Some((word, value)) => format!(" {word}({value}){}", format_settings(kind, attributes)),
            None => format_settings(kind, attributes),
        };
        match self {
            Self::Define(define) => {
                write!(f, "DEFINE {}", object(define.kind, &define.name))?;
                if let Some(like) = define.like {
                    write!(f, " LIKE{}", name_argument(&like))?;
                }
                f.write_str(if define.replace { " REPLACE" } else { "" })?;
                f.write_str(&given(define.kind, &define.attributes))
            }
            Self::Alter(alter) => {
                write!(f, "ALTER {}", object(alter.kind, &alter.name))?;
                f.write_str(if alter.force { " FORCE" } else { "" })?;
                f.write_str(&given(alter.kind, &alter.attributes))
            }
            Self::Delete(delete) => {
                let kind = delete.kinds.iter().next().unwrap_or(ObjectKind::LocalQueue);
                write!(f, "DELETE {}{}", object(kind, &delete.name), if delete.purge { " PURGE" } else { "" })
            }
            Self::Display(display) => {
                let noun = display.kinds.iter().next().map_or("", ObjectKind::noun);
                write!(f, "DISPLAY {noun}({})", display.pattern)
            }
            Self::Clear { queue } => write!(f, "CLEAR QLOCAL{}", name_argument(queue)),
            Self::Move { from, to, add } => {
                let move_type = if *add { "ADD" } else { "MOVE" };
                write!(
                    f,
                    "MOVE QLOCAL{} TOQLOCAL{} TYPE({move_type})",
                    name_argument(from),
                    name_argument(to)
                )
            }
            Self::Start(Start { what: target, name, .. }) => {
                write!(f, "START {}{}", noun(*target), name_argument(name))
            }
            Self::Stop(Stop::Other { what: target, name, .. }) => {
                write!(f, "STOP {}{}", noun(*target), name_argument(name))
            }
            Self::Stop(Stop::Channel(stop)) => {
                write!(
                    f,
                    "STOP CHANNEL{} MODE({})",
                    name_argument(&stop.name),
                    format!("{:?}", stop.mode).to_uppercase()
                )
            }
            Self::Stop(Stop::Connection { connection }) => write!(f, "STOP CONN({connection})"),
            Self::PingQueueManager => f.write_str("PING QMGR"),
            Self::PingChannel { channel, length } => {
                write!(f, "PING CHANNEL{} DATALEN({length})", name_argument(channel))
            }
            Self::ResetChannel { channel, sequence } => {
                write!(f, "RESET CHANNEL{} SEQNUM({sequence})", name_argument(channel))
            }
            Self::ResetQueueStatistics { pattern } => write!(f, "RESET QSTATS({pattern})"),
            Self::ResetStatistics => f.write_str("RESET QMGR TYPE(STATISTICS)"),
            Self::ResolveChannel { channel, commit } => {
                let action = if *commit { "COMMIT" } else { "BACKOUT" };
                write!(f, "RESOLVE CHANNEL{} ACTION({action})", name_argument(channel))
            }
            Self::RefreshSecurity => f.write_str("REFRESH SECURITY"),
            Self::SetChannelAuth(set) => {
                let action = match set.action {
                    RecordAction::Add => "ADD",
                    RecordAction::Replace => "REPLACE",
                    RecordAction::Remove => "REMOVE",
                    RecordAction::RemoveAll => "REMOVEALL",
                };
                write!(f, "SET CHLAUTH{} ACTION({action})", name_argument(&set.profile))?;
                f.write_str(&set.kind.map(|kind| given(kind, &set.attributes)).unwrap_or_default())
            }
            Self::SetAuthority(set) => {
                let verb = if set.delete { "DELETE" } else { "SET" };
                let all = format_settings(ObjectKind::AuthorityRecord, &set.attributes);
                write!(f, "{verb} AUTHREC PROFILE{}{all}", name_argument(&set.profile))
            }
            Self::NoEffect { verb, noun } => write!(f, "{verb} {noun}"),
            Self::End => f.write_str("END"),
        }
    }
}

fn noun(target: ComponentKind) -> &'static str {
    match target {
        ComponentKind::Channel => "CHANNEL",
        ComponentKind::ChannelInitiator => "CHINIT",
        ComponentKind::CommandServer => "CMDSERV",
        ComponentKind::Listener => "LISTENER",
        ComponentKind::Service => "SERVICE",
    }
}

#[cfg(test)]
mod tests {
    use crate::read_command;

    /// A formatted command parses back to the same command.
    #[test]
    fn formatted_commands_round_trip() {
        for (given, formatted) in [
            (
                "def ql(a) like(b) replace maxdepth(7) noshare",
                "DEFINE QLOCAL('A') LIKE('B') REPLACE MAXDEPTH(7) NOSHARE",
            ),
            ("alter qmgr descr('it''s')", "ALTER QMGR DESCR('it''s')"),
            ("delete ql(a) purge", "DELETE QLOCAL('A') PURGE"),
            ("clear ql(a)", "CLEAR QLOCAL('A')"),
            ("start listener(l)", "START LISTENER('L')"),
            ("stop channel(c) mode(force)", "STOP CHANNEL('C') MODE(FORCE)"),
            ("ping qmgr", "PING QMGR"),
            (
                "refresh qmgr type(configev) name(a*)",
                "REFRESH QMGR TYPE(CONFIGEV) OBJECT(ALL) NAME('A*') INCLINT(0)",
            ),
            ("reset channel(c) seqnum(5)", "RESET CHANNEL('C') SEQNUM(5)"),
            ("resolve channel(c) action(backout)", "RESOLVE CHANNEL('C') ACTION(BACKOUT)"),
        ] {
            let command = read_command(given).unwrap();
            assert_eq!(command.to_string(), formatted);
            assert_eq!(read_command(formatted).as_ref(), Ok(&command), "{formatted}");
        }
        let secret = "def chl(c) chltype(sdr) conname(h) xmitq(x) password('hush')";
        let formatted = read_command(secret).unwrap().to_string();
        assert!(
            !formatted.contains("hush") && formatted.starts_with("DEFINE CHANNEL('C') CHLTYPE(SDR)"),
            "{formatted}"
        );
    }
}
