package concur_test

import (
	"fmt"
	"iter"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
	"concur/historypb"
)

// markTime returns a time after all earlier writes, and before all later ones. The node has this machine's clock.
func markTime(t *testing.T) time.Time {
	mark := time.Now().Add(time.Millisecond)
	await(t, "a later millisecond", func() bool { return time.Since(mark) > time.Millisecond })
	return mark
}

func collectChanges(t *testing.T, history iter.Seq2[concur.Change, error]) (changes []concur.Change) {
	t.Helper()
	for change, err := range history {
		check(t, err)
		changes = append(changes, change)
	}
	return changes
}

func TestHistoryHasTheChangesOfAPeriod(t *testing.T) {
	ctx, cluster := startCluster(t)
	store, all := cluster.Store("shop"), clientv3.WithPrefix()
	check(t, errorOf(store.Put(ctx, "p/a", "1")))
	since := markTime(t)
	watch := store.Watch(ctx, "p/b", clientv3.WithRev(1))
	for _, op := range []clientv3.Op{clientv3.OpPut("p/b", "1"), clientv3.OpPut("p/a", "2"), clientv3.OpDelete("p/a"), clientv3.OpPut("p/a", "3")} {
		check(t, errorOf(store.Do(ctx, op)))
	}
	until := markTime(t)
	last, err := store.Put(ctx, "p/b", "2")
	check(t, err)

	var described []string
	changes := collectChanges(t, concur.History(ctx, store, concur.Period{Since: since, Until: until}, "p/", all))
	for _, change := range changes {
		described = append(described, fmt.Sprintf("%v %s %s>%s", change.Type, change.Kv.Key, change.PrevKv.GetValue(), change.Kv.Value))
		if !change.Time.After(since) || change.Time.After(until) || change.AuthorKind != historypb.RevisionInfo_ANONYMOUS {
			t.Errorf("%+v is not an anonymous change of the period", change.RevisionInfo)
		}
	}
	if !slices.Equal(described, []string{"PUT p/a 1>2", "DELETE p/a 2>", "PUT p/a >3", "PUT p/b >1"}) {
		t.Fatal(described)
	}
	if watched := concur.RevisionInfoOf((<-watch).Events[0]); watched != changes[3].RevisionInfo {
		t.Errorf("the watch has %+v, but the history has %+v", watched, changes[3].RevisionInfo)
	}

	kvs, err := concur.GetAt(ctx, store, since, "p/", all)
	if err != nil || len(kvs) != 1 || string(kvs[0].Value) != "1" {
		t.Error(kvs, err)
	}
	expectMessage(t, errorOf(concur.GetAt(ctx, store, since, "p/", all, clientv3.WithLimit(1))), "only the options")
	expectMessage(t, errorOf(concur.GetAt(ctx, store, time.Time{}, "p/a")), "is zero")
	expectMessage(t, errorOf(concur.GetAt(ctx, store, until.Add(time.Hour), "p/a")), "in the future")

	check(t, errorOf(concur.Erase(ctx, store, concur.Erasure{Key: "p/b", HistoryOnly: true})))
	check(t, errorOf(concur.GetAt(ctx, store, until, "p/a")))
	expectError(t, errorOf(concur.GetAt(ctx, store, until, "p/b")), rpctypes.ErrCompacted)
	check(t, errorOf(store.Compact(ctx, last.Header.Revision)))
	expectError(t, errorOf(concur.GetAt(ctx, store, since, "p/a")), rpctypes.ErrCompacted)
}

func TestKeyspaceIsReadAtATimeOnlyPerShard(t *testing.T) {
	ctx, cluster := startCluster(t)
	players, all := cluster.RoutedKeyspace("players", 3), clientv3.WithPrefix()
	const keyCount = 12
	putAll := func(value string) {
		var puts []clientv3.Op
		for number := range keyCount {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("k", number), value))
		}
		check(t, errorOf(players.Txn(ctx, nil, puts...)))
	}
	putAll("old")
	since := markTime(t)
	watch, err := players.Watch(ctx, "k", all)
	check(t, err)
	defer watch.Close()
	putAll("new")

	event, err := watch.Next(ctx)
	check(t, err)
	transaction := concur.RevisionInfoOf(event.Event).Transaction
	changes := collectChanges(t, players.History(ctx, concur.Period{Since: since}, "k", all))
	isForeign := func(change concur.Change) bool { return change.Transaction != transaction }
	if transaction == "" || len(changes) != keyCount || slices.ContainsFunc(changes, isForeign) {
		t.Error(transaction, changes)
	}

	check(t, errorOf(players.GetAt(ctx, since, "k1")))
	expectMessage(t, errorOf(players.GetAt(ctx, since, "k", all)), "GetAtPerShard")
	kvs, err := players.GetAtPerShard(ctx, since, "k", all)
	if err != nil || len(kvs) != keyCount || string(kvs[0].Value) != "old" {
		t.Error(kvs, err)
	}
}
