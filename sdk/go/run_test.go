package concur_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur"
	"concur/txnpb"
)

// A hookKey's value is called before each call of its context. Its error replaces the call.
type hookKey struct{}

func withHook(ctx context.Context, hook func(method string) error) context.Context {
	return context.WithValue(ctx, hookKey{}, hook)
}

func callHook(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if hook, ok := ctx.Value(hookKey{}).(func(string) error); ok {
		if err := hook(path.Base(method)); err != nil {
			return err
		}
	}
	return invoke(ctx, method, request, reply, connection, options...)
}

// openBank returns the stores of one scope, of which asia is ordered per key, and one store outside it.
func openBank(t *testing.T) (ctx context.Context, eu, us, asia, unscoped *clientv3.Client) {
	endpoint := os.Getenv("CONCUR_TEST_BANK")
	if endpoint == "" {
		t.Skip("sdk/python/tests/client/test_transactions.py provides the cluster")
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	t.Cleanup(cancel)
	options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(callHook)}
	cluster, err := concur.Connect(ctx, clientv3.Config{Endpoints: []string{endpoint}, DialOptions: options, Logger: zap.NewNop()})
	check(t, err)
	t.Cleanup(func() { cluster.Close() })

	open := func(name string) *clientv3.Client {
		store, err := cluster.Namespace(ctx, name)
		check(t, err)
		return store
	}
	return ctx, open("eu"), open("us"), open("asia"), open("default")
}

// asRival makes a call on another goroutine, as a rival would, and waits for it.
func asRival(call func() error) error {
	result := make(chan error)
	go func() { result <- call() }()
	return <-result
}

func checkReleased(t *testing.T, stores ...*clientv3.Client) {
	t.Helper()
	for _, store := range stores {
		held, err := txnpb.NewTransactionsClient(store.ActiveConnection()).ListParts(t.Context(), &txnpb.ListPartsRequest{})
		if err != nil || len(held.Parts)+len(held.Reservations)+len(held.SnapshotLocks) > 0 {
			t.Error(held, err)
		}
	}
}

func TestRunRepeatsExactlyIfItsReadsChangeOnARealCluster(t *testing.T) {
	ctx, _, _, asia, unscoped := openBank(t)
	put, remove := clientv3.OpPut, clientv3.OpDelete
	for _, store := range []*clientv3.Client{asia, unscoped} {
		for expected, change := range map[string]clientv3.Op{
			"1 [{r/2 own} {r/3 }] map[]":          put("r/9", "beyond the limit"),
			"2 [{r/2 own} {r/3 new}] map[]":       put("r/3", "new"),
			"2 [{r/0 } {r/2 own}] map[]":          put("r/0", ""),
			"2 [{r/2 own} {r/4 }] map[]":          remove("r/3"),
			"2 [{r/2 own} {r/3 }] map[r-absent:]": put("r-absent", ""),
		} {
			check(t, errorOf(store.Delete(ctx, "r", clientv3.WithPrefix())))
			check(t, errorOf(store.Txn(ctx).Then(put("r/1", ""), put("r/3", ""), put("r/4", ""), put("r/5", "")).Commit()))

			runCount, seen := 0, ""
			check(t, concur.Run(ctx, store, func(tx *concur.Tx) error {
				tx.Delete("r/1")
				tx.Put("r/2", "own")
				entries, _ := tx.Prefix("r/", 2)
				values, _ := tx.GetMany("r-absent", "r/1")
				if runCount++; runCount == 1 {
					check(t, errorOf(store.Do(ctx, change)))
				}
				seen = fmt.Sprint(runCount, entries, values)
				return nil
			}))
			if seen != expected {
				t.Errorf("%s instead of %s", seen, expected)
			}
		}
	}
}

func TestFailedRunsWriteAndHoldNothingOnARealCluster(t *testing.T) {
	ctx, eu, us, _, _ := openBank(t)
	errOwn, errPanic := errors.New("own"), errors.New("panic")
	cancellable, cancel := context.WithCancel(ctx)
	defer cancel()

	for _, test := range []struct {
		expected error
		fail     func(*concur.Tx) error
	}{
		{errOwn, func(*concur.Tx) error { return errOwn }},
		{errPanic, func(*concur.Tx) error { panic(errPanic) }},
		{rpctypes.ErrEmptyKey, func(tx *concur.Tx) error { tx.Get(""); return nil }},
		{context.Canceled, func(*concur.Tx) error { cancel(); return nil }},
	} {
		var runs []*concur.Tx
		function := func(tx *concur.Tx) error {
			tx.Get("source")
			tx.In(us).Get("source")
			tx.Put("unwritten", "")
			if runs = append(runs, tx); len(runs) > 2 {
				return test.fail(tx)
			}
			if check(t, asRival(func() error { return errorOf(eu.Put(ctx, "source", "")) })); len(runs) == 1 {
				panic("from outdated reads")
			}
			return errors.New("from outdated reads")
		}
		func() {
			defer func() {
				if cause := recover(); cause != nil && cause != test.expected {
					t.Error(cause)
				}
			}()
			if err := concur.Run(cancellable, eu, function); !errors.Is(err, test.expected) || concur.IsOutcomeUnknown(err) {
				t.Error(test.expected, err)
			}
		}()

		checkReleased(t, eu, us)
		if written, err := eu.Get(ctx, "unwritten"); err != nil || written.Count > 0 || runs[0].Put("late", "") == nil {
			t.Error(test.expected, written, err)
		}
	}
}

func TestContendingRunsWithALeasedKeyOnARealCluster(t *testing.T) {
	ctx, eu, us, _, _ := openBank(t)
	for key, stores := range map[string][]*clientv3.Client{"tally/eu": {eu, us}, "tally/us": {us, eu}} {
		lease, err := stores[0].Grant(ctx, 600)
		check(t, err)
		increment := func(tx *concur.Tx) error {
			tally, _, _ := tx.Get(key)
			tx.Put(key, tally+"|")
			return tx.In(stores[0]).PutWithLease(key, tally+"|", lease.ID)
		}

		var clients sync.WaitGroup
		for range 5 {
			clients.Go(func() {
				if err := concur.Run(ctx, stores[1], increment); err != nil {
					t.Error(err)
				}
			})
		}
		clients.Wait()
		if tally, err := stores[0].Get(ctx, key); err != nil || string(tally.Kvs[0].Value) != "|||||" || tally.Kvs[0].Lease == 0 {
			t.Error(tally, err)
		}
		checkReleased(t, stores...)
	}
}

func TestSnapshotReadsLeasedKeysInPagesWithoutLocksOnARealCluster(t *testing.T) {
	ctx, eu, us, _, _ := openBank(t)
	all, descending := clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend)
	var parts []concur.Part
	for _, store := range []*clientv3.Client{eu, us} {
		lease, err := store.Grant(ctx, 600)
		check(t, err)
		var puts []clientv3.Op
		for number := range 40 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("big/", 10+number), strings.Repeat("v", 1000), clientv3.WithLease(lease.ID)))
		}
		check(t, errorOf(store.Txn(ctx).Then(puts...).Commit()))
		reads := []clientv3.Op{clientv3.OpGet("big/", all), clientv3.OpGet("big/", all, descending, clientv3.WithLimit(20))}
		parts = append(parts, concur.Part{Store: store, Then: reads})
	}

	var pageCount atomic.Int32
	deleteMeanwhile := func(method string) error {
		if method != "Range" {
			return nil
		}
		pageCount.Add(1)
		checkReleased(t, eu, us)
		return errorOf(eu.Delete(ctx, "big/", all))
	}
	result, err := concur.Transact(withHook(ctx, deleteMeanwhile), parts...)
	check(t, err)

	describe := func(read *pb.RangeResponse) string {
		return fmt.Sprintf("%d of %d to %s, %t", len(read.Kvs), read.Count, read.Kvs[len(read.Kvs)-1].Key, read.More)
	}
	for _, part := range result.Parts {
		whole, limited := describe(part.Reads[0]), describe(part.Reads[1])
		if whole != "40 of 40 to big/49, false" || limited != "20 of 40 to big/30, true" || part.Reads[0].Header.Revision != part.Revision || pageCount.Load() < 8 {
			t.Error(whole, limited, part.Revision, pageCount.Load())
		}
	}
}

func TestAbandonedSnapshotLetsWritersContinueOnARealCluster(t *testing.T) {
	ctx, eu, us, _, _ := openBank(t)
	crash := func(method string) error {
		if method == "Unlock" {
			return status.Error(codes.Internal, "crashed")
		}
		return nil
	}
	read := []clientv3.Op{clientv3.OpGet("report")}
	if _, err := concur.Transact(withHook(ctx, crash), concur.Part{Store: eu, Then: read}, concur.Part{Store: us, Then: read}); err == nil {
		t.Error("the snapshot has not confirmed its locks")
	}
	for _, store := range []*clientv3.Client{eu, us} {
		check(t, errorOf(store.Put(ctx, "report", "")))
	}
}

// A callCounter counts calls by their method.
type callCounter struct {
	mutex  sync.Mutex
	counts map[string]int
}

func countCalls(ctx context.Context, hook func(method string) error) (context.Context, *callCounter) {
	counter := &callCounter{counts: map[string]int{}}
	return withHook(ctx, func(method string) error {
		counter.mutex.Lock()
		if method == "Txn" || method == "Range" || method == "Lock" || method == "Commit" || method == "Reserve" {
			counter.counts[method]++
		}
		counter.mutex.Unlock()
		return hook(method)
	}), counter
}

func TestGetManyBatchesItsReadsOnARealCluster(t *testing.T) {
	ctx, eu, _, asia, _ := openBank(t)
	for _, test := range []struct {
		store      *clientv3.Client
		keyCount   int
		batchError error
		expected   string
	}{
		{eu, 100, nil, "map[Txn:1]"},
		{eu, 130, nil, "map[Lock:1 Txn:2]"},
		{asia, 100, nil, "map[Txn:1]"},
		{asia, 2, nil, "map[Lock:1 Range:2]"},
		{eu, 3, status.Error(codes.Unavailable, "lost"), "map[Lock:1 Range:3 Txn:1]"},
	} {
		check(t, errorOf(test.store.Put(ctx, "many/1", "one")))
		var keys []string
		for number := range test.keyCount {
			keys = append(keys, fmt.Sprint("many/", number))
		}

		counted, counter := countCalls(ctx, func(method string) error {
			if method == "Txn" {
				return test.batchError
			}
			return nil
		})
		var values map[string]string
		check(t, concur.Run(counted, test.store, func(tx *concur.Tx) (err error) {
			values, err = tx.GetMany(keys...)
			return err
		}))
		if fmt.Sprint(values) != "map[many/1:one]" || fmt.Sprint(counter.counts) != test.expected {
			t.Error(values, counter.counts, "instead of", test.expected)
		}
	}
}

func TestGetManyReadsLargeValuesSinglyOnARealCluster(t *testing.T) {
	ctx, eu, _, _, _ := openBank(t)
	large := strings.Repeat("v", 600_000)
	check(t, errorOf(eu.Txn(ctx).Then(clientv3.OpPut("large/1", large), clientv3.OpPut("large/2", large)).Commit()))

	counted, counter := countCalls(ctx, func(string) error { return nil })
	check(t, concur.Run(counted, eu, func(tx *concur.Tx) error {
		values, err := tx.GetMany("large/1", "large/2")
		if values["large/1"] != large || values["large/2"] != large {
			t.Error("the values are wrong")
		}
		return err
	}))
	if fmt.Sprint(counter.counts) != "map[Lock:1 Range:2 Txn:1]" {
		t.Error(counter.counts)
	}
}

func TestFunctionsOfOneClientTakeTurnsWithoutWastedCommandsOnARealCluster(t *testing.T) {
	const functionCount = 3
	ctx, _, _, _, store := openBank(t)

	// All functions read one value, so only a stall between their first commits wastes a command.
	for ctx.Err() == nil {
		check(t, errorOf(store.Delete(ctx, "turns")))
		counted, counter := countCalls(ctx, func(string) error { return nil })
		var firstReads, functions sync.WaitGroup
		firstReads.Add(functionCount)
		for range functionCount {
			awaitOthers := sync.OnceFunc(func() { firstReads.Done(); firstReads.Wait() })
			functions.Go(func() {
				err := concur.Run(counted, store, func(tx *concur.Tx) error {
					tally, _, _ := tx.Get("turns")
					awaitOthers()
					return tx.Put("turns", tally+"|")
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		functions.Wait()

		if tally, err := store.Get(ctx, "turns"); err != nil || len(tally.Kvs[0].Value) != functionCount {
			t.Fatal(tally, err)
		}
		if counter.counts["Commit"] == functionCount && counter.counts["Reserve"] == 0 {
			return
		}
	}
	t.Error("every round has wasted a command")
}
