//! One method for each MQI verb. A call that cannot be transmitted faithfully is rejected before anything is
//! sent.

use std::time::Duration;

use bytes::Bytes;
use mq_channel::{AsyncPuts, ClientEvent, Reply, Request};
use mq_wire::{
    Ccsid, CloseOptions, CompCode, GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, OpenOptions, PutOptions, Reason,
    Selector,
};

use super::Connection;
use super::pump::now;
use crate::check;
use crate::error::ClientError;
use crate::results::{GetResult, InquireResult, OpenResult, PutResult};

/// MQSTAT_TYPE_ASYNC_ERROR.
const STAT_ASYNC_ERROR: u32 = 0;

/// MQRC_OUTCOME_PENDING.
const OUTCOME_PENDING: Reason = Reason(2124);

/// The initial buffer size for a get of unknown length, as in IBM's client. Typical messages fit, and the
/// queue manager need not allocate a buffer for the maximum length.
const INITIAL_BUFFER_BYTES: u32 = 4096;

impl Connection {
    /// Opens an object (MQOPEN).
    pub async fn open(&mut self, od: Mqod, options: OpenOptions) -> Result<OpenResult, ClientError> {
        let od = self.map_check_error("MQOPEN", check::check_od(od, self.terms.fap_level))?;
        match self.call(Request::Open { od: Box::new(od), options }).await? {
            Reply::Open { reason, handle, od, defaults, .. } => {
                Ok(OpenResult { handle, reason, od: *od, defaults })
            }
            _ => Err(self.unexpected_reply()),
        }
    }

    /// Closes a handle (MQCLOSE). A warning reports an incomplete group or message, but the handle is closed
    /// regardless.
    pub async fn close(&mut self, handle: i32, options: CloseOptions) -> Result<Reason, ClientError> {
        self.call(Request::Close { handle, options }).await.map(|reply| reply.outcome().1)
    }

    /// Puts a message (MQPUT). The message is put even if there is a warning.
    ///
    /// With `PutOptions::ASYNC_RESPONSE`, if the queue manager has agreed to it, the call does not wait for a
    /// response: see [`PutResult::answered`]. Without that option it always waits, regardless of the queue's
    /// DEFPRESP.
    pub async fn put(
        &mut self,
        handle: i32,
        md: Mqmd,
        pmo: Mqpmo,
        data: Bytes,
    ) -> Result<PutResult, ClientError> {
        self.put_inner(None, handle, md, pmo, data).await
    }

    /// Opens a queue, puts a message and closes the queue (MQPUT1). Otherwise like [`put`](Self::put).
    pub async fn put1(
        &mut self,
        od: Mqod,
        md: Mqmd,
        pmo: Mqpmo,
        data: Bytes,
    ) -> Result<PutResult, ClientError> {
        let od = self.map_check_error("MQPUT1", check::check_od(od, self.terms.fap_level))?;
        self.put_inner(Some(Box::new(od)), 0, md, pmo, data).await
    }

    /// Gets a message (MQGET). Returns `None` if no matching message is available within the wait (2033).
    /// `gmo` sets the wait with `GetOptions::WAIT` and `wait_interval`, and the call waits at least that long
    /// for the response.
    ///
    /// A message longer than `buffer_length` is an error and stays on its queue, unless `gmo` has
    /// `ACCEPT_TRUNCATED_MSG`.
    pub async fn get(
        &mut self,
        handle: i32,
        md: Mqmd,
        gmo: Mqgmo,
        buffer_length: u32,
    ) -> Result<Option<GetResult>, ClientError> {
        let gmo = self.map_check_error("MQGET", check::check_gmo(gmo, self.terms.fap_level))?;
        let md = with_client_ccsid(md);
        let reply = self.call(Request::Get { handle, md, gmo, buffer_length }).await;
        self.parse_get_reply(reply)
    }

    /// Sends `count` identical gets in one write, then reads their results in order. `gmo` must not wait. A
    /// get that finds no message may be followed by one that does. The outer error means that the connection
    /// broke.
    ///
    /// IBM does not document concurrent calls on one conversation, so a queue manager may close the channel.
    /// Keep `count` small enough for the requests, about 600 bytes each, to fit the socket buffers.
    pub async fn get_pipelined(
        &mut self,
        handle: i32,
        md: Mqmd,
        gmo: Mqgmo,
        buffer_length: u32,
        count: usize,
    ) -> Result<Vec<Result<Option<GetResult>, ClientError>>, ClientError> {
        let gmo = self.map_check_error("MQGET", check::check_gmo(gmo, self.terms.fap_level))?;
        let request = Request::Get { handle, md: with_client_ccsid(md), gmo, buffer_length };
        let replies = self.pipeline(request, count).await?;
        Ok(replies.into_iter().map(|reply| self.parse_get_reply(reply)).collect())
    }

    /// Gets a message of any length. Starts with a small buffer and retries with a larger one after 2080. The
    /// total wait does not exceed that of `gmo`. If another application takes the message between attempts,
    /// the next one is returned. A browse that fails with 2080 does not move the cursor.
    pub async fn get_whole(
        &mut self,
        handle: i32,
        md: Mqmd,
        gmo: Mqgmo,
    ) -> Result<Option<GetResult>, ClientError> {
        self.get_growing(handle, md, gmo, INITIAL_BUFFER_BYTES).await
    }

    /// Like [`get_whole`](Self::get_whole), but starts with `buffer_length`. A caller that knows the usual
    /// length of its messages saves the round trip of the retry.
    pub async fn get_growing(
        &mut self,
        handle: i32,
        md: Mqmd,
        mut gmo: Mqgmo,
        mut buffer_length: u32,
    ) -> Result<Option<GetResult>, ClientError> {
        let interval =
            u64::try_from(gmo.wait_interval).ok().filter(|_| gmo.options.contains(GetOptions::WAIT));
        let deadline = interval.map(|milliseconds| now() + Duration::from_millis(milliseconds));
        loop {
            match self.get(handle, md.clone(), gmo.clone(), buffer_length).await {
                Err(ClientError::TooLongForBuffer { total_length, .. }) if total_length > buffer_length => {
                    buffer_length = total_length;
                }
                other => return other,
            }
            if let Some(deadline) = deadline {
                let remaining = deadline.saturating_duration_since(now()).as_millis();
                gmo.wait_interval = i32::try_from(remaining).unwrap_or(i32::MAX);
            }
        }
    }

    /// Queries attributes (MQINQ). `char_length` is the total length of the character attributes. Any excess
    /// is filled with blanks.
    pub async fn inquire(
        &mut self,
        handle: i32,
        selectors: Vec<Selector>,
        char_length: u32,
    ) -> Result<InquireResult, ClientError> {
        // Integer selectors (MQIA_*) are at most 2000, and character selectors (MQCA_*) are above that.
        let ints = selectors.iter().filter(|selector| selector.0 <= 2000).count();
        let int_count = u32::try_from(ints).unwrap_or(u32::MAX);
        match self.call(Request::Inquire { handle, selectors, int_count, char_length }).await? {
            Reply::Inquire { reason, ints, chars, .. } => Ok(InquireResult { reason, ints, chars }),
            _ => Err(self.unexpected_reply()),
        }
    }

    /// Sets attributes (MQSET). Integers and characters are in selector order; characters are ISO 8859-1,
    /// with each attribute at its fixed length. Returns the warning, or NONE.
    pub async fn set(
        &mut self,
        handle: i32,
        selectors: Vec<Selector>,
        ints: Vec<i32>,
        chars: Vec<u8>,
    ) -> Result<Reason, ClientError> {
        let request = Request::Set { handle, selectors, ints, chars };
        self.call(request).await.map(|reply| reply.outcome().1)
    }

    /// Reserves ids for asynchronous puts, unless `count` of them remain. A put does this itself, but hides a
    /// refusal by waiting for its reply.
    #[doc(hidden)]
    pub async fn reserve_ids(&mut self, count: u32) -> Result<(), ClientError> {
        if self.ids.has_at_least(count) {
            return Ok(());
        }
        if !self.can_reserve {
            self.query_reserve().await?;
            self.can_reserve = true;
        }
        let call = Request::Reserve.name();
        match self.exchange(call, Request::Reserve).await? {
            ClientEvent::Reserved { ids, .. } => self.ids = ids.into(),
            refusal => drop(self.reply_to_result(call, refusal)?),
        }
        Ok(())
    }

    /// Returns the outcome of asynchronous puts since the previous call (MQSTAT).
    pub async fn stat(&mut self) -> Result<AsyncPuts, ClientError> {
        match self.call(Request::Stat { kind: STAT_ASYNC_ERROR }).await? {
            Reply::Stat { puts, .. } => Ok(puts),
            _ => Err(self.unexpected_reply()),
        }
    }

    /// Commits the unit of work (MQCMIT). If the connection breaks during the call, the outcome is unknown
    /// ([`ClientError::OutcomeUnknown`]). If the queue manager backs it out instead, the call fails
    /// with 2003.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.end_unit_of_work(Request::Commit).await
    }

    /// Backs out the unit of work (MQBACK).
    pub async fn back(&mut self) -> Result<(), ClientError> {
        self.end_unit_of_work(Request::Back).await
    }

    /// Disconnects (MQDISC), which **commits** an open unit of work, and closes the socket. To back out, call
    /// [`back`](Self::back) first or drop the connection.
    pub async fn disconnect(mut self) -> Result<(), ClientError> {
        let outcome = self.end_unit_of_work(Request::Disconnect).await;
        if matches!(outcome, Ok(()) | Err(ClientError::Call { .. })) {
            self.flush_and_shutdown().await;
        }
        outcome
    }

    /// Interprets the reply to an MQGET.
    fn parse_get_reply(
        &mut self,
        reply: Result<Reply, ClientError>,
    ) -> Result<Option<GetResult>, ClientError> {
        match reply {
            Ok(Reply::Get { reason, md, gmo, total_length, data, .. }) => {
                if reason != Reason::TRUNCATED_MSG_FAILED {
                    return Ok(Some(GetResult { reason, md, gmo, total_length, data }));
                }
                // A larger buffer would not help, because buffer lengths are capped at the channel limit.
                if total_length > self.terms.max_msg_length {
                    let (length, max) = (total_length as usize, self.terms.max_msg_length);
                    return Err(ClientError::TooLongForChannel { length, max });
                }
                let start = Box::new(GetResult { reason, md, gmo, total_length, data });
                Err(ClientError::TooLongForBuffer { total_length, start })
            }
            Ok(_) => Err(self.unexpected_reply()),
            Err(ClientError::Call { reason: Reason::NO_MSG_AVAILABLE, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes a call that ends the unit of work. Two warnings become errors: the work was backed out (2003),
    /// or its outcome is pending (2124).
    async fn end_unit_of_work(&mut self, request: Request) -> Result<(), ClientError> {
        let call = request.name();
        match self.call(request).await?.outcome() {
            (CompCode::WARNING, reason) if [Reason::BACKED_OUT, OUTCOME_PENDING].contains(&reason) => {
                Err(ClientError::Call { call, reason })
            }
            _ => Ok(()),
        }
    }

    async fn put_inner(
        &mut self,
        od: Option<Box<Mqod>>,
        handle: i32,
        md: Mqmd,
        pmo: Mqpmo,
        data: Bytes,
    ) -> Result<PutResult, ClientError> {
        let md = with_client_ccsid(md);
        let call = if od.is_some() { "MQPUT1" } else { "MQPUT" };
        let pmo = self.map_check_error(call, check::check_pmo(pmo, self.terms.fap_level))?;
        if self.terms.unanswered_puts && check::can_put_async(&md, &pmo) {
            // Without reserved ids, wait for the reply, because the caller could not learn the ids otherwise.
            if let Some((md, pmo)) = self.assign_reserved_ids(&md, &pmo).await? {
                let request = put_request(od.clone(), handle, md.clone(), pmo.clone(), data);
                self.send_async_put(call, request, pmo.options.contains(PutOptions::SYNCPOINT)).await?;
                return Ok(PutResult { reason: Reason::NONE, answered: false, od, md, pmo });
            }
        }
        self.put_sync(od, handle, md, pmo, data).await
    }

    async fn put_sync(
        &mut self,
        od: Option<Box<Mqod>>,
        handle: i32,
        md: Mqmd,
        pmo: Mqpmo,
        data: Bytes,
    ) -> Result<PutResult, ClientError> {
        match self.call(put_request(od, handle, md, pmo, data)).await? {
            Reply::Put { reason, md, pmo, .. } => Ok(PutResult { reason, answered: true, od: None, md, pmo }),
            Reply::Put1 { reason, od, md, pmo, .. } => {
                Ok(PutResult { reason, answered: true, od: Some(od), md, pmo })
            }
            _ => Err(self.unexpected_reply()),
        }
    }

    /// Fills in the ids that the queue manager would generate, using reserved ids. Returns `None` if the
    /// queue manager does not reserve any.
    async fn assign_reserved_ids(
        &mut self,
        md: &Mqmd,
        pmo: &Mqpmo,
    ) -> Result<Option<(Mqmd, Mqpmo)>, ClientError> {
        let new_msg_id = pmo.options.contains(PutOptions::NEW_MSG_ID) || md.msg_id.is_none();
        let new_correl_id = pmo.options.contains(PutOptions::NEW_CORREL_ID);
        let needed = u32::from(new_msg_id) + u32::from(new_correl_id);
        match self.reserve_ids(needed).await {
            Err(ClientError::Call { .. }) => return Ok(None),
            reserved => reserved?,
        }
        let (mut md, mut pmo) = (md.clone(), pmo.clone());
        if new_msg_id {
            let Some(id) = self.ids.next() else { return Ok(None) };
            md.msg_id = id;
        }
        if new_correl_id {
            let Some(id) = self.ids.next() else { return Ok(None) };
            md.correl_id = id.into();
        }
        pmo.options -= PutOptions::NEW_MSG_ID | PutOptions::NEW_CORREL_ID;
        Ok(Some((md, pmo)))
    }

    fn map_check_error<T>(&self, call: &'static str, checked: Result<T, Reason>) -> Result<T, ClientError> {
        checked.map_err(|reason| ClientError::Call { call, reason })
    }
}

/// Replaces CCSID 0 with the client's character set, which is what it means in a client's descriptor. The
/// queue manager would substitute its own, which may be EBCDIC.
fn with_client_ccsid(md: Mqmd) -> Mqmd {
    if md.ccsid == Ccsid::Q_MGR { Mqmd { ccsid: Ccsid::LATIN_1, ..md } } else { md }
}

fn put_request(od: Option<Box<Mqod>>, handle: i32, md: Mqmd, pmo: Mqpmo, data: Bytes) -> Request {
    match od {
        Some(od) => Request::Put1 { od, md, pmo, data },
        None => Request::Put { handle, md, pmo, data },
    }
}
