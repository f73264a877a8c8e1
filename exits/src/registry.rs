//! The registry of exit kinds and their constructors.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use crate::chain::catch_panic;
use crate::channel::{AllowPartners, ChannelExitConstructor, Deflate, ExitPoint};
use crate::quick::Quick;
use crate::undelivered::{Compat, Dlq, Fleet, Rule, UndeliveredRule};
use crate::{
    AccessList, Audit, DataOptions, Decompress, Deduplicate, DestinationFrom, DestinationRewrite, ExitConfig,
    ExitError, ExitSection, ExitSetup, HeaderStamp, RateLimit, ReceiveExit, SizeLimit,
};

/// Creates an exit. Each chain instance calls it once, so that a hung instance shares nothing with its
/// replacement. The constructor itself must provide any state that instances share.
pub(crate) type Constructor =
    Arc<dyn Fn(&ExitSetup) -> Result<Arc<dyn ReceiveExit>, ExitError> + Send + Sync>;

/// Creates an undelivered rule from its data string.
type RuleConstructor = Arc<dyn Fn(&str) -> Result<Arc<dyn UndeliveredRule>, ExitError> + Send + Sync>;

/// The kinds of exits and undelivered rules that a configuration can name.
#[derive(Clone, Default)]
pub struct Registry {
    constructors: BTreeMap<String, Constructor>,
    channel_exits: BTreeMap<String, ChannelExitConstructor>,
    /// The rule constructors, each with a flag for whether the rule runs inline, as the shipped ones do.
    rules: BTreeMap<String, (RuleConstructor, bool)>,
}

impl Registry {
    /// Creates an empty registry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a registry with the shipped exits.
    pub fn with_shipped() -> Self {
        let mut registry = Self::new();
        registry.register(DestinationRewrite::KIND, |config| {
            Ok(Arc::new(DestinationRewrite::from_data(&config.data)?))
        });
        registry.register(HeaderStamp::KIND, |config| Ok(Arc::new(HeaderStamp::from_data(&config.data)?)));
        registry.register(DestinationFrom::KIND, |config| {
            Ok(Arc::new(DestinationFrom::from_data(&config.data)?))
        });
        registry.register(AccessList::KIND, |config| Ok(Arc::new(AccessList::from_data(&config.data)?)));
        registry.register(SizeLimit::KIND, |config| Ok(Arc::new(SizeLimit::from_data(&config.data)?)));
        registry.register(Decompress::KIND, |config| Ok(Arc::new(Decompress::from_data(&config.data)?)));
        registry
            .register(Deduplicate::KIND, |config| Ok(Arc::new(Quick(Deduplicate::from_data(&config.data)?))));
        // The `audit` and `rate-limit` exits each share one object across all instances.
        let shared = SharedExits::new();
        registry.register(RateLimit::KIND, move |config| {
            let buckets =
                shared.get_or_create(config, || RateLimit::from_data(&config.data).map(Arc::new))?;
            Ok(buckets)
        });
        let shared = SharedExits::new();
        registry.register(Audit::KIND, move |config| {
            let audit = shared.get_or_create(config, || Audit::from_data(&config.data).map(Arc::new))?;
            Ok(audit)
        });
        registry.register_channel_exit(
            AllowPartners::KIND,
            ChannelExitConstructor::security(AllowPartners::from_data),
        );
        registry.register_channel_exit(Deflate::KIND, ChannelExitConstructor::segment(Deflate::from_data));
        registry.add_rule(Fleet::KIND, true, |data| {
            no_options(data)?;
            Ok(Arc::new(Fleet))
        });
        registry.add_rule(Compat::KIND, true, |data| Ok(Arc::new(Compat::from_data(data)?)));
        registry.add_rule(Dlq::KIND, true, |data| {
            no_options(data)?;
            Ok(Arc::new(Dlq))
        });
        registry
    }

    /// Registers a kind of exit. An existing kind is replaced, so a program can override a shipped exit.
    pub fn register(
        &mut self,
        kind: &str,
        constructor: impl Fn(&ExitConfig) -> Result<Arc<dyn ReceiveExit>, ExitError> + Send + Sync + 'static,
    ) -> &mut Self {
        self.constructors.insert(kind.to_owned(), Arc::new(move |setup| constructor(setup.config())));
        self
    }

    /// Like [`Self::register`], for a constructor that reads an options table or registers metrics.
    pub fn register_with<E: ReceiveExit>(
        &mut self,
        kind: &str,
        constructor: impl Fn(&ExitSetup) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> &mut Self {
        self.constructors.insert(kind.to_owned(), Arc::new(move |setup| Ok(Arc::new(constructor(setup)?))));
        self
    }

    /// Registers an exit for SCYEXIT, SENDEXIT and RCVEXIT, MREXIT or CHADEXIT, replacing any of the same
    /// name. For MSGEXIT, use [`Self::register`].
    pub fn register_channel_exit(&mut self, kind: &str, constructor: ChannelExitConstructor) -> &mut Self {
        self.channel_exits.insert(kind.to_owned(), constructor);
        self
    }

    /// Registers a kind of undelivered rule, replacing any of the same name. The configuration selects it
    /// with `undelivered = "..."`, and the constructor receives its data string.
    pub fn register_rule(
        &mut self,
        kind: &str,
        constructor: impl Fn(&str) -> Result<Arc<dyn UndeliveredRule>, ExitError> + Send + Sync + 'static,
    ) -> &mut Self {
        self.add_rule(kind, false, constructor)
    }

    /// Registers a rule that runs in its caller's task, without a thread or a time limit. Intended for
    /// simulations.
    #[doc(hidden)]
    pub fn register_inline_rule(
        &mut self,
        kind: &str,
        constructor: impl Fn(&str) -> Result<Arc<dyn UndeliveredRule>, ExitError> + Send + Sync + 'static,
    ) -> &mut Self {
        self.add_rule(kind, true, constructor)
    }

    fn add_rule(
        &mut self,
        kind: &str,
        inline: bool,
        constructor: impl Fn(&str) -> Result<Arc<dyn UndeliveredRule>, ExitError> + Send + Sync + 'static,
    ) -> &mut Self {
        self.rules.insert(kind.to_owned(), (Arc::new(constructor), inline));
        self
    }

    /// Creates a rule. Each decision may take up to `limit`.
    pub fn rule(&self, kind: &str, data: &str, limit: Duration) -> Result<Rule, ExitError> {
        let (constructor, inline) = self.rules.get(kind).ok_or_else(|| ExitError::UnknownRule {
            kind: kind.to_owned(),
            known: self.rules.keys().map(String::as_str).collect::<Vec<_>>().join(", "),
        })?;
        Ok(Rule::new(
            kind,
            catch_panic("the rule's constructor", || constructor(data)).flatten()?,
            *inline,
            limit,
        ))
    }

    /// Checks that an exit's kind is known and its data string is valid. The exit is created, but not
    /// started.
    pub fn check(&self, config: &ExitConfig) -> Result<(), ExitError> {
        self.construct(config.clone().into()).map(drop)
    }

    /// Creates an exit outside a chain, without starting it. Its metrics are not exported.
    #[doc(hidden)]
    pub fn construct(&self, section: ExitSection) -> Result<Arc<dyn ReceiveExit>, ExitError> {
        let constructor = self.constructor(&section.config.kind)?;
        ExitSetup::new(section, Arc::default()).construct(&constructor)
    }

    /// Returns the kinds of exits, sorted.
    pub fn kinds(&self) -> impl Iterator<Item = &str> {
        self.constructors.keys().map(String::as_str)
    }

    /// Returns the kinds that a channel can name at `point`, sorted.
    pub fn kinds_at(&self, point: ExitPoint) -> Vec<&str> {
        if point == ExitPoint::Message {
            return self.kinds().collect();
        }
        self.channel_exits
            .iter()
            .filter(|(_, found)| found.supports(point))
            .map(|(kind, _)| kind.as_str())
            .collect()
    }

    pub(crate) fn channel_exit(
        &self,
        kind: &str,
        point: ExitPoint,
    ) -> Result<&ChannelExitConstructor, ExitError> {
        let found = self.channel_exits.get(kind).filter(|found| found.supports(point));
        found.ok_or_else(|| ExitError::UnknownKind {
            kind: kind.to_owned(),
            known: self.kinds_at(point).join(", "),
        })
    }

    pub(crate) fn constructor(&self, kind: &str) -> Result<Constructor, ExitError> {
        self.constructors.get(kind).cloned().ok_or_else(|| ExitError::UnknownKind {
            kind: kind.to_owned(),
            known: self.kinds().collect::<Vec<_>>().join(", "),
        })
    }
}

/// A cache of exit objects that all instances share, keyed by name and data, so that a limit applies across
/// instances. An object survives a reload that keeps its name and data, because the new instances start
/// before the old ones stop. It is dropped with its last instance.
struct SharedExits<T>(Mutex<BTreeMap<(String, String), Weak<T>>>);

impl<T> SharedExits<T> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    fn get_or_create(
        &self,
        config: &ExitConfig,
        make: impl FnOnce() -> Result<Arc<T>, ExitError>,
    ) -> Result<Arc<T>, ExitError> {
        let mut exits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (config.display_name().to_owned(), config.data.clone());
        if let Some(found) = exits.get(&key).and_then(Weak::upgrade) {
            return Ok(found);
        }
        let new = make()?;
        exits.retain(|_, exit| exit.strong_count() > 0);
        exits.insert(key, Arc::downgrade(&new));
        Ok(new)
    }
}

fn no_options(data: &str) -> Result<(), ExitError> {
    DataOptions::parse(data)?.finish(&["none"])
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.constructors.keys()).finish()
    }
}
