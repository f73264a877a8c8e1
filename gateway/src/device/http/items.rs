//! Checks and applies the items of a device's batch (http-batches.md#items).

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use mqe::area::SessionAction;
use mqe::frame::{ErrorCode, Put};
use mqe::{Incarnation, Uid};

use super::batch::{Item, Writer};
use super::headers::{TRACE_CONTEXT, if_match};
use super::messages::parse_uid;
use super::problem::Problem;
use super::puts::{self, Outcome, PutHead};
use super::routes::Device;
use super::session::Call;
use crate::device::core_connection::Refusal;

/// The credit of a session, and the number of puts whose repeats the gateway can verify.
const PUTS_MAX: usize = 64;

/// A batch whose items have been checked.
#[derive(Default)]
pub(super) struct Items {
    settlements: Vec<SessionAction>,
    puts: Vec<PutItem>,
    /// The items that cannot be used, by index.
    refused: Vec<(usize, Problem)>,
}

struct PutItem {
    index: usize,
    put: Put,
    incarnation: Option<Incarnation>,
    is_result: bool,
}

impl Items {
    pub(super) async fn read(device: &Device, all: Vec<Item>) -> Result<Self, Problem> {
        if all.iter().filter(|item| item.kind == "put" || item.kind == "result").count() > PUTS_MAX {
            let text = format!("a batch may have up to {PUTS_MAX} puts and results");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        let mut items = Self::default();
        for (index, item) in all.into_iter().enumerate() {
            match items.add(device, index, item).await {
                Ok(()) => {}
                // Later puts must not pass one that the device will repeat.
                Err(problem) if problem.status.is_server_error() => return Err(problem),
                Err(problem) => items.refused.push((index, problem)),
            }
        }
        Ok(items)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.settlements.is_empty() && self.puts.is_empty() && self.refused.is_empty()
    }

    /// Settles and then puts, and writes the outcomes once they are durable.
    pub(super) async fn apply(self, device: &Device, writer: &mut Writer) -> Result<(), Refusal> {
        if !self.settlements.is_empty() {
            device.call(Call::Apply(self.settlements)).await?;
        }
        let refused = self.refused.into_iter().map(|(index, problem)| (index, Outcome::from(problem)));
        let mut outcomes = Vec::from_iter(refused);
        let mut is_held = false;
        for group in Vec::from_iter(self.puts.chunk_by(|one, other| one.incarnation == other.incarnation)) {
            if is_held {
                outcomes.extend(group.iter().map(|item| (item.index, behind_held_put())));
                continue;
            }
            let puts = Vec::from_iter(group.iter().map(|item| item.put.clone()));
            for (item, reply) in group.iter().zip(puts::submit(device, puts, group[0].incarnation).await) {
                let outcome = if item.is_result { Outcome::of_result(reply) } else { Outcome::of_put(reply) };
                is_held |= outcome.must_be_repeated;
                outcomes.push((item.index, outcome));
            }
        }

        outcomes.sort_by_key(|(index, _)| *index);
        for (index, outcome) in outcomes {
            let (status, mut headers, data) = outcome.into_parts();
            headers.insert("index", index.into());
            headers.insert("status", status.as_u16().into());
            writer.add("outcome", &headers, data.as_bytes());
        }
        Ok(())
    }

    async fn add(&mut self, device: &Device, index: usize, item: Item) -> Result<(), Problem> {
        let Item { kind, mut headers, data } = item;
        match kind.as_bytes() {
            b"confirm" => {
                let uid = take_uid(&mut headers)?;
                require_no_more(&headers, &data)?;
                self.settlements.push(SessionAction::Settle { uid, packet: None, refusal: None });
            }
            b"return" => {
                let uid = take_uid(&mut headers)?;
                let [Some(packet)] = if_match(&headers).map_err(Problem::malformed)?[..] else {
                    return Err(Problem::malformed("a return needs `if-match` with the message's `etag`"));
                };
                headers.remove(header::IF_MATCH);
                require_no_more(&headers, &data)?;
                self.settlements.push(SessionAction::Return { uid, packet });
            }
            b"put" => {
                let read = async {
                    let queue = take(&mut headers, "queue")?;
                    require_known(&headers, is_put_header)?;
                    let head = PutHead::parse(device, &queue, &headers)?;
                    check_length(device, &data)?;
                    head.into_put(device, &headers, data).await
                };
                let (put, incarnation) = puts::record_refusal(device, read.await).await?;
                self.puts.push(PutItem { index, put, incarnation, is_result: false });
            }
            b"result" => {
                let msg_id = take(&mut headers, "mq-message-id")?;
                require_known(&headers, |name| name == header::CONTENT_TYPE)?;
                check_length(device, &data)?;
                let put = puts::result_put(&msg_id, &data)?;
                self.puts.push(PutItem { index, put, incarnation: None, is_result: true });
            }
            _ => return Err(Problem::malformed("expected the item confirm, return, put or result")),
        }
        Ok(())
    }
}

fn behind_held_put() -> Outcome {
    Problem::from(Refusal::new(ErrorCode::LATER, 1_000, "an earlier put of the batch must be repeated first"))
        .into()
}

fn is_put_header(name: &str) -> bool {
    name.starts_with("mq-")
        || ["content-type", "content-encoding"].contains(&name)
        || TRACE_CONTEXT.contains(&name)
}

fn check_length(device: &Device, data: &[u8]) -> Result<(), Problem> {
    let limit = device.put_bytes_max;
    if data.len() > limit as usize {
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the data exceeds {limit} bytes")));
    }
    Ok(())
}

/// Removes a header that an item must have once.
fn take(headers: &mut HeaderMap, name: &'static str) -> Result<String, Problem> {
    let is_single = headers.get_all(name).into_iter().count() == 1;
    let value = headers.remove(name).filter(|_| is_single);
    let text = value.as_ref().map(HeaderValue::to_str).and_then(Result::ok);
    text.map(str::to_owned).ok_or_else(|| Problem::malformed(format!("the item needs one `{name}`")))
}

fn take_uid(headers: &mut HeaderMap) -> Result<Uid, Problem> {
    parse_uid(&take(headers, "mq-uid")?)
}

fn require_known(headers: &HeaderMap, is_known: impl Fn(&str) -> bool) -> Result<(), Problem> {
    match headers.keys().find(|name| !is_known(name.as_str())) {
        Some(name) => Err(Problem::malformed(format!("the item cannot have `{:.40}`", name.as_str()))),
        None => Ok(()),
    }
}

fn require_no_more(headers: &HeaderMap, data: &[u8]) -> Result<(), Problem> {
    if !data.is_empty() {
        return Err(Problem::malformed("the item cannot have data"));
    }
    require_known(headers, |_| false)
}
