package concur

// This file follows a route's growth, in which each shard, a parent, hands its keys to new shards, its children.
//
// A parent that has handed over its keys refuses requests as not applied, and is removed some minutes later. In both cases the client
// fetches the routes, and repeats the request. A child's name differs from its parent's, so outdated routes never give a wrong answer.

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur/adminpb"
)

// followGrowth repeats a call that a parent has refused. The call must use the present routes. The keyspace is nil for a store's call.
func (k *Keyspace) followGrowth[T any](ctx context.Context, call func() (T, error)) (T, error) {
	if k == nil {
		return call()
	}
	for {
		routes := k.routes.Load()
		result, err := call()

		// A shard that the routes had already left is a client of the program's own.
		shard := replacedNamespace(err)
		if shard == "" || routes.formerShards[shard] {
			return result, err
		}
		if hasGrown, failure := k.awaitChildren(ctx, err); !hasGrown {
			return result, cmp.Or(failure, err)
		}
	}
}

// awaitChildren reports whether a shard has failed a request because its children have its keys, and waits until the routes list them.
func (k *Keyspace) awaitChildren(ctx context.Context, refusal error) (hasGrown bool, _ error) {
	shard := replacedNamespace(refusal)
	if CauseOf(refusal) != causeShardSplit {
		return k.hasChildren(ctx, shard), nil
	}

	// A node's copy of the directory may lack the growth.
	for attempt := uint(0); !k.hasChildren(ctx, shard); attempt++ {
		if !k.routes.Load().hasShard(shard) {
			return false, nil
		}
		if !k.cluster.backOff(ctx, attempt, 0) {
			const message = "concur: shard %q was split, but no reachable node lists its children yet; see `concur status`"
			return false, unsentError(ctx, rejectf(codes.Unavailable, message, shard))
		}
	}
	return true, nil
}

// hasChildren fetches the routes if they still list the shard. It asks a random node, because the usual one may be cut off.
func (k *Keyspace) hasChildren(ctx context.Context, shard string) bool {
	if known := k.routes.Load(); known.hasShard(shard) {
		endpoints := k.cluster.knownEndpoints()
		rand.Shuffle(len(endpoints), func(i, j int) { endpoints[i], endpoints[j] = endpoints[j], endpoints[i] })
		if fetched, err := k.cluster.locateKeyspace(ctx, k.name, false, endpoints); err == nil {
			k.keepLater(known, fetched)
		}
	}
	return k.routes.Load().formerShards[shard]
}

// A shardResult is the result of a call for one store's share of some keys.
type shardResult[T any] struct {
	store *clientv3.Client
	keys  span
	value T
}

// callEach makes a call for each shard's keys. Only the keys of a parent that has refused it get another.
// It returns the results, the number of shards that have succeeded or failed, and the first error.
func (k *Keyspace) callEach[T any](ctx context.Context, whole span, width int, call func(*clientv3.Client, span) (T, error)) ([]shardResult[T], int, error) {
	var mutex sync.Mutex
	var results []shardResult[T]
	var firstError error
	called := map[string]bool{}

	callShard := func(store *clientv3.Client, keys span) error {
		value, err := call(store, keys)
		if CauseOf(err) == causeShardSplit && replacedNamespace(err) != "" || k.hasChildren(ctx, replacedNamespace(err)) {
			return err
		}

		mutex.Lock()
		defer mutex.Unlock()
		called[routerOf(store).name] = true
		if err == nil {
			results = append(results, shardResult[T]{store, keys, value})
		}
		firstError = cmp.Or(firstError, err)
		return nil
	}

	_, err := k.followGrowth(ctx, func() (_ struct{}, err error) {
		splits, err := k.splitConfirmed(ctx, whole)
		if err != nil {
			return struct{}{}, err
		}
		names := slices.DeleteFunc(slices.Sorted(maps.Keys(splits[0])), func(name string) bool {
			return slices.ContainsFunc(k.routes.Load().ancestry(name), func(ancestor string) bool { return called[ancestor] })
		})
		stores, err := k.openAll(ctx, names)
		if err != nil {
			return struct{}{}, err
		}

		// A refusal must not cancel the other calls, whose outcomes would then be unknown.
		return struct{}{}, forEach(ctx, len(names), width, func(_ context.Context, index int) error {
			return callShard(stores[index], splits[0][names[index]])
		})
	})
	return results, len(called), cmp.Or(firstError, err)
}

// errMovedToChild is transient: the recipe's next attempt uses the child.
var errMovedToChild = rejectf(codes.Unavailable, "concur: the shard's route has grown")

// moveToChild replaces a recipe's store if its error means that the route has grown, and then returns errMovedToChild instead.
func moveToChild(ctx context.Context, store **clientv3.Client, err error, keys ...span) error {
	child, failure := findChild(ctx, *store, err, keys...)
	if child == nil {
		return cmp.Or(failure, err)
	}
	*store = child
	return errMovedToChild
}

// findChild returns the shard that has taken over a recipe's keys, if the error of a call to the store means that. Otherwise it returns nil.
// It waits through outages.
func findChild(ctx context.Context, store *clientv3.Client, refusal error, keys ...span) (child *clientv3.Client, _ error) {
	router := routerOf(store)
	if router == nil || router.keyspace.Load() == nil || replacedNamespace(refusal) != router.name {
		return nil, nil
	}
	k := router.keyspace.Load()
	if hasGrown, err := k.awaitChildren(ctx, refusal); !hasGrown {
		return nil, err
	}

	child, err := k.awaitShardOf(ctx, keys[0].key)
	if err != nil {
		return nil, err
	}
	for _, s := range keys {
		if !routerOf(child).shardRoutes.Load().isWithinShard(s, routerOf(child).name) {
			const message = "concur: the route of shard %q has grown, and these keys now span several shards; give them a tag"
			return nil, rejectf(codes.InvalidArgument, message, router.name)
		}
	}
	return child, nil
}

// isRemovedParent reports whether the error of a lookup is final, because the namespace's children have replaced it.
func (r *namespaceRouter) isRemovedParent(lookupError error) bool {
	k := r.keyspace.Load()
	return k != nil && k.routes.Load().formerShards[replacedNamespace(lookupError)]
}

func splitError(shard string) error {
	failure := status.Newf(codes.FailedPrecondition, "concur: shard %q was split because its keyspace has grown; call Keyspace.Shard again", shard)
	return &RejectionError{
		Reason:    adminpb.Rejection_NAMESPACE_REPLACED,
		status:    failure,
		source:    &causedError{statusError: failure.Err().(statusError), cause: causeShardSplit},
		namespace: shard,
	}
}

// replacedNamespace returns the namespace that has refused a request because it was removed or split, or else "".
func replacedNamespace(err error) string {
	if rejection := rejectionOf(err); rejection != nil {
		return rejection.namespace
	}
	return ""
}
