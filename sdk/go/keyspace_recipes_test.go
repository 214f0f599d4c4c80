package concur_test

import (
	"context"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"concur"
	"concur/lockpb"
)

func TestKeyspaceRecipesNeedANameWithinOneShard(t *testing.T) {
	ctx, cluster := startCluster(t)
	players := cluster.RoutedKeyspace("players", 2, "eu/")
	single := cluster.RoutedKeyspace("single", 1, "eu/")

	for name, keyspace := range map[string]*concur.Keyspace{"eu/{billing}": players, "eu/billing": single} {
		check(t, keyspace.Lead(ctx, concur.Election{Name: name}, func(ctx context.Context, leader concur.Lock) error {
			return keyspace.Run(ctx, func(tx *concur.Tx) error {
				tx.Require(leader)
				return tx.Put("eu/work", "")
			})
		}))

		service := keyspace.NewService(name)
		instances, err := service.Discover(ctx, concur.CacheOptions{})
		check(t, err)
		registration, err := service.Register(ctx, "host", "address", time.Minute)
		check(t, err)
		awaitEntries(t, instances, map[string]string{"host": "address"})
		check(t, registration.Close())
	}

	shard, err := players.Shard(ctx, "eu/billing")
	check(t, err)
	election, locks := concur.Election{Name: "eu/billing"}, lockpb.NewLocksClient(shard.ActiveConnection())
	for _, err := range []error{
		players.Lead(ctx, election, nil),
		concur.Lead(ctx, shard, election, nil),
		errorOf(players.NewService("eu/billing").Register(ctx, "host", "", time.Minute)),
		errorOf(concur.NewService(shard, "eu/billing").Discover(ctx, concur.CacheOptions{})),
		errorOf(locks.Acquire(ctx, &lockpb.AcquireRequest{Name: "eu/billing", Lease: 1})),
		errorOf(locks.Observe(ctx, &lockpb.LeaderRequest{Name: "eu/billing"})),
	} {
		expectMessage(t, err, "the name `eu/billing` could span several shards; give it a tag, as in `eu/{billing}`")
	}
	expectMessage(t, players.Lead(ctx, concur.Election{Name: "eu/{}billing"}, nil), "as in `eu/{billing}`")
	expectError(t, players.Lead(ctx, concur.Election{Name: "us/{billing}"}, nil), concur.ErrNoRoute)

	if leases, err := shard.Leases(ctx); err != nil || len(leases.Leases) > 0 {
		t.Error("leases remain:", leases, err)
	}
}

func TestEtcdsMutexAndElectionNeedANameWithinOneShard(t *testing.T) {
	ctx, cluster := startCluster(t)
	players := cluster.RoutedKeyspace("players", 2, "eu/")
	single := cluster.RoutedKeyspace("single", 1, "eu/")
	openSession := func(keyspace *concur.Keyspace, name string) *concurrency.Session {
		shard, err := keyspace.Shard(ctx, name)
		check(t, err)
		session, err := concurrency.NewSession(shard)
		check(t, err)
		return session
	}

	for name, keyspace := range map[string]*concur.Keyspace{"eu/{job}": players, "eu/job": single} {
		check(t, concurrency.NewMutex(openSession(keyspace, name), name).Lock(ctx))
	}
	// Each lease gives the key another hash.
	for range 8 {
		session := openSession(players, "eu/job")
		const refusal = "the name `eu/job` could span several shards; give it a tag, as in `eu/{job}`"
		expectMessage(t, concurrency.NewMutex(session, "eu/job").Lock(ctx), refusal)
		expectMessage(t, concurrency.NewElection(session, "eu/job").Campaign(ctx, ""), refusal)
	}
}

func TestKeyspaceRecipesFollowARestoredShard(t *testing.T) {
	ctx, cluster := startCluster(t)
	players := cluster.RoutedKeyspace("players", 1)
	tokens := make(chan concur.FencingToken, 10)
	go players.Lead(ctx, concur.Election{Name: "billing", TTL: time.Hour}, func(ctx context.Context, leader concur.Lock) error {
		tokens <- leader.Token
		<-ctx.Done()
		return nil
	})
	first := <-tokens

	for _, key := range []string{"k/1", "k/2"} {
		check(t, errorOf(players.Put(ctx, key, "")))
	}
	watch, err := players.Watch(ctx, "k/", clientv3.WithPrefix())
	check(t, err)
	pages, err := players.Pages(ctx, 1, "k/", clientv3.WithPrefix())
	check(t, err)
	check(t, errorOf(pages.Next(ctx)))

	runCommand(t, cluster, "restore", "--keyspace", "players", "--from", saveBackup(t, cluster), "--yes")
	expectError(t, errorOf(watch.Next(ctx)), concur.ErrNamespaceReplaced)
	expectError(t, errorOf(pages.Next(ctx)), concur.ErrNamespaceReplaced)
	check(t, errorOf(players.Get(ctx, "k/1")))
	if next := <-tokens; next.Compare(first) <= 0 {
		t.Errorf("the token %v follows %v", next, first)
	}
}
