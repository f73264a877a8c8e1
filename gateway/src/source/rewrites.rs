//! Finds the device in an address as the configured `destination-rewrite` exits would, without running the chain.

use std::sync::Arc;

use bytes::BytesMut;
use mq_wire::{Coding, Mqxqh, QMgrName, QName, Reader, Writer};
use mqe::DeviceName;
use mqe_exits::{DestinationRewrite, RewriteOptions};

use crate::settings::Config;

#[derive(Debug)]
pub(crate) struct Rewrites {
    gateway_names: Arc<[QMgrName]>,
    options: Vec<RewriteOptions>,
}

impl Rewrites {
    pub(crate) fn new(config: &Config) -> Self {
        let exits = config.chain().into_iter().filter(|exit| exit.config.kind == DestinationRewrite::KIND);
        let options = exits.filter_map(|exit| RewriteOptions::from_data(&exit.config.data).ok()).collect();
        Self { gateway_names: config.gateway_names(), options }
    }

    pub(crate) fn device_address(&self, queue: QName, q_mgr: QMgrName) -> Option<(QName, DeviceName)> {
        let header = Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, ..Mqxqh::default() };
        let mut bytes = BytesMut::new();
        header.encode(&mut Writer::new(&mut bytes, Coding::NATIVE));
        for options in &self.options {
            mqe_exits::rewrite(&mut bytes, options, &self.gateway_names);
        }

        let header = Mqxqh::decode(&mut Reader::new(&bytes, Coding::NATIVE)).ok()?;
        let device = Some(header.remote_q_mgr_name).filter(|name| !self.gateway_names.contains(name))?;
        Some((header.remote_q_name, DeviceName::parse_name_or_class(&device.to_string()).ok()?))
    }
}
