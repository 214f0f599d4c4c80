package concur

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

// A Tx reads and writes for one run of the function of [Run], and fails afterwards. It is safe for concurrent use.
//
// Writes are buffered until the commit, and later reads see them. After any method's error nothing commits, and Run returns that error.
type Tx struct {
	run      *trackedRun
	store    *clientv3.Client
	keyspace *Keyspace
}

// An Entry is a key and its value.
type Entry struct{ Key, Value string }

// In returns the same transaction for the keys of another store.
func (tx *Tx) In(store *clientv3.Client) *Tx { return &Tx{run: tx.run, store: store} }

// Get reads a key.
func (tx *Tx) Get(key string) (value string, exists bool, err error) {
	values, err := tx.GetMany(key)
	value, exists = values[key]
	return value, exists, err
}

// GetMany reads keys, and returns those that exist. It makes one request for up to 128 keys of one store.
func (tx *Tx) GetMany(keys ...string) (map[string]string, error) {
	var spans []span
	for _, key := range slices.Compact(slices.Sorted(slices.Values(keys))) {
		spans = append(spans, span{key: key})
	}
	entries, err := tx.read(spans, readOptions{})

	values := map[string]string{}
	for _, entry := range entries {
		values[entry.Key] = entry.Value
	}
	return values, err
}

// Range reads the keys from start up to, but without, end, in order. An empty end and a limit of 0 are unbounded.
func (tx *Tx) Range(start, end string, limit uint) (entries []Entry, _ error) {
	found, err := tx.readRange(start, end, limit, false)
	for _, entry := range found {
		entries = append(entries, Entry{entry.Key, entry.Value})
	}
	return entries, err
}

// Prefix is like [Tx.Range], for the keys with a prefix.
func (tx *Tx) Prefix(prefix string, limit uint) ([]Entry, error) {
	return tx.Range(prefix, clientv3.GetPrefixRangeEnd(prefix), limit)
}

// Put writes a key.
func (tx *Tx) Put(key, value string) error { return tx.PutWithLease(key, value, clientv3.NoLease) }

// PutWithLease attaches the key to a lease of its store. A function that writes may touch keys
// under granted leases in only one store.
func (tx *Tx) PutWithLease(key, value string, lease clientv3.LeaseID) error {
	return tx.write(bufferedWrite{op: clientv3.OpPut(key, value, clientv3.WithLease(lease)), lease: lease})
}

// PutWithTTL writes a key that expires, in any store. The TTL is rounded up to whole seconds, and
// counts from the commit. A later write of the key replaces the expiry. It needs feature level 7.
func (tx *Tx) PutWithTTL(key, value string, ttl time.Duration) error {
	ttlSeconds, err := wholeSeconds(ttl)
	if err != nil {
		return tx.refuse(err)
	}
	return tx.write(bufferedWrite{op: clientv3.OpPut(key, value), ttlSeconds: ttlSeconds})
}

// Delete deletes a key, if it exists.
func (tx *Tx) Delete(key string) error { return tx.write(bufferedWrite{op: clientv3.OpDelete(key)}) }

func (tx *Tx) write(write bufferedWrite) error {
	key := string(write.op.KeyBytes())
	return tx.access([]span{{key: key}}, func(targets []partSpan) error {
		targets[0].part.writes[key] = write
		tx.run.firstWritten = cmp.Or(tx.run.firstWritten, targets[0].part)
		tx.run.firstWritten.IsHome = true
		return nil
	})
}

// refuse fails the run with an error that may stem from outdated reads, like the function's own.
func (tx *Tx) refuse(err error) error {
	tx.run.refusal.CompareAndSwap(nil, &err)
	return err
}

type readOptions struct {
	// A limit of 0 is unbounded.
	limit      int64
	isKeysOnly bool
}

func (tx *Tx) readRange(start, end string, limit uint, isKeysOnly bool) ([]LeasedEntry, error) {
	var spans []span
	if whole := (span{cmp.Or(start, unbounded), cmp.Or(end, unbounded)}); whole.contains(whole.key) {
		spans = append(spans, whole)
	}
	return tx.read(spans, readOptions{limit: int64(min(limit, math.MaxInt32)), isKeysOnly: isKeysOnly})
}

// read returns the first keys that the function sees in the spans, without their leases' TTLs.
func (tx *Tx) read(spans []span, options readOptions) ([]LeasedEntry, error) {
	var visible []LeasedEntry
	err := tx.access(spans, func(targets []partSpan) error {
		reads := make([]pendingRead, len(targets))
		var unknown []*pendingRead
		for index, target := range targets {
			if !target.part.knows(target.span) {
				reads[index] = pendingRead{part: target.part, query: target.part.query(target.span, options)}
				unknown = append(unknown, &reads[index])
			}
		}
		requestCount, err := readAll(tx.run.ctx, unknown)
		if err != nil {
			return err
		}

		tx.run.requestCount += requestCount
		for index, target := range targets {
			visible = append(visible, target.part.record(target.span, reads[index].response)...)
		}
		return nil
	})

	slices.SortFunc(visible, func(a, b LeasedEntry) int { return cmp.Compare(a.Key, b.Key) })
	if options.limit > 0 {
		visible = visible[:min(int64(len(visible)), options.limit)]
	}
	return visible, err
}

// access performs one operation at a time, and keeps the first error.
func (tx *Tx) access(spans []span, operation func([]partSpan) error) error {
	run := tx.run
	run.mutex.Lock()
	defer run.mutex.Unlock()
	if run.err != nil {
		return run.err
	}

	var targets []partSpan
	if targets, run.err = tx.route(spans); run.err == nil {
		run.err = operation(targets)
	}
	return run.err
}

// route divides spans among their stores.
func (tx *Tx) route(spans []span) ([]partSpan, error) {
	run, k := tx.run, tx.keyspace
	if k == nil {
		return run.join(slices.Repeat([]*clientv3.Client{tx.store}, len(spans)), spans)
	}

	splits, err := k.splitConfirmed(run.ctx, spans...)
	if err != nil {
		return nil, err
	}
	var names []string
	var pieces []span
	for index, shards := range splits {
		isWide := false
		for name, clipped := range shards {
			names, pieces = append(names, name), append(pieces, clipped)
			isWide = isWide || clipped != spans[index]
		}
		if isWide {
			run.wideSpans, run.wideSplits = append(run.wideSpans, spans[index]), append(run.wideSplits, shards)
		}
	}

	stores, err := k.openAll(run.ctx, names)
	if err != nil {
		return nil, err
	}
	return run.join(stores, pieces)
}

// A trackedRun has the reads and the writes of one run of a function.
type trackedRun struct {
	ctx   context.Context
	mutex sync.Mutex
	err   error
	// refusal is the function's error, if that returns none.
	refusal atomic.Pointer[error]

	// Only the function's goroutine uses the next four fields.
	// outer is the run whose function has called this one, and reserved has this run's turn.
	outer    *trackedRun
	reserved []*partState
	// hasOwnWrite is set once a plain write of the function has changed one of its reads.
	hasOwnWrite bool
	// hasConflicted is set if the commit has given up after conflicts.
	hasConflicted bool

	parts        map[string]*trackedPart
	firstWritten *trackedPart
	requestCount int
	// lockStore has the required locks, and lockGuard their conditions.
	lockStore *clientv3.Client
	lockGuard []clientv3.Cmp
	// requiredStore is the store of the latest lock that the function has passed, even if that store has then failed.
	requiredStore atomic.Pointer[clientv3.Client]
	// wideSpans were read from the shards in wideSplits, but extend beyond one route. No condition notices a new route in them.
	wideSpans  []span
	wideSplits []map[string]span
}

type partSpan struct {
	part *trackedPart
	span
}

// join pairs each span with the part of its store. A new part obtains its ticket before its first read.
func (r *trackedRun) join(stores []*clientv3.Client, spans []span) (targets []partSpan, _ error) {
	var added []*partState
	for index, store := range stores {
		p, err := newPartState(Part{Store: store})
		if err != nil {
			return nil, err
		}
		name := p.router.name
		if r.parts[name] == nil {
			r.parts[name], added = newTrackedPart(p), append(added, p)
		} else if r.parts[name].Store != store {
			return nil, rejectf(codes.InvalidArgument, "concur: a transaction must use one client per namespace; check %q", name)
		}
		targets = append(targets, partSpan{r.parts[name], spans[index]})
	}

	if err := beginAll(r.ctx, added...); err != nil {
		return nil, err
	}
	if err := r.refuseChildren(added); err != nil {
		return nil, err
	}
	if index := slices.IndexFunc(added, (*partState).isLegacy); index >= 0 {
		const message = "concur: Run needs feature level %d in namespace %q; upgrade all its members first"
		return nil, rejectf(codes.FailedPrecondition, message, snapshotLevel, added[index].router.name)
	}
	return targets, nil
}

// refuseChildren ends a run that uses both a parent and its child, because it would not see its own writes.
func (r *trackedRun) refuseChildren(added []*partState) error {
	for _, p := range added {
		if routes := p.router.shardRoutes.Load(); routes != nil {
			for _, ancestor := range routes.ancestry(p.router.name)[1:] {
				if r.parts[ancestor] != nil {
					return splitError(ancestor)
				}
			}
		}
	}
	return nil
}

// end returns the run's parts, by namespace id, or its first error.
func (r *trackedRun) end(keepsWrites bool) (parts []*partState, _ error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.err != nil {
		return nil, r.err
	}
	r.err = rejectf(codes.FailedPrecondition, "concur: the transaction's function has returned; use a Tx only inside it")

	for _, p := range r.parts {
		if keepsWrites || len(p.If) > 0 {
			parts = append(parts, p.finish(keepsWrites))
		}
	}
	slices.SortFunc(parts, func(a, b *partState) int { return cmp.Compare(a.namespaceID, b.namespaceID) })
	return parts, nil
}
