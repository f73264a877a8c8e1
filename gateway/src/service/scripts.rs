//! MQSC scripts at the start: all are read and checked first, then applied in the order given.

use std::path::{Path, PathBuf};

use anyhow::Context;
use mqsc::{Command as MqscCommand, Outcome, Refusal, Script};

use super::commands;
use crate::core::{Command, CoreHandle, Lane};

/// Commands that go to the core together.
const STEP_COMMANDS_MAX: usize = 256;

/// Applies the scripts. An error anywhere: nothing is applied. An object that exists already is a warning; another
/// failure ends the start unless `go_on`.
pub(crate) async fn apply(core: &CoreHandle, files: &[PathBuf], go_on: bool) -> anyhow::Result<()> {
    let mut scripts = Vec::with_capacity(files.len());
    let mut mistakes = Vec::new();
    for file in files {
        let script = read(file)?;
        mistakes.extend(script.errors().map(ToString::to_string));
        scripts.push(script);
    }
    if !mistakes.is_empty() {
        anyhow::bail!("no script was applied:\n{}", mistakes.join("\n"));
    }
    for script in scripts {
        run(core, script, go_on).await?;
    }
    Ok(())
}

/// Reads a script from a file. A YAML wrapper, such as a ConfigMap, gets one error instead of one for each of its lines.
pub(crate) fn read(file: &Path) -> anyhow::Result<Script> {
    let name = file.display();
    let text = std::fs::read(file).with_context(|| format!("cannot read the script {name}"))?;
    let script = mqsc::read_script(&name.to_string(), &text);
    if script.errors().next().is_some() {
        let text = mqsc::text(&text);
        let is_key =
            |word: &str| word == "---" || (word.ends_with(':') && word.starts_with(char::is_alphabetic));
        let mut first_words = text.lines().filter_map(|line| line.split_whitespace().next());
        if first_words.find(|word| !word.starts_with('#')).is_some_and(is_key) {
            let opens_block = |line: &str| line.trim_end().trim_end_matches(['-', '+']).ends_with(['|', '>']);
            let begins = text
                .lines()
                .position(opens_block)
                .map(|at| format!("; the script begins on line {}", at + 2));
            anyhow::bail!(
                "{name} is YAML, not MQSC; move the script to its own file{}",
                begins.unwrap_or_default()
            );
        }
    }
    Ok(script)
}

async fn run(core: &CoreHandle, script: Script, go_on: bool) -> anyhow::Result<()> {
    let (mut done, mut warned, mut needs) = (0, 0, None);
    let ends = if go_on { |_: &Outcome| false } else { is_error };
    // Checked above: every command of the script could be read.
    let read =
        script.commands.into_iter().filter_map(|located| Some((located.place.line, located.command.ok()?)));
    let mut left = read.take_while(|(_, command)| *command != MqscCommand::End).peekable();
    while left.peek().is_some() {
        let (lines, outcomes) =
            if let Some((line, command)) = left.next_if(|(_, command)| goes_alone(command)) {
                (vec![line], vec![commands::apply(core, command, None).await?])
            } else {
                let together = std::iter::from_fn(|| left.next_if(|(_, command)| !goes_alone(command)));
                let (lines, commands) = together.take(STEP_COMMANDS_MAX).unzip();
                let (outcomes, position) =
                    core.ask(Lane::Control, |answer| Command::Script { commands, ends, answer }).await?;
                // One wait for all: a script of twenty thousand definitions is not twenty thousand syncs.
                needs = Some(position);
                (lines, outcomes)
            };
        for (line, outcome) in lines.into_iter().zip(outcomes) {
            let place = || format!("{}:{line}", script.name);
            let Outcome::Failed(refusal) = &outcome else {
                done += 1;
                tracing::debug!(place = place(), "{}", mqsc::print_outcome(&outcome).trim_end());
                continue;
            };
            if ends(&outcome) {
                anyhow::bail!(
                    "{}: {}: {refusal}; the commands before it were applied",
                    place(),
                    refusal.amq()
                );
            }
            warned += 1;
            tracing::warn!(place = place(), "{}: {refusal}", refusal.amq());
        }
    }
    if core.durable(needs).await.is_err() {
        anyhow::bail!("{}: the journal failed", script.name);
    }
    tracing::info!(script = %script.name, done, warned, "script applied");
    Ok(())
}

/// Whether it is more than a step of the queue manager.
fn goes_alone(command: &MqscCommand) -> bool {
    matches!(command, MqscCommand::Move { .. } | MqscCommand::PingChannel { .. })
}

fn is_error(outcome: &Outcome) -> bool {
    match outcome {
        // What a script that is applied again and again meets: it is so already.
        Outcome::Failed(Refusal::Exists { .. } | Refusal::State { .. }) => false,
        other => matches!(other, Outcome::Failed(_)),
    }
}
