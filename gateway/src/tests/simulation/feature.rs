//! The features that a seed combines, and coverage counts for them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

macro_rules! features {
    (main: $($main:ident)+; other: $($other:ident)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Feature {
            $($main,)+
            $($other,)+
        }

        impl Feature {
            /// The features whose pairs are counted.
            const MAIN: &[Self] = &[$(Self::$main),+];
            const ALL: &[Self] = &[$(Self::$main,)+ $(Self::$other),+];
        }
    };
}

features! {
    main: LocalSource RemoteSource FleetRule CompatRule DlqRule CustomRule ExitRefuses ExitFails ExitStalls ExitChanges
        Priorities Expiry Reports Properties Groups LargeMessages ClassMessages GroupMessages DeviceLimit GatewayLimit
        BlockedReplyQueue BlockedDeadLetterQueue ByteRate SlowLink Native Mqtt Http TwoProtocols PoisonMessages
        ExitRetries ExitSplits ExitPerCopy Reloads Presence Replacements Cancellations OperatorActions Crashes BrokenLinks
        Templates OperatorSends LetterRetries Backlog InvalidMessages Moves Blockers SetAside Sharding Resizing
        Scheduling Results CurrentMessages Rollouts ExitState Downloads Segments;
    other: ExitStopsSource WhenFullReject WhenFullExpiredFirst WhenFullDropOldest ClassLimit AgeLimit InDoubtLimit Fifo FirmwareClass
        NonPersistent BodyFiles TightMemory GroupsRefused UnknownReplyQueue UnknownDevice RemovedDevice BlockedPutQueue PutWait
        Mqtt311 Mqtt5 Qos0 Qos1 Qos2 PersistentSession CleanSession ExpiringSession Rejections Releases
        MqttAndHttp NativeAndHttp TwoReceivers FailingDisk FullDisk Passwords Ignoring RetryLimit Misspelt DueWhileFull AtomicExit Deduplication
        DuplicatePuts Rollbacks OverlappingVersions Proxy Batches
}

/// Coverage counts over many seeds.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    seeds: u64,
    /// The number of seeds with each pair of features. A feature's own count is that of its pair with itself.
    pairs: BTreeMap<(Feature, Feature), u64>,
    outcomes: BTreeMap<String, u64>,
}

impl Coverage {
    pub(super) fn add(&mut self, features: &BTreeSet<Feature>, outcomes: impl IntoIterator<Item = String>) {
        self.seeds += 1;
        for first in features {
            for second in features {
                *self.pairs.entry((*first, *second)).or_default() += 1;
            }
        }
        for outcome in outcomes {
            *self.outcomes.entry(outcome).or_default() += 1;
        }
    }

    pub(super) fn missing_features(&self) -> Vec<Feature> {
        Feature::ALL.iter().copied().filter(|feature| self.count(*feature, *feature) == 0).collect()
    }

    /// Returns the pair of main features that occurred least often, among those that can be combined.
    pub(super) fn rarest_pair(&self) -> (u64, Feature, Feature) {
        use Feature::*;
        let alternatives = [
            &[LocalSource, RemoteSource][..],
            &[FleetRule, CompatRule, DlqRule, CustomRule],
            // A slow device could not fetch the backlog's large messages within a run.
            &[Backlog, ByteRate],
            &[Backlog, SlowLink],
            // A sharded gateway has no peers.
            &[Moves, Sharding],
            &[Moves, Resizing],
        ];
        let pairs = Feature::MAIN.iter().flat_map(|a| Feature::MAIN.iter().map(move |b| (*a, *b)));
        pairs
            .filter(|(a, b)| a < b && !alternatives.iter().any(|set| set.contains(a) && set.contains(b)))
            .map(|(a, b)| (self.count(a, b), a, b))
            .min()
            .unwrap()
    }

    fn count(&self, first: Feature, second: Feature) -> u64 {
        self.pairs.get(&(first, second)).copied().unwrap_or_default()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "Seeds with each pair of the main features, of {}; the diagonal counts one feature:",
            self.seeds
        )?;
        write!(f, "{:25}", "")?;
        (1..=Feature::MAIN.len()).try_for_each(|column| write!(f, "{column:5}"))?;
        for (row, first) in Feature::MAIN.iter().enumerate() {
            write!(f, "\n{:2} {:22}", row + 1, format!("{first:?}"))?;
            Feature::MAIN[..=row]
                .iter()
                .try_for_each(|second| write!(f, "{:5}", self.count(*first, *second)))?;
        }
        writeln!(f, "\nRarest pair: {:?}\nSeeds with the other features:", self.rarest_pair())?;
        for feature in &Feature::ALL[Feature::MAIN.len()..] {
            writeln!(f, "{:8} {feature:?}", self.count(*feature, *feature))?;
        }
        writeln!(f, "Events:")?;
        self.outcomes.iter().try_for_each(|(outcome, count)| writeln!(f, "{count:8} {outcome}"))
    }
}
