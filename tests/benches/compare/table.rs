//! Runs the sides of a comparison in rotating rounds, and prints their medians and quartiles.

use std::time::{Duration, Instant};

use integration_tests::process::processor_time;
use integration_tests::wait;

/// The number of measured rounds. With up to four sides, each runs equally often in each position.
const ROUNDS: usize = 12;
/// The unit of the rows that are charted.
pub(crate) const RATE: &str = "messages/s";

/// One of the compared servers. The first side of a comparison is the program under test.
pub(crate) struct Side<S> {
    pub(crate) name: &'static str,
    pub(crate) state: S,
}

/// The result of one side in one round.
#[derive(Clone)]
pub(crate) struct Sample {
    value: f64,
    /// The processor time for each message in microseconds: the server's, and then its database's or JMS client's.
    micros: Vec<f64>,
}

impl From<f64> for Sample {
    fn from(value: f64) -> Self {
        Self { value, micros: Vec::new() }
    }
}

impl Sample {
    /// Measures the rate of `work`, and the processor time of each group of processes. Then waits until those
    /// are idle, so that their background work does not slow the next measurement.
    pub(crate) async fn time(groups: &[&[u32]], messages: usize, work: impl Future<Output = ()>) -> Self {
        let used = |group: &[u32]| group.iter().copied().map(processor_time).sum::<Duration>();
        let all = groups.concat();
        let before = Vec::from_iter(groups.iter().map(|group| used(group)));
        let started = Instant::now();
        work.await;
        let value = messages as f64 / started.elapsed().as_secs_f64();
        let spent = groups.iter().zip(before).map(|(group, before)| used(group).saturating_sub(before));
        let micros = spent.map(|time| time.as_secs_f64() * 1e6 / messages as f64).collect();
        for _ in 0..50 {
            let before = used(&all);
            wait::pause(Duration::from_millis(100));
            if used(&all) <= before + Duration::from_millis(10) {
                break;
            }
        }
        Self { value, micros }
    }
}

/// The median of some values, and the range of their middle half.
#[derive(Clone, Copy)]
pub(crate) struct Quartiles {
    pub(crate) low: f64,
    pub(crate) median: f64,
    pub(crate) high: f64,
}

impl Quartiles {
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let [low, median, high] = [0.25, 0.5, 0.75].map(|share| {
            let rank = share * (values.len() - 1) as f64;
            let (below, above) = (values[rank.floor() as usize], values[rank.ceil() as usize]);
            below + (above - below) * rank.fract()
        });
        Self { low, median, high }
    }

    fn format(self, decimals: usize) -> String {
        let Self { low, median, high } = self;
        let range =
            if low < high { format!(" ({low:.decimals$} to {high:.decimals$})") } else { String::new() };
        format!("{median:.decimals$}{range}")
    }
}

/// The title and unit of a row.
pub(crate) struct Measure<'a>(pub(crate) &'a str, pub(crate) &'static str);

/// The results of all sides for one measure.
pub(crate) struct Row {
    pub(crate) title: String,
    pub(crate) unit: &'static str,
    pub(crate) sides: Vec<Side<Quartiles>>,
}

/// The rows that have been printed.
pub(crate) struct Table {
    pub(crate) rows: Vec<Row>,
}

impl Table {
    /// Prints the heading.
    pub(crate) fn start() -> Self {
        println!("Medians, with quartiles in parentheses. A ratio is mqe-gateway's result divided by the");
        println!(
            "other server's in the same round. A second CPU time is that of the database or JMS client.\n"
        );
        println!("| Measure | Server | Result | CPU µs per message | Ratio |\n|---|---|---|---|---|");
        Self { rows: Vec::new() }
    }

    /// Runs a warm-up and the measured rounds. `round` returns a sample for each measure that its side
    /// supports, in order.
    pub(crate) async fn rotate<S>(
        &mut self,
        measures: &[Measure<'_>],
        sides: &mut [Side<S>],
        mut round: impl AsyncFnMut(&mut S) -> Vec<Sample>,
    ) {
        let mut samples = vec![Vec::new(); sides.len()];
        for number in 0..=if crate::has_word("short") { 2 } else { ROUNDS } {
            for side in (0..samples.len()).cycle().skip(number).take(samples.len()) {
                let results = round(&mut sides[side].state).await;
                samples[side].extend((number > 0).then_some(results));
            }
        }
        self.print(measures, sides, &samples);
    }

    /// Runs each side once, for measures that do not depend on the host's speed.
    pub(crate) async fn once<S>(
        &mut self,
        measures: &[Measure<'_>],
        sides: &mut [Side<S>],
        mut run: impl AsyncFnMut(&mut S) -> Vec<f64>,
    ) {
        let mut samples = Vec::new();
        for side in &mut *sides {
            samples.push(vec![run(&mut side.state).await.into_iter().map(Sample::from).collect()]);
        }
        self.print(measures, sides, &samples);
    }

    /// Prints samples that are indexed by side, round and measure.
    fn print<S>(&mut self, measures: &[Measure<'_>], sides: &[Side<S>], samples: &[Vec<Vec<Sample>>]) {
        for (index, &Measure(title, unit)) in measures.iter().enumerate() {
            let mut row = Row { title: title.to_owned(), unit, sides: Vec::new() };
            for (side, rounds) in sides.iter().zip(samples).filter(|(_, rounds)| index < rounds[0].len()) {
                let column = || rounds.iter().map(|round| &round[index]);
                let result = Quartiles::of(column().map(|sample| sample.value));
                let micros = (0..rounds[0][index].micros.len()).map(|group| {
                    format!("{:.1}", Quartiles::of(column().map(|sample| sample.micros[group])).median)
                });
                let micros = Vec::from_iter(micros).join(" + ");
                let ratios =
                    samples[0].iter().zip(column()).map(|(own, other)| own[index].value / other.value);
                let (label, ratio) = match row.sides.is_empty() {
                    true => (format!("{title}, {unit}"), String::new()),
                    false => (String::new(), Quartiles::of(ratios).format(2)),
                };
                let text = result.format(if result.median < 100.0 { 2 } else { 0 });
                println!("| {label} | {} | {text} | {micros} | {ratio} |", side.name);
                row.sides.push(Side { name: side.name, state: result });
            }
            self.rows.push(row);
        }
    }
}
