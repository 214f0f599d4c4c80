package concur

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrNoRoute matches the error for a key or a range outside all routes of its keyspace. It was not sent.
var ErrNoRoute = rejectf(codes.InvalidArgument, "concur: no route of the keyspace has the key's prefix; see `concur keyspace show`")

// A Keyspace spreads keys over namespaces, its shards. It is safe for concurrent use, and stays open until the Cluster is closed.
//
// It opens a shard at its first use, and works again after [ErrNamespaceReplaced]. The shards share one login, and one connection per node.
// Calls, watches and recipes follow a route's growth. Locks and leases are lost in it.
type Keyspace struct {
	cluster *Cluster
	name    string
	login   *sharedLogin
	routes  atomic.Pointer[versionedRoutes]
	// shards maps a name to its *shardSlot.
	shards sync.Map
}

type shardSlot struct {
	client atomic.Pointer[clientv3.Client]
	// opening is full while a call opens the shard.
	opening chan struct{}
	// wasOpened is set after the first attempt. It needs opening.
	wasOpened bool
}

// Keyspace obtains a keyspace's routes. Keep the result: it holds the shards' locations and logins.
// After [ConnectLazy], the keyspace's first call obtains the routes.
func (c *Cluster) Keyspace(ctx context.Context, name string) (*Keyspace, error) {
	k := &Keyspace{cluster: c, name: name, login: newSharedLogin()}
	if c.isLazy {
		k.routes.Store(new(versionedRoutes))
		return k, nil
	}

	ctx, cancel := context.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	if _, err := k.refresh(ctx); err != nil {
		return nil, err
	}
	return k, nil
}

// Shard returns the client of a key's shard, for leases, mutexes and transactions with an Else.
// Pass it only keys with the same route and {tag}. The Keyspace shares it, so do not close it.
// Once its route has grown, the client fails with [ErrNamespaceReplaced], and this returns another. Its caches continue by themselves.
// After [ConnectLazy], it waits through an outage of any length.
func (k *Keyspace) Shard(ctx context.Context, key string) (*clientv3.Client, error) {
	if k.cluster.isLazy {
		return k.awaitShardOf(ctx, key)
	}
	return k.openPresentShardOf(ctx, key)
}

// openPresentShardOf opens a shard for later calls, so it must not return a parent that is known to refuse them.
func (k *Keyspace) openPresentShardOf(ctx context.Context, key string) (*clientv3.Client, error) {
	return k.inShardOf(ctx, key, func(shard *clientv3.Client) (*clientv3.Client, error) {
		router := routerOf(shard)
		if router.hasSeenSplit.Swap(false) && k.hasChildren(ctx, router.name) || k.routes.Load().formerShards[router.name] {
			return nil, splitError(router.name)
		}
		return shard, nil
	})
}

// inShardOf makes a call in the shard of a key.
func (k *Keyspace) inShardOf[T any](ctx context.Context, key string, call func(*clientv3.Client) (T, error)) (T, error) {
	return k.followGrowth(ctx, func() (result T, _ error) {
		shard, err := k.openShardOf(ctx, key)
		if err != nil {
			return result, err
		}
		return call(shard)
	})
}

func (k *Keyspace) openShardOf(ctx context.Context, key string) (*clientv3.Client, error) {
	splits, err := k.split(ctx, span{key: key})
	if err != nil {
		return nil, err
	}
	return k.open(ctx, slices.Collect(maps.Keys(splits[0]))[0])
}

// Put writes a key. The revision, and any lease, are its shard's.
func (k *Keyspace) Put(ctx context.Context, key, value string, options ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	return k.inShardOf(ctx, key, func(shard *clientv3.Client) (*clientv3.PutResponse, error) {
		return shard.Put(ctx, key, value, options...)
	})
}

// Delete deletes a key, or counts and deletes a range in one [Keyspace.Txn]. Deleted is -1 if only the count was lost.
func (k *Keyspace) Delete(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.DeleteResponse, error) {
	if key == "" {
		return nil, errEmptyBound
	}
	op := clientv3.OpDelete(key, options...)
	if len(op.RangeBytes()) == 0 {
		return k.inShardOf(ctx, key, func(shard *clientv3.Client) (*clientv3.DeleteResponse, error) {
			return shard.Delete(ctx, key, options...)
		})
	}
	result, err := k.Txn(ctx, nil, spanOf(op).restrict(clientv3.OpGet("", clientv3.WithCountOnly())), op)
	if err != nil {
		return nil, err
	}
	response := &clientv3.DeleteResponse{Header: &pb.ResponseHeader{}, Deleted: -1}
	if result.Reads != nil {
		response.Deleted = result.Reads[0].Count
	}
	return response, nil
}

// DeletePerShard deletes a range of any size, in each shard at its own instant, and returns the number of keys. Repeat it after an error.
func (k *Keyspace) DeletePerShard(ctx context.Context, key string, options ...clientv3.OpOption) (int64, error) {
	if key == "" {
		return 0, errEmptyBound
	}
	op := clientv3.OpDelete(key, options...)
	results, calledCount, err := k.callEach(ctx, spanOf(op), math.MaxInt, func(shard *clientv3.Client, keys span) (clientv3.OpResponse, error) {
		return shard.Do(ctx, keys.restrict(op))
	})

	var count int64
	for _, result := range results {
		if deleted := result.value.Del().Deleted; deleted > 0 {
			count += deleted
			noteOwnWrites(routerOf(result.store), []span{result.keys})
		}
	}
	if err != nil && calledCount > 0 {
		err = withOutageOf(err, fmt.Errorf("concur: some shards may have deleted their keys: %v", err))
	}
	return count, err
}

// split returns the shards of each span. It must meet a route, unless it is an empty range.
func (k *Keyspace) split(ctx context.Context, spans ...span) ([]map[string]span, error) {
	return k.splitByRoutes(ctx, spans, false)
}

// splitConfirmed is like split, and omits no route. A span beyond one route needs the directory's quorum.
func (k *Keyspace) splitConfirmed(ctx context.Context, spans ...span) ([]map[string]span, error) {
	return k.splitByRoutes(ctx, spans, true)
}

// isCurrentSplit reports whether the spans still have these shards, or their children. A route that was added during a read may have half of a transaction.
func (k *Keyspace) isCurrentSplit(ctx context.Context, splits []map[string]span, spans ...span) (bool, error) {
	current, err := k.splitConfirmed(ctx, spans...)
	routes := k.routes.Load()
	return slices.EqualFunc(current, splits, func(a, b map[string]span) bool {
		return maps.Equal(a, b) || maps.Equal(routes.origins(a), routes.origins(b))
	}), err
}

func (k *Keyspace) splitByRoutes(ctx context.Context, spans []span, needsQuorum bool) (splits []map[string]span, err error) {
	routes := k.routes.Load().routeMap
	isUncovered := func(s span) bool { return !routes.covers(s) }
	if slices.ContainsFunc(spans, isUncovered) {
		var isStale bool
		routes, isStale, err = k.fetchRoutes(ctx, false)
		if needsQuorum && isStale && slices.ContainsFunc(spans, isUncovered) {
			routes, _, err = k.fetchRoutes(ctx, true)
		}
		if err != nil {
			return nil, err
		}
	}

	for _, s := range spans {
		shards := routes.split(s)
		if len(shards) == 0 && (s.end <= unbounded || s.key < s.end) {
			return nil, ErrNoRoute
		}
		splits = append(splits, shards)
	}
	return splits, nil
}

func (k *Keyspace) refresh(ctx context.Context) (routeMap, error) {
	routes, _, err := k.fetchRoutes(ctx, false)
	return routes, err
}

func (k *Keyspace) fetchRoutes(ctx context.Context, needsQuorum bool) (routes routeMap, isStale bool, err error) {
	for retry := (retryState{cluster: k.cluster, isIdempotent: true}); ; {
		known := k.routes.Load()
		fetched, err := k.cluster.locateKeyspace(ctx, k.name, needsQuorum, k.cluster.knownEndpoints())
		if err == nil {
			routes, err = k.keepLater(known, fetched)
			return routes, fetched.isStale, err
		}
		if !retry.awaitRetry(ctx, err) {
			return nil, false, unsentError(ctx, err)
		}
	}
}

// keepLater stores fetched routes, unless they are older. Confirmed ones always replace those that were known before their request,
// because an offline restore lowers the version. Routes without any known shard belong to another keyspace of the same name.
func (k *Keyspace) keepLater(known, fetched *versionedRoutes) (routeMap, error) {
	for {
		current := k.routes.Load()
		if current != nil && slices.Compare(fetched.version, current.version) < 0 && (fetched.isStale || current != known) {
			return current.routeMap, nil
		}
		if current != nil && len(current.routeMap) > 0 && !current.sharesRoute(fetched) {
			return nil, replacedError(k.name)
		}
		if k.routes.CompareAndSwap(current, fetched) {
			return fetched.routeMap, nil
		}
	}
}

func (k *Keyspace) open(ctx context.Context, name string) (*clientv3.Client, error) {
	entry, isKnown := k.shards.Load(name)
	if !isKnown {
		entry, _ = k.shards.LoadOrStore(name, &shardSlot{opening: make(chan struct{}, 1)})
	}
	slot := entry.(*shardSlot)
	if client := slot.client.Load(); isCurrent(client) {
		return client, nil
	}
	select {
	case slot.opening <- struct{}{}:
		defer func() { <-slot.opening }()
	case <-ctx.Done():
		return nil, unsentError(ctx, ctx.Err())
	}
	if former := slot.client.Load(); !isCurrent(former) {
		// A removed parent's client stays open, because the recipes that began there would end with it.
		if former != nil && routerOf(former).isReplaced.Load() && k.hasChildren(ctx, name) {
			return nil, replacedError(name)
		}
		if slot.client.Store(nil); former != nil {
			former.Close()
		}
		// The routes may be from before the former client's namespace was replaced.
		var found *location
		if !slot.wasOpened {
			found, slot.wasOpened = k.cluster.locateInRoutes(k.routes.Load(), name), true
		}
		client, err := k.awaitShard(ctx, name, found)
		if err != nil {
			return nil, unsentError(ctx, err)
		}
		routerOf(client).keyspace.Store(k)
		routerOf(client).shardRoutes.Store(k.routes.Load())
		slot.client.Store(client)
	}
	return slot.client.Load(), nil
}

func isCurrent(shard *clientv3.Client) bool {
	return shard != nil && shard.Ctx().Err() == nil && !routerOf(shard).isReplaced.Load()
}

// awaitShard also waits for a shard that its route lists before it has started.
func (k *Keyspace) awaitShard(ctx context.Context, name string, found *location) (*clientv3.Client, error) {
	for retry := (retryState{cluster: k.cluster}); ; found = nil {
		client, err := k.cluster.awaitNamespace(ctx, name, k.login, found)
		if status.Code(err) != codes.NotFound {
			return client, err
		}
		if routes, err := k.refresh(ctx); err != nil || !routes.hasShard(name) {
			return nil, cmp.Or(err, replacedError(name))
		}
		if err = rejectf(codes.Unavailable, "concur: shard %q has not started; see `concur keyspace show`", name); !retry.awaitRetry(ctx, err) {
			return nil, err
		}
	}
}

// openAll returns the clients in the order of the names.
func (k *Keyspace) openAll(ctx context.Context, names []string) ([]*clientv3.Client, error) {
	clients := make([]*clientv3.Client, len(names))
	var missing []int
	for index, name := range names {
		if entry, isKnown := k.shards.Load(name); isKnown {
			clients[index] = entry.(*shardSlot).client.Load()
		}
		if !isCurrent(clients[index]) {
			missing = append(missing, index)
		}
	}
	if len(missing) == 0 {
		return clients, nil
	}

	if err := k.locateShards(ctx, len(missing)); err != nil {
		return nil, err
	}
	return clients, forEach(ctx, len(missing), loginsMax, func(ctx context.Context, position int) (err error) {
		index := missing[position]
		clients[index], err = k.open(ctx, names[index])
		return err
	})
}

// locateShards precedes the opening of shards. If there are several, one request for the routes replaces their lookups.
func (k *Keyspace) locateShards(ctx context.Context, count int) error {
	if count < 2 || age(k.routes.Load().requestedAt) <= routeLocationAgeMax {
		return nil
	}
	_, err := k.refresh(ctx)
	return err
}

// forEach makes count calls, up to width at once. The first error cancels the others.
func forEach(ctx context.Context, count, width int, call func(ctx context.Context, index int) error) error {
	if count == 1 {
		return call(ctx, 0)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var workers sync.WaitGroup
	var next atomic.Int32
	var firstError atomic.Pointer[error]
	for range min(count, width) {
		workers.Go(func() {
			for index := int(next.Add(1)) - 1; index < count && firstError.Load() == nil; index = int(next.Add(1)) - 1 {
				if err := call(ctx, index); err != nil {
					firstError.CompareAndSwap(nil, &err)
					cancel()
				}
			}
		})
	}
	workers.Wait()
	return *cmp.Or(firstError.Load(), new(error))
}

// unsentError marks an error that precedes a request, and keeps the context's error and etcd's refusals matchable.
func unsentError(ctx context.Context, err error) error {
	if IsOutcomeUnknown(err) {
		err = asRejection(withStatus(err))
	}
	if ctx.Err() != nil {
		return errors.Join(err, ctx.Err())
	}
	return err
}
