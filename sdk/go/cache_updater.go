package concur

// This file keeps a Cache current.
//
// A watch alone cannot bound staleness: a member that is cut off sends no events, just as if the
// prefix had no writes. So the cache also reads a summary of the prefix from a quorum. Once it
// matches the summary, it has every write that was acknowledged before that read was sent.
// If the watch ends or stays behind, the cache loads the prefix again, and serves the old copy
// meanwhile.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

const confirmationsPerBound = 4

var errWatchEnded = rejectf(codes.Unavailable, "concur: the cache's watch has ended")

// A cacheWatch has the changes after a load. Its context's cause says why it has ended.
type cacheWatch struct {
	responses clientv3.WatchChan
	ctx       context.Context
	stop      context.CancelCauseFunc
}

func (c *Cache) keepCurrent(watch *cacheWatch) {
	err := c.followGrowth(c.follow(watch))
	for attempt := 0; c.mayReload(err); attempt++ {
		if errors.Is(err, errRestored) || c.history.err() != nil {
			// The restored store may reuse revisions, so WaitFor must wait for the next load.
			c.update(func(state *cacheState) bool {
				state.revision = 0
				return false
			})
		}
		if !sleep(c.lifetime, retryDelay(err, retryInterval<<min(attempt, 3))) {
			return
		}
		if watch, err = c.loadAndWatch(); err == nil {
			attempt, err = 0, c.follow(watch)
		}
		err = c.followGrowth(err)
	}
	c.fail(err)
}

func (c *Cache) followGrowth(err error) error {
	return moveToChild(c.lifetime, &c.store, err, prefixSpan(c.root+c.prefix))
}

// mayReload is also true if a restore between two requests has moved the store's revision, in either direction.
func (c *Cache) mayReload(err error) bool {
	hasLostRevision := errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrFutureRev)
	return isTransient(c.store, err) || hasLostRevision || isDenialAfterRestore(c.history, err)
}

// poll replaces keepCurrent in a store that is ordered per key, which has no watches.
func (c *Cache) poll() {
	interval := min(retryInterval, c.confirmationInterval())
	var err error
	for sleep(c.lifetime, retryDelay(err, interval)) {
		if _, err = c.reload(c.lifetime); err != nil && !c.mayReload(err) {
			c.fail(err)
		}
	}
}

func (c *Cache) confirmationInterval() time.Duration {
	return c.options.StalenessMax / confirmationsPerBound
}

func (c *Cache) fail(err error) {
	if c.store.Ctx().Err() != nil {
		err = ErrCacheClosed
	}
	c.stop(err)
}

// reload replaces the entries, and returns their revision, which is 0 in a store that is ordered per key.
func (c *Cache) reload(ctx context.Context) (int64, error) {
	loaded, err := c.load(ctx)
	if err != nil {
		return 0, err
	}
	c.history = historyOfStore(c.store)
	c.update(func(state *cacheState) bool {
		isSame := maps.Equal(state.entries, loaded.entries)
		*state = loaded
		return !isSame
	})
	return loaded.revision, nil
}

// loadAndWatch returns no watch if the cache must poll.
func (c *Cache) loadAndWatch() (*cacheWatch, error) {
	// The histories make this load's reads and confirmations fail after a restore, which may reuse revisions.
	ctx := new(shardHistories).attach(c.lifetime)
	revision, err := c.reload(ctx)
	if err != nil || (revision == 0 && c.mayPoll) {
		return nil, err
	}

	w := new(cacheWatch)
	w.ctx, w.stop = context.WithCancelCause(ctx)
	defer time.AfterFunc(callTimeMax+c.options.StalenessMax, func() { w.stop(errWatchEnded) }).Stop()
	w.responses = c.store.Watch(w.ctx, c.root+c.prefix,
		clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithCreatedNotify())
	if created := <-w.responses; created.Err() != nil || !created.Created {
		w.stop(cmp.Or(watchError(created), errWatchEnded))
		return nil, context.Cause(w.ctx)
	}
	return w, nil
}

// load reads all pages at the revision of the first. They grow while their values are small.
func (c *Cache) load(ctx context.Context) (cacheState, error) {
	state := cacheState{entries: map[string]string{}, confirmedAt: time.Now()}
	start, pageKeys := cmp.Or(c.root+c.prefix, unbounded), int64(firstPageKeys)
	ctx = withPageBytes(ctx, roundBytes)
	for {
		page, err := c.read(ctx, start, clientv3.WithRev(state.revision), clientv3.WithLimit(pageKeys))
		if err != nil {
			return state, err
		}
		state.revision = cmp.Or(state.revision, page.Header.GetRevision())
		for _, kv := range page.Kvs {
			state.put(string(kv.Key[len(c.root):]), string(kv.Value))
		}
		if err := c.checkSize(&state); err != nil || !page.More || len(page.Kvs) == 0 {
			return state, err
		}

		start = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		pageKeys = nextPageKeys(page.Kvs, roundBytes)
	}
}

// follow applies the watch's changes and confirms them, until either fails.
func (c *Cache) follow(w *cacheWatch) error {
	// A late confirmation must not apply to the next load, which may be from another history.
	var confirmer sync.WaitGroup
	defer confirmer.Wait()
	confirmer.Go(func() {
		// The age of a load counts from its first page.
		interval := c.confirmationInterval()
		for delay := interval - c.Age(); sleep(w.ctx, delay); delay = interval {
			if err := c.confirm(w.ctx); err != nil {
				w.stop(err)
			}
		}
	})

	for response := range w.responses {
		err := watchError(response)
		if err == nil {
			err = c.apply(response.Events)
		}
		if err != nil {
			w.stop(err)
			break
		}
	}
	w.stop(errWatchEnded)
	return context.Cause(w.ctx)
}

// apply takes whole revisions. A confirmation may have skipped some, whose keys no longer exist.
func (c *Cache) apply(events []*clientv3.Event) (err error) {
	c.update(func(state *cacheState) bool {
		cachedRevision := state.revision
		for _, event := range events {
			if event.Kv.ModRevision <= cachedRevision {
				continue
			}
			if key := string(event.Kv.Key[len(c.root):]); event.Type == clientv3.EventTypeDelete {
				state.delete(key)
			} else {
				state.put(key, string(event.Kv.Value))
			}
			state.revision = event.Kv.ModRevision
		}
		err = c.checkSize(state)
		return state.revision > cachedRevision
	})
	return err
}

// confirm reads the prefix's key count and newest key, and waits until the cache matches them.
func (c *Cache) confirm(ctx context.Context) error {
	c.mutex.RLock()
	sentAt, lastWrite := time.Now(), c.state.revision
	c.mutex.RUnlock()

	summary, err := c.read(ctx, cmp.Or(c.root+c.prefix, unbounded), clientv3.WithKeysOnly(), clientv3.WithLimit(1),
		clientv3.WithMinModRev(lastWrite+1), clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend))
	if err != nil && isTransient(c.store, err) && !errors.Is(err, errRestored) {
		// The watch resumes by itself after an outage.
		return nil
	} else if err != nil {
		return err
	}
	if len(summary.Kvs) > 0 {
		lastWrite = summary.Kvs[0].ModRevision
	}

	// From lastWrite on, the cache has each key of the summary. With an equal count, it has no other.
	revision := summary.Header.GetRevision()
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	return c.await(ctx, func(state *cacheState) bool {
		hasSameKeys := state.revision >= lastWrite && int64(len(state.entries)) == summary.Count
		if state.revision < revision && !hasSameKeys {
			return false
		}
		// This shares the check's lock: otherwise half of the skipped revisions might be applied.
		state.revision, state.hasSummary = max(state.revision, revision), true
		if sentAt.After(state.confirmedAt) {
			state.confirmedAt = sentAt
		}
		c.announceProgress()
		return true
	})
}

// read makes a strong read from start to the prefix's end.
func (c *Cache) read(ctx context.Context, start string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(c.root + c.prefix))
	return c.store.Get(WithLevel(ctx, Strong), start, append(options, end)...)
}

func (c *Cache) checkSize(state *cacheState) error {
	if state.bytes > c.options.BytesMax {
		const message = "concur: the prefix takes at least %d bytes, but BytesMax is %d; raise it, or cache fewer keys"
		return rejectf(codes.InvalidArgument, message, state.bytes, c.options.BytesMax)
	}
	return nil
}

// watchError marks a member's refusal of a watch, which clientv3 returns as a plain error.
func watchError(response clientv3.WatchResponse) error {
	if response.CancelReason != "" && response.CompactRevision == 0 {
		return asRejection(cancellationError(response.CancelReason))
	}
	return response.Err()
}
