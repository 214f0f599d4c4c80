package concur_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
	"concur/adminpb"
	"concur/concurtest"
)

const growingKeyCount = 16

// A growingKeyspace has the name "players", and the route eu/.
type growingKeyspace struct {
	*concur.Keyspace
	t       *testing.T
	ctx     context.Context
	cluster *concurtest.Cluster
}

func startGrowingKeyspace(t *testing.T, shardCount uint32) growingKeyspace {
	ctx, cluster := startCluster(t)
	return growingKeyspace{cluster.RoutedKeyspace("players", shardCount, "eu/"), t, ctx, cluster}
}

// openAnother returns a client that keeps the present routes until a call fails.
func (g growingKeyspace) openAnother() *concur.Keyspace {
	keyspace, err := g.cluster.Keyspace(g.ctx, "players")
	check(g.t, err)
	return keyspace
}

func (g growingKeyspace) awaitRoute(description string, isReached func(*adminpb.Route) bool) {
	await(g.t, description, func() bool {
		listed, err := g.cluster.Admin.GetCluster(g.ctx, new(adminpb.GetClusterRequest))
		check(g.t, err)
		return isReached(listed.Keyspaces[0].Routes[0])
	})
}

func (g growingKeyspace) grow(shardCount uint32) {
	request := &adminpb.SetShardCountRequest{Name: "players", Prefix: []byte("eu/"), Shards: shardCount, Allow: []string{"clients:players"}}
	check(g.t, errorOf(g.cluster.Admin.SetShardCount(g.ctx, request)))
	g.awaitRoute("the children to open", func(route *adminpb.Route) bool { return route.ReadyCount == shardCount })
}

// removeParents makes an erasure with a near deadline, which spares the test the ten minutes.
func (g growingKeyspace) removeParents() {
	check(g.t, errorOf(g.Put(g.ctx, "eu/erased", "")))
	check(g.t, errorOf(g.Erase(g.ctx, concur.Erasure{Key: "eu/erased", Within: time.Minute})))
	g.awaitRoute("the parents' removal", func(route *adminpb.Route) bool { return route.Growth == nil })
}

func putAll(ctx context.Context, keyspace *concur.Keyspace, prefix, value string) error {
	var puts []clientv3.Op
	for number := range growingKeyCount {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(prefix, number), value))
	}
	return errorOf(keyspace.Txn(ctx, nil, puts...))
}

// expectValues checks that the watch delivers these values for each key, in order.
func expectValues(ctx context.Context, t *testing.T, watch *concur.KeyspaceWatch, values ...string) {
	t.Helper()
	found := map[string][]string{}
	for range growingKeyCount * len(values) {
		event, err := watch.Next(ctx)
		check(t, err)
		found[string(event.Kv.Key)] = append(found[string(event.Kv.Key)], string(event.Kv.Value))
	}
	for key, delivered := range found {
		if !slices.Equal(delivered, values) {
			t.Errorf("%s had the values %q instead of %q", key, delivered, values)
		}
	}
}

func expectCount(t *testing.T, count int64, err error, expected int64) {
	t.Helper()
	if err != nil || count != expected {
		t.Errorf("got %d and the error %v instead of %d", count, err, expected)
	}
}

func TestCallsWithOutdatedRoutesFollowAGrowth(t *testing.T) {
	g := startGrowingKeyspace(t, 2)
	ctx, all := g.ctx, clientv3.WithPrefix()
	early, err := g.Get(ctx, "eu/", all)
	check(t, err)
	session := concur.WithReadToken(ctx, new(concur.ReadToken))
	check(t, putAll(session, g.Keyspace, "eu/old/", "old"))
	final, err := g.Get(ctx, "eu/", all)
	check(t, err)
	beforeGrowth := markTime(t)

	// Each case writes only below its own prefix.
	cases := map[string]func(t *testing.T, outdated *concur.Keyspace, prefix string){
		"put": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, errorOf(outdated.Put(ctx, prefix, "")))
		},
		"put with a TTL": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, outdated.PutWithTTL(ctx, prefix, "", time.Hour))
		},
		"transaction": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, putAll(ctx, outdated, prefix, ""))
		},
		"function": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, outdated.Run(ctx, func(tx *concur.Tx) error {
				entries, err := tx.Prefix("eu/old/", 0)
				if err != nil {
					return err
				}
				return tx.Put(prefix, entries[growingKeyCount-1].Value)
			}))
		},
		"read token": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, errorOf(outdated.Put(session, prefix, "")))
			result, err := g.Get(concur.WithLevel(session, concur.Causal), prefix)
			check(t, err)
			expectCount(t, result.Count, nil, 1)
		},
		"range": func(t *testing.T, outdated *concur.Keyspace, _ string) {
			result, err := outdated.Get(ctx, "eu/old/", all)
			check(t, err)
			expectCount(t, int64(len(result.Kvs)), nil, growingKeyCount)
		},
		"pages": func(t *testing.T, outdated *concur.Keyspace, _ string) {
			pages, err := outdated.Pages(concur.WithLevel(ctx, concur.Eventual), 2, "eu/old/", all)
			check(t, err)
			expectCount(t, pages.Count, nil, growingKeyCount)
		},
		"deletion": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, putAll(ctx, g.Keyspace, prefix, ""))
			response, err := outdated.Delete(ctx, prefix, all)
			check(t, err)
			expectCount(t, response.Deleted, nil, growingKeyCount)
		},
		"deletion per shard": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, putAll(ctx, g.Keyspace, prefix, ""))
			count, err := outdated.DeletePerShard(ctx, prefix, all)
			expectCount(t, count, err, growingKeyCount)
		},
		"erasure": func(t *testing.T, outdated *concur.Keyspace, _ string) {
			receipt, err := outdated.Erase(ctx, concur.Erasure{Key: "eu/old/", IsPrefix: true, DryRun: true})
			expectCount(t, int64(receipt.KeyCount), err, growingKeyCount)
		},
		"read at a time": func(t *testing.T, outdated *concur.Keyspace, _ string) {
			expectError(t, errorOf(outdated.GetAt(ctx, beforeGrowth, "eu/old/1")), rpctypes.ErrCompacted)
		},
		"watch from now": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, errorOf(g.Put(ctx, prefix+"earlier", "")))
			watch, err := outdated.Watch(ctx, prefix, all)
			check(t, err)
			defer watch.Close()
			check(t, putAll(ctx, g.Keyspace, prefix, "later"))
			expectValues(ctx, t, watch, "later")
		},
		"cursor at the end": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			check(t, putAll(ctx, g.Keyspace, prefix, "child"))
			watch, err := outdated.ResumeWatch(ctx, final.Cursor, prefix, all)
			check(t, err)
			defer watch.Close()
			expectValues(ctx, t, watch, "child")
		},
		"lagging cursor": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			watch, err := outdated.ResumeWatch(ctx, early.Cursor, "eu/old/", all)
			check(t, err)
			defer watch.Close()
			if strings.Contains(prefix, "removed") {
				expectError(t, errorOf(watch.Next(ctx)), rpctypes.ErrCompacted)
			} else {
				expectValues(ctx, t, watch, "old")
			}
		},
		"shard": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			parent, err := outdated.Shard(ctx, prefix)
			check(t, err)
			expectError(t, errorOf(parent.Put(ctx, prefix, "")), concur.ErrNamespaceReplaced)
			child, err := outdated.Shard(ctx, prefix)
			check(t, err)
			check(t, errorOf(child.Put(ctx, prefix, "")))
		},
		"recipes": func(t *testing.T, outdated *concur.Keyspace, prefix string) {
			service := outdated.NewService(prefix + "{a}")
			check(t, outdated.Lead(ctx, concur.Election{Name: prefix + "{a}"}, func(context.Context, concur.Lock) error { return nil }))
			registration, err := service.Register(ctx, "one", "here", time.Hour)
			check(t, err)
			check(t, registration.Close())
		},
	}

	stages := []string{"sealed", "removed"}
	outdated := map[string]*concur.Keyspace{}
	for name := range cases {
		for _, stage := range stages {
			outdated[stage+"/"+name] = g.openAnother()
			check(t, errorOf(outdated[stage+"/"+name].Get(ctx, "eu/", all)))
		}
	}

	g.grow(4)
	for _, stage := range stages {
		if stage == "removed" {
			g.removeParents()
		}
		for name, run := range cases {
			t.Run(stage+"/"+name, func(t *testing.T) { run(t, outdated[stage+"/"+name], "eu/"+stage+"/"+name+"/") })
		}
	}

	result, err := g.Get(ctx, "eu/", all)
	check(t, err)
	for _, kv := range result.Kvs {
		if kv.Version != 1 {
			t.Errorf("%s was written %d times", kv.Key, kv.Version)
		}
	}
}

func TestRunningJobsContinueThroughAGrowth(t *testing.T) {
	g := startGrowingKeyspace(t, 1)
	ctx, application := g.ctx, g.openAnother()
	watch, err := application.Watch(ctx, "eu/keys/", clientv3.WithPrefix())
	check(t, err)
	shard, err := application.Shard(ctx, "eu/{a}/")
	check(t, err)
	cache, err := concur.NewCache(ctx, shard, "eu/{a}/", concur.CacheOptions{})
	check(t, err)
	untagged, err := concur.NewCache(ctx, shard, "eu/keys/", concur.CacheOptions{})
	check(t, err)
	service := application.NewService("eu/{search}")
	registration, err := service.Register(ctx, "one", "here", time.Hour)
	check(t, err)
	instances, err := service.Discover(ctx, concur.CacheOptions{})
	check(t, err)

	// Only a revocation in the child lets the next term begin within this TTL.
	terms := make(chan concur.Lock, 2)
	go application.Lead(ctx, concur.Election{Name: "eu/{cron}", TTL: time.Hour}, func(ctx context.Context, lock concur.Lock) error {
		terms <- lock
		<-ctx.Done()
		return ctx.Err()
	})
	first := <-terms
	registeredLease := func() int64 {
		result, err := g.Get(ctx, "eu/{search}#service/one")
		check(t, err)
		return result.Kvs[0].Lease
	}
	formerLease := registeredLease()

	check(t, putAll(ctx, g.Keyspace, "eu/keys/", "parent"))
	runCount := 0
	check(t, application.Run(ctx, func(tx *concur.Tx) error {
		tx.Put("eu/{a}/marker", "written")
		if runCount++; runCount == 1 {
			g.grow(2)
			check(t, errorOf(application.Get(ctx, "eu/other")))
		}
		value, _, err := tx.Get("eu/{a}/marker")
		if err == nil && value != "written" {
			t.Error("a function that spans the growth has missed its own write")
		}
		return err
	}))
	check(t, putAll(ctx, g.Keyspace, "eu/keys/", "child"))

	expectValues(ctx, t, watch, "parent", "child")
	if cursor := watch.Cursor(); strings.Count(cursor, "=") != 2 {
		t.Error("the cursor does not name only the children:", cursor)
	}
	awaitEntries(t, cache, map[string]string{"eu/{a}/marker": "written"})
	expectMessage(t, untagged.WaitFor(ctx, 1<<62), "give them a tag")
	await(t, "a new registration", func() bool { return registeredLease() != formerLease })
	check(t, registration.Close())
	awaitEntries(t, instances, map[string]string{})

	await(t, "the next term", func() bool { return len(terms) > 0 })
	if second := <-terms; second.Token.Compare(first.Token) <= 0 {
		t.Error("the token", second.Token, "follows", first.Token)
	}
	expectError(t, application.Run(ctx, func(tx *concur.Tx) error {
		tx.Require(first)
		return tx.Put("eu/work", "")
	}), concur.ErrLockLost)
}
