package concur

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

// entryOverheadBytes is the size that an entry counts besides its key and value.
const entryOverheadBytes = 128

var (
	// ErrStale matches the error of a [Cache] that no quorum has confirmed within its bound.
	// The last known values come with it, for callers that prefer them to none.
	ErrStale = errors.New("concur: the cache is stale")
	// ErrCacheClosed is the error of a [Cache] after it or its client has been closed.
	ErrCacheClosed = errors.New("concur: the cache is closed")
)

// CacheOptions are the limits of a [Cache]. A zero field has its default.
type CacheOptions struct {
	// StalenessMax is 5 s by default. A read without an error includes every write that was
	// acknowledged longer ago. Choose at least three times the latency of a strong read.
	StalenessMax time.Duration
	// BytesMax is 64 MiB by default, for keys, values and 128 bytes per key.
	BytesMax int
}

// A Cache is a local copy of all keys with a prefix, at one revision, which only a restore can lower.
// It waits through outages, loads the prefix again after a restore, a recovery or a route's growth, and is safe for concurrent use.
//
// It fails for good if the prefix outgrows BytesMax, the user loses read permission, or the
// namespace is removed. Every method then returns that error.
type Cache struct {
	// store belongs to the updater while that runs.
	store *clientv3.Client
	// The cache has the keys that begin with root+prefix, and presents them without root.
	root, prefix string
	options      CacheOptions
	// With mayPoll, the cache polls a store that is ordered per key, instead of failing.
	mayPoll, isPolling bool
	// lifetime has the cache's final error as its cause.
	lifetime context.Context
	stop     context.CancelCauseFunc
	// history is that of the last load. Only the updater uses it.
	history *history

	mutex sync.RWMutex
	state cacheState
	// changed is closed and replaced when the entries change, and advanced after any update.
	changed, advanced chan struct{}
}

type cacheState struct {
	entries  map[string]string
	bytes    int
	revision int64
	// The entries include every write that was acknowledged before confirmedAt.
	confirmedAt time.Time
	// hasSummary is set at the first confirmation after the load.
	hasSummary bool
}

// NewCache loads a prefix, and keeps it current until the cache or its client is closed.
// The context limits only this call, which waits through outages.
// A store that is ordered per key has no watches, and so no cache.
//
// In a [Keyspace.Shard], it rejects a prefix of which other shards may have keys.
func NewCache(ctx context.Context, store *clientv3.Client, prefix string, options CacheOptions) (*Cache, error) {
	if router := routerOf(store); router != nil {
		if routes := router.shardRoutes.Load(); routes != nil && !routes.isWithinShard(prefixSpan(prefix), router.name) {
			return nil, rejectf(codes.InvalidArgument, "concur: other shards may have keys with this prefix, so the cache "+
				"would miss them; cache a prefix that includes this shard's route and {tag}")
		}
	}
	return openCache(ctx, &Cache{store: store, prefix: prefix}, options)
}

// openCache starts a cache that has only its store and its keys so far.
func openCache(ctx context.Context, c *Cache, options CacheOptions) (*Cache, error) {
	options.StalenessMax = cmp.Or(options.StalenessMax, 5*time.Second)
	options.BytesMax = cmp.Or(options.BytesMax, 64<<20)
	if options.StalenessMax < time.Millisecond || options.BytesMax < 0 {
		const message = "concur: a cache needs a StalenessMax of at least 1ms and a positive BytesMax, but has %+v"
		return nil, rejectf(codes.InvalidArgument, message, options)
	}

	c.options = options
	c.changed, c.advanced = make(chan struct{}), make(chan struct{})
	c.lifetime, c.stop = context.WithCancelCause(inBackground(context.Background()))
	detachStore := context.AfterFunc(c.store.Ctx(), c.Close)
	context.AfterFunc(c.lifetime, func() {
		detachStore()
		c.release()
	})

	detachCaller := context.AfterFunc(ctx, c.Close)
	var watch *cacheWatch
	err := outlastOutage(c.lifetime, func() (err error) {
		watch, err = c.loadAndWatch()
		return c.followGrowth(err)
	})
	if !detachCaller() {
		err = ctx.Err()
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	if c.isPolling = watch == nil; c.isPolling {
		go c.poll()
		return c, nil
	}

	go c.keepCurrent(watch)
	// The age of a load counts from its first page, so a slow load needs a confirmation.
	if c.Age() > c.confirmationInterval() {
		if err := c.await(ctx, func(state *cacheState) bool { return state.hasSummary }); err != nil {
			c.Close()
			return nil, err
		}
	}
	return c, nil
}

// Get returns a key's value without a request. With [ErrStale], it is the last known value.
func (c *Cache) Get(key string) (value string, exists bool, err error) {
	if !strings.HasPrefix(key, c.prefix) {
		const message = "concur: the key %q is outside the cached prefix %q; read it from the store"
		return "", false, rejectf(codes.InvalidArgument, message, key, c.prefix)
	}
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	value, exists = c.state.entries[key]
	return value, exists, c.checkFreshness()
}

// Entries returns a copy of all keys and values. With [ErrStale], they are the last known ones.
func (c *Cache) Entries() (map[string]string, error) {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return maps.Clone(c.state.entries), c.checkFreshness()
}

// Age returns how long ago a write must have been acknowledged to be certainly included.
func (c *Cache) Age() time.Duration {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return age(c.state.confirmedAt)
}

// Changed returns a channel that is closed when the entries next change, or the cache ends.
// Call it before reading, so that no change is missed.
func (c *Cache) Changed() <-chan struct{} {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return c.changed
}

// WaitFor waits until the cache has reached a revision, such as that of the caller's own write.
func (c *Cache) WaitFor(ctx context.Context, revision int64) error {
	if c.isPolling {
		return rejectf(codes.InvalidArgument, "concur: a store that is ordered per key has no revision to wait for; use Changed")
	}
	return c.await(ctx, func(state *cacheState) bool { return state.revision >= revision })
}

// Close ends the cache's requests, and frees its entries. It may be called again.
func (c *Cache) Close() { c.stop(ErrCacheClosed) }

// checkFreshness needs the mutex.
func (c *Cache) checkFreshness() error {
	if err := context.Cause(c.lifetime); err != nil {
		return err
	}
	if age := age(c.state.confirmedAt); age > c.options.StalenessMax {
		const message = "%w: a quorum last confirmed it %v ago, but StalenessMax is %v"
		return fmt.Errorf(message, ErrStale, age.Round(time.Millisecond), c.options.StalenessMax)
	}
	return nil
}

// await calls attempt with the mutex, now and after each update, until it succeeds.
func (c *Cache) await(ctx context.Context, attempt func(*cacheState) bool) error {
	for c.lifetime.Err() == nil {
		c.mutex.Lock()
		isDone, advanced := attempt(&c.state), c.advanced
		c.mutex.Unlock()
		if isDone {
			break
		}

		select {
		case <-advanced:
		case <-c.lifetime.Done():
		case <-ctx.Done():
			return cmp.Or(context.Cause(c.lifetime), ctx.Err())
		}
	}
	return context.Cause(c.lifetime)
}

// update changes the state of a cache that has not ended, and wakes its waiters.
func (c *Cache) update(change func(*cacheState) (changesEntries bool)) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.lifetime.Err() != nil {
		return
	}

	if change(&c.state) {
		close(c.changed)
		c.changed = make(chan struct{})
	}
	c.announceProgress()
}

// announceProgress needs the mutex.
func (c *Cache) announceProgress() {
	close(c.advanced)
	c.advanced = make(chan struct{})
}

func (c *Cache) release() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.state.entries = nil
	close(c.changed)
}

func (s *cacheState) put(key, value string) {
	s.delete(key)
	s.entries[key] = value
	s.bytes += entryOverheadBytes + len(key) + len(value)
}

func (s *cacheState) delete(key string) {
	if value, exists := s.entries[key]; exists {
		delete(s.entries, key)
		s.bytes -= entryOverheadBytes + len(key) + len(value)
	}
}
