package concur

// This file makes a coordinator's calls.

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"concur/txnpb"
)

const (
	// snapshotLevel is the first feature level with snapshots, turns and guards.
	snapshotLevel = 6
	// largePartLevel is the first feature level with TTLs, and with parts beyond partOpsMax.
	largePartLevel  = 7
	ticketReuseTime = 10 * time.Second
	// A call outlasts its context by callGraceTime, to release locks. It has a limit, because other namespaces hold locks meanwhile.
	callGraceTime, callTimeMax = time.Second, 4 * time.Second
	// commitConnectTime limits a commit's search for a member, for the same reason.
	commitConnectTime = 500 * time.Millisecond
)

// A call is one request of txn.proto, and its result.
type call struct {
	part              *partState
	method            string
	request, response proto.Message
	// err is always a rejection, because only the home's decision tells whether the transaction has had an effect.
	err error
	// isUnsent is true if a commit has certainly not reached the home's log.
	isUnsent      bool
	isUnconfirmed bool
}

func newCall(part *partState, request proto.Message) *call {
	c := &call{part: part, request: request}
	switch request.(type) {
	case *txnpb.BeginRequest:
		c.method, c.response = txnpb.Transactions_Begin_FullMethodName, new(txnpb.BeginResponse)
	case *txnpb.PrepareRequest:
		c.method, c.response = txnpb.Transactions_Prepare_FullMethodName, new(txnpb.PrepareResponse)
	case *txnpb.CommitRequest:
		c.method, c.response = txnpb.Transactions_Commit_FullMethodName, new(txnpb.Decision)
	case *txnpb.AbortRequest:
		c.method, c.response = txnpb.Transactions_Abort_FullMethodName, new(txnpb.Decision)
	case *txnpb.ResolveRequest:
		c.method, c.response = txnpb.Transactions_Resolve_FullMethodName, new(txnpb.ResolveResponse)
	case *txnpb.LockRequest:
		c.method, c.response = txnpb.Transactions_Lock_FullMethodName, new(txnpb.LockResponse)
	case *txnpb.UnlockRequest:
		c.method, c.response = txnpb.Transactions_Unlock_FullMethodName, new(txnpb.UnlockResponse)
	case *txnpb.ReserveRequest:
		c.method, c.response = txnpb.Transactions_Reserve_FullMethodName, new(txnpb.ReserveResponse)
	case *txnpb.AwaitTurnRequest:
		c.method, c.response = txnpb.Transactions_AwaitTurn_FullMethodName, new(txnpb.AwaitTurnResponse)
	case *txnpb.ReleaseRequest:
		c.method, c.response = txnpb.Transactions_Release_FullMethodName, new(txnpb.ReleaseResponse)
	}
	return c
}

func callEach(parts []*partState, requestOf func(*partState) proto.Message) (calls []*call) {
	for _, p := range parts {
		calls = append(calls, newCall(p, requestOf(p)))
	}
	return calls
}

func reserveCalls(parts []*partState, age *txnpb.Age) []*call {
	return callEach(parts, func(p *partState) proto.Message { return &txnpb.ReserveRequest{Age: age, Part: p.withoutValues()} })
}

func releaseCalls(parts []*partState, age *txnpb.Age) []*call {
	return callEach(parts, func(*partState) proto.Message { return &txnpb.ReleaseRequest{Age: age} })
}

// verdict returns the call's error, or the failure that its response reports.
func (c *call) verdict() error {
	if c.err != nil {
		return c.err
	}
	switch response := c.response.(type) {
	case *txnpb.ReserveResponse:
		if !response.Reserved {
			return ErrConflict
		}
	case *txnpb.UnlockResponse:
		if !response.Held {
			return ErrConflict
		}
	case interface{ GetOutcome() txnpb.Outcome }:
		return outcomeError(response.GetOutcome())
	}
	return nil
}

func outcomeError(outcome txnpb.Outcome) error {
	switch outcome {
	case txnpb.Outcome_PREPARED, txnpb.Outcome_COMMITTED:
		return nil
	case txnpb.Outcome_CONDITION_FAILED:
		return errConditionFailed
	case txnpb.Outcome_CONFLICT:
		return ErrConflict
	case txnpb.Outcome_ABORTED:
		return errAborted
	}
	return errForgotten
}

func (c *call) send(ctx context.Context) {
	callContext, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeMax)
	defer cancel()
	graceTime, delivery := callGraceTime, new(commitDelivery)
	switch c.request.(type) {
	case *txnpb.BeginRequest, *txnpb.AwaitTurnRequest:
		graceTime = 0
	case *txnpb.CommitRequest:
		callContext = context.WithValue(callContext, deliveryKey{}, delivery)
		defer time.AfterFunc(commitConnectTime, func() {
			if !delivery.mayBeApplied() {
				cancel()
			}
		}).Stop()
	}
	defer context.AfterFunc(ctx, func() { time.AfterFunc(graceTime, cancel) })()

	c.err = c.invoke(callContext)
	c.isUnsent = !delivery.mayBeApplied() && (isUnavailable(c.err) || errors.Is(c.err, errRestored) || delivery.sentCount.Load() == 0)

	// Without a ticket, later transactions wait for this store before they lock keys elsewhere.
	cache := &c.part.router.ticket
	decision, _ := c.response.(*txnpb.Decision)
	isAbandoned := graceTime == 0 && ctx.Err() != nil
	if cached := cache.Load(); c.err != nil && !isAbandoned || c.verdict() == errForgotten {
		cache.Store(nil)
	} else if cached != nil && decision != nil {
		renewed := *cached
		renewed.text = decision.Ticket
		cache.CompareAndSwap(cached, &renewed)
	}
}

func (c *call) invoke(ctx context.Context) error {
	if c.part.Store.Ctx().Err() != nil {
		return rejectf(codes.Canceled, "the client is closed")
	}
	var header metadata.MD
	err := c.part.Store.ActiveConnection().Invoke(ctx, c.method, c.request, c.response, append(c.part.options, grpc.Header(&header))...)
	c.isUnconfirmed = len(header["concur-unconfirmed"]) > 0

	known := rpctypes.Error(err)
	switch {
	case err != nil && ctx.Err() != nil || isUnavailable(err) || isLostResponse(err) || CauseOf(err) == causeOverloaded:
		return rejectf(codes.Unavailable, "%s", status.Convert(err).Message())
	case IsOutcomeUnknown(known):
		return asRejection(err)
	}
	return known
}

// A commitDelivery counts the copies of a commit that have left the client, and those that a server has marked as not applied.
type commitDelivery struct{ sentCount, rejectedCount atomic.Int32 }

type deliveryKey struct{}

func (d *commitDelivery) mayBeApplied() bool { return d.sentCount.Load() > d.rejectedCount.Load() }

// trackDelivery sends one copy of a request.
func trackDelivery(ctx context.Context, method string, send func() error) error {
	delivery, _ := ctx.Value(deliveryKey{}).(*commitDelivery)
	if delivery == nil || method != txnpb.Transactions_Commit_FullMethodName {
		return send()
	}

	delivery.sentCount.Add(1)
	err := send()
	if rejectionOf(err) != nil {
		delivery.rejectedCount.Add(1)
	}
	return err
}

// A ticket is a store's answer to Begin.
type ticket struct {
	text, scope        string
	isLegacy, isPerKey bool
	featureLevel       uint32
	requestedAt        time.Time
}

// begin returns the store's ticket, from the cache if possible.
func (p *partState) begin(ctx context.Context, mustBeRecent bool) (*ticket, error) {
	cached := p.router.ticket.Load()
	isUsable := cached != nil && (cached.scope != "" || p.mayLackScope)
	if isUsable && (time.Since(cached.requestedAt) < ticketReuseTime || !mustBeRecent && !cached.isLegacy) {
		return cached, nil
	}

	begin, requestedAt := newCall(p, &txnpb.BeginRequest{AnyNamespace: p.mayLackScope}), time.Now()
	if begin.send(ctx); begin.err != nil {
		return nil, begin.err
	}
	// The ticket may be the first of another history, in which the client's locks are void. Other faults also fail the next call.
	if p.router.lessor.hasLeases() && p.router.checkHistory(ctx, p.router.currentHistory()) != nil && ctx.Err() != nil {
		return nil, errInterrupted
	}

	response := begin.response.(*txnpb.BeginResponse)
	issued := &ticket{
		text:         response.Ticket,
		scope:        response.Scope,
		isLegacy:     response.FeatureLevel < snapshotLevel,
		isPerKey:     response.PerKey,
		featureLevel: response.FeatureLevel,
		requestedAt:  requestedAt,
	}
	p.router.ticket.Store(issued)
	return issued, nil
}

// beginAll gives each part its first ticket. It waits through outages.
func beginAll(ctx context.Context, parts ...*partState) error {
	return forEachInRound(ctx, len(parts), len(parts), func(ctx context.Context, index int) (err error) {
		for p := parts[index]; ; {
			if p.firstTicket, err = p.begin(ctx, false); err == nil {
				return nil
			} else if !isUnavailable(err) || !sleep(ctx, unavailableBackoff) {
				return p.describeError(ctx, err)
			}
		}
	})
}

// hasFeatureLevel asks the store again if the part's first ticket, which may be old, says no.
func (p *partState) hasFeatureLevel(ctx context.Context, level uint32) (bool, error) {
	if p.firstTicket.featureLevel >= level {
		return true, nil
	}
	p.router.ticket.Store(nil)
	probe := *p
	if err := beginAll(ctx, &probe); err != nil {
		return false, err
	}
	return probe.firstTicket.featureLevel >= level, nil
}

// A networkDriver connects a coordinator to the stores, the clock and its caller's context.
type networkDriver struct {
	ctx       context.Context
	startedAt time.Time
}

func (d networkDriver) send(calls ...*call)       { sendAll(d.ctx, calls) }
func (d networkDriver) sleep(delay time.Duration) { sleep(d.ctx, delay) }
func (d networkDriver) elapsed() time.Duration    { return time.Since(d.startedAt) }
func (d networkDriver) isCancelled() bool         { return d.ctx.Err() != nil }

func (d networkDriver) ticket(home *partState, mustBeRecent bool) (*ticket, error) {
	return home.begin(d.ctx, mustBeRecent)
}

// sendAll ends a round of AwaitTurn at the first false condition, so that a doomed transaction leaves the other queues at once.
func sendAll(ctx context.Context, calls []*call) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	forEachInRound(ctx, len(calls), len(calls), func(ctx context.Context, index int) error {
		call := calls[index]
		call.send(ctx)
		if call.method == txnpb.Transactions_AwaitTurn_FullMethodName && call.verdict() == errConditionFailed {
			cancel()
		}
		return nil
	})
}

// sleep returns false if the context ends.
func sleep(ctx context.Context, delay time.Duration) bool {
	select {
	case <-time.After(delay):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
