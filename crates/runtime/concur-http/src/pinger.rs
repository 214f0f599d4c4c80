//! `Pinger` sends the server's HTTP/2 pings: to detect a dead client, and to measure a busy one's backlog. `h2` allows one at a time.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use h2::{Ping, PingPong};
use tokio::time::{Sleep, sleep};

use crate::backlog_age::BacklogAge;
use crate::limits::ServeLimits;

pub(super) struct Pinger<'l> {
    ping_pong: Option<PingPong>,
    is_ping_in_flight: bool,
    /// Fires when the client may have become idle, or has been silent for too long after a keepalive ping.
    timer: Pin<Box<Sleep>>,
    is_awaiting_keepalive: bool,
    limits: &'l ServeLimits,
    pub(super) backlog: BacklogAge,
}

impl<'l> Pinger<'l> {
    pub(super) fn new(ping_pong: Option<PingPong>, limits: &'l ServeLimits) -> Self {
        let timer = Box::pin(sleep(limits.ping_interval));
        Self { ping_pong, is_ping_in_flight: false, timer, is_awaiting_keepalive: false, limits, backlog: BacklogAge::default() }
    }

    /// Sends the pings that are due. Is ready when a keepalive ping has timed out.
    pub(super) fn poll_timeout(&mut self, cx: &mut Context<'_>, has_backlog: bool, idle_time: impl Fn() -> Duration) -> Poll<()> {
        if self.is_ping_in_flight && self.ping_pong.as_mut().is_some_and(|ping_pong| ping_pong.poll_pong(cx).is_ready()) {
            self.is_ping_in_flight = false;
            self.backlog.record_pong(Instant::now());
            if std::mem::take(&mut self.is_awaiting_keepalive) {
                self.timer.set(sleep(self.limits.ping_interval));
            }
        }
        self.backlog.record_slice(has_backlog, Instant::now);
        if has_backlog && self.backlog.needs_ping(Instant::now()) {
            self.send_ping();
        }
        while !self.limits.ping_interval.is_zero() && self.timer.as_mut().poll(cx).is_ready() {
            if self.is_awaiting_keepalive {
                return Poll::Ready(());
            }
            let remaining = self.limits.ping_interval.checked_sub(idle_time());
            if remaining.is_none() {
                self.is_awaiting_keepalive = true;
                self.send_ping();
            }
            self.timer.set(sleep(remaining.unwrap_or(self.limits.ping_time_max)));
        }
        Poll::Pending
    }

    fn send_ping(&mut self) {
        if !self.is_ping_in_flight && self.ping_pong.as_mut().is_some_and(|ping_pong| ping_pong.send_ping(Ping::opaque()).is_ok()) {
            self.is_ping_in_flight = true;
            self.backlog.record_ping(Instant::now());
        }
    }
}
