//! A problem as a fact and a typed remedy. The command line shows the remedy as a command, and the console as a button.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An operator's action that resolves a problem, or shows its cause. Later versions can add actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "do", rename_all = "kebab-case")]
#[rustfmt::skip]
pub(crate) enum Remedy {
    AcceptClock,
    AddDevice { device: String },
    CancelMessage { message_id: String },
    EnableDevice { device: String },
    EnrolDevices { device: String },
    ListDeadLetters,
    ListNotReceiving,
    ListSources,
    ReleaseParked { device: String },
    ResetDevice { device: String },
    ResetDevices { devices: String },
    ResumeDevice { device: String },
    RetryParked { device: String },
    RotateTokens { device: String },
    SetAside { id: String },
    StartChannel { name: String },
    #[serde(other)]
    Other,
}

impl Remedy {
    /// Attaches the remedy to a fact. In the text, its command stands between `before` and `after`.
    pub(crate) fn advise(self, fact: impl Into<String>, before: &str, after: &str) -> Advice {
        let clause = format!("{before}{}{after}", self.command());
        Advice { remedy: Some(self), ..Advice::new(fact, &clause) }
    }

    fn command(&self) -> String {
        match self {
            Self::AcceptClock => "`mqe-gateway clock accept`".to_owned(),
            Self::AddDevice { device } => format!("`devices add {device}` or `devices enrol`"),
            Self::CancelMessage { message_id } => format!("`mqe-gateway deliveries cancel {message_id}`"),
            Self::EnableDevice { device } => format!("`devices enable {device}`"),
            Self::EnrolDevices { device } => format!("`devices enrol {device}`"),
            Self::ListDeadLetters => "`mqe-gateway dead-letters list --causes`".to_owned(),
            Self::ListNotReceiving => "`devices list --state not-receiving`".to_owned(),
            Self::ListSources => "`sources list`".to_owned(),
            Self::ReleaseParked { device } => format!("`park release {device}`"),
            Self::ResetDevice { device } => format!("`devices reset {device}`"),
            Self::ResetDevices { devices } => format!("`mqe-gateway devices reset {devices}`"),
            Self::ResumeDevice { device } => format!("`devices resume {device}`"),
            Self::RetryParked { device } => format!("`mqe-gateway park release {device}`"),
            Self::RotateTokens { device } => format!("`devices rotate {device}`"),
            Self::SetAside { id } => format!("`mqe-gateway messages set-aside {id}`"),
            Self::StartChannel { name } => format!("START CHANNEL({name})"),
            Self::Other => String::new(),
        }
    }
}

/// A fact, and what an operator can do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Advice {
    /// The fact alone.
    pub(crate) fact: String,
    /// The suggested action, if the console offers it.
    pub(crate) remedy: Option<Remedy>,
    /// The fact with its suggestion, as the command line prints it.
    pub(crate) text: String,
}

impl Advice {
    /// Creates advice whose `clause` the console has no action for.
    pub(crate) fn new(fact: impl Into<String>, clause: &str) -> Self {
        let fact = fact.into();
        Self { text: format!("{fact}{clause}"), fact, remedy: None }
    }
}

impl<T: Into<String>> From<T> for Advice {
    fn from(fact: T) -> Self {
        Self::new(fact, "")
    }
}
