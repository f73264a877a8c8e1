//! Makes each kind of call that a source and its outbox make, with their code where possible, so that one
//! trace shows how a queue manager answers all of them.
//!
//! Test messages go only to the sync queue, under syncpoint. A unit of work is committed only after it has
//! retrieved every message that it put, so nothing stays behind even if the connection breaks.

use std::time::Duration;

use bytes::Bytes;
use mq_client::{ClientError, GetResult};
use mq_wire::{
    CorrelId, GetOptions, MatchOptions, Mqgmo, Mqmd, Mqpmo, OpenOptions, Persistence, PutOptions, QName,
};

use super::objects::queue_descriptor;
use super::{Outcome, Preflight};
use crate::clock;
use crate::remote::{AsyncPutError, Endpoint, Link, LinkError, Put, SyncDirection, SyncKey, SyncQueue};

pub(super) const BROKEN_ADVICE: &str =
    "* See the queue manager's error log. For a bug report, repeat this command with --trace.";

/// The CorrelId of test messages, which no sync message has.
pub(super) const PROBE: CorrelId = CorrelId(*b"MQE.PREFLIGHT.PROBE.....");
const BODY: Bytes = Bytes::from_static(b"test");
/// The wait interval of a waiting get.
const WAIT: Duration = Duration::from_millis(100);
const ROUND_TRIP_SAMPLES: usize = 5;
/// The round trip from which a relay beside the queue manager is worth its cost.
const DISTANT: Duration = Duration::from_millis(5);

/// Puts and gets test messages on the sync queue.
#[derive(Debug)]
pub(super) struct Probe {
    queue: QName,
    /// The queue's MAXMSGL.
    length_max: u32,
}

/// The reason why a probe failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{}", .0.description())]
    Call(LinkError),
    #[error(transparent)]
    AsyncPuts(#[from] AsyncPutError),
    #[error("MQGET did not return the test messages as they were put")]
    OtherMessages,
}

impl From<LinkError> for ProbeError {
    fn from(error: LinkError) -> Self {
        Self::Call(error)
    }
}

impl From<ClientError> for ProbeError {
    fn from(error: ClientError) -> Self {
        Self::Call(error.into())
    }
}

impl Preflight<'_> {
    /// Checks the plain calls, a long message, and each optimisation that is on. A check that only warns is the
    /// last on its connection, so that the others still run if it breaks the connection.
    pub(super) async fn check_calls(&mut self, endpoint: &Endpoint, mut link: Link, probe: Probe) {
        let (queue, check) = (probe.queue, format!("sync queue {}", probe.queue));
        let handle = match probe.plain_calls(&mut link).await {
            Ok(handle) => handle,
            Err(error) => {
                let fix = match error {
                    ProbeError::Call(LinkError::Refused(..)) => {
                        &format!("ALTER QLOCAL('{queue}') PUT(ENABLED) GET(ENABLED) MAXDEPTH(5000)")
                    }
                    _ => BROKEN_ADVICE,
                };
                self.report(Outcome::Failed, check, error, fix);
                return disconnect(link).await;
            }
        };
        self.report_ok(check, "test messages were put, retrieved, backed out and committed");
        // A broken connection fails the later checks.
        if let Ok(time) = round_trip(&mut link).await {
            self.report_ok("round trip", describe_round_trip(time));
        }
        if self.settings.pipelined_gets {
            let outcome = probe.pipelined_gets(&mut link, handle).await;
            self.report_optimisation("pipelined gets", "pipelined_gets", outcome.map_err(Into::into));
        }
        disconnect(link).await;
        match self.on_new_connection(endpoint, false, async |link| probe.long_message(link).await).await {
            Ok(()) => self.report_ok("long messages", "a long test message was put and retrieved"),
            // Shorter messages work, as when MAXMSGL of the channel is too low.
            Err(error) => self.report(Outcome::Warning, "long messages", error, BROKEN_ADVICE),
        }
        if self.settings.asynchronous_puts {
            let outcome = self
                .on_new_connection(endpoint, true, async |link| probe.asynchronous_puts(link).await)
                .await;
            self.report_optimisation("asynchronous puts", "asynchronous_puts", outcome);
        }
    }

    async fn on_new_connection(
        &self,
        endpoint: &Endpoint,
        asynchronous_puts: bool,
        check: impl AsyncFnOnce(&mut Link) -> Result<(), ProbeError>,
    ) -> anyhow::Result<()> {
        let mut link = self.connect_again(endpoint, asynchronous_puts).await?;
        let outcome = check(&mut link).await;
        disconnect(link).await;
        Ok(outcome?)
    }

    /// Reports a failed optimisation as a warning, because the service continues without it.
    fn report_optimisation(&mut self, check: &str, key: &str, outcome: anyhow::Result<()>) {
        match outcome {
            Ok(()) => self.report_ok(check, "the test messages arrived once and in order"),
            Err(error) => {
                let fix = format!(
                    "* Set {key} = false in the source.\n\
                     * Otherwise the gateway falls back to plain calls after each failed attempt."
                );
                self.report(Outcome::Warning, check, error, &fix);
            }
        }
    }
}

/// Returns the shortest time of a call that has nothing to do.
async fn round_trip(link: &mut Link) -> Result<Duration, ClientError> {
    let mut shortest = Duration::MAX;
    for _ in 0..ROUND_TRIP_SAMPLES {
        let began = clock::instant();
        link.connection.back().await?;
        shortest = shortest.min(clock::instant() - began);
    }
    Ok(shortest)
}

fn describe_round_trip(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    let advice = if time < DISTANT { "" } else { "; for more, see \"A relay\" in the IBM MQ reference" };
    format!(
        "{:.1} ms, which allows at most {:.0} messages a second with plain gets{advice}",
        seconds * 1e3,
        1.0 / seconds
    )
}

impl Probe {
    pub(super) fn new(queue: QName, length_max: i32) -> Self {
        Self { queue, length_max: length_max.try_into().unwrap_or(u32::MAX) }
    }

    /// Makes the calls that need no optimisation, and returns the handle of the sync queue.
    async fn plain_calls(&self, link: &mut Link) -> Result<i32, ProbeError> {
        let key =
            SyncKey { store: [0; 16], source: "sources test".to_owned(), direction: SyncDirection::Source };
        let mut sync = SyncQueue::open(link, self.queue, key).await?;
        sync.find(link).await?;
        sync.browse_any(link, GetOptions::BROWSE_NEXT).await?;
        sync.replace(link, 0, &[]).await?;
        // Treat the first sync message as committed, so that the second one replaces it.
        sync.record_commit();
        if !sync.replace(link, 1, &[]).await? {
            return Err(ProbeError::OtherMessages);
        }
        link.connection.back().await?;

        let handle = sync.handle();
        for (version, last_wait) in [(1, Some(WAIT)), (2, None)] {
            // This message exceeds the first buffer of its get (2080).
            let body = Bytes::from_static(b"a longer test");
            let put = self.put(version, body.clone());
            // Dead letters, and puts to another queue manager, use MQPUT.
            let pmo =
                Mqpmo { options: PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING, ..Mqpmo::default() };
            link.connection.put(handle, put.md.clone(), pmo, BODY).await?;
            link.put(put).await?;
            let mut got = Vec::new();
            // The last get finds no message (2033).
            for wait in [Some(WAIT), None, last_wait] {
                let (md, gmo) = get_options(link, wait);
                got.push(link.connection.get_growing(handle, md, gmo, BODY.len() as u32).await?);
            }
            commit_if_retrieved(link, got, &[BODY, body]).await?;
        }
        Ok(handle)
    }

    /// Puts and gets a message that needs two segments, if the channel and the queue allow one.
    async fn long_message(&self, link: &mut Link) -> Result<(), ProbeError> {
        let handle = link.open(self.queue, OpenOptions::INPUT_SHARED).await?;
        let terms = link.connection.terms();
        let length = terms.segment_bytes_max.min(terms.max_msg_length).min(self.length_max);
        let body: Bytes = (0..length).map(|index| index as u8).collect();
        link.put(self.put(2, body.clone())).await?;
        let (md, gmo) = get_options(link, None);
        let got = link.connection.get_whole(handle, md, gmo).await?;
        commit_if_retrieved(link, vec![got], &[body]).await
    }

    async fn pipelined_gets(&self, link: &mut Link, handle: i32) -> Result<(), ProbeError> {
        let bodies = two_bodies();
        for body in &bodies {
            link.put(self.put(2, body.clone())).await?;
        }
        let (md, gmo) = get_options(link, None);
        let got = link.connection.get_pipelined(handle, md, gmo, BODY.len() as u32, bodies.len() + 1).await?;
        let got = got.into_iter().collect::<Result<_, _>>()?;
        commit_if_retrieved(link, got, &bodies).await
    }

    async fn asynchronous_puts(&self, link: &mut Link) -> Result<(), ProbeError> {
        // Repeat the plain calls, because puts have another option once asynchronous ones are negotiated.
        let handle = self.plain_calls(link).await?;
        let bodies = two_bodies();
        let puts = [1, 2].into_iter().zip(bodies.clone()).map(|(version, body)| self.put(version, body));
        let puts = Vec::from_iter(puts);
        // A local queue gets MQPUT1, and one at another queue manager MQPUT.
        for uses_handle in [false, true] {
            if uses_handle {
                link.bind_to_handle(&puts[0], handle).await?;
            }
            link.put_asynchronously(puts.clone(), || ()).await??;
            let mut got = Vec::new();
            for _ in 0..=bodies.len() {
                let (md, gmo) = get_options(link, None);
                got.push(link.connection.get_whole(handle, md, gmo).await?);
            }
            commit_if_retrieved(link, got, &bodies).await?;
        }
        Ok(())
    }

    /// Returns a test message with a descriptor of this version.
    fn put(&self, version: i32, body: Bytes) -> Put {
        let md = Mqmd { version, persistence: Persistence::PERSISTENT, correl_id: PROBE, ..Mqmd::default() };
        Put { od: queue_descriptor(self.queue), md, options: PutOptions::empty(), body, is_ordered: true }
    }
}

fn two_bodies() -> [Bytes; 2] {
    ["one", "two"].map(Bytes::from)
}

/// Returns the options of a source's get, limited to test messages.
fn get_options(link: &Link, wait: Option<Duration>) -> (Mqmd, Mqgmo) {
    let (md, gmo) = link.next_message_options(wait);
    (Mqmd { correl_id: PROBE, ..md }, Mqgmo { match_options: MatchOptions::CORREL_ID, ..gmo })
}

/// Commits the unit of work if its gets returned exactly the `bodies` that it put, so that it has no effect.
async fn commit_if_retrieved(
    link: &mut Link,
    got: Vec<Option<GetResult>>,
    bodies: &[Bytes],
) -> Result<(), ProbeError> {
    if !got.iter().flatten().map(|message| &message.data).eq(bodies) {
        return Err(ProbeError::OtherMessages);
    }
    Ok(link.connection.commit().await?)
}

/// Closes the connection. Backs out first, because MQDISC would commit the messages of a failed probe.
async fn disconnect(mut link: Link) {
    if link.connection.back().await.is_ok() {
        // The outcome does not matter, because no unit of work is open.
        drop(link.connection.disconnect().await);
    }
}
