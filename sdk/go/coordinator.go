package concur

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"concur/txnpb"
)

const (
	unavailableBackoff = 100 * time.Millisecond
	reservationDelay   = 100 * time.Millisecond
	turnWaitMax        = time.Second
	// A reservation lasts two election timeouts. Renewing it at each retry would double the load of contention.
	reservationRenewalTime = 500 * time.Millisecond
	// Later retries also back off, in case the member that grants turns is behind.
	promptRetriesMax = 2
	resolveRoundsMax = 3
)

var (
	errConditionFailed = errors.New("a condition is false")
	errHasTurn         = errors.New("the keys are reserved for the function's next run")
	errUnknownOutcome  = errors.New("is applied completely or not at all")
	errOversizedReads  = rejectf(codes.ResourceExhausted, "the reads exceed the size limit; read fewer keys")
	errInterrupted     = rejectf(codes.Unavailable, "the context ended before the commit")
	errAborted         = rejectf(codes.Unavailable, "the transaction was aborted, because it took too long")
	errForgotten       = rejectf(codes.Unavailable, "the home no longer knows the outcome")
)

// A coordinator runs the protocol of txn.proto. It takes the same steps as the Rust coordinator, whose traces are in
// tests/sdk/coordinator.txt. It leaves locks behind only if it writes, and its commit may have reached a home that does not answer.
type coordinator struct {
	driver
	parts   []*partState
	home    *partState
	age     *txnpb.Age
	timeout time.Duration
	// isLegacy is true if a store has neither snapshots nor turns.
	isLegacy bool
	// isFunction makes a conflict or a false condition end in errHasTurn, instead of another attempt.
	isFunction bool
	// startsInQueue skips the first attempt, which would conflict.
	startsInQueue bool

	id             string
	retryCount     int
	hasAwaitedTurn bool
	// reserved has the parts that may hold a reservation, which is due for renewal at renewAt.
	reserved []*partState
	renewAt  time.Duration
}

// A driver performs a coordinator's I/O.
type driver interface {
	// send makes the calls in parallel, and stores their results.
	send(calls ...*call)
	ticket(home *partState, mustBeRecent bool) (*ticket, error)
	sleep(delay time.Duration)
	elapsed() time.Duration
	isCancelled() bool
}

// A partFailure is an error, and the part that has caused it.
type partFailure struct {
	part *partState
	err  error
}

// run returns nil once the transaction has committed.
func (c *coordinator) run() *partFailure {
	for {
		failure := c.attempt()
		if failure != nil && !c.isLate() && (isUnavailable(failure.err) || c.shouldQueue(failure)) {
			if failure = c.awaitRetry(failure); failure == nil {
				continue
			}
		}
		if failure == nil || failure.err != errHasTurn {
			c.send(c.takeReleases()...)
		}
		return failure
	}
}

func (c *coordinator) attempt() *partFailure {
	if c.startsInQueue && c.retryCount == 0 {
		return &partFailure{c.home, ErrConflict}
	}
	isSnapshot := c.isSnapshot()
	ticket, err := c.ticket(c.home, !isSnapshot)
	if err != nil {
		return &partFailure{c.home, err}
	}
	c.id = fmt.Sprintf("%s-%016x%016x", ticket.text, rand.Uint64(), rand.Uint64())

	holders, failure := c.prepare(isSnapshot)
	if failure == nil && isSnapshot {
		unlocks := callEach(holders, func(p *partState) proto.Message { return &txnpb.UnlockRequest{Id: c.id, Vote: p.vote} })
		c.send(append(unlocks, c.takeReleases()...)...)
		return mostSerious(unlocks)
	}

	// Without a commit the attempt cannot take effect, so the home need not know of its failure.
	var votes [][]byte
	if failure == nil {
		if votes, err = c.decide(holders); err != nil {
			failure = &partFailure{c.home, err}
		}
	}
	if !errors.Is(err, errUnknownOutcome) {
		c.resolve(holders, votes, failure)
	}
	return failure
}

// prepare takes the locks, and returns the parts that may hold one.
func (c *coordinator) prepare(isSnapshot bool) (holders []*partState, failure *partFailure) {
	var calls []*call
	for _, p := range c.parts {
		if isSnapshot {
			calls = append(calls, newCall(p, &txnpb.LockRequest{Id: c.id, Age: c.age, Part: p.request, Guard: p.guard, OnlyPart: len(c.parts) == 1}))
		} else if p != c.home {
			calls = append(calls, newCall(p, &txnpb.PrepareRequest{Id: c.id, Age: c.age, Part: p.request, Guard: p.guard}))
		}
	}
	c.send(calls...)

	for _, call := range calls {
		p, verdict := call.part, call.verdict()
		switch response := call.response.(type) {
		case *txnpb.LockResponse:
			p.vote, p.result = response.Vote, PartResult{Reads: response.Reads, Revision: response.Revision}
		case *txnpb.PrepareResponse:
			p.vote, p.result = response.Vote, PartResult{Reads: response.Reads}
		}
		if hasHistory := p.result.Revision > 0; verdict == nil && p.lacksReads() && !hasHistory {
			call.err = errOversizedReads
		}
		// After a rejection, an earlier copy of the call may still hold the lock.
		if len(c.parts) > 1 && verdict != errConditionFailed && verdict != ErrConflict {
			holders = append(holders, p)
		}
	}
	if failure = mostSerious(calls); failure == nil && c.isCancelled() {
		failure = &partFailure{c.home, errInterrupted}
	}
	return holders, failure
}

// decide obtains the home's outcome. It returns the votes if the transaction has committed.
func (c *coordinator) decide(participants []*partState) ([][]byte, error) {
	request, isReadOnly := &txnpb.CommitRequest{Id: c.id, Part: c.home.request}, isReadOnly(c.parts)
	if !c.isLegacy {
		request.Age, request.Guard = c.age, c.home.guard
	}
	for _, p := range participants {
		request.Votes = append(request.Votes, p.vote)
	}
	commit := newCall(c.home, request)
	c.send(commit)

	answer := commit
	if commit.err != nil {
		if commit.isUnsent || isReadOnly {
			return nil, commit.err
		}
		// Even after a rejection, another copy of the commit may still succeed.
		answer = c.abort()
	}

	decision, verdict := answer.response.(*txnpb.Decision), answer.verdict()
	c.home.result = PartResult{Reads: decision.Reads, Revision: decision.Revision, IsPending: answer.isUnconfirmed}
	switch {
	case verdict == errForgotten && isReadOnly:
		c.timeout = 0
		return nil, verdict
	case verdict == errForgotten || answer.err != nil:
		// Wrapping the cause would make this error a rejection.
		return nil, fmt.Errorf("the transaction %s %w: %v", c.id, errUnknownOutcome, verdict)
	case verdict == errAborted && commit.err != nil:
		return nil, commit.err
	case verdict == nil && isReadOnly && c.home.lacksReads():
		return nil, errOversizedReads
	case verdict == nil && !c.isLegacy:
		c.forgetReservation(c.home)
	}
	return decision.Votes, verdict
}

// abort asks at least once after the timeout, because an overloaded home still answers.
func (c *coordinator) abort() *call {
	for {
		abort := newCall(c.home, &txnpb.AbortRequest{Id: c.id})
		if c.send(abort); !isUnavailable(abort.err) || c.isLate() {
			return abort
		}
		c.sleep(unavailableBackoff)
	}
}

// resolve releases the locks. The cluster releases those that remain.
func (c *coordinator) resolve(holders []*partState, votes [][]byte, failure *partFailure) {
	var request proto.Message = &txnpb.ResolveRequest{Id: c.id, Votes: votes}
	if c.isSnapshot() {
		request = &txnpb.UnlockRequest{Id: c.id}
	}

	for round := 1; round == 1 || round <= resolveRoundsMax && !c.isLate(); round++ {
		calls := callEach(holders, func(*partState) proto.Message { return request })
		if c.shouldQueue(failure) {
			c.send(calls...)
		} else {
			c.send(append(calls, c.takeReleases()...)...)
		}

		holders = nil
		for _, call := range calls {
			response, _ := call.response.(*txnpb.ResolveResponse)
			call.part.result.Revision, call.part.result.IsPending = response.GetRevision(), call.err != nil || call.isUnconfirmed
			if isUnavailable(call.err) || call.err != nil && failure == nil {
				holders = append(holders, call.part)
			}
		}
	}
}

// awaitRetry waits for the transaction's turn after a conflict, and for the store after an outage. It returns nil if an attempt follows.
func (c *coordinator) awaitRetry(failure *partFailure) *partFailure {
	c.retryCount++
	if isUnavailable(failure.err) {
		return c.awaitStore(failure)
	}
	if !c.isLegacy && c.retryCount > promptRetriesMax {
		c.backOff()
	}

	for conflict := (&partFailure{failure.part, ErrConflict}); ; {
		reservations := c.reserve()
		if len(reservations) > 0 && (c.isLate() || findVerdict(reservations, ErrConflict) != nil) {
			return conflict
		} else if outage := findOutage(reservations); outage != nil {
			return c.awaitStore(outage)
		}
		if c.isLegacy {
			if c.backOff(); c.isCancelled() {
				return conflict
			}
			return nil
		}

		// A rejection counts as a turn, so that the next attempt reports it.
		turns := c.awaitTurn()
		switch doomed, outage := findVerdict(turns, errConditionFailed), findOutage(turns); {
		case doomed != nil:
			return doomed
		case c.isLate():
			return conflict
		case outage != nil:
			return c.awaitStore(outage)
		case findVerdict(turns, ErrConflict) != nil:
			continue
		case c.isFunction:
			return &partFailure{failure.part, errHasTurn}
		}
		return nil
	}
}

// awaitStore locks nothing until a store answers again. Release serves as the probe, because it needs a quorum and leaves nothing behind.
func (c *coordinator) awaitStore(outage *partFailure) *partFailure {
	for !c.isLate() {
		c.sleep(unavailableBackoff)
		c.forgetReservation(outage.part)
		probe := newCall(outage.part, &txnpb.ReleaseRequest{Age: c.age})
		c.send(append([]*call{probe}, c.takeReleases()...)...)
		if !isUnavailable(probe.err) && !c.isLate() {
			return nil
		}
	}
	return outage
}

// reserve takes or renews a place in the queues, if that is due. The winner of a first conflict usually makes a condition false.
func (c *coordinator) reserve() []*call {
	needsReservation := c.isFunction || c.hasAwaitedTurn || c.isLegacy && c.elapsed() >= reservationDelay
	if !needsReservation || c.elapsed() < c.renewAt {
		return nil
	}

	c.reserved, c.renewAt = slices.Clone(c.parts), c.elapsed()+reservationRenewalTime
	calls := reserveCalls(c.parts, c.age)
	c.send(calls...)
	return calls
}

func (c *coordinator) awaitTurn() []*call {
	c.hasAwaitedTurn = true
	wait := turnWaitMax
	if len(c.reserved) == 0 {
		wait = reservationDelay
	}
	waitMs := uint32(min(wait, c.remaining()).Milliseconds())

	calls := callEach(c.parts, func(p *partState) proto.Message {
		return &txnpb.AwaitTurnRequest{Age: c.age, Part: p.withoutValues(), WaitMs: waitMs, ChecksConditions: !c.isFunction}
	})
	c.send(calls...)
	return calls
}

func (c *coordinator) takeReleases() []*call {
	calls := releaseCalls(c.reserved, c.age)
	c.reserved, c.renewAt = nil, 0
	return calls
}

func (c *coordinator) forgetReservation(part *partState) {
	c.reserved = slices.DeleteFunc(c.reserved, func(p *partState) bool { return p == part })
}

func (c *coordinator) shouldQueue(f *partFailure) bool {
	return f != nil && (f.err == ErrConflict || f.err == errInterrupted || c.isFunction && f.err == errConditionFailed)
}

func (c *coordinator) remaining() time.Duration {
	if c.isCancelled() {
		return 0
	}
	return max(c.timeout-c.elapsed(), 0)
}

func (c *coordinator) isLate() bool     { return c.remaining() == 0 }
func (c *coordinator) isSnapshot() bool { return !c.isLegacy && isReadOnly(c.parts) }
func (c *coordinator) backOff()         { c.sleep(rand.N(time.Millisecond << min(c.retryCount, 5))) }

// mostSerious returns the first final failure, or else the first outage, or else a conflict.
func mostSerious(calls []*call) *partFailure {
	isFinal := func(err error) bool { return err != nil && err != ErrConflict && !isUnavailable(err) }
	return cmp.Or(findFailure(calls, isFinal), findOutage(calls), findVerdict(calls, ErrConflict))
}

func findOutage(calls []*call) *partFailure { return findFailure(calls, isUnavailable) }

func findVerdict(calls []*call, verdict error) *partFailure {
	return findFailure(calls, func(err error) bool { return err == verdict })
}

func findFailure(calls []*call, matches func(error) bool) *partFailure {
	for _, call := range calls {
		if err := call.verdict(); matches(err) {
			return &partFailure{call.part, err}
		}
	}
	return nil
}

func isUnavailable(err error) bool { return status.Code(err) == codes.Unavailable }
