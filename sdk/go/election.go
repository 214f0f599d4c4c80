package concur

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur/lockpb"
)

// lockCheckTime is the longest wait of one Check, whose member may be cut off.
const lockCheckTime = 10 * time.Second

// ErrLockLost matches the error of a [Run] whose required lock is no longer held. Nothing was
// applied. It is also the cause of a leader's context in [Lead].
var ErrLockLost = rejectf(codes.FailedPrecondition, "concur: the lock is lost; acquire it again")

// A Lock is one acquisition of a lock, or one term of a leader. [Lead] provides one. For a mutex
// of etcd's concurrency package, set Store, and make its IsOwner the Guard.
type Lock struct {
	// Store has the lock's keys.
	Store *clientv3.Client
	// Guard has conditions that are true only while the acquisition holds the lock.
	Guard []clientv3.Cmp
	// Token lets a resource outside the cluster reject former holders.
	Token FencingToken
	// Sequencer names the acquisition for `concur lock --check`.
	Sequencer string
}

// A FencingToken is higher for each later holder of one lock, also after a restore.
type FencingToken struct{ Epoch, Revision uint64 }

// Compare returns -1, 0 or 1 if the token is lower than, equal to or higher than the other.
func (t FencingToken) Compare(other FencingToken) int {
	return cmp.Or(cmp.Compare(t.Epoch, other.Epoch), cmp.Compare(t.Revision, other.Revision))
}

// String returns EPOCH.REVISION, as the command line and the other clients do.
func (t FencingToken) String() string { return fmt.Sprintf("%d.%d", t.Epoch, t.Revision) }

// An Election is a candidate's part in choosing one leader.
type Election struct {
	Name string
	// Value is what observers see while this candidate leads, such as its address.
	Value string
	// TTL is how long a successor waits for a leader that has died. The default is 10 s.
	TTL time.Duration
}

// Lead campaigns, and calls the function for each term in which this candidate leads. It waits
// through outages, restores and recoveries, and follows a shard into its child. A store that is ordered per key has no elections.
//
// The function's context ends with the cause [ErrLockLost] once another candidate may lead, or the
// store has been restored. When the function then returns nil, or the error of its context or its
// lock, Lead campaigns again. So it does after an outage's error from this module: UNAVAILABLE, an
// unknown outcome, [ErrStale], or [ErrNamespaceReplaced] unless the namespace was removed. A context's
// DeadlineExceeded counts too, unless the client has served every call of the term, and the store still answers.
// The client's logger gets a warning for each error that ends only a term.
// In any other case, Lead resigns and returns the function's result. When ctx ends, the lock is
// kept until the function has returned, and a waiting candidate returns ctx's error.
//
// A paused process notices its loss too late. Guard each write with [Tx.Require] or [Lock.Guard],
// and pass [Lock.Token] to other resources.
func Lead(ctx context.Context, store *clientv3.Client, election Election, function func(context.Context, Lock) error) error {
	if err := routerOf(store).checkLockName(election.Name); err != nil {
		return err
	}

	c := newCandidate(election, store)
	for {
		mustRepeat, err := c.serveTerm(ctx, function)
		if child, failure := findChild(ctx, c.store, err, lockSpans(election.Name)...); failure != nil {
			return failure
		} else if child != nil {
			c = newCandidate(election, child)
			continue
		}

		if !mustRepeat && !isDenialAfterRestore(c.history, err) {
			return err
		}
		if err != nil && ctx.Err() == nil {
			store.GetLogger().Warn(fmt.Sprintf("concur: campaigning for %q again, after an error: %v", election.Name, err))
		}
		if !sleep(ctx, retryDelay(err, retryInterval)) {
			return ctx.Err()
		}
	}
}

type candidate struct {
	Election
	store *clientv3.Client
	locks lockpb.LocksClient
	// history is that of the last term, or else that of the first campaign.
	history *history
}

func newCandidate(election Election, store *clientv3.Client) *candidate {
	return &candidate{Election: election, store: store, locks: lockpb.NewLocksClient(store.ActiveConnection())}
}

// serveTerm campaigns with a new lease, and calls the function if it wins.
func (c *candidate) serveTerm(ctx context.Context, function func(context.Context, Lock) error) (mustRepeat bool, _ error) {
	lease, err := grantLease(ctx, c.store, cmp.Or(c.TTL, 10*time.Second), lockSpans(c.Name)...)
	if err != nil {
		return isTransient(c.store, err), err
	}
	defer lease.revoke()
	c.history = cmp.Or(c.history, historyOfStore(c.store))

	term, endTerm := context.WithCancelCause(ctx)
	defer endTerm(nil)
	defer context.AfterFunc(lease.held, func() { endTerm(ErrLockLost) })()

	lock, err := c.campaign(inBackground(term), lease.id)
	if term.Err() != nil || lease.held.Err() != nil {
		return true, nil
	} else if err != nil {
		code := status.Code(withStatus(err))
		hasLostClaim := code == codes.NotFound || code == codes.Aborted
		mustRepeat = hasLostClaim && !errors.Is(err, ErrNamespaceReplaced) || isOutage(err)
		return mustRepeat, withDeniedKeys(err, "the election needs to read and write the key %q and the prefix %q", c.Name, c.Name+"/")
	}
	c.history = historyOfStore(c.store)

	go func() {
		for term.Err() == nil {
			// The lease's expiry covers an outage.
			isHeld, err := c.check(term, lock, lockCheckTime)
			if err == nil && !isHeld || errors.Is(err, ErrNamespaceReplaced) {
				endTerm(ErrLockLost)
			}
			sleep(term, retryInterval)
		}
	}()

	earlierFailureCount := c.failedCallCount()
	err = function(term, lock)
	if errors.Is(err, ErrLockLost) {
		// A guarded write has noticed the loss first, unless it has required another lock.
		if isHeld, _ := c.check(term, lock, 0); !isHeld || lease.held.Err() != nil {
			endTerm(ErrLockLost)
		}
	}
	endsOnlyTerm := isOutageOfClient(err) || CauseOf(err) == causeShardSplit
	if ctx.Err() == nil && endsOnlyTerm && !c.isOwnDeadline(term, lock, err, earlierFailureCount) {
		return true, err
	}
	isCancellation := errors.Is(err, context.Canceled) || status.Code(err) == codes.Canceled
	isCausedByLoss := err == nil || isCancellation || errors.Is(err, ErrLockLost)
	return context.Cause(term) == ErrLockLost && isCausedByLoss, err
}

// campaign keeps its place in the queue when it repeats its request.
func (c *candidate) campaign(ctx context.Context, lease clientv3.LeaseID) (Lock, error) {
	request := &lockpb.AcquireRequest{Name: c.Name, Lease: int64(lease), Value: []byte(c.Value)}
	for {
		response, err := c.locks.Campaign(ctx, request)
		if err = rpctypes.Error(err); err != nil {
			if isInterruption(err) && sleep(ctx, retryInterval) {
				continue
			}
			return Lock{}, err
		}

		token := FencingToken{response.Token.GetEpoch(), response.Token.GetRevision()}
		lock := Lock{Store: c.store, Token: token, Sequencer: response.Sequencer}
		for _, condition := range response.Guard {
			lock.Guard = append(lock.Guard, clientv3.FromCompare(condition))
		}
		// Callers append their own conditions, perhaps concurrently.
		lock.Guard = slices.Clip(lock.Guard)
		return lock, nil
	}
}

// check asks the store whether the lock is held. While it is, the store waits before it answers.
func (c *candidate) check(ctx context.Context, lock Lock, wait time.Duration) (isHeld bool, _ error) {
	ctx, cancel := context.WithTimeout(inBackground(ctx), wait+nodeTimeout)
	defer cancel()
	request := &lockpb.CheckRequest{Sequencer: lock.Sequencer, WaitMs: uint32(wait.Milliseconds())}
	response, err := c.locks.Check(ctx, request)
	return response.GetHeld(), err
}

// isOwnDeadline reports whether the function's own work has timed out. A call that reaches no member returns the same error.
func (c *candidate) isOwnDeadline(term context.Context, lock Lock, err error, earlierFailureCount uint64) bool {
	_, isInterruptedCall := errors.AsType[*interruptedError](err)
	if !errors.Is(err, context.DeadlineExceeded) || isInterruptedCall || c.failedCallCount() != earlierFailureCount {
		return false
	}
	isHeld, _ := c.check(term, lock, 0)
	return isHeld
}

// failedCallCount is 0 for a client that is not from this module.
func (c *candidate) failedCallCount() uint64 {
	if router := routerOf(c.store); router != nil {
		return router.cluster.failedCallCount.Load()
	}
	return 0
}
