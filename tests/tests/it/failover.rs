//! Clients follow a gateway from node to node.

mod cluster;
