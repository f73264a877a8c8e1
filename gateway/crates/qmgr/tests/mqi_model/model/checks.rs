//! Validates puts. Each check returns all errors rather than the first, because IBM does not document the
//! order of the checks.

use super::{Context, Handle, Model, Resolution, TEMPORARY};
use crate::calls::value::*;
use crate::calls::{Conn, Hobj, Md};

impl Model {
    /// Returns 2046 if mutually exclusive options are combined.
    pub(crate) fn put_option_errors(options: i32) -> Vec<i32> {
        let syncpoints = options & (PMO_SYNCPOINT | PMO_NO_SYNCPOINT);
        if syncpoints.count_ones() > 1 || (options & PMO_CONTEXTS).count_ones() > 1 {
            vec![2046]
        } else {
            Vec::new()
        }
    }

    /// Returns the errors caused by the options and the handle's open options, and the context to pass.
    pub(crate) fn handle_errors(
        &self,
        conn: Conn,
        handle: &Handle,
        options: i32,
        context: Hobj,
    ) -> (Vec<i32>, Option<Context>) {
        let mut errors = Self::put_option_errors(options);
        if handle.conn != conn {
            errors.push(2019);
        }
        if handle.options & OO_OUTPUT == 0 {
            errors.push(2039);
        }
        // The MQOO_SET_* options imply the corresponding MQOO_PASS_* options.
        let requirements = [
            (PMO_PASS_ALL, OO_PASS_ALL | OO_SET_ALL, 2093),
            (PMO_PASS_IDENTITY, OO_PASS_IDENTITY | OO_PASS_ALL | OO_SET_IDENTITY | OO_SET_ALL, 2094),
            (PMO_SET_ALL, OO_SET_ALL, 2095),
            (PMO_SET_IDENTITY, OO_SET_IDENTITY | OO_SET_ALL, 2096),
        ];
        for (option, open, reason) in requirements {
            if options & option != 0 && handle.options & open == 0 {
                errors.push(reason);
            }
        }
        let mut passed = None;
        if options & (PMO_PASS_ALL | PMO_PASS_IDENTITY) != 0 {
            let from = self.handles.get(&context).filter(|h| h.conn == conn && h.options & OO_SAVE_ALL != 0);
            passed = from.and_then(|from| from.saved_context.clone());
            match from {
                None => errors.push(2097),
                Some(_) if passed.is_none() => errors.push(2098),
                Some(_) => {}
            }
        }
        (errors, passed)
    }

    pub(crate) fn md_errors(md: &Md) -> Vec<i32> {
        let reports = RO_COA_FULL | RO_COD_FULL | RO_EXPIRATION_FULL | RO_EXCEPTION_FULL;
        let checks = [
            (!(1..=999_999_999).contains(&md.msg_type), 2029),
            (md.expiry != -1 && md.expiry <= 0, 2013),
            (![0, 1, 2].contains(&md.persistence), 2047),
            (md.priority < -1, 2050),
            ((md.msg_type == 1 || md.report & reports != 0) && md.reply_q.is_empty(), 2027),
            (!(1..=999_999_999).contains(&md.seq), 2250),
            (!(0..=999_999_999).contains(&md.offset), 2251),
        ];
        checks.into_iter().filter(|(failed, _)| *failed).map(|(_, reason)| reason).collect()
    }

    /// Returns the errors caused by the queues on the resolution path. `md` must already have its defaults
    /// applied.
    pub(crate) fn destination_errors(&self, resolved: &Resolution, md: &Md, length: usize) -> Vec<i32> {
        let object = &self.objects[resolved.object];
        let header = if resolved.remote.is_some() { 4000 } else { 0 };
        let checks = [
            (object.deleted, 2052),
            (resolved.path.iter().any(|index| self.objects[*index].def.put_inhibited), 2051),
            (md.persistence == 1 && object.def.dynamic == TEMPORARY, 2048),
            (length > self.settings.max_length, 2031),
            (length + header > object.def.max_length, 2030),
            (self.depth(resolved.object) >= object.def.max_depth, 2053),
        ];
        checks.into_iter().filter(|(failed, _)| *failed).map(|(_, reason)| reason).collect()
    }
}
