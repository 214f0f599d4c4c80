package concur_test

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"concur"
	"concur/adminpb"
	"concur/concurtest"
)

func runCommand(t *testing.T, cluster *concurtest.Cluster, arguments ...string) {
	t.Helper()
	arguments = append(arguments, "--endpoints", cluster.Endpoints[0], "--timeout", "60")
	output, err := exec.Command(cmp.Or(os.Getenv("CONCUR_BINARY"), "concur"), arguments...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v: %s", arguments, err, output)
	}
}

func saveBackup(t *testing.T, cluster *concurtest.Cluster) string {
	t.Helper()
	backup := filepath.Join(t.TempDir(), "backup")
	runCommand(t, cluster, "backup", "save", backup)
	return backup
}

// An application has everything that a restore must end or renew.
type application struct {
	store        *clientv3.Client
	cache        *concur.Cache
	instances    *concur.Cache
	session      *concurrency.Session
	mutex        *concurrency.Mutex
	watches      []clientv3.WatchChan
	terms        <-chan term
	firstTerm    term
	formerListed clientv3.LeaseID
}

const instanceKey = "search#service/host"

// startApplication uses TTLs that outlast the test, so only the client's own reaction ends its leases.
func startApplication(t *testing.T, ctx context.Context, store *clientv3.Client) *application {
	a := &application{store: store}
	check(t, errorOf(store.Put(ctx, "config/marker", "saved")))

	var err error
	a.cache, err = concur.NewCache(ctx, store, "config/", concur.CacheOptions{})
	check(t, err)
	service := concur.NewService(store, "search")
	a.instances, err = service.Discover(ctx, concur.CacheOptions{})
	check(t, err)
	check(t, errorOf(service.Register(ctx, "host", "address", time.Hour)))
	a.formerListed = a.listedLease(ctx)

	a.session, err = concurrency.NewSession(store, concurrency.WithTTL(3600))
	check(t, err)
	a.mutex = concurrency.NewMutex(a.session, "mutex")
	check(t, a.mutex.Lock(ctx))

	ownWatcher := clientv3.NewWatcher(store)
	t.Cleanup(func() { ownWatcher.Close() })
	a.watches = []clientv3.WatchChan{store.Watch(ctx, "idle"), ownWatcher.Watch(ctx, "idle")}

	a.terms, _ = lead(ctx, store, time.Hour)
	a.firstTerm = <-a.terms
	return a
}

func (a *application) listedLease(ctx context.Context) clientv3.LeaseID {
	listed, err := a.store.Get(ctx, instanceKey)
	if err != nil || listed.Count == 0 {
		return clientv3.NoLease
	}
	return clientv3.LeaseID(listed.Kvs[0].Lease)
}

// expectRecipesBack makes no call of its own, so it leaves the store's report of the restore.
func (a *application) expectRecipesBack(t *testing.T) {
	for _, watch := range a.watches {
		response := <-watch
		expectError(t, response.Err(), concur.ErrNamespaceReplaced)
	}
	<-a.session.Done()
	<-a.firstTerm.ctx.Done()
	expectError(t, context.Cause(a.firstTerm.ctx), concur.ErrLockLost)

	if next := <-a.terms; next.Token.Compare(a.firstTerm.Token) <= 0 {
		t.Errorf("the token %v follows %v", next.Token, a.firstTerm.Token)
	}
	awaitEntries(t, a.cache, map[string]string{"config/marker": "saved"})
}

func (a *application) expectStoreBack(t *testing.T, ctx context.Context) {
	check(t, errorOf(a.store.Put(ctx, "config/marker", "new")))
	awaitEntries(t, a.cache, map[string]string{"config/marker": "new"})
	await(t, "a new registration", func() bool {
		lease := a.listedLease(ctx)
		return lease != clientv3.NoLease && lease != a.formerListed
	})
	awaitEntries(t, a.instances, map[string]string{"host": "address"})

	// The server still has the session's lease and its mutex, but under another revision.
	entry, err := a.store.Get(ctx, a.mutex.Key())
	if err != nil || entry.Count != 1 {
		t.Fatal("the mutex was not restored:", entry, err)
	}
	owned, err := a.store.Txn(ctx).If(a.mutex.IsOwner()).Commit()
	if err != nil || owned.Succeeded {
		t.Fatal("the guard of the earlier history does not fail:", owned, err)
	}
	expectError(t, errorOf(a.store.KeepAliveOnce(ctx, a.session.Lease())), rpctypes.ErrLeaseNotFound)
	expectError(t, concur.Run(ctx, a.store, func(tx *concur.Tx) error {
		tx.Require(concur.Lock{Store: a.store, Guard: []clientv3.Cmp{a.mutex.IsOwner()}})
		return tx.Put("work", "")
	}), concur.ErrLockLost)

	granted, err := a.store.Grant(ctx, 60)
	check(t, err)
	check(t, errorOf(a.store.KeepAliveOnce(ctx, granted.ID)))
	watch := a.store.Watch(ctx, "later")
	check(t, errorOf(a.store.Put(ctx, "later", "")))
	if response := <-watch; len(response.Events) != 1 {
		t.Error("a new watch has failed:", response.Err())
	}
}

func TestApplicationFollowsAnOnlineRestoreOfDefault(t *testing.T) {
	ctx, cluster := startCluster(t)
	store, err := cluster.Namespace(ctx, "default")
	check(t, err)
	a := startApplication(t, ctx, store)
	backup := saveBackup(t, cluster)
	check(t, errorOf(store.Put(ctx, "config/marker", "lost")))
	awaitEntries(t, a.cache, map[string]string{"config/marker": "lost"})

	// This client has no recipes, and is in the middle of a function.
	other, err := cluster.Namespace(ctx, "default")
	check(t, err)
	expectError(t, concur.Run(ctx, other, func(tx *concur.Tx) error {
		value, _, _ := tx.Get("config/marker")
		runCommand(t, cluster, "restore", "default", "--from", backup, "--yes")
		return tx.Put("config/copy", value)
	}), concur.ErrNamespaceReplaced)
	check(t, concur.Run(ctx, other, func(tx *concur.Tx) error { return tx.Put("k", "v") }))

	a.expectRecipesBack(t)
	_, err = store.Put(ctx, "config/refused", "")
	if !errors.Is(err, concur.ErrNamespaceReplaced) || concur.IsOutcomeUnknown(err) {
		t.Fatal("the first call after the restore has returned", err)
	}
	a.expectStoreBack(t, ctx)
}

func TestApplicationFollowsARestoreThatKeepsTheID(t *testing.T) {
	ctx, lost := startCluster(t)
	// To the client, the restored cluster has the address of the lost one.
	var address atomic.Value
	address.Store(lost.Endpoints[0])
	dialer := grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
		return net.Dial("tcp", address.Load().(string))
	})
	config := clientv3.Config{Endpoints: lost.Endpoints, DialOptions: []grpc.DialOption{dialer}, Logger: zap.NewNop()}
	cluster, err := concur.ConnectLazy(config)
	check(t, err)
	defer cluster.Close()
	store, err := cluster.Namespace(ctx, "default")
	check(t, err)

	a := startApplication(t, ctx, store)
	// This client has no watch, and its next renewal is far away.
	idle, err := cluster.Namespace(ctx, "default")
	check(t, err)
	idleLeader := make(chan context.Context, 2)
	go concur.Lead(ctx, idle, concur.Election{Name: "cron", TTL: time.Hour}, func(ctx context.Context, _ concur.Lock) error {
		idleLeader <- ctx
		<-ctx.Done()
		return nil
	})
	idleTerm := <-idleLeader

	backup := saveBackup(t, lost)
	check(t, errorOf(store.Put(ctx, "config/marker", "lost")))
	awaitEntries(t, a.cache, map[string]string{"config/marker": "lost"})
	restored := concurtest.Start(t, 1, "--heartbeat-interval=20", "--election-timeout=200", "--restore", backup)
	address.Store(restored.Endpoints[0])
	lost.StopNodes()

	<-idleTerm.Done()
	expectError(t, context.Cause(idleTerm), concur.ErrLockLost)
	a.expectRecipesBack(t)
	a.expectStoreBack(t, ctx)
}

func TestRemovedNamespaceEndsItsRecipes(t *testing.T) {
	ctx, cluster := startCluster(t)
	runCommand(t, cluster, "namespace", "create", "shop", "--replicas", "1")
	store, err := cluster.Namespace(ctx, "shop")
	check(t, err)
	cache, err := concur.NewCache(ctx, store, "", concur.CacheOptions{})
	check(t, err)
	terms, stop := lead(ctx, store, time.Hour)
	<-terms

	removed, err := cluster.Admin.RemoveNamespace(ctx, &adminpb.RemoveNamespaceRequest{Name: "shop"})
	check(t, err)
	check(t, cluster.Wait(ctx, removed.Operation))
	cluster.Store("shop")

	if _, hasLed := <-terms; hasLed {
		t.Error("the candidate has led in another namespace")
	}
	expectError(t, stop(), concur.ErrNamespaceReplaced)
	await(t, "the cache's end", func() bool { return errors.Is(errorOf(cache.Entries()), concur.ErrNamespaceReplaced) })
	for range 2 {
		expectError(t, errorOf(store.Put(ctx, "k", "v")), concur.ErrNamespaceReplaced)
	}
}

// succeedTo gives a mock's namespace an id, with that node as its voter.
func (n *node) succeedTo(id uint64, voter *node, predecessors ...uint64) {
	members := []*adminpb.MemberLocation{{ClientUrl: voter.url, IsVoter: true}}
	n.location.Store(&adminpb.LocateResponse{Namespace: "orders", NamespaceId: id, Members: members, PredecessorIds: predecessors})
}

func TestSentWriteIsNotRepeatedInTheSuccessor(t *testing.T) {
	isSent := make(chan struct{})
	former := startNode(t, func(stream grpc.ServerStream, call int32) error {
		if call == 1 {
			close(isSent)
			return hang(stream, "")
		}
		return reject(stream, status.Error(codes.NotFound, "replaced"), "concur-reason", "NAMESPACE_REPLACED")
	})
	ids := make(chan string, 10)
	successor := startNode(t, func(stream grpc.ServerStream, call int32) error {
		ids <- strings.Join(metadata.ValueFromIncomingContext(stream.Context(), "concur-namespace-id"), ",")
		return succeed(stream, call)
	})
	former.succeedTo(0, former)
	ctx, _, client := open(t, former)

	sentResult := make(chan error)
	go func() { sentResult <- errorOf(client.Put(ctx, "sent", "")) }()
	<-isSent
	former.succeedTo(7, successor, 0)

	expectError(t, errorOf(client.Get(ctx, "k")), concur.ErrNamespaceReplaced)
	if err := <-sentResult; !concur.IsOutcomeUnknown(err) || ctx.Err() != nil {
		t.Error("the write in flight has returned", err)
	}
	check(t, errorOf(client.Put(ctx, "k", "v")))
	if id := <-ids; id != "7" || successor.calls.Load() != 1 {
		t.Errorf("the successor got %d calls, the first with the id %s", successor.calls.Load(), id)
	}
}

func TestClientNeverReturnsToAPredecessor(t *testing.T) {
	servePredecessor := func(stream grpc.ServerStream, call int32) error {
		if metadata.ValueFromIncomingContext(stream.Context(), "concur-namespace-id")[0] == "0" {
			return succeed(stream, call)
		}
		return reject(stream, status.Error(codes.NotFound, "replaced"), "concur-reason", "NAMESPACE_REPLACED")
	}
	seed, voter := startNode(t, servePredecessor), startNode(t, servePredecessor)
	seed.succeedTo(7, voter, 0)
	voter.succeedTo(0, seed)
	ctx, _, client := open(t, seed)
	seed.succeedTo(0, seed)

	// The group's own voter names the predecessor, so the group is gone.
	expectError(t, errorOf(client.Put(ctx, "k", "v")), concur.ErrNamespaceReplaced)

	// The seed alone may be outdated, so the call waits.
	voter.server.Stop()
	brief, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := client.Get(brief, "k"); err == nil || errors.Is(err, concur.ErrNamespaceReplaced) {
		t.Error("with only an outdated node, the read has returned", err)
	}
}

func TestClientFollowsOnlyALaterRestore(t *testing.T) {
	// The client knows the id 7, with the predecessor 3 and the history 20.
	for name, c := range map[string]struct {
		id           uint64
		predecessors []uint64
		history      string
		expected     string
	}{
		"restored under a missing name": {9, nil, "30", "follows"},
		"restored as the ancestor":      {3, []uint64{1}, "30", "follows"},
		"restored from the ancestor":    {9, []uint64{3}, "30", "follows"},
		"restored without a quorum":     {3, nil, "provisional", "waits"},
		"started afresh":                {3, nil, "0", "fails"},
		"created again":                 {9, nil, "0", "fails"},
		"created again and recovered":   {9, []uint64{8}, "30", "fails"},
		"restored earlier":              {9, nil, "10", "fails"},
		"left before a restore":         {3, []uint64{7}, "10", "fails"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			voter := startNode(t, func(stream grpc.ServerStream, call int32) error {
				if metadata.ValueFromIncomingContext(stream.Context(), "concur-namespace-id")[0] == strconv.FormatUint(c.id, 10) {
					return succeed(stream, call)
				}
				return reject(stream, status.Error(codes.NotFound, "replaced"), "concur-reason", "NAMESPACE_REPLACED")
			})
			voter.succeedTo(7, voter, 3)
			voter.history.Store(new("20"))
			ctx, _, client := open(t, voter)
			voter.history.Store(&c.history)
			voter.succeedTo(c.id, voter, c.predecessors...)

			if c.expected == "waits" {
				brief, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
				defer cancel()
				if _, err := client.Put(brief, "k", "v"); err == nil || errors.Is(err, concur.ErrNamespaceReplaced) {
					t.Error("before the restore has a history, the write has returned", err)
				}
				voter.history.Store(new("30"))
			}
			expectError(t, errorOf(client.Put(ctx, "k", "v")), concur.ErrNamespaceReplaced)
			if _, err := client.Put(ctx, "k", "v"); c.expected == "fails" {
				expectError(t, err, concur.ErrNamespaceReplaced)
			} else {
				check(t, err)
			}
		})
	}
}

func TestStoreWorksOnceItsRemovedNamespaceIsRestored(t *testing.T) {
	ctx, cluster := startCluster(t)
	runCommand(t, cluster, "namespace", "create", "shop", "--replicas", "1")
	store, err := cluster.Namespace(ctx, "shop")
	check(t, err)
	backup := saveBackup(t, cluster)

	runCommand(t, cluster, "namespace", "remove", "shop", "--yes")
	expectError(t, errorOf(store.Put(ctx, "k", "v")), concur.ErrNamespaceReplaced)
	runCommand(t, cluster, "restore", "shop", "--from", backup)
	expectError(t, errorOf(store.Put(ctx, "k", "v")), concur.ErrNamespaceReplaced)
	check(t, errorOf(store.Put(ctx, "k", "v")))
}

func TestOutageDuringDeletePerShardEndsOnlyTheTerm(t *testing.T) {
	ctx, cluster := startCluster(t)
	players := cluster.RoutedKeyspace("players", 2, "eu/")
	check(t, errorOf(players.DeletePerShard(ctx, "eu/", clientv3.WithPrefix())))

	cluster.StopNodes()
	brief, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	_, failure := players.DeletePerShard(brief, "eu/", clientv3.WithPrefix())
	if !concur.IsOutcomeUnknown(failure) || !strings.Contains(failure.Error(), "some shards") {
		t.Fatal("the deletion has returned", failure)
	}
	cluster.StartNodes()

	store, err := cluster.Namespace(ctx, "default")
	check(t, err)
	termCount := 0
	check(t, concur.Lead(ctx, store, concur.Election{Name: "cron"}, func(context.Context, concur.Lock) error {
		if termCount++; termCount == 1 {
			return failure
		}
		return nil
	}))
}
