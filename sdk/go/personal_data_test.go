package concur_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
	"concur/concurtest"
)

func countKeys(ctx context.Context, t *testing.T, users *concur.Keyspace, prefix string) int64 {
	t.Helper()
	found, err := users.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	check(t, err)
	return found.Count
}

func move(ctx context.Context, users *concur.Keyspace, source, target string) error {
	return users.Run(ctx, func(tx *concur.Tx) error { return errorOf(tx.Move(source, target)) })
}

func TestThousandsOfKeysMoveAtOneInstant(t *testing.T) {
	t.Parallel()
	// On a busy machine, so large a transaction would outlast a short election timeout.
	ctx, users := t.Context(), concurtest.Start(t, 1).RoutedKeyspace("users", 1, "eu/", "us/")
	const keyCount = 2000
	var puts []clientv3.Op
	for number := range keyCount {
		puts = append(puts, clientv3.OpPut(fmt.Sprint("eu/{ada}/", number), fmt.Sprint(number)))
	}
	check(t, errorOf(users.Txn(ctx, nil, puts...)))

	moved := make(chan error, 1)
	go func() { moved <- move(ctx, users, "eu/{ada}/", "us/{ada}/") }()
	count := func(prefix string) clientv3.Op {
		return clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	}
	await(t, "the move", func() bool {
		snapshot, err := users.Txn(ctx, nil, count("eu/{ada}/"), count("us/{ada}/"))
		check(t, err)
		if source, target := snapshot.Reads[0].Count, snapshot.Reads[1].Count; source+target != keyCount || min(source, target) > 0 {
			t.Fatalf("a snapshot has %d keys at the source and %d at the target", source, target)
		}
		return len(moved) > 0
	})
	check(t, <-moved)
	if last, err := users.Get(ctx, "us/{ada}/1999"); err != nil || last.Count != 1 || string(last.Kvs[0].Value) != "1999" {
		t.Fatal(last, err)
	}

	// Within one shard, the puts and the deletions share a part.
	expectMessage(t, users.Run(ctx, func(tx *concur.Tx) error {
		for number := range 100 {
			tx.Put(fmt.Sprint("us/{ada}/new/", number), "")
		}
		return errorOf(tx.Move("us/{ada}/", "us/{bob}/"))
	}), "4096")
	if count := countKeys(ctx, t, users, "us/{ada}/"); count != keyCount {
		t.Errorf("an oversized move has left %d keys", count)
	}
}

func TestMovedKeysExpire(t *testing.T) {
	ctx, cluster := startCluster(t)
	users := cluster.RoutedKeyspace("users", 1, "eu/", "us/")
	check(t, errorOf(users.Put(ctx, "eu/ada/name", "Ada")))
	check(t, users.PutWithTTL(ctx, "eu/ada/cart", "", time.Hour))
	check(t, users.PutWithTTL(ctx, "eu/ada/session", "", 1500*time.Millisecond))
	check(t, move(ctx, users, "eu/ada/", "us/ada/"))
	await(t, "the session's expiry", func() bool { return countKeys(ctx, t, users, "us/ada/") == 2 })

	var entries []concur.LeasedEntry
	check(t, users.Run(ctx, func(tx *concur.Tx) (err error) {
		entries, err = tx.PrefixWithLeases("us/ada/", 0)
		return err
	}))
	if cart := entries[0]; cart.Lease == 0 || cart.TTL > time.Hour || cart.TTL < 55*time.Minute {
		t.Error("the cart has lost its lifetime:", cart)
	}
	if name := entries[1]; name != (concur.LeasedEntry{Key: "us/ada/name", Value: "Ada"}) {
		t.Error("the name has changed:", name)
	}
}

func TestRefusedMoveCommitsNothing(t *testing.T) {
	ctx, cluster := startCluster(t)
	users := cluster.RoutedKeyspace("users", 1, "eu/", "us/")
	eu, err := users.Shard(ctx, "eu/")
	check(t, err)
	lease, err := eu.Grant(ctx, 3600)
	check(t, err)
	check(t, errorOf(users.Put(ctx, "eu/ada/online", "", clientv3.WithLease(lease.ID))))
	check(t, errorOf(users.Put(ctx, "us/ada/name", "")))

	expectMessage(t, move(ctx, users, "eu/ada/", "eu/ada/old/"), "begins with the other")
	expectError(t, move(ctx, users, "eu/ada/", "us/ada/"), concur.ErrTargetNotEmpty)
	expectError(t, users.Run(ctx, func(tx *concur.Tx) error {
		if count, err := tx.DeletePrefix("us/ada/"); count != 1 {
			t.Error(count, err)
		}
		tx.Move("eu/ada/", "us/ada/")
		return nil
	}), concur.ErrOrdinaryLease)
	if countKeys(ctx, t, users, "us/ada/name") != 1 {
		t.Error("a function has committed after an error that it ignored")
	}

	// The first run's refusal is outdated when the function returns.
	check(t, users.Run(ctx, func(tx *concur.Tx) error {
		_, err := tx.MoveConvertingLeases("eu/ada/", "us/ada/")
		if errors.Is(err, concur.ErrTargetNotEmpty) {
			// A single read would be consistent by itself.
			tx.Get("eu/other")
			check(t, asRival(func() error { return errorOf(users.Delete(ctx, "us/ada/name")) }))
		}
		return err
	}))
	check(t, errorOf(eu.Revoke(ctx, lease.ID)))
	check(t, users.Run(ctx, func(tx *concur.Tx) error {
		if converted, _, err := tx.GetWithLease("us/ada/online"); converted.TTL < 55*time.Minute {
			t.Error(converted, err)
		}
		return nil
	}))
}

func TestFormerLeaderCannotWriteInAnyShard(t *testing.T) {
	ctx, cluster := startCluster(t)
	users := cluster.RoutedKeyspace("users", 1, "eu/", "billing")
	lockShard, err := users.Shard(ctx, "billing")
	check(t, err)
	terms, stop := lead(ctx, lockShard, time.Minute)
	defer stop()
	leader := <-terms

	bill := func(lock concur.Lock, key string, beforeCommit func() error) error {
		return users.Run(ctx, func(tx *concur.Tx) error {
			tx.Put(key, "")
			tx.Require(lock)
			return beforeCommit()
		})
	}
	proceed := func() error { return nil }
	isBilledByHand := func() bool {
		result, err := users.Txn(ctx, leader.Guard, clientv3.OpPut("eu/by-hand", ""))
		check(t, err)
		return result.Succeeded
	}
	check(t, bill(leader.Lock, "eu/during", proceed))
	if !isBilledByHand() {
		t.Error("the leader's guard is false")
	}

	// The lock is lost between the function's check and its commit. A second run would find no lease.
	err = bill(leader.Lock, "eu/late", func() error { return revokeLeaseOf(ctx, lockShard, "billing") })
	expectError(t, err, concur.ErrLockLost)
	if errors.Is(err, concur.ErrConflict) || concur.IsOutcomeUnknown(err) || countKeys(ctx, t, users, "eu/late") > 0 {
		t.Error("a former leader may have written:", err)
	}
	if isBilledByHand() {
		t.Error("a former leader's guard is true")
	}
	onlyRequire := func(tx *concur.Tx) error { return tx.Require(leader.Lock) }
	expectError(t, users.Run(ctx, onlyRequire), concur.ErrLockLost)

	successor := <-terms
	check(t, bill(successor.Lock, "eu/after", proceed))
	otherShard, err := users.Shard(ctx, "eu/")
	check(t, err)
	otherLock := concur.Lock{Store: otherShard, Guard: successor.Guard}
	requireBoth := func(tx *concur.Tx) error { return errors.Join(tx.Require(successor.Lock), tx.Require(otherLock)) }
	expectMessage(t, users.Run(ctx, requireBoth), "only one namespace or shard")
	checkReleased(t, lockShard, otherShard)
}

func TestEarlierReleaseGetsNoTTL(t *testing.T) {
	parts, log := mockParts(t, clientv3.Op{}, func(string) {})
	expectMessage(t, concur.PutWithTTL(t.Context(), parts[0].Store, "key", "", time.Minute), "needs feature level 7")
	if log() != "" {
		t.Error("the node has received", log())
	}
}
