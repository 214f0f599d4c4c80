package concur_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"concur"
	"concur/adminpb"
	"concur/concurtest"
)

// startCluster starts one node for a parallel test.
func startCluster(t *testing.T) (context.Context, *concurtest.Cluster) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	t.Cleanup(cancel)
	return ctx, concurtest.Start(t, 1, "--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4")
}

func await(t *testing.T, description string, isReached func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeMax); !isReached(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for", description)
		}
	}
}

func expectError(t *testing.T, err, expected error) {
	t.Helper()
	if !errors.Is(err, expected) {
		t.Fatalf("got the error %v instead of %v", err, expected)
	}
}

func expectMessage(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Fatalf("got the error %v instead of one with %q", err, part)
	}
}

func awaitEntries(t *testing.T, cache *concur.Cache, expected map[string]string) {
	t.Helper()
	await(t, fmt.Sprint(expected), func() bool {
		entries, err := cache.Entries()
		return err == nil && maps.Equal(entries, expected)
	})
}

func revokeLeaseOf(ctx context.Context, store *clientv3.Client, key string) error {
	found, err := store.Get(ctx, key)
	if err != nil {
		return err
	}
	return errorOf(store.Revoke(ctx, clientv3.LeaseID(found.Kvs[0].Lease)))
}

// A term is one call of a leader's function.
type term struct {
	concur.Lock
	ctx context.Context
}

// lead runs a candidate whose function waits for its context. stop returns the result of Lead.
func lead(ctx context.Context, store *clientv3.Client, ttl time.Duration) (_ <-chan term, stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	terms, result := make(chan term, 100), make(chan error, 1)
	go func() {
		defer close(terms)
		election := concur.Election{Name: "billing", TTL: ttl}
		result <- concur.Lead(ctx, store, election, func(ctx context.Context, lock concur.Lock) error {
			terms <- term{lock, ctx}
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	return terms, func() error {
		cancel()
		return <-result
	}
}

func TestCacheFollowsItsPrefixUntilItEnds(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	expected := map[string]string{}
	var puts []clientv3.Op
	for number := range 100 {
		key := fmt.Sprint("prices/", number)
		expected[key], puts = "1", append(puts, clientv3.OpPut(key, "1"))
	}
	check(t, errorOf(store.Txn(ctx).Then(puts...).Commit()))

	opening, cancel := context.WithCancel(ctx)
	options := concur.CacheOptions{StalenessMax: time.Second, BytesMax: 20_000}
	cache, err := concur.NewCache(opening, store, "prices/", options)
	check(t, err)
	cancel()
	awaitEntries(t, cache, expected)
	_, _, err = cache.Get("other")
	expectMessage(t, err, "outside the cached prefix")

	changed := cache.Changed()
	check(t, errorOf(store.Delete(ctx, "prices/1")))
	<-changed
	if _, exists, _ := cache.Get("prices/1"); exists {
		t.Error("the cache has announced a deletion that it lacks")
	}

	// Only a confirmation reveals a revision outside the prefix.
	outside, err := store.Put(ctx, "other", "")
	check(t, err)
	check(t, cache.WaitFor(ctx, outside.Header.Revision))

	changed = cache.Changed()
	check(t, errorOf(store.Put(ctx, "prices/large", strings.Repeat("v", 20_000))))
	<-changed
	await(t, "the size limit", func() bool { return strings.Contains(fmt.Sprint(errorOf(cache.Entries())), "BytesMax") })
	expectMessage(t, errorOf(concur.NewCache(ctx, store, "prices/", options)), "BytesMax is 20000")

	closed, err := concur.NewCache(ctx, store, "", concur.CacheOptions{})
	check(t, err)
	closed.Close()
	closed.Close()
	<-closed.Changed()
	expectError(t, errorOf(closed.Entries()), concur.ErrCacheClosed)
}

func TestCacheIsConfirmedAfterASlowLoad(t *testing.T) {
	ctx, cluster := startCluster(t)
	const bound = 100 * time.Millisecond
	var loadedAt atomic.Pointer[time.Time]
	delayFirstPage := func(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if method == pb.KV_Range_FullMethodName && loadedAt.Load() == nil {
			time.Sleep(bound)
			loadedAt.Store(new(time.Now()))
		}
		return invoke(ctx, method, request, reply, connection, options...)
	}
	options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(delayFirstPage)}
	connection, err := concur.Connect(ctx, clientv3.Config{Endpoints: cluster.Endpoints, DialOptions: options})
	check(t, err)
	defer connection.Close()
	store, err := connection.Namespace(ctx, "default")
	check(t, err)

	cache, err := concur.NewCache(ctx, store, "p/", concur.CacheOptions{StalenessMax: bound})
	check(t, err)
	if age := cache.Age(); age > time.Since(*loadedAt.Load()) {
		t.Errorf("the new cache is %v old, so its age counts from before its load", age)
	}
}

// A silentWatch drops all events, like a member that is cut off.
type silentWatch struct{ grpc.ClientStream }

func (w silentWatch) RecvMsg(message any) error {
	for {
		err := w.ClientStream.RecvMsg(message)
		if response, _ := message.(*pb.WatchResponse); err != nil || len(response.GetEvents()) == 0 {
			return err
		}
	}
}

func TestCacheKeepsItsBoundDespiteASilentWatch(t *testing.T) {
	ctx, cluster := startCluster(t)
	silence := func(ctx context.Context, desc *grpc.StreamDesc, connection *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, connection, method, options...)
		return silentWatch{stream}, err
	}
	options := []grpc.DialOption{grpc.WithChainStreamInterceptor(silence)}
	connection, err := concur.Connect(ctx, clientv3.Config{Endpoints: cluster.Endpoints, DialOptions: options})
	check(t, err)
	defer connection.Close()
	store, err := connection.Namespace(ctx, "default")
	check(t, err)

	// Only the newest revision reveals the first change, and only the count the second.
	const bound = 500 * time.Millisecond
	var caches []*concur.Cache
	for _, key := range []string{"changed", "deleted"} {
		check(t, errorOf(store.Put(ctx, key, "old")))
		cache, err := concur.NewCache(ctx, store, key, concur.CacheOptions{StalenessMax: bound})
		check(t, err)
		caches = append(caches, cache)
	}
	check(t, errorOf(store.Txn(ctx).Then(clientv3.OpPut("changed", "new"), clientv3.OpDelete("deleted")).Commit()))
	writtenAt := time.Now()

	await(t, "both reloads", func() bool {
		isOverdue, areCurrent := time.Since(writtenAt) > bound, true
		for _, cache := range caches {
			entries, err := cache.Entries()
			isOld := entries["changed"] == "old" || entries["deleted"] == "old"
			if isOld && isOverdue && !errors.Is(err, concur.ErrStale) {
				t.Fatal("a stale cache has returned", entries, err)
			}
			areCurrent = areCurrent && !isOld && err == nil
		}
		return areCurrent
	})
}

func TestRegistrationReturnsUntilItIsClosed(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	service, key := concur.NewService(store, "a#b"), "a%23b#service/host"
	instances, err := service.Discover(ctx, concur.CacheOptions{})
	check(t, err)
	awaitValue := func(expected string) {
		t.Helper()
		await(t, expected, func() bool {
			found, err := store.Get(ctx, key)
			return err == nil && found.Count == 1 && string(found.Kvs[0].Value) == expected
		})
		awaitEntries(t, instances, map[string]string{"host": expected})
	}

	expectMessage(t, errorOf(service.Register(ctx, "host", "", 10)), "the TTL is 10ns")
	first, err := service.Register(ctx, "host", "first", time.Minute)
	check(t, err)
	check(t, errorOf(store.Delete(ctx, key)))
	awaitValue("first")
	check(t, revokeLeaseOf(ctx, store, key))
	awaitValue("first")

	second, err := service.Register(ctx, "host", "second", time.Minute)
	check(t, err)
	awaitValue("second")
	check(t, second.Close())
	awaitValue("first")

	check(t, first.Close())
	check(t, first.Close())
	awaitEntries(t, instances, nil)
}

func TestLeaderStepsDownAndCampaignsAgain(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	terms, stop := lead(ctx, store, time.Minute)
	first := <-terms
	check(t, revokeLeaseOf(ctx, store, "billing"))
	second := <-terms

	expectError(t, context.Cause(first.ctx), concur.ErrLockLost)
	if second.Token.Compare(first.Token) <= 0 {
		t.Errorf("the token %v follows %v", second.Token, first.Token)
	}
	for isHeld, lock := range map[bool]concur.Lock{false: first.Lock, true: second.Lock} {
		if guarded, err := store.Txn(ctx).If(lock.Guard...).Commit(); err != nil || guarded.Succeeded != isHeld {
			t.Errorf("the guard of %v: %v, %v", lock.Token, guarded, err)
		}
	}

	rivalTerms, stopRival := lead(ctx, store, time.Minute)
	await(t, "the rival's place in the queue", func() bool {
		queue, err := store.Get(ctx, "billing/", clientv3.WithPrefix())
		return err == nil && queue.Count == 2
	})
	expectError(t, stopRival(), context.Canceled)
	if _, hasLed := <-rivalTerms; hasLed {
		t.Error("two candidates have led at once")
	}
	expectError(t, stop(), context.Canceled)

	errOwn := errors.New("own")
	failAfterLoss := func(ctx context.Context, _ concur.Lock) error {
		revokeLeaseOf(ctx, store, "billing")
		<-ctx.Done()
		return errOwn
	}
	expectError(t, concur.Lead(ctx, store, concur.Election{Name: "billing"}, failAfterLoss), errOwn)
	if leases, err := store.Leases(ctx); err != nil || len(leases.Leases) > 0 {
		t.Error("leases remain:", leases, err)
	}
}

func TestRecipesReportAnOutageAndReturnAfterIt(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	service := concur.NewService(store, "search")
	registration, err := service.Register(ctx, "host", "address", 2*time.Second)
	check(t, err)
	instances, err := service.Discover(ctx, concur.CacheOptions{StalenessMax: time.Second})
	check(t, err)
	terms, stop := lead(ctx, store, time.Second)
	before := <-terms

	cluster.StopNodes()
	<-before.ctx.Done()
	expectError(t, context.Cause(before.ctx), concur.ErrLockLost)
	await(t, "a stale cache", func() bool { return errors.Is(errorOf(instances.Entries()), concur.ErrStale) })
	if value, _, _ := instances.Get("host"); value != "address" {
		t.Errorf("the stale cache has %q", value)
	}

	cluster.StartNodes()
	if after := <-terms; after.Token.Compare(before.Token) <= 0 {
		t.Errorf("the token %v follows %v", after.Token, before.Token)
	}
	awaitEntries(t, instances, map[string]string{"host": "address"})
	check(t, registration.Close())
	awaitEntries(t, instances, nil)

	store.Close()
	if err := stop(); err == nil {
		t.Error("Lead has ended without an error")
	}
	await(t, "the cache's end", func() bool { return errorOf(instances.Entries()) == concur.ErrCacheClosed })
}

func TestRecipesReportPermanentFailures(t *testing.T) {
	ctx, cluster := startCluster(t)
	neverCalled := func(context.Context, concur.Lock) error { return errors.New("called") }
	creation := &adminpb.CreateNamespaceRequest{Name: "keys", Strategy: "epaxos", PerKey: true, Replicas: new(uint32(1))}
	created, err := cluster.Admin.CreateNamespace(ctx, creation)
	check(t, err)
	check(t, cluster.Wait(ctx, created.Operation))
	perKey, err := cluster.Namespace(ctx, "keys")
	check(t, err)
	expectMessage(t, errorOf(concur.NewCache(ctx, perKey, "", concur.CacheOptions{})), "per key")
	expectMessage(t, concur.Lead(ctx, perKey, concur.Election{Name: "billing"}, neverCalled), "per key")

	service := concur.NewService(perKey, "search")
	instances, err := service.Discover(ctx, concur.CacheOptions{})
	check(t, err)
	expectMessage(t, instances.WaitFor(ctx, 1), "per key")
	registration, err := service.Register(ctx, "host", "address", time.Minute)
	check(t, err)
	isListed := func() bool {
		_, exists, err := instances.Get("host")
		return exists && err == nil
	}
	await(t, "the polled instance", isListed)
	check(t, registration.Close())
	await(t, "the polled instance's removal", func() bool { return !isListed() })

	store, err := cluster.Namespace(ctx, "default")
	check(t, err)
	cache, err := concur.NewCache(ctx, store, "", concur.CacheOptions{StalenessMax: time.Second})
	check(t, err)
	check(t, errorOf(store.UserAdd(ctx, "root", "secret")))
	check(t, errorOf(store.UserGrantRole(ctx, "root", "root")))
	check(t, errorOf(store.AuthEnable(ctx)))
	<-cache.Changed()
	expectMessage(t, errorOf(cache.Entries()), "user name is empty")
	expectMessage(t, concur.Lead(ctx, store, concur.Election{Name: "billing"}, neverCalled), "user name is empty")
}
