package concur

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur/adminpb"
)

// ErrNothingErased means that an erasure matched no key, neither a live one nor one in the history.
// Its receipt is valid, because the nodes still scrub the keys that were deleted and compacted before.
var ErrNothingErased = errors.New("concur: no key matches the erasure, so none was deleted; " +
	"check the key and the namespace, and whether it needs IsPrefix")

// An Erasure names the keys to erase, and the deadline.
type Erasure struct {
	// Key is one key, or a prefix if IsPrefix is true. It must not be empty.
	Key      string
	IsPrefix bool
	// Within is the time until the keys have left the history and every node's files. A longer
	// time lets more erasures share the work, and spares other readers. 0 makes the store's paged reads
	// and lagging watches fail at once, and logs a warning, because it is also the value of an omitted field.
	// time.Millisecond does the same without the warning.
	Within time.Duration
	// HistoryOnly deletes no live key. Use it for the source of a [Tx.Move].
	HistoryOnly bool
	// DryRun only counts the keys.
	DryRun bool
	// ID repeats an erasure after an error, without deleting twice. With 0, a new one is chosen.
	ID ReceiptID
}

// A ReceiptID names an erasure in the audit log, which does not record the keys.
// Keep it with the request that the erasure answers.
type ReceiptID uint64

// String returns the ID as `concur audit receipt` takes it.
func (id ReceiptID) String() string { return fmt.Sprintf("%016x", uint64(id)) }

// A Receipt confirms that keys are deleted, and that their erasure is queued.
type Receipt struct {
	ID ReceiptID
	// KeyCount is the number of deleted keys.
	KeyCount uint64
	// Deadline is zero after a dry run.
	Deadline time.Time

	cluster    *Cluster
	operations []*adminpb.Operation
}

// Wait waits until no node has the keys in its files, which may take until the deadline.
// Backups may still have them; see [Cluster.Receipt].
func (r Receipt) Wait(ctx context.Context) error {
	if r.cluster == nil {
		return rejectf(codes.FailedPrecondition, "concur: the erasure has failed or was a dry run, so it will not finish")
	}
	for _, operation := range r.operations {
		if err := r.cluster.Wait(ctx, operation); err != nil {
			return err
		}
	}
	return nil
}

// Erase deletes keys of a store from [Cluster.Namespace] at once, and removes them from its history
// and from every node's files by a deadline. Until then, a past revision may still show them.
// It needs feature level 7, and the namespace's root or an operator with the role admin.
//
// If no key matches, it returns [ErrNothingErased]. The receipt has its ID even after any other error.
// Repeat the call with that ID.
func Erase(ctx context.Context, store *clientv3.Client, erasure Erasure) (Receipt, error) {
	keys, err := erasure.prepare()
	if err != nil {
		return Receipt{}, err
	} else if routerOf(store) == nil {
		return Receipt{}, rejectf(codes.InvalidArgument, "concur: the store must come from Cluster.Namespace")
	}

	response, err := erasure.sendToStore(ctx, routerOf(store), keys)
	if err != nil {
		return Receipt{ID: erasure.ID}, err
	}
	return erasure.conclude([]erasureResult{{store, keys, response}})
}

// Erase is like the function [Erase], with one receipt for all shards that may have the keys.
// Each shard deletes its keys at its own instant.
func (k *Keyspace) Erase(ctx context.Context, erasure Erasure) (Receipt, error) {
	keys, err := erasure.prepare()
	if err != nil {
		return Receipt{}, err
	}
	results, calledCount, err := k.callEach(ctx, keys, loginsMax, func(shard *clientv3.Client, keys span) (*adminpb.EraseWithinResponse, error) {
		return erasure.sendToStore(ctx, routerOf(shard), keys)
	})

	if err != nil && (calledCount > 1 || len(results) > 0) && !erasure.DryRun {
		const message = "concur: some shards may have deleted their keys; repeat the erasure with its ID, %v: %v"
		err = withContextError(ctx, withOutageOf(err, status.Errorf(status.Code(err), message, erasure.ID, err)))
	}
	if err != nil {
		return Receipt{ID: erasure.ID}, err
	}
	return erasure.conclude(results)
}

// prepare checks the erasure, gives it an ID, and returns its keys.
func (e *Erasure) prepare() (span, error) {
	if e.Key == "" {
		return span{}, rejectf(codes.InvalidArgument, "concur: an erasure needs a Key that is not empty")
	}
	// A bare number, such as 24, is a Duration of nanoseconds.
	if e.Within != 0 && e.Within < time.Millisecond {
		const message = "concur: Within is %v, but must be 0 or at least 1ms, such as 24*time.Hour"
		return span{}, rejectf(codes.InvalidArgument, message, e.Within)
	}

	// As in the other clients, the top bit is set.
	e.ID = cmp.Or(e.ID, ReceiptID(rand.Uint64()|1<<63))
	if e.IsPrefix {
		return span{e.Key, clientv3.GetPrefixRangeEnd(e.Key)}, nil
	}
	return span{key: e.Key}, nil
}

// An erasureResult is one store's response.
type erasureResult = shardResult[*adminpb.EraseWithinResponse]

func (e *Erasure) conclude(results []erasureResult) (Receipt, error) {
	receipt := Receipt{ID: e.ID}
	hasMatch := false
	for _, result := range results {
		response := result.value
		receipt.KeyCount += response.KeyCount
		if deadline := time.UnixMilli(int64(response.DeadlineMs)); !e.DryRun && deadline.After(receipt.Deadline) {
			receipt.Deadline = deadline
		}
		receipt.operations = append(receipt.operations, response.Operation)
		hasMatch = hasMatch || !response.FoundNothing
	}

	if len(results) > 0 && !e.DryRun {
		receipt.cluster = routerOf(results[0].store).cluster
		e.warnOfFailedReaders(results[0].store.GetLogger())
	}
	if !hasMatch {
		return receipt, ErrNothingErased
	}
	return receipt, nil
}

func (e *Erasure) warnOfFailedReaders(logger *zap.Logger) {
	if e.Within == 0 {
		logger.Warn("concur: without Within, an erasure makes the store's paged reads and lagging watches fail. " +
			"With a deadline such as 24*time.Hour, they continue")
	}
}

func (e *Erasure) sendToStore(ctx context.Context, router *namespaceRouter, keys span) (response *adminpb.EraseWithinResponse, _ error) {
	err := router.inGroup(ctx, adminpb.Admin_EraseWithin_FullMethodName, func(g *group) (err error) {
		response, err = e.sendToGroup(ctx, router, g.id, keys)
		if rejectionOf(err) != nil && CauseOf(err) == causeShardSplit {
			return splitError(router.name)
		}
		if reason := reasonOf(err); reason == adminpb.Rejection_NAMESPACE_REPLACED || router.isShard && reason == adminpb.Rejection_NOT_FOUND {
			return cmp.Or(router.awaitLookup(ctx, g), err)
		}
		return err
	})
	return response, withContextError(ctx, err)
}

func (e *Erasure) sendToGroup(ctx context.Context, router *namespaceRouter, namespaceID uint64, keys span) (*adminpb.EraseWithinResponse, error) {
	return router.cluster.Admin.EraseWithin(ctx, &adminpb.EraseWithinRequest{
		Namespace:   router.name,
		NamespaceId: &namespaceID,
		ErasureId:   uint64(e.ID),
		Key:         []byte(keys.key),
		RangeEnd:    []byte(keys.end),
		WithinMs:    uint64(e.Within.Milliseconds()),
		HistoryOnly: e.HistoryOnly,
		DryRun:      e.DryRun,
	})
}
