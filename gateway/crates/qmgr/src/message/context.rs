//! Sets a message's context fields, which record the user and application that put it, and when.

use mq_wire::{ApplName, ApplType, Mqmd, OpenOptions, PutOptions, Reason, UserId};

use crate::clock::put_date_time;
use crate::mqi::connection::Handle;
use crate::mqi::verb::{Context, Now};

/// The identity of the putting application, and the source of the message context.
#[derive(Debug)]
pub(crate) struct Sender<'a> {
    pub(crate) user: UserId,
    pub(crate) appl_name: ApplName,
    pub(crate) appl_type: ApplType,
    pub(crate) context: ContextSource<'a>,
    /// Whether the user in an MQXQH that the sender has written itself is believed.
    pub(crate) vouches_for_header: bool,
}

/// The source of a message's context fields.
#[derive(Debug)]
pub(crate) enum ContextSource<'a> {
    Default,
    None,
    SetIdentity,
    SetAll,
    PassIdentity(&'a Context),
    PassAll(&'a Context),
}

/// Checks that the handle was opened for the requested context option (2093 to 2096). MQOO_SET_ALL_CONTEXT
/// implies the other three. MQOO_SET_IDENTITY_CONTEXT and MQOO_PASS_ALL_CONTEXT imply
/// MQOO_PASS_IDENTITY_CONTEXT.
pub(crate) fn check_context(handle: &Handle, options: PutOptions) -> Result<(), Reason> {
    let set_identity = OpenOptions::SET_IDENTITY_CONTEXT | OpenOptions::SET_ALL_CONTEXT;
    let pass_all = OpenOptions::PASS_ALL_CONTEXT | OpenOptions::SET_ALL_CONTEXT;
    let pass_identity = OpenOptions::PASS_IDENTITY_CONTEXT | pass_all | set_identity;
    let pairs = [
        (PutOptions::PASS_ALL_CONTEXT, pass_all, Reason::NOT_OPEN_FOR_PASS_ALL),
        (PutOptions::PASS_IDENTITY_CONTEXT, pass_identity, Reason::NOT_OPEN_FOR_PASS_IDENT),
        (PutOptions::SET_ALL_CONTEXT, OpenOptions::SET_ALL_CONTEXT, Reason::NOT_OPEN_FOR_SET_ALL),
        (PutOptions::SET_IDENTITY_CONTEXT, set_identity, Reason::NOT_OPEN_FOR_SET_IDENT),
    ];
    for (requested, opened, reason) in pairs {
        if options.contains(requested) && !handle.options.intersects(opened) {
            return Err(reason);
        }
    }
    Ok(())
}

/// Selects the source of the context from the put options (2097, 2098).
pub(crate) fn select_context<'a>(
    from: Option<&Handle>,
    options: PutOptions,
    passed: Option<&'a Context>,
) -> Result<ContextSource<'a>, Reason> {
    if options.intersects(PutOptions::PASS_ALL_CONTEXT | PutOptions::PASS_IDENTITY_CONTEXT) {
        if !from.is_some_and(|handle| handle.options.contains(OpenOptions::SAVE_ALL_CONTEXT)) {
            return Err(Reason::CONTEXT_HANDLE_ERROR);
        }
        let context = passed.ok_or(Reason::CONTEXT_NOT_AVAILABLE)?;
        let all = options.contains(PutOptions::PASS_ALL_CONTEXT);
        return Ok(if all { ContextSource::PassAll(context) } else { ContextSource::PassIdentity(context) });
    }
    Ok(match options {
        options if options.contains(PutOptions::SET_ALL_CONTEXT) => ContextSource::SetAll,
        options if options.contains(PutOptions::SET_IDENTITY_CONTEXT) => ContextSource::SetIdentity,
        options if options.contains(PutOptions::NO_CONTEXT) => ContextSource::None,
        _ => ContextSource::Default,
    })
}

/// Writes the context into the descriptor. The default context has no application data. It has no accounting
/// token either, because the queue manager has no accounting information for users.
pub(crate) fn set_context(now: Now, sender: &Sender<'_>, md: &mut Mqmd) {
    let (put_date, put_time) = put_date_time(now.wall_ms);
    let default_context = Context {
        user_identifier: sender.user,
        put_appl_type: sender.appl_type,
        put_appl_name: sender.appl_name,
        put_date,
        put_time,
        ..Context::default()
    };
    let given = Context::from_descriptor(md);
    let identity_of = |identity: &Context| Context {
        user_identifier: identity.user_identifier,
        accounting_token: identity.accounting_token,
        appl_identity_data: identity.appl_identity_data,
        ..default_context.clone()
    };
    let context = match sender.context {
        ContextSource::Default => default_context,
        ContextSource::None => Context { put_appl_type: ApplType::NO_CONTEXT, ..Context::default() },
        ContextSource::SetIdentity => identity_of(&given),
        ContextSource::PassIdentity(passed) => identity_of(passed),
        ContextSource::SetAll => given,
        ContextSource::PassAll(passed) => passed.clone(),
    };
    write_context(md, &context);
}

fn write_context(md: &mut Mqmd, context: &Context) {
    md.user_identifier = context.user_identifier;
    md.accounting_token = context.accounting_token;
    md.appl_identity_data = context.appl_identity_data;
    md.put_appl_type = context.put_appl_type;
    md.put_appl_name = context.put_appl_name;
    md.put_date = context.put_date;
    md.put_time = context.put_time;
    md.appl_origin_data = context.appl_origin_data;
}

/// Returns the descriptor to give back to the application: its own, updated with the stored message's ids,
/// context, and position in its group and logical message.
pub(crate) fn returned_descriptor(requested: Mqmd, stored: &Mqmd) -> Mqmd {
    let mut md = Mqmd { msg_id: stored.msg_id, correl_id: stored.correl_id, ..requested };
    if md.version >= 2 {
        (md.group_id, md.msg_seq_number, md.offset) = (stored.group_id, stored.msg_seq_number, stored.offset);
    }
    write_context(&mut md, &Context::from_descriptor(stored));
    md
}
