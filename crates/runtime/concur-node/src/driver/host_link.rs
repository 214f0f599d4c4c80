//! `HostLink` connects a driver to the host. It is the only difference between a node's first thread and the others.

use super::host::Host;
use super::notices::Notice;
use super::pause_meter::Tick;
use super::proxy::Proxy;
use super::reports::{CheckpointRecords, Report, ReportSink};
use crate::error::NodeError;
use concur_base::GroupId;
use std::task::Context;
use std::time::Instant;

pub(crate) enum HostLink {
    /// Direct calls. The host runs within this driver's event loop.
    Direct(Box<Host>),
    /// Queues to the host's thread.
    Proxy(Proxy),
}

impl HostLink {
    /// Polls the host or its proxy. Returns whether there are events to process.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        match self {
            Self::Direct(host) => host.poll(cx).or_else(|error| host.tolerate_disk_loss(error).map(|()| true)),
            Self::Proxy(proxy) => Ok(proxy.poll(cx)),
        }
    }

    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        match self {
            Self::Direct(host) => host.next_notice(),
            Self::Proxy(proxy) => proxy.next_notice(),
        }
    }

    /// Whether the host needs this driver to flush the links and the log.
    pub(super) fn needs_flush(&self) -> bool {
        matches!(self, Self::Direct(host) if host.needs_flush())
    }

    /// Sends the reported envelopes; a proxy forwards them later, with the records. Returns whether any are left for a task on this thread.
    pub(super) fn flush_links(&mut self) -> bool {
        match self {
            Self::Direct(host) => host.flush_links(),
            Self::Proxy(_) => false,
        }
    }

    /// Starts making the reported records durable, and waits for that if the disk is fast. `has_outgoing` is true if tasks on this thread
    /// have data to send.
    pub(super) async fn flush_log(&mut self, has_outgoing: bool) -> Result<(), NodeError> {
        match self {
            Self::Direct(host) => host.flush_log(has_outgoing).await.or_else(|error| host.tolerate_disk_loss(error)),
            Self::Proxy(proxy) => proxy.flush().await,
        }
    }

    /// Ends an iteration. `is_tick_due` is true if periodic work should run.
    pub(super) async fn end_iteration(&mut self, now: Instant, tick: Option<Tick>) -> Result<(), NodeError> {
        match self {
            Self::Direct(host) => host.end_iteration(now, tick).or_else(|error| host.tolerate_disk_loss(error)),
            Self::Proxy(proxy) => proxy.flush().await,
        }
    }

    /// Called after the driver's last iteration.
    pub(super) fn close(&mut self) -> Result<(), NodeError> {
        match self {
            Self::Direct(host) => host.close(),
            Self::Proxy(_) => Ok(()),
        }
    }
}

impl ReportSink for HostLink {
    fn report(&mut self, report: Report) {
        match self {
            Self::Direct(host) => host.handle_report(report),
            Self::Proxy(proxy) => proxy.report(report),
        }
    }

    fn report_checkpoint(&mut self, group: GroupId, records: CheckpointRecords) {
        match self {
            Self::Direct(host) => host.checkpoint(group, records),
            // A protocol's records cross threads only as bytes.
            Self::Proxy(proxy) => proxy.report(Report::Checkpoint(group, records.collect())),
        }
    }
}
