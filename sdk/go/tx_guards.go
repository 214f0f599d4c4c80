package concur

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

// Require makes the transaction commit only while the lock is held. Otherwise [Run] writes nothing
// and returns [ErrLockLost]. A lock from before a restore is lost, even if its keys were restored.
//
// The lock may be in any shard of the keyspace, or any store of the scope. All locks of one
// function must be in one store, and only there may it touch keys under granted leases.
func (tx *Tx) Require(lock Lock) error {
	if len(lock.Guard) == 0 {
		return tx.refuse(rejectf(codes.InvalidArgument, "concur: the lock has no Guard"))
	}
	tx.run.requiredStore.Store(lock.Store)
	keys := []span{{key: string(lock.Guard[0].KeyBytes())}}
	return tx.In(lock.Store).access(keys, func(targets []partSpan) error {
		run, part := tx.run, targets[0].part
		if run.lockStore != nil && run.lockStore != lock.Store {
			return rejectf(codes.InvalidArgument, "concur: a function can require locks in only one namespace or shard")
		}
		if slices.ContainsFunc(lock.Guard, part.router.lessor.isVoid) {
			return ErrLockLost
		}
		run.lockStore, run.lockGuard = lock.Store, slices.Concat(run.lockGuard, lock.Guard)
		part.If = append(part.If, lock.Guard...)
		return nil
	})
}

// isLockSplit reports whether the lock's shard has failed the run because its route has grown. A lock does not move with its keys.
func (r *trackedRun) isLockSplit(err error) bool {
	router := routerOf(r.requiredStore.Load())
	return router != nil && CauseOf(err) == causeShardSplit && replacedNamespace(err) == router.name
}

// hasLostLock tells a lost lock from other conflicts, after the run has ended without a commit.
// If the store does not answer, the next run's guard decides.
func (r *trackedRun) hasLostLock() bool {
	if r.lockStore == nil {
		return false
	}
	timeout := callTimeMax
	if r.ctx.Err() != nil {
		timeout = callGraceTime
	}
	ctx, cancel := context.WithTimeout(WithLevel(context.WithoutCancel(r.ctx), Strong), timeout)
	defer cancel()

	response, err := clientv3.NewKV(r.lockStore).Txn(ctx).If(r.lockGuard...).Commit()
	return err == nil && !response.Succeeded
}
