//! Locates the configuration file and the data directory, in the same way for every command.
//!
//! The configuration is the first of: `--config`, `./mqe-gateway.toml`, the system-wide file, and the
//! defaults. The data directory is the first of: `--data`, `MQE_DATA`, and `[store] directory` in the
//! configuration.
//!
//! The system-wide file is ignored if anything points to another gateway, that is, if `--data` is given or
//! `./mqe-data` exists.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use clap::Args;

use super::{PROGRAM, owner};
use crate::audit::{Actor, Entry};
use crate::settings::{Config, Overrides, Problems, StoreSection, file_to_read};

/// The system-wide configuration file, which the packaged service uses.
const SYSTEM_FILE: &str = "/etc/mqe-gateway/mqe-gateway.toml";

#[derive(Debug, Clone, Default, Args)]
pub(super) struct LocationArgs {
    /// Configuration file [default: ./mqe-gateway.toml if present, otherwise
    /// /etc/mqe-gateway/mqe-gateway.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory [default: from the configuration, otherwise mqe-data]
    #[arg(long, value_name = "DIR", env = "MQE_DATA")]
    data: Option<PathBuf>,
    /// The cached data directory from the configuration file.
    #[arg(skip)]
    configured: OnceLock<Result<PathBuf, Problems>>,
    /// The system-wide file, if it applies. The choice is cached because the command may create `./mqe-data`,
    /// which would change it.
    #[arg(skip)]
    system: OnceLock<Option<PathBuf>>,
}

impl LocationArgs {
    /// Creates the options for a known data directory.
    pub(super) fn from_data_dir(data: &Path) -> Self {
        Self { data: Some(data.to_owned()), ..Self::default() }
    }

    /// Creates the options for a command that has `--config` but no `--data`.
    pub(super) fn from_config_file(config: Option<&Path>) -> Self {
        Self { config: config.map(Path::to_owned), ..Self::default() }
    }

    /// Returns a copy that never uses the system-wide configuration file.
    pub(super) fn without_system_file(&self) -> Self {
        Self { config: self.config.clone(), data: self.data.clone(), system: None.into(), ..Self::default() }
    }

    /// Returns the configuration file, if there is one.
    pub(super) fn file(&self) -> Option<PathBuf> {
        let system = || {
            let applies = self.data.is_none() && !StoreSection::default().directory.exists();
            system_file().filter(|file| applies && file.exists())
        };
        file_to_read(self.config.as_deref()).or_else(|| self.system.get_or_init(system).clone())
    }

    /// Returns whether the configuration is that of the packaged service.
    pub(super) fn is_installed_service(&self) -> bool {
        self.file().is_some_and(|file| Some(file) == system_file())
    }

    /// Returns `true` if `--config` or `--data` was given on the command line rather than through the
    /// environment.
    pub(super) fn is_on_command_line(&self) -> bool {
        let is_data = |arg: OsString| arg == "--data" || arg.as_encoded_bytes().starts_with(b"--data=");
        self.config.is_some() || std::env::args_os().any(is_data)
    }

    /// Returns the file that `--config` names.
    pub(super) fn explicit_file(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    pub(super) fn overrides(&self) -> Overrides {
        Overrides { data: self.data.clone(), ..Overrides::default() }
    }

    /// Loads the whole configuration, which must be free of errors.
    pub(super) fn config(&self) -> Result<Config, Problems> {
        Config::load(self.file().as_deref(), &self.overrides())
    }

    /// Loads the valid parts of the configuration, so that an unrelated error does not prevent finding the
    /// running service.
    pub(super) fn valid_settings(&self) -> Config {
        Config::examine(self.file().as_deref(), &self.overrides()).1
    }

    /// Returns the data directory.
    pub(super) fn directory(&self) -> Result<PathBuf, Problems> {
        match &self.data {
            Some(data) => Ok(data.clone()),
            None => self.configured.get_or_init(|| self.read_directory()).clone(),
        }
    }

    /// Returns the data directory for a command that writes to it, and makes the new files readable for the
    /// service.
    pub(super) fn directory_for_writing(&self) -> anyhow::Result<PathBuf> {
        let directory = self.directory()?;
        let file = self.file().filter(|_| !directory.exists());
        owner::adopt_file_owner(&directory, file.as_deref().as_slice());
        owner::ensure_service_user(&directory)?;
        Ok(directory)
    }

    /// Returns a warning if the data directory is probably not used by any service, because it is missing or
    /// is the default and has no store.
    pub(super) fn unused_directory_warning(&self) -> Result<Option<String>, Problems> {
        let (directory, is_default) = (self.directory()?, self.data.is_none() && self.file().is_none());
        let state = match directory.exists() {
            false => "did not exist",
            true if is_default && !store::tools::is_data_directory(&directory) => "has no store",
            true => return Ok(None),
        };
        // An error means that the file's directory exists but this user cannot access it.
        let installed = system_file().filter(|file| is_default && file.try_exists().unwrap_or(true));
        let remedy = match installed {
            Some(file) => format!(
                "for the installed service, run the command with sudo and --config {}",
                file.display()
            ),
            None => "for a service that uses another one, pass its --config or --data".to_owned(),
        };
        let directory = std::path::absolute(&directory).unwrap_or(directory);
        Ok(Some(format!("{PROGRAM}: warning: the data directory {} {state}; {remedy}", directory.display())))
    }

    /// Runs `work` on the directory that holds the users and operators files. For a mirrored gateway, these
    /// come from its database.
    pub(super) fn with_accounts<T>(
        &self,
        work: impl FnOnce(&Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        crate::ha::accounts::with_files(&self.valid_settings(), &self.directory()?, work)
    }

    /// Records a change to the users or operators in the audit trail.
    pub(super) fn record_account_change(
        &self,
        action: &str,
        details: serde_json::Value,
    ) -> anyhow::Result<()> {
        let record = || {
            let audit = crate::ha::accounts::audit(&self.valid_settings(), &self.directory()?)?;
            anyhow::Ok(audit.record_blocking(&Entry::new(Actor::current_process(), action, details))?)
        };
        record().context("the change was made, but could not be recorded in the audit trail")
    }

    /// Reads the data directory from the configuration.
    ///
    /// An unrelated error in the file must not lock an operator out of a running service. However, the error
    /// may have hidden `[store] directory`, so the default is then accepted only if it holds a store, and
    /// with a warning.
    fn read_directory(&self) -> Result<PathBuf, Problems> {
        let (file, config, problems) = Config::examine(self.file().as_deref(), &Overrides::default());
        let directory = config.store.directory;
        if !problems.is_empty() && directory == StoreSection::default().directory {
            let Some(file) =
                file.filter(|file| file.is_file() && store::tools::is_data_directory(&directory))
            else {
                return Err(Problems(problems));
            };
            let (file, directory) = (file.display(), directory.display());
            eprintln!("{PROGRAM}: warning: {file} has errors (see `{PROGRAM} check`); using {directory}");
        }
        Ok(directory)
    }
}

/// Returns the path of the system-wide configuration file. `MQE_SYSTEM_CONFIG` overrides the path, or
/// disables the file if it is empty.
pub(super) fn system_file() -> Option<PathBuf> {
    let file = std::env::var_os("MQE_SYSTEM_CONFIG").unwrap_or_else(|| SYSTEM_FILE.into());
    (!file.is_empty()).then(|| file.into())
}
