package concur

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"concur/txnpb"
)

// turnTimeMax limits how long a stuck function keeps other transactions waiting.
const turnTimeMax = 30 * time.Second

// Run runs a function as one serializable transaction in a store from [Cluster.Namespace]. [Tx.In] adds other stores of its scope.
// It needs feature level 6, and bypasses any wrapper around a client's KV.
//
// After a conflict, the function waits for its turn and runs again, until the context ends. It should therefore have no other effects.
// A run that will be repeated may see inconsistent values, so its error or panic is dropped.
// On the function's goroutine, a plain write to a key that it has read ends in [ErrOwnWrite], and
// another Run that writes such a key in [ErrNestedTransaction].
//
// After an error nothing was applied, unless [IsOutcomeUnknown] is true: then all writes are applied, or none.
// The function's own error is wrapped, so match it with [errors.Is].
func Run(ctx context.Context, store *clientv3.Client, function func(tx *Tx) error) error {
	return runFunction(ctx, Tx{store: store}, function)
}

// Run is like the function [Run], for keys in any shards. A function that writes may only read ranges within one route.
func (k *Keyspace) Run(ctx context.Context, function func(tx *Tx) error) error {
	return runFunction(ctx, Tx{keyspace: k}, function)
}

// A functionRunner has the state that outlasts one run of a function.
type functionRunner struct {
	age      *txnpb.Age
	reserved []*partState
	// outer is the run whose function has called Run.
	outer *trackedRun
	// leaseHome is the store that has refused to be a participant, because of a leased key.
	leaseHome *clientv3.Client
}

func runFunction(ctx context.Context, target Tx, function func(*Tx) error) error {
	r := &functionRunner{age: newAge(), outer: enclosingRun()}
	defer r.releaseExcept(ctx, nil)

	for selfConflictCount := 0; ctx.Err() == nil; {
		target.run = &trackedRun{ctx: ctx, outer: r.outer, reserved: r.reserved, parts: map[string]*trackedPart{}}
		if mustRepeat, err := r.runOnce(target, function); !mustRepeat {
			return err
		}

		if !target.run.hasOwnWrite {
			selfConflictCount = 0
		} else if selfConflictCount++; selfConflictCount == selfConflictsMax {
			return ErrOwnWrite
		}
	}
	return unsentError(ctx, errInterrupted)
}

func (r *functionRunner) runOnce(tx Tx, function func(*Tx) error) (mustRepeat bool, err error) {
	hasReturned := false
	// Validating before recover leaves a genuine panic its stack.
	defer func() {
		if !hasReturned {
			if mustRepeat, _ = r.finish(&tx, false); mustRepeat {
				recover()
			}
		}
	}()
	functionError := r.callWithTurn(&tx, function)
	hasReturned = true

	mustRepeat, err = r.finish(&tx, functionError == nil)
	switch {
	case functionError == nil:
		return mustRepeat, err
	case err == nil || errors.Is(functionError, err):
		return mustRepeat, asRejection(functionError)
	}
	return mustRepeat, errors.Join(err, functionError)
}

// callWithTurn renews any reservations while the function runs. It stops after a failure, so that an outage does not spread.
func (r *functionRunner) callWithTurn(tx *Tx, function func(*Tx) error) error {
	if len(r.reserved) == 0 {
		return tx.run.call(tx, function)
	}

	// A renewal must not arrive after the commit.
	var renewer sync.WaitGroup
	defer renewer.Wait()
	turn, endTurn := context.WithTimeout(tx.run.ctx, turnTimeMax)
	defer endTurn()
	renewer.Go(func() {
		for sleep(turn, reservationRenewalTime) {
			calls := reserveCalls(r.reserved, r.age)
			if sendAll(tx.run.ctx, calls); mostSerious(calls) != nil {
				return
			}
		}
	})
	return tx.run.call(tx, function)
}

// finish commits a run, or only validates its reads.
func (r *functionRunner) finish(tx *Tx, keepsWrites bool) (mustRepeat bool, _ error) {
	ctx, run := tx.run.ctx, tx.run
	parts, err := run.end(keepsWrites)
	if err != nil {
		return false, err
	}
	hasWrites := !isReadOnly(parts)
	if hasWrites && len(run.wideSpans) > 0 {
		return false, rejectf(codes.InvalidArgument, "concur: a function that writes cannot read a range beyond one route; read each route's prefix")
	}

	// A single read is consistent by itself.
	if hasWrites || run.requestCount > 1 {
		if hasTurn, err := r.commit(ctx, parts); hasTurn || err != nil {
			return hasTurn, err
		}
	}
	if len(run.wideSpans) == 0 {
		return false, nil
	}
	isCurrent, err := tx.keyspace.isCurrentSplit(ctx, run.wideSplits, run.wideSpans...)
	return !isCurrent && err == nil, err
}

func (r *functionRunner) commit(ctx context.Context, parts []*partState) (hasTurn bool, _ error) {
	if err := checkFunctionSize(parts); err != nil {
		return false, err
	}
	if err := cmp.Or(checkNestedWrites(r.outer, parts), checkNesting(r.outer, parts)); err != nil {
		return false, err
	}
	r.releaseExcept(ctx, parts)

	for mayChangeHome := true; ctx.Err() == nil; mayChangeHome = false {
		c := newCoordinator(ctx, parts, r.chooseHome(parts), r.age)
		c.isFunction = true
		if len(r.reserved) > 0 {
			c.reserved = slices.Clone(parts)
		}
		failure := c.run()
		r.reserved = c.reserved

		switch {
		case failure == nil || failure.err == errHasTurn:
			return failure != nil, nil
		case CauseOf(failure.err) == causeLeasedKey && mayChangeHome:
			r.leaseHome = failure.part.Store
			continue
		case CauseOf(failure.err) == causeLeasedKey:
			failure.err = rejectf(codes.InvalidArgument, "a function that writes may touch leased keys in only one namespace or shard")
		case failure.err == errConditionFailed:
			failure.err = ErrConflict
		}
		return false, reportFailure(ctx, parts, failure)
	}
	return false, unsentError(ctx, errInterrupted)
}

// chooseHome prefers the store with a leased key, and then that of the first write.
func (r *functionRunner) chooseHome(parts []*partState) *partState {
	index := slices.IndexFunc(parts, func(p *partState) bool { return p.Store == r.leaseHome })
	if index < 0 {
		index = max(slices.IndexFunc(parts, func(p *partState) bool { return p.IsHome }), 0)
	}
	return parts[index]
}

// releaseExcept ends the reservations outside the stores of these parts.
func (r *functionRunner) releaseExcept(ctx context.Context, parts []*partState) {
	var kept, released []*partState
	for _, reserved := range r.reserved {
		if slices.ContainsFunc(parts, func(p *partState) bool { return p.Store == reserved.Store }) {
			kept = append(kept, reserved)
		} else {
			released = append(released, reserved)
		}
	}
	r.reserved = kept
	sendAll(ctx, releaseCalls(released, r.age))
}

func checkFunctionSize(parts []*partState) error {
	const message = "concur: the function needs %d conditions and %d writes in namespace %q, but the limit of each is %d; use fewer keys. " +
		"Each read is a condition, as is each key of a range in a per-key store"
	for _, p := range parts {
		if conditionCount, writeCount := len(p.request.Compare), len(p.request.Success); max(conditionCount, writeCount) > partOpsMax {
			return rejectf(codes.InvalidArgument, message, conditionCount, writeCount, p.router.name, partOpsMax)
		}
	}
	return checkPartCount(len(parts))
}
