package concur

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	_, err := k.followGrowth(ctx, func() (struct{}, error) { return struct{}{}, runFunction(ctx, Tx{keyspace: k}, function) })
	return err
}

// PutWithTTL writes a key that expires, like a [Run] with only that [Tx.PutWithTTL].
func PutWithTTL(ctx context.Context, store *clientv3.Client, key, value string, ttl time.Duration) error {
	r := &functionRunner{age: newAge(), outer: enclosingRun(), isPlainWrite: true}
	err := r.run(ctx, Tx{store: store}, func(tx *Tx) error { return tx.PutWithTTL(key, value, ttl) })
	if err == nil {
		noteOwnWrites(routerOf(store), []span{{key: key}})
	}
	return err
}

// PutWithTTL is like the function [PutWithTTL], in the key's shard.
func (k *Keyspace) PutWithTTL(ctx context.Context, key, value string, ttl time.Duration) error {
	_, err := k.inShardOf(ctx, key, func(shard *clientv3.Client) (struct{}, error) {
		return struct{}{}, PutWithTTL(ctx, shard, key, value, ttl)
	})
	return err
}

// A functionRunner has the state that outlasts one run of a function.
type functionRunner struct {
	age      *txnpb.Age
	reserved []*partState
	// outer is the run whose function has called Run.
	outer *trackedRun
	// isPlainWrite is true if the function stands for a plain call, which may change the outer run's reads.
	isPlainWrite bool
	// leaseHome is the store that has refused to be a participant, because of a leased key.
	leaseHome *clientv3.Client
	claim     *writeClaim
	// hasLocalTurn is true once the function has waited for the earlier claims.
	hasLocalTurn bool
}

func runFunction(ctx context.Context, target Tx, function func(*Tx) error) error {
	r := &functionRunner{age: newAge(), outer: enclosingRun()}
	return r.run(ctx, target, function)
}

func (r *functionRunner) run(ctx context.Context, target Tx, function func(*Tx) error) error {
	ctx = new(groupPins).attach(ctx)
	defer func() {
		r.releaseExcept(ctx, nil)
		if r.claim != nil {
			r.claim.release()
		}
	}()

	for selfConflictCount := 0; ctx.Err() == nil; {
		target.run = &trackedRun{ctx: ctx, outer: r.outer, reserved: r.reserved, parts: map[string]*trackedPart{}}
		mustRepeat, err := r.runOnce(target, function)
		if (mustRepeat || target.run.hasConflicted) && target.run.hasLostLock() || target.run.isLockSplit(err) {
			return ErrLockLost
		} else if !mustRepeat {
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
	if refusal := tx.run.refusal.Load(); refusal != nil && functionError == nil {
		functionError = *refusal
	}

	mustRepeat, err = r.finish(&tx, functionError == nil)
	switch {
	case functionError == nil:
		return mustRepeat, err
	case err == nil || errors.Is(functionError, err):
		return mustRepeat, asFunctionRejection(functionError)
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
	if hasWrites || run.requestCount > 1 || run.lockStore != nil {
		if hasTurn, err := r.commit(ctx, parts, run.lockStore); hasTurn || err != nil {
			run.hasConflicted = errors.Is(err, ErrConflict)
			return hasTurn, err
		}
	}
	if len(run.wideSpans) == 0 {
		return false, nil
	}
	isCurrent, err := tx.keyspace.isCurrentSplit(ctx, run.wideSplits, run.wideSpans...)
	return !isCurrent && err == nil, err
}

// commit makes lockStore the home, unless it is nil.
func (r *functionRunner) commit(ctx context.Context, parts []*partState, lockStore *clientv3.Client) (hasTurn bool, _ error) {
	if err := checkFunctionParts(ctx, parts); err != nil {
		return false, err
	}
	if err := checkNesting(r.outer, parts); err != nil {
		return false, err
	} else if !r.isPlainWrite && changesOuterReads(r.outer, parts) {
		return false, ErrNestedTransaction
	}
	r.releaseExcept(ctx, parts)

	earlier := r.claimWrites(parts)
	if len(earlier) > 0 && r.claim.claims.awaitRelease(ctx, earlier) {
		r.hasLocalTurn = true
		return true, nil
	}

	for mayChangeHome := lockStore == nil; ctx.Err() == nil; mayChangeHome = false {
		c := newCoordinator(ctx, parts, chooseHome(parts, cmp.Or(lockStore, r.leaseHome)), r.age)
		c.isFunction, c.startsInQueue = true, len(earlier) > 0
		if len(r.reserved) > 0 {
			c.reserved = slices.Clone(parts)
		}
		failure := c.run()
		r.reserved = c.reserved
		if r.hasLocalTurn && len(r.reserved) > 0 {
			r.claim.claims.noteRival()
		}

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

// claimWrites returns the earlier claims on the function's reads.
//
// A function that uses several stores claims nothing, because one store's outage would then delay
// the others' functions. A nested function, or one with reserved keys, claims nothing either,
// because other functions may already be waiting for it.
func (r *functionRunner) claimWrites(parts []*partState) (earlier []*writeClaim) {
	isFirstCommit := r.claim == nil && len(r.reserved) == 0
	if isFirstCommit && r.outer == nil && len(parts) == 1 && !isReadOnly(parts) {
		r.claim, earlier = parts[0].router.claims.claim(parts[0])
	}
	return earlier
}

// chooseHome prefers the store with a lock or a leased key, and then that of the first write.
func chooseHome(parts []*partState, preferred *clientv3.Client) *partState {
	index := slices.IndexFunc(parts, func(p *partState) bool { return p.Store == preferred })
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

// checkFunctionParts leaves the limit of bytes to the server.
func checkFunctionParts(ctx context.Context, parts []*partState) error {
	const sizeMessage = "concur: the function needs %d conditions and %d writes in namespace %q, but %s. " +
		"Each read is a condition, as is each key of a range in a per-key store"
	for _, p := range parts {
		conditionCount, writeCount := len(p.request.Compare), len(p.request.Success)
		if conditionCount+writeCount > partEntriesMax {
			limit := fmt.Sprintf("the limit of both together is %d; use fewer keys", partEntriesMax)
			return rejectf(codes.InvalidArgument, sizeMessage, conditionCount, writeCount, p.router.name, limit)
		}
		isLarge := max(conditionCount, writeCount) > partOpsMax
		if !isLarge && len(p.guard.Ttls) == 0 {
			continue
		}

		// A namespace at a lower feature level has no TTLs.
		switch hasLevel, err := p.hasFeatureLevel(ctx, largePartLevel); {
		case err != nil:
			return err
		case !hasLevel && isLarge:
			limit := fmt.Sprintf("the limit of each is %d; more need feature level %d", partOpsMax, largePartLevel)
			return rejectf(codes.InvalidArgument, sizeMessage, conditionCount, writeCount, p.router.name, limit)
		case !hasLevel:
			const message = "concur: namespace %q: a put with a TTL needs feature level %d; upgrade every member first"
			return rejectf(codes.FailedPrecondition, message, p.router.name, largePartLevel)
		}
	}
	return checkPartCount(len(parts))
}
