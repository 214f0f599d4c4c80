package concur_test

import (
	"errors"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
)

func TestRunStopsOnlyForItsFunctionsOwnWrites(t *testing.T) {
	ctx, cluster := startCluster(t)
	eu, us := cluster.Store("eu"), cluster.Store("us")
	put := func(store *clientv3.Client, key string) error { return errorOf(store.Put(ctx, key, "")) }
	rivalPut := func() error { return asRival(func() error { return put(eu, "read/1") }) }
	putOps := []clientv3.Op{clientv3.OpPut("read/1", "")}
	isNever := clientv3.Compare(clientv3.Version("read/1"), "<", 0)

	// The function makes the call in its first three runs, after its read.
	countRuns := func(call func() error) (runCount int, err error) {
		err = concur.Run(ctx, eu, func(tx *concur.Tx) error {
			tx.Prefix("read/", 0)
			tx.Put("result", "")
			if runCount++; runCount <= 3 {
				return call()
			}
			return nil
		})
		return runCount, err
	}

	for name, call := range map[string]func() error{
		"a put":          func() error { return put(eu, "read/1") },
		"an else branch": func() error { return errorOf(eu.Txn(ctx).If(isNever).Else(putOps...).Commit()) },
		"a deletion": func() error {
			return errors.Join(rivalPut(), errorOf(eu.Delete(ctx, "r", clientv3.WithPrefix())), rivalPut())
		},
	} {
		runCount, err := countRuns(call)
		if runCount != 2 || !errors.Is(err, concur.ErrOwnWrite) || !errors.Is(err, concur.ErrConflict) {
			t.Errorf("%s: %d runs, %v", name, runCount, err)
		}
		checkReleased(t, eu, us)
	}

	isOwnTurn := false
	for name, call := range map[string]func() error{
		"another goroutine": rivalPut,
		"another key":       func() error { return errors.Join(put(eu, "log"), rivalPut()) },
		"another store":     func() error { return errors.Join(put(us, "read/1"), rivalPut()) },
		"an absent key":     func() error { return errors.Join(errorOf(eu.Delete(ctx, "read/2")), rivalPut()) },
		"a false condition": func() error {
			return errors.Join(errorOf(eu.Txn(ctx).If(isNever).Then(putOps...).Commit()), rivalPut())
		},
		"every other run": func() error {
			if isOwnTurn = !isOwnTurn; isOwnTurn {
				return put(eu, "read/1")
			}
			return rivalPut()
		},
	} {
		if runCount, err := countRuns(call); runCount != 4 || err != nil {
			t.Errorf("%s: %d runs, %v", name, runCount, err)
		}
	}

	nestedPut := func(key string) func() error {
		return func() error { return concur.Run(ctx, eu, func(tx *concur.Tx) error { return tx.Put(key, "") }) }
	}
	check(t, errorOf(countRuns(nestedPut("unrelated"))))
	if runCount, err := countRuns(nestedPut("read/1")); runCount != 1 || !errors.Is(err, concur.ErrNestedTransaction) {
		t.Errorf("a nested function: %d runs, %v", runCount, err)
	}

	// The first call invalidates the function, and the second would wait for its turn.
	transact := func() error {
		return errorOf(concur.Transact(ctx, concur.Part{Store: eu, Then: putOps}, concur.Part{Store: us, Then: putOps}))
	}
	if runCount, err := countRuns(transact); runCount != 2 || !errors.Is(err, concur.ErrNestedTransaction) {
		t.Errorf("a nested transaction: %d runs, %v", runCount, err)
	}
	checkReleased(t, eu, us)

	if errors.Is(concur.ErrConflict, concur.ErrOwnWrite) {
		t.Error("every conflict matches ErrOwnWrite")
	}
}
