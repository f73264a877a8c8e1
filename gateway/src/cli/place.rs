//! The one rule by which every command finds the configuration and the data directory.
//!
//! The configuration is `--config`, else `./mqe-gateway.toml` if it exists, else the defaults. The data directory is
//! `--data`, else `MQE_DATA`, else `[store] directory` of the configuration.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::Args;

use super::PROGRAM;
use crate::settings::{Config, Overrides, Problems, StoreSection, file_to_read};

#[derive(Debug, Clone, Default, Args)]
pub(super) struct Place {
    /// Configuration file [default: ./mqe-gateway.toml, if present]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory [default: from the configuration, otherwise mqe-data]
    #[arg(long, value_name = "DIR", env = "MQE_DATA")]
    data: Option<PathBuf>,
    /// The directory of the configuration, which is read once.
    #[arg(skip)]
    configured: OnceLock<Result<PathBuf, Problems>>,
}

impl Place {
    /// A data directory that is known already.
    pub(super) fn of(data: &Path) -> Self {
        Self { data: Some(data.to_owned()), ..Self::default() }
    }

    /// Returns the configuration file, if there is one.
    pub(super) fn file(&self) -> Option<PathBuf> {
        file_to_read(self.config.as_deref())
    }

    /// Whether `--config` or `--data` was typed, as opposed to taken from the environment.
    pub(super) fn is_on_command_line(&self) -> bool {
        self.config.is_some()
            || self.data.is_some() && self.data != std::env::var_os("MQE_DATA").map(PathBuf::from)
    }

    pub(super) fn overrides(&self) -> Overrides {
        Overrides { data: self.data.clone(), ..Overrides::default() }
    }

    /// Loads the whole configuration, which must be free of errors.
    pub(super) fn config(&self) -> Result<Config, Problems> {
        Config::load(self.config.as_deref(), &self.overrides())
    }

    /// Loads what is valid of the configuration, so that an error elsewhere in it does not hide the running service.
    pub(super) fn valid_settings(&self) -> Config {
        Config::examine(self.config.as_deref(), &self.overrides()).1
    }

    /// Returns the data directory.
    pub(super) fn directory(&self) -> Result<PathBuf, Problems> {
        match &self.data {
            Some(data) => Ok(data.clone()),
            None => self.configured.get_or_init(|| self.read_directory()).clone(),
        }
    }

    /// Runs `work` on the directory with the users and operators. Those of a mirrored gateway are in its database.
    pub(super) fn with_accounts<T>(
        &self,
        work: impl FnOnce(&Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        crate::ha::accounts::with_files(&self.valid_settings(), &self.directory()?, work)
    }

    /// An error elsewhere in the file must not cut an operator off from a running service. But the error may be what hides
    /// `[store] directory`, so the default is then accepted only if it holds a store, and with a warning.
    fn read_directory(&self) -> Result<PathBuf, Problems> {
        let (file, config, problems) = Config::examine(self.config.as_deref(), &Overrides::default());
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
