//! MQPUT and MQPUT1: authorizes the put, assigns the message to a unit of work and builds the response.
//!
//! `check` validates the call, and `store` stores the message.

mod check;
mod store;

use ::store::{Batch, BodyFile};
use bytes::Bytes;
use mq_wire::{CompCode, Mqmd, Mqod, Mqpmo, ObjectType, OpenOptions, PutOptions, Reason};
use mqsc::ObjectKind;

pub use self::check::check_message;
use self::check::{Call, check_options};
pub(crate) use self::store::{ANY_LENGTH, Message};
use crate::manager::{QueueManager, Response};
use crate::message::context::{Sender, check_context, returned_descriptor, select_context};
use crate::message::order::PutGroupState;
use crate::mqi::connection::{Route, Target};
use crate::mqi::open::check_selector;
use crate::mqi::verb::{
    ConnId, Context, Effect, Now, Properties, Put1Request, PutRequest, PutResponse, Reply,
};

/// The arguments common to MQPUT and MQPUT1.
struct PutArgs {
    md: Mqmd,
    pmo: Mqpmo,
    body: Bytes,
    properties: Properties,
    file: Option<BodyFile>,
    passed_context: Option<Box<Context>>,
    /// The handle's incomplete group or logical message, if any.
    put_group_state: Option<Box<PutGroupState>>,
    /// Whether the call is MQPUT1.
    is_put1: bool,
    delay_ms: u32,
}

/// The arguments of MQPUT and MQPUT1 that are not part of the request.
pub(crate) struct PutExtras {
    pub(crate) file: Option<BodyFile>,
    pub(crate) delay_ms: u32,
}

impl QueueManager {
    pub(crate) fn put(
        &mut self,
        now: Now,
        conn: ConnId,
        request: PutRequest,
        PutExtras { file, delay_ms }: PutExtras,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Response, Reason> {
        let PutRequest { handle: number, md, pmo, body, passed: passed_context, properties } = request;
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(number)?;
        check_options(Call::Put, &pmo)?;
        let Target::Queue(route) = &handle.target else { return Err(Reason::NOT_OPEN_FOR_OUTPUT) };
        if !handle.options.contains(OpenOptions::OUTPUT) {
            return Err(Reason::NOT_OPEN_FOR_OUTPUT);
        }
        check_context(handle, pmo.options)?;
        let (route, put_group_state) = (route.clone(), handle.put_group_state.clone());
        let (in_unit, had_put_order) =
            (pmo.options.contains(PutOptions::SYNCPOINT), put_group_state.is_some());
        let put = PutArgs {
            md,
            pmo,
            body,
            properties,
            file,
            passed_context,
            put_group_state,
            is_put1: false,
            delay_ms,
        };
        let (response, order) = self.put_to_route(now, conn, &route, put, batch, out)?;
        if let Some(connection) = self.connections.get_mut(&conn) {
            if in_unit && (had_put_order || order.is_some()) {
                connection.save_group_state(number);
            }
            if let Some(handle) = connection.handles.get_mut(&number) {
                handle.put_group_state = order;
            }
        }
        Ok(response)
    }

    pub(crate) fn put1(
        &mut self,
        now: Now,
        conn: ConnId,
        request: Put1Request,
        PutExtras { file, delay_ms }: PutExtras,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Response, Reason> {
        let Put1Request { od, md, pmo, body, passed: passed_context, properties } = request;
        let rights = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?.rights;
        check_options(Call::Put1, &pmo)?;
        self.check_quiescing(conn, pmo.options.contains(PutOptions::FAIL_IF_QUIESCING))?;
        match od.object_type {
            ObjectType::Q => {}
            ObjectType::TOPIC => return Err(Reason::FUNCTION_NOT_SUPPORTED),
            _ => return Err(Reason::OBJECT_TYPE_ERROR),
        }
        reject_distribution_list(&od)?;
        let mut options = OpenOptions::OUTPUT;
        check_selector(&od, options, false)?;
        for (put, open) in [
            (PutOptions::SET_ALL_CONTEXT, OpenOptions::SET_ALL_CONTEXT),
            (PutOptions::SET_IDENTITY_CONTEXT, OpenOptions::SET_IDENTITY_CONTEXT),
            (PutOptions::PASS_ALL_CONTEXT, OpenOptions::PASS_ALL_CONTEXT),
            (PutOptions::PASS_IDENTITY_CONTEXT, OpenOptions::PASS_IDENTITY_CONTEXT),
            (PutOptions::ALTERNATE_USER_AUTHORITY, OpenOptions::ALTERNATE_USER_AUTHORITY),
        ] {
            options.set(open, pmo.options.contains(put));
        }
        let route = self.route(&od, options, rights)?;
        self.check_not_model(&route)?;
        let put = PutArgs {
            md,
            pmo,
            body,
            properties,
            file,
            passed_context,
            put_group_state: None,
            is_put1: true,
            delay_ms,
        };
        self.put_to_route(now, conn, &route, put, batch, out).map(|(response, _)| response)
    }

    /// Rejects a put to a model queue with reason 2057.
    pub(crate) fn check_not_model(&self, route: &Route) -> Result<(), Reason> {
        let object = self.directory.get(route.local_queue);
        let model = object.is_some_and(|object| object.definition.kind == ObjectKind::ModelQueue);
        if model { Err(Reason::Q_TYPE_ERROR) } else { Ok(()) }
    }

    fn put_to_route(
        &mut self,
        now: Now,
        conn: ConnId,
        route: &Route,
        put: PutArgs,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(Response, Option<Box<PutGroupState>>), Reason> {
        let PutArgs { md, pmo, body, properties, file, passed_context, put_group_state, is_put1, delay_ms } =
            put;
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let options = pmo.options;
        self.check_quiescing(conn, options.contains(PutOptions::FAIL_IF_QUIESCING))?;
        let messages_max = self.unit_messages_max();
        let rights = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?.rights;
        // An application that passes context forwards another's message, such as a dead letter, and has not written it.
        let is_forwarded =
            options.intersects(PutOptions::PASS_ALL_CONTEXT | PutOptions::PASS_IDENTITY_CONTEXT);
        let vouches_for_header =
            !is_forwarded && self.takes_raw_header(route) && self.may_set_identity(rights, route);
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let context =
            select_context(connection.handles.get(&pmo.context), options, passed_context.as_deref())?;
        let sender = Sender {
            user: connection.user,
            appl_name: connection.appl_name,
            appl_type: connection.appl_type,
            context,
            vouches_for_header,
        };
        let in_unit = options.contains(PutOptions::SYNCPOINT);
        let (unit_id, unit_messages) = (connection.unit.id, connection.unit.messages());
        let message = Message {
            md: md.clone(),
            body,
            file,
            options,
            put_group_state,
            header_allowance: 0,
            skip_descriptor_checks: false,
            check_headers: true,
            properties,
        };
        let mut prepared = self.prepare(now, &sender, route, message, batch.start())?;
        if delay_ms > 0 {
            prepared.due_ms = now.wall_ms + u64::from(delay_ms);
        }
        if in_unit && unit_messages + prepared.message_count(route.remote) > messages_max {
            return Err(Reason::SYNCPOINT_LIMIT_REACHED);
        }
        if !in_unit && prepared.is_segmented() && unit_messages > 0 {
            // Segmentation needs its own unit of work, but the application already has one open and the put
            // is outside it.
            return Err(Reason::UOW_NOT_AVAILABLE);
        }
        let unit = in_unit.then(|| unit_id.unwrap_or_else(|| batch.new_unit()));
        let (reason, persistent, order) =
            (prepared.reason, prepared.is_persistent(), prepared.put_group_state.take());
        let md = returned_descriptor(md, &prepared.md);
        let held = self.write(now, route, prepared, unit, batch)?;
        self.count(conn, Some(route.local_queue), |traffic| {
            let messages = if is_put1 { &mut traffic.put1s } else { &mut traffic.puts };
            messages.count(persistent, length);
        });
        if !in_unit {
            let position = persistent.then(|| batch.position());
            self.make_visible(now, held, position, batch, out);
        } else if let Some(connection) = self.connections.get_mut(&conn) {
            connection.unit.begin(now);
            connection.unit.id = unit;
            connection.unit.triggers += self.triggers.count_caused_by(&held);
            connection.unit.puts.extend(held.into_iter().map(|held| self.held.add(held)));
        }
        let pmo = self.with_pmo_output(pmo, route);
        let cc = if reason == Reason::NONE { CompCode::OK } else { CompCode::WARNING };
        let after_durable = (persistent && !in_unit).then(|| batch.position());
        let put = PutResponse { cc, reason, md, pmo };
        Ok((Response::deferred(after_durable, Reply::Put(Box::new(put))), order))
    }

    /// Sets the output fields of the put options to the resolved destination.
    fn with_pmo_output(&self, mut pmo: Mqpmo, route: &Route) -> Mqpmo {
        pmo.known_dest_count = i32::from(!route.remote);
        pmo.unknown_dest_count = i32::from(route.remote);
        pmo.invalid_dest_count = 0;
        pmo.resolved_q_name = route.queue;
        pmo.resolved_q_mgr_name = route.q_mgr;
        if pmo.options.contains(PutOptions::RESOLVE_LOCAL_Q)
            && let Some(object) = self.directory.get(route.local_queue)
        {
            pmo.resolved_q_name = object.definition.queue_name();
            pmo.resolved_q_mgr_name = self.settings.name;
        }
        pmo
    }
}

/// Rejects a distribution list with reason 2044. The queue manager reports DISTL(NO), so it does not support
/// the list fields of a version 2 object descriptor.
pub(crate) fn reject_distribution_list(od: &Mqod) -> Result<(), Reason> {
    if od.version >= 2 && od.recs_present != 0 { Err(Reason::OD_ERROR) } else { Ok(()) }
}
