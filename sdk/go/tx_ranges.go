package concur

// This file has the operations that a Tx composes from its reads and writes.

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

const parallelLeaseReadsMax = 32

var (
	// ErrTargetNotEmpty matches the error of a [Tx.Move] whose target has keys.
	ErrTargetNotEmpty = rejectf(codes.FailedPrecondition,
		"concur: the target prefix is not empty; delete its keys, or choose another")
	// ErrOrdinaryLease matches the error of a [Tx.Move] whose source has a key under a granted lease.
	ErrOrdinaryLease = rejectf(codes.FailedPrecondition, "concur: a key of the source has an ordinary lease, "+
		"which cannot move; MoveConvertingLeases gives it the lease's remaining time instead")

	errEmptyBound  = rejectf(codes.InvalidArgument, `concur: a deletion's key, prefix or end is empty; all keys are the range from "\x00" to "\x00"`)
	errTooManyKeys = rejectf(codes.InvalidArgument,
		"concur: the range has more than %d keys, which one function cannot write; use fewer keys", partEntriesMax)
)

// A LeasedEntry is a key with its expiry.
type LeasedEntry struct {
	Key, Value string
	// Lease is 0 for a key without one, and for the function's own [Tx.PutWithTTL].
	Lease clientv3.LeaseID
	// TTL is the remaining lifetime in whole seconds. It is 0 only if the key does not expire.
	TTL time.Duration

	store *clientv3.Client
}

// GetWithLease is like [Tx.Get], and also returns the key's expiry.
func (tx *Tx) GetWithLease(key string) (_ LeasedEntry, exists bool, _ error) {
	entries, err := tx.withTTLs(tx.read([]span{{key: key}}, readOptions{}))
	if len(entries) == 0 {
		return LeasedEntry{}, false, err
	}
	return entries[0], true, nil
}

// RangeWithLeases is like [Tx.Range], and also returns each key's expiry. Each lease costs a request.
func (tx *Tx) RangeWithLeases(start, end string, limit uint) ([]LeasedEntry, error) {
	return tx.withTTLs(tx.readRange(start, end, limit, false))
}

// PrefixWithLeases is like [Tx.RangeWithLeases], for the keys with a prefix.
func (tx *Tx) PrefixWithLeases(prefix string, limit uint) ([]LeasedEntry, error) {
	return tx.RangeWithLeases(prefix, clientv3.GetPrefixRangeEnd(prefix), limit)
}

// DeleteRange deletes the keys that [Tx.Range] would return, up to 4,096, and returns their number.
// Neither bound may be empty. "\x00" is both the smallest key, and the end of an unbounded range.
func (tx *Tx) DeleteRange(start, end string) (int, error) {
	if start == "" || end == "" {
		return 0, tx.refuse(errEmptyBound)
	}
	entries, err := tx.readRange(start, end, partEntriesMax+1, true)
	if err != nil {
		return 0, err
	} else if len(entries) > partEntriesMax {
		return 0, tx.refuse(errTooManyKeys)
	}

	for _, entry := range entries {
		if err := tx.Delete(entry.Key); err != nil {
			return 0, err
		}
	}
	return len(entries), nil
}

// DeletePrefix is like [Tx.DeleteRange], for the keys with a prefix.
func (tx *Tx) DeletePrefix(prefix string) (int, error) {
	return tx.DeleteRange(prefix, clientv3.GetPrefixRangeEnd(prefix))
}

// Move gives all keys with the source prefix the target prefix instead, and returns their number.
// In a keyspace, the prefixes may belong to different routes. The source's history stays until
// it is compacted or erased; see [Erasure.HistoryOnly].
//
// A key from [Tx.PutWithTTL] keeps its remaining lifetime, plus the transaction's duration.
// The move fails whole with [ErrTargetNotEmpty] or [ErrOrdinaryLease], or if it is too large.
func (tx *Tx) Move(source, target string) (int, error) { return tx.move(source, target, false) }

// MoveConvertingLeases is like [Tx.Move], but a key under a granted lease gets that lease's
// remaining time as its TTL. Renewing or revoking the lease then no longer affects the key.
func (tx *Tx) MoveConvertingLeases(source, target string) (int, error) {
	return tx.move(source, target, true)
}

func (tx *Tx) move(source, target string, convertsLeases bool) (int, error) {
	if strings.HasPrefix(source, target) || strings.HasPrefix(target, source) {
		return 0, tx.refuse(rejectf(codes.InvalidArgument, "concur: one prefix of a move begins with the other"))
	}
	occupants, err := tx.readRange(target, clientv3.GetPrefixRangeEnd(target), 1, true)
	if err != nil {
		return 0, err
	} else if len(occupants) > 0 {
		return 0, tx.refuse(ErrTargetNotEmpty)
	}

	entries, err := tx.readRange(source, clientv3.GetPrefixRangeEnd(source), partEntriesMax+1, false)
	hasOrdinaryLease := func(e LeasedEntry) bool { return e.Lease != clientv3.NoLease && !isPrivateLease(e.Lease) }
	if len(entries) > partEntriesMax {
		return 0, tx.refuse(errTooManyKeys)
	} else if !convertsLeases && slices.ContainsFunc(entries, hasOrdinaryLease) {
		return 0, tx.refuse(ErrOrdinaryLease)
	}
	if entries, err = tx.withTTLs(entries, err); err != nil {
		return 0, err
	}

	for _, entry := range entries {
		put := clientv3.OpPut(target+entry.Key[len(source):], entry.Value)
		moved := bufferedWrite{op: put, ttlSeconds: int64(entry.TTL / time.Second)}
		if err := cmp.Or(tx.write(moved), tx.Delete(entry.Key)); err != nil {
			return 0, err
		}
	}
	return len(entries), nil
}

// withTTLs adds the leases' remaining times to the result of a read. No condition depends on them.
func (tx *Tx) withTTLs(entries []LeasedEntry, err error) ([]LeasedEntry, error) {
	if err != nil {
		return nil, err
	}
	type storeLease struct {
		store *clientv3.Client
		id    clientv3.LeaseID
	}
	holders := map[storeLease][]*LeasedEntry{}
	for index, entry := range entries {
		if lease := (storeLease{entry.store, entry.Lease}); lease.id != clientv3.NoLease {
			holders[lease] = append(holders[lease], &entries[index])
		}
		// Callers may compare entries.
		entries[index].store = nil
	}

	leases := slices.Collect(maps.Keys(holders))
	readTTL := func(ctx context.Context, index int) error {
		response, err := leases[index].store.TimeToLive(WithLevel(ctx, Strong), leases[index].id)
		if err != nil {
			return unsentError(ctx, err)
		}
		// A lease that has just ended has changed the read, so the function runs again.
		for _, entry := range holders[leases[index]] {
			entry.TTL = time.Duration(max(response.TTL, 1)) * time.Second
		}
		return nil
	}
	err = tx.access(nil, func([]partSpan) error { return forEach(tx.run.ctx, len(leases), parallelLeaseReadsMax, readTTL) })
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// isPrivateLease reports whether the store has created the lease for a put with a TTL.
func isPrivateLease(lease clientv3.LeaseID) bool { return lease>>40 == -1<<22 }

// deletesEmptyPrefix reports whether etcd's client has widened an empty prefix to all keys.
func deletesEmptyPrefix(op clientv3.Op) bool {
	return op.IsDelete() && op.IsOptsWithPrefix() && spanOf(op) == span{unbounded, unbounded}
}
