package concur

// This file sends elections and services to the shard of their name, and refuses a name that has no single shard.

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"concur/lockpb"
)

// Lead is like the function [Lead], in the shard of the election's name.
// In a route with several shards, the name needs a tag, as in eu/{billing}.
func (k *Keyspace) Lead(ctx context.Context, election Election, function func(context.Context, Lock) error) error {
	shard, err := k.awaitShardOf(ctx, election.Name)
	if err != nil {
		return err
	}
	return Lead(ctx, shard, election, function)
}

// NewService is like the function [NewService], in the shard of the name.
// In a route with several shards, the name needs a tag, as in eu/{search}.
func (k *Keyspace) NewService(name string) Service {
	service := NewService(nil, name)
	service.keyspace = k
	return service
}

// awaitShardOf opens the shard of a key, and waits through an outage of any length.
func (k *Keyspace) awaitShardOf(ctx context.Context, key string) (shard *clientv3.Client, _ error) {
	err := outlastOutage(ctx, func() (err error) {
		shard, err = k.openPresentShardOf(ctx, key)
		return err
	})
	return shard, err
}

// checkLockRequest checks the name in a call of the lock service, or of etcd's mutex or election.
func (r *namespaceRouter) checkLockRequest(request any) error {
	switch request := request.(type) {
	case *lockpb.AcquireRequest:
		return r.checkLockName(request.GetName())
	case *lockpb.LeaderRequest:
		return r.checkLockName(request.GetName())
	case *pb.TxnRequest:
		if routes := r.shardRoutes.Load(); routes != nil {
			if name, isClaim := nameOfClaim(request); isClaim {
				return routes.checkSingleShard(name, prefixSpan(name+"/"))
			}
		}
	}
	return nil
}

// nameOfClaim recognises the transaction with which etcd's mutex and election join their queue. It creates the key NAME/LEASE
// under that lease, or else reads it.
func nameOfClaim(txn *pb.TxnRequest) (name string, isClaim bool) {
	if len(txn.GetCompare()) != 1 || len(txn.GetSuccess()) == 0 || len(txn.GetFailure()) == 0 {
		return "", false
	}
	put := txn.Success[0].GetRequestPut()
	if put.GetLease() == 0 || txn.Compare[0].GetTarget() != pb.Compare_CREATE {
		return "", false
	}
	return strings.CutSuffix(string(put.Key), "/"+strconv.FormatInt(put.Lease, 16))
}

func (r *namespaceRouter) checkLockName(name string) error {
	return r.checkName(name, lockSpans(name)...)
}

// lockSpans returns the key NAME, and the queue under NAME/.
func lockSpans(name string) []span { return []span{{key: name}, prefixSpan(name + "/")} }

// checkName refuses a name whose keys may be outside this shard. The router may be nil, or that of an ordinary store.
func (r *namespaceRouter) checkName(name string, keys ...span) error {
	if r == nil || r.shardRoutes.Load() == nil {
		return nil
	}

	routes := r.shardRoutes.Load()
	if err := routes.checkSingleShard(name, keys...); err != nil {
		return err
	}
	for _, s := range keys {
		if !routes.isWithinShard(s, r.name) {
			const message = "concur: the name `%s` is outside the shard %q; use Keyspace.Lead or Keyspace.NewService"
			return rejectf(codes.InvalidArgument, message, name, r.name)
		}
	}
	return nil
}

func (m routeMap) checkSingleShard(name string, keys ...span) error {
	for _, s := range keys {
		if len(m.split(s)) > 1 {
			const message = "concur: the name `%s` could span several shards; give it a tag, as in `%s`"
			return rejectf(codes.InvalidArgument, message, name, m.withTag(name))
		}
	}
	return nil
}

// withTag returns a name in the same route, whose remainder is its tag.
func (m routeMap) withTag(name string) string {
	route := ""
	for prefix := range m {
		if strings.HasPrefix(name, prefix) {
			route = prefix
		}
	}

	// Only the first pair of braces counts.
	tag := strings.NewReplacer("{", "", "}", "").Replace(name[len(route):])
	return route + "{" + cmp.Or(tag, "name") + "}"
}

func prefixSpan(prefix string) span {
	return span{cmp.Or(prefix, unbounded), clientv3.GetPrefixRangeEnd(prefix)}
}
