//! How a driver reaches the host. This is all that differs between the first thread of a node and the others.

use super::exchange::{Notice, Report};
use super::host::Host;
use super::proxy::Proxy;
use crate::node::error::NodeError;
use concur_core::{GroupId, Records};
use std::task::Context;
use std::time::Instant;

pub(crate) enum Reach {
    /// By calls. The host does its work in this driver's turns.
    Direct(Box<Host>),
    /// Through queues.
    Proxy(Proxy),
}

impl Reach {
    /// Returns whether there is a reason for a turn.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        match self {
            Self::Direct(host) => host.poll(cx),
            Self::Proxy(proxy) => Ok(proxy.poll(cx)),
        }
    }

    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        match self {
            Self::Direct(host) => host.next_notice(),
            Self::Proxy(proxy) => proxy.next_notice(),
        }
    }

    pub(super) fn report(&mut self, report: Report) {
        match self {
            Self::Direct(host) => host.handle(report),
            Self::Proxy(proxy) => proxy.report(report),
        }
    }

    /// Answers [`Notice::Checkpoint`].
    pub(super) fn checkpoint(&mut self, group: GroupId, records: Records) {
        match self {
            Self::Direct(host) => host.checkpoint(group, records),
            // A protocol's records cross threads only as bytes.
            Self::Proxy(proxy) => proxy.report(Report::Checkpoint(group, records.collect())),
        }
    }

    /// Whether other threads wait for this driver to flush the links and the log.
    pub(super) fn owes_flush(&self) -> bool {
        matches!(self, Self::Direct(host) if host.owes_flush())
    }

    /// Sends the reported envelopes; a proxy passes them on with the records. Returns whether some are left for a task of this thread.
    pub(super) fn flush_links(&mut self) -> bool {
        match self {
            Self::Direct(host) => host.flush_links(),
            Self::Proxy(_) => false,
        }
    }

    /// Returns when the reported records are durable, or wait for room on the disk. `sent`: tasks of this thread have something to send.
    pub(super) async fn flush_log(&mut self, sent: bool) -> Result<(), NodeError> {
        match self {
            Self::Direct(host) => host.flush_log(sent).await,
            Self::Proxy(proxy) => proxy.flush().await,
        }
    }

    /// Ends a turn. `ticks`: it is time for periodic work.
    pub(super) async fn end_turn(&mut self, now: Instant, ticks: bool) -> Result<(), NodeError> {
        match self {
            Self::Direct(host) => host.end_turn(now, ticks),
            Self::Proxy(proxy) => proxy.flush().await,
        }
    }

    /// The driver has taken its last turn.
    pub(super) fn close(&mut self) -> Result<(), NodeError> {
        match self {
            Self::Direct(host) => host.sync(),
            Self::Proxy(_) => Ok(()),
        }
    }
}
