//! `dspmq`: lists the queue managers under the data directory and their status, without changing anything.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use serde_json::json;
use store::tools;

use crate::admin::{Endpoints, Stage, read_endpoints};
use crate::cli::location::LocationArgs;
use crate::core::Identity;
use crate::schema::Listeners;

/// The zero-based column at which STATUS starts.
const STATUS_COLUMN: usize = 58;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway dspmq\n  mqe-gateway dspmq --data /var/lib/mqe -m QM1 -o all\n\n\
         Searches the data directory and its immediate subdirectories."
)]
pub(in crate::cli) struct DspmqArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Show only this queue manager
    #[arg(short = 'm', value_name = "NAME")]
    name: Option<String>,
    /// Fields to show: status, default, standby, installation, or all (the gateway, data directory and
    /// addresses); can be repeated
    #[arg(
        short = 'o',
        value_name = "WHAT",
        value_enum,
        default_value = "status",
        hide_possible_values = true
    )]
    what: Vec<OutputField>,
    /// Show only running queue managers
    #[arg(short = 'a')]
    active: bool,
    /// Also show the running instance
    #[arg(short = 'x')]
    instances: bool,
    /// Show the status; it is always shown
    #[arg(short = 's')]
    _status: bool,
    /// Do not translate the output; it is always English
    #[arg(short = 'n')]
    _untranslated: bool,
    /// Print a JSON object with all fields for each queue manager
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputField {
    Status,
    Default,
    Standby,
    Installation,
    All,
}

/// A queue manager found in a data directory.
#[derive(Debug, PartialEq, Eq)]
struct QueueManagerInfo {
    endpoints: Endpoints,
    status: Status,
    data: PathBuf,
}

/// A queue manager status, named as in the IBM MQ documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Starting,
    Running,
    Quiescing,
    EndedNormally,
    EndedImmediately,
    EndedUnexpectedly,
}

impl Status {
    fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "Starting",
            Self::Running => "Running",
            Self::Quiescing => "Quiescing",
            Self::EndedNormally => "Ended normally",
            Self::EndedImmediately => "Ended immediately",
            Self::EndedUnexpectedly => "Ended unexpectedly",
        }
    }

    /// Derives the status from the directory lock and the last recorded `stage`, which is `None` if no
    /// service has ever become ready there.
    ///
    /// A service records nothing until it is ready, so one that is starting after a kill already appears as
    /// running.
    fn from_state(in_use: bool, stage: Option<Stage>) -> Self {
        match (in_use, stage) {
            (true, Some(Stage::Running)) => Self::Running,
            (true, Some(Stage::Quiescing)) => Self::Quiescing,
            (true, None | Some(Stage::Ended | Stage::EndedImmediately)) => Self::Starting,
            // Without a stage, the directory was created by a restore or by a start that never became ready,
            // so nothing has run.
            (false, None | Some(Stage::Ended)) => Self::EndedNormally,
            (false, Some(Stage::EndedImmediately)) => Self::EndedImmediately,
            (false, Some(Stage::Running | Stage::Quiescing)) => Self::EndedUnexpectedly,
        }
    }

    fn is_in_use(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Quiescing)
    }
}

pub(in crate::cli) fn run(args: &DspmqArgs) -> anyhow::Result<()> {
    let root = args.location.directory()?;
    let found = data_directories(&root)?.into_iter().map(QueueManagerInfo::inspect);
    let mut found = found.collect::<anyhow::Result<Vec<_>>>()?;
    if let Some(name) = &args.name {
        let hint = crate::settings::suggestion(
            name,
            found.iter().map(|found| found.endpoints.queue_manager.as_str()),
        );
        found.retain(|found| found.endpoints.queue_manager == *name);
        anyhow::ensure!(!found.is_empty(), "queue manager {name} not found under {}{hint}", root.display());
    }
    let mut out = io::stdout();
    for found in found.iter().filter(|found| !args.active || found.status.is_in_use()) {
        writeln!(out, "{}", if args.json { found.json() } else { found.line(&args.what) })?;
        if args.instances && !args.json && found.status.is_in_use() {
            writeln!(out, "    INSTANCE({}) MODE(Active)", found.endpoints.listeners.mq)?;
        }
    }
    Ok(())
}

/// Returns the data directories among `root` and its immediate subdirectories.
fn data_directories(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let failed = || format!("cannot read {}; use --data DIR to specify another directory", root.display());
    let mut subdirectories = Vec::new();
    for entry in std::fs::read_dir(root).with_context(failed)? {
        let path = entry.with_context(failed)?.path();
        if tools::is_data_directory(&path) {
            subdirectories.push(path);
        }
    }
    subdirectories.sort();
    let root_directory = Some(root.to_owned()).filter(|root| tools::is_data_directory(root));
    Ok(root_directory.into_iter().chain(subdirectories).collect())
}

impl QueueManagerInfo {
    fn inspect(data: PathBuf) -> anyhow::Result<Self> {
        let in_use = || tools::is_in_use(&data).with_context(|| format!("cannot access {}", data.display()));
        // The service may stop while the endpoints file is read, so accept the file only if the lock state is
        // the same before and after.
        let mut before = in_use()?;
        let (in_use, endpoints) = loop {
            let endpoints = read_endpoints(&data).ok();
            let after = in_use()?;
            if before == after {
                break (after, endpoints);
            }
            before = after;
        };
        let status = Status::from_state(in_use, endpoints.as_ref().map(|endpoints| endpoints.stage));
        let mut endpoints = endpoints.unwrap_or_default();
        if endpoints.queue_manager.is_empty() && !status.is_in_use() {
            endpoints.queue_manager = Identity::read_queue_manager_name(&data).unwrap_or_default();
        }
        Ok(Self { endpoints, status, data })
    }

    fn line(&self, what: &[OutputField]) -> String {
        let name = match self.endpoints.queue_manager.as_str() {
            "" => "?",
            name => name,
        };
        let name = format!("QMNAME({name})");
        let mut line = format!("{name:STATUS_COLUMN$}STATUS({})", self.status.as_str());
        for what in what {
            match what {
                OutputField::Default => line += " DEFAULT(no)",
                OutputField::Standby => line += " STANDBY(Not permitted)",
                OutputField::Installation => {
                    line += concat!(" INSTNAME(mqe-gateway) INSTVER(", env!("CARGO_PKG_VERSION"), ")");
                }
                OutputField::Status | OutputField::All => {}
            }
        }
        if what.contains(&OutputField::All) {
            let Endpoints { gateway, listeners, .. } = &self.endpoints;
            line += &format!(" GATEWAY({gateway}) DATA({})", self.data.display());
            if self.status.is_in_use() {
                let Listeners { mq, devices, admin } = listeners;
                line += &format!(" MQ({mq}) DEVICES({devices}) ADMIN({admin})");
            }
        }
        line
    }

    fn json(&self) -> String {
        let Endpoints { queue_manager, gateway, listeners, .. } = &self.endpoints;
        let listeners = self.status.is_in_use().then_some(listeners);
        json!({
            "queue_manager": queue_manager,
            "gateway": gateway,
            "status": self.status.as_str(),
            "data": self.data,
            "listeners": listeners,
        })
        .to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Listeners;

    #[test]
    fn status_combines_lock_and_stage() {
        let check = |in_use, stage, expected: &str| {
            assert_eq!(Status::from_state(in_use, stage).as_str(), expected, "{in_use} {stage:?}");
        };
        check(true, None, "Starting");
        check(true, Some(Stage::Running), "Running");
        check(true, Some(Stage::Quiescing), "Quiescing");
        check(true, Some(Stage::Ended), "Starting");
        check(false, None, "Ended normally");
        check(false, Some(Stage::Ended), "Ended normally");
        check(false, Some(Stage::EndedImmediately), "Ended immediately");
        check(false, Some(Stage::Running), "Ended unexpectedly");
        check(false, Some(Stage::Quiescing), "Ended unexpectedly");
    }

    #[test]
    fn formats_status_lines() {
        let listeners = Listeners { mq: "m:1".into(), devices: "d:2".into(), admin: "a:3".into() };
        let (queue_manager, gateway) = ("QM1".to_owned(), "GATE1".to_owned());
        let endpoints = Endpoints { queue_manager, gateway, stage: Stage::Running, listeners };
        let mut found = QueueManagerInfo { endpoints, status: Status::Running, data: "there".into() };
        let line = found.line(&[OutputField::Status]);
        assert_eq!(line.find("STATUS(Running)"), Some(58));
        assert!(line.starts_with("QMNAME(QM1)  ") && line.ends_with("STATUS(Running)"), "{line}");
        let expected = "STATUS(Running) GATEWAY(GATE1) DATA(there) MQ(m:1) DEVICES(d:2) ADMIN(a:3)";
        assert!(found.line(&[OutputField::All]).ends_with(expected));
        found.status = Status::EndedUnexpectedly;
        found.endpoints.queue_manager = "Q".repeat(48);
        let line = found.line(&[OutputField::All]);
        assert_eq!(line.find("STATUS(Ended unexpectedly)"), Some(58));
        assert!(line.ends_with(" GATEWAY(GATE1) DATA(there)"), "{line}");
        found.endpoints.queue_manager.clear();
        assert!(found.line(&[OutputField::Status]).starts_with("QMNAME(?) "));
    }
}
