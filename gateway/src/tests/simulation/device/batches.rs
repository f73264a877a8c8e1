//! An HTTP device that exchanges batches, as the libraries do.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;

use bytes::{Buf, Bytes};

use super::http::{self, Response, Settlement, request};
use super::{Device, Link, destination_queue};
use crate::tests::simulation::context::{chance, pick};
use crate::tests::simulation::host::HTTP_PORT;
use crate::tests::simulation::workload::Message;

const END: &str = "item: end\n\n";
const PUTS_MAX: usize = 8;

pub(super) async fn receive(device: &Device) -> io::Result<()> {
    let link = &mut Link::connect(device, HTTP_PORT).await?;
    if device.has_crashed.take() {
        http::report_crash(device, link).await?;
    }
    let mut settlements = String::new();
    loop {
        let query = format!("wait=5&messages={}&bytes={}", pick(&[1, 3, 100]), pick(&[2_000, 200_000]));
        let items = exchange(device, link, &query, std::mem::take(&mut settlements).into_bytes()).await?;
        let mut rest = items.into_iter();
        let mut refusal = None;
        for (position, item) in rest.by_ref().enumerate() {
            if item.headers["item"] == "download" {
                http::receive_one(device, link).await?;
                break;
            }
            let uid = item.headers["mq-uid"].clone();
            // The handler was too slow for the rest.
            if position > 0 && chance(5) && !device.http.borrow().has_stored(&uid) {
                settlements.push_str(&return_from(&item));
                break;
            }
            match http::decide(device, &uid, Some(item))? {
                Settlement { method: "DELETE", .. } => {
                    write!(settlements, "item: confirm\nmq-uid: {uid}\n\n").unwrap();
                }
                other => {
                    refusal = Some(other);
                    break;
                }
            }
        }

        if let Some(refusal) = refusal {
            // The return is optional, because a release also requeues the rest of the batch.
            settlements.extend(rest.next().filter(|_| chance(50)).as_ref().map(return_from));
            if !settlements.is_empty() {
                exchange(device, link, "messages=0", std::mem::take(&mut settlements).into_bytes()).await?;
            }
            refusal.send(device, link).await?;
        }
    }
}

/// Sends the puts that are due and have no outcome yet.
pub(super) async fn put(device: &Device) -> io::Result<()> {
    let unsent = || (1..).zip(device.puts(true)).filter(|(_, message)| !device.run.is_sent(message.number));
    let Some((_, first)) = unsent().next() else { return std::future::pending().await };
    device.run.sleep_until_due(first).await;
    let link = &mut Link::connect(device, HTTP_PORT).await?;
    let incarnation = http::incarnation(device, link).await?;
    let due: Vec<(u64, &Message)> =
        unsent().take_while(|(_, message)| message.due <= device.run.now()).take(PUTS_MAX).collect();
    let mut body = Vec::new();
    for (sequence, message) in &due {
        let data = message.data();
        let headers = http::put_headers(&incarnation, *sequence, message);
        let head =
            format!("item: put\nqueue: {}\nlength: {}\n{headers}\n", destination_queue(message), data.len());
        if body.len() + data.len() > 200_000 {
            break;
        }
        body.extend([head.as_bytes(), &data].concat());
    }
    if body.is_empty() {
        return http::put(device).await;
    }
    for ((_, message), outcome) in due.iter().zip(exchange(device, link, "messages=0", body).await?) {
        let status = outcome.expect(&[201, 422])?.status;
        device.record_put_outcome(message.number, status == 201);
    }
    Ok(())
}

fn return_from(message: &Response) -> String {
    format!("item: return\nmq-uid: {}\nif-match: {}\n\n", message.headers["mq-uid"], message.headers["etag"])
}

async fn exchange(
    device: &Device,
    link: &mut Link,
    query: &str,
    mut items: Vec<u8>,
) -> io::Result<Vec<Response>> {
    items.extend_from_slice(END.as_bytes());
    let response = request(device, link, "POST", &format!("exchange?{query}"), "", &items).await?;
    let mut rest = response.expect(&[200, 204])?.body;
    let mut received = Vec::new();
    while !rest.is_empty() && rest != END {
        received.push(take_item(&mut rest));
    }
    Ok(received)
}

fn take_item(rest: &mut Bytes) -> Response {
    let head = rest.split_to(rest.windows(2).position(|window| window == b"\n\n").unwrap());
    rest.advance(2);
    let lines = std::str::from_utf8(&head).unwrap().lines().map(|line| line.split_once(": ").unwrap());
    let headers = BTreeMap::from_iter(lines.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let number = |name: &str| headers.get(name).map_or(0, |number| number.parse::<usize>().unwrap());
    Response { status: number("status") as u16, body: rest.split_to(number("length")), headers }
}
