package concur_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"concur"
)

func TestKeyspaceOnARealCluster(t *testing.T) {
	endpoint := os.Getenv("CONCUR_TEST_KEYSPACE")
	if endpoint == "" {
		t.Skip("sdk/python/tests/client/test_keyspaces.py provides the cluster")
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	defer cancel()
	var dialCount atomic.Int32
	dialer := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		dialCount.Add(1)
		return net.Dial("tcp", address)
	})
	cluster, err := concur.Connect(ctx, clientv3.Config{Endpoints: []string{"http://" + endpoint}, DialOptions: []grpc.DialOption{dialer}, Logger: zap.NewNop()})
	check(t, err)
	defer cluster.Close()
	players, err := cluster.Keyspace(ctx, "players")
	check(t, err)
	all := clientv3.WithPrefix()

	t.Run("a shard's cache needs a prefix within that shard", func(t *testing.T) {
		shard, err := players.Shard(ctx, "eu/{x}/")
		check(t, err)
		cache, err := concur.NewCache(ctx, shard, "eu/{x}/", concur.CacheOptions{})
		check(t, err)
		cache.Close()
		for _, prefix := range []string{"", "eu/", "us/{x}/"} {
			if _, err := concur.NewCache(ctx, shard, prefix, concur.CacheOptions{}); !strings.Contains(fmt.Sprint(err), "other shards") {
				t.Error(prefix, err)
			}
		}
	})

	t.Run("a closed shard is opened again", func(t *testing.T) {
		shard, err := players.Shard(ctx, "eu/1")
		check(t, err)
		shard.Close()
		check(t, errorOf(players.Get(ctx, "eu/1")))
	})

	t.Run("descending pages keep their revisions", func(t *testing.T) {
		var puts []clientv3.Op
		for number := range 30 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s/%d", []string{"us", "eu"}[number/15], 99-number), ""))
		}
		_, err := players.Txn(ctx, nil, puts...)
		check(t, err)
		options := []clientv3.OpOption{all, clientv3.WithLimit(20), clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend)}
		isExpected := func(kvs []*mvccpb.KeyValue) bool {
			return slices.EqualFunc(kvs, puts[:20], func(kv *mvccpb.KeyValue, put clientv3.Op) bool { return slices.Equal(kv.Key, put.KeyBytes()) })
		}
		for _, get := range []func(context.Context, string, ...clientv3.OpOption) (*concur.RangeResult, error){players.Get, players.GetAtomic} {
			if result, err := get(ctx, "", options...); err != nil || !isExpected(result.Kvs) || result.Count != 30 || !result.More {
				t.Error(result, err)
			}
			if result, err := get(ctx, "asia/", all); !errors.Is(err, concur.ErrNoRoute) {
				t.Error(result, err)
			}
		}
		pages, err := players.Pages(ctx, 2, "", options...)
		check(t, err)
		if count, err := players.DeletePerShard(ctx, "eu/80", clientv3.WithRange("us/90")); err != nil || count != 10 {
			t.Error(count, err)
		}
		_, deleteError := players.Delete(ctx, "", all)
		_, perShardError := players.DeletePerShard(ctx, "", clientv3.WithFromKey())
		_, txnError := players.Txn(ctx, nil, clientv3.OpDelete("", all))
		runError := players.Run(ctx, func(tx *concur.Tx) error {
			_, err := tx.DeletePrefix("")
			return err
		})
		for _, err := range []error{deleteError, perShardError, txnError, runError} {
			if err == nil || !strings.Contains(err.Error(), "is empty") {
				t.Error("an empty key is not refused:", err)
			}
		}
		if response, err := players.Delete(ctx, "\x00", clientv3.WithFromKey()); err != nil || response.Deleted != 20 {
			t.Error(response, err)
		}
		var kvs []*mvccpb.KeyValue
		for !pages.IsDone() {
			page, err := pages.Next(ctx)
			check(t, err)
			kvs = append(kvs, page...)
		}
		if !isExpected(kvs) {
			t.Error(kvs)
		}
	})

	t.Run("a strong range locks its shards only after a change", func(t *testing.T) {
		var mustWrite atomic.Bool
		var lockCount, rangeCount atomic.Int32
		observe := func(callContext context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
			if strings.HasSuffix(method, "/Lock") {
				lockCount.Add(1)
			} else if strings.HasSuffix(method, "/Range") {
				rangeCount.Add(1)
			}
			if headers, _ := metadata.FromOutgoingContext(callContext); len(headers["concur-revalidate"]) > 0 && mustWrite.Load() {
				if _, err := players.Put(ctx, "us/between", ""); err != nil {
					return err
				}
			}
			return invoke(callContext, method, request, reply, connection, options...)
		}
		config := clientv3.Config{Endpoints: []string{"http://" + endpoint}, DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(observe)}, Logger: zap.NewNop()}
		observed, err := concur.Connect(ctx, config)
		check(t, err)
		defer observed.Close()
		reader, err := observed.Keyspace(ctx, "players")
		check(t, err)

		check(t, errorOf(reader.Get(ctx, "us/", all)))
		if rangeCount.Load() != 4 || lockCount.Load() != 0 {
			t.Error("two idle shards got", rangeCount.Load(), "ranges and", lockCount.Load(), "locks")
		}
		mustWrite.Store(true)
		if result, err := reader.Get(ctx, "us/", all); err != nil || result.Count != 1 || lockCount.Load() == 0 {
			t.Error(result, err, lockCount.Load())
		}
		check(t, errorOf(players.Delete(ctx, "us/between")))
	})

	t.Run("a function reads ranges across shards", func(t *testing.T) {
		for _, test := range []struct {
			prefix     string
			writeCount int
			code       codes.Code
		}{{"eu/", 8, codes.OK}, {"", 0, codes.OK}, {"", 1, codes.InvalidArgument}, {"eu/", 20_000, codes.InvalidArgument}} {
			var entries []concur.Entry
			err := players.Run(ctx, func(tx *concur.Tx) (err error) {
				for number := range test.writeCount {
					tx.Put(fmt.Sprintf("eu/%03d", number), "v")
				}
				entries, err = tx.Prefix(test.prefix, 2)
				return err
			})
			if status.Code(err) != test.code || fmt.Sprint(entries) != "[{eu/000 v} {eu/001 v}]" {
				t.Error(test, entries, err)
			}
		}
	})

	t.Run("invalid operations are rejected", func(t *testing.T) {
		put := clientv3.OpPut("eu/1", "")
		for _, ops := range [][]clientv3.Op{{{}}, {put, clientv3.OpGet("eu/1")}, {clientv3.OpGet("eu/1", clientv3.WithRev(1))}, {put, clientv3.OpDelete("asia/1")}} {
			if _, err := players.Txn(ctx, nil, ops...); status.Code(err) != codes.InvalidArgument || concur.IsOutcomeUnknown(err) {
				t.Error(ops, err)
			}
		}
		for prefix, isValid := range map[string]bool{"eu/": false, "eu/{ada}": true, "asia/{ada}": false} {
			if _, err := players.Txn(ctx, []clientv3.Cmp{clientv3.Compare(clientv3.Version(prefix), "=", 0).WithPrefix()}); (err == nil) != isValid {
				t.Error(prefix, err)
			}
		}
		if _, err := players.ResumeWatch(ctx, "other.000=1", "", all); !errors.Is(err, concur.ErrNamespaceReplaced) {
			t.Error(err)
		}
	})

	t.Run("a cursor ahead of its shard is rejected", func(t *testing.T) {
		watch, err := players.Watch(ctx, "eu/", all)
		check(t, err)
		watch.Close()
		if _, err := players.ResumeWatch(ctx, strings.Replace(watch.Cursor(), "+", "0+", 1), "eu/", all); !errors.Is(err, concur.ErrNamespaceReplaced) {
			t.Error(err)
		}
		if _, err := players.Watch(ctx, "asia/", all); !errors.Is(err, concur.ErrNoRoute) {
			t.Error(err)
		}
	})

	t.Run("an idle cursor advances and a compacted one fails", func(t *testing.T) {
		watch, err := players.Watch(ctx, "eu/idle", all)
		check(t, err)
		defer watch.Close()
		shard, err := players.Shard(ctx, "eu/go")
		check(t, err)
		first := watch.Cursor()
		for range 3 {
			response, err := players.Put(ctx, "eu/go", "")
			check(t, err)
			_, err = shard.Compact(ctx, response.Header.Revision)
			check(t, err)
		}
		for watch.Cursor() == first {
			check(t, ctx.Err())
			brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			if event, err := watch.Next(brief); err != context.DeadlineExceeded {
				t.Fatal(event, err)
			}
			cancel()
		}
		resumed, err := players.ResumeWatch(ctx, first, "eu/idle", all)
		if err == nil {
			_, err = resumed.Next(ctx)
		}
		if !errors.Is(err, rpctypes.ErrCompacted) {
			t.Error(err)
		}
	})

	t.Run("a copied keyspace is read-only", func(t *testing.T) {
		copied, err := cluster.Keyspace(ctx, "copied")
		check(t, err)
		_, putError := copied.Put(ctx, "k", "")
		if _, err := copied.Delete(ctx, "\x00", clientv3.WithFromKey()); !concur.IsReadOnly(err) || !concur.IsReadOnly(putError) {
			t.Error(putError, err)
		}

		_, getError := copied.Get(ctx, "", all)
		watch, err := copied.Watch(ctx, "", all)
		if err == nil {
			_, err = watch.Next(ctx)
		}
		if !concur.IsReadOnly(getError) || !concur.IsReadOnly(err) {
			t.Error(getError, err)
		}
	})

	if dialCount.Load() != 1 {
		t.Errorf("the shards of one node have opened %d connections", dialCount.Load())
	}
	watch, err := players.Watch(ctx, "eu/", all)
	check(t, err)
	cluster.Close()
	if _, err := watch.Next(ctx); err == nil || ctx.Err() != nil {
		t.Errorf("the watch has outlived its cluster: %v", err)
	}
}
