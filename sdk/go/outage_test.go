package concur_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur"
)

func TestLazyApplicationStartsWhileTheClusterIsDown(t *testing.T) {
	ctx, nodes := startCluster(t)
	nodes.RoutedKeyspace("players", 1)
	primary, err := nodes.Namespace(ctx, "default")
	check(t, err)
	check(t, errorOf(primary.UserAdd(ctx, "root", "secret")))
	check(t, errorOf(primary.UserGrantRole(ctx, "root", "root")))
	check(t, errorOf(primary.AuthEnable(ctx)))
	nodes.StopNodes()

	// With so few retries, the outage outlasts every single call.
	config := clientv3.Config{Endpoints: nodes.Endpoints, Username: "root", Password: "secret", MaxUnaryRetries: 3, Logger: zap.NewNop()}
	cluster, err := concur.ConnectLazy(config)
	check(t, err)
	defer cluster.Close()
	store, err := cluster.Namespace(ctx, "")
	check(t, err)
	missing, err := cluster.Namespace(ctx, "missing")
	check(t, err)
	players, err := cluster.Keyspace(ctx, "players")
	check(t, err)

	election := concur.Election{Name: "billing"}
	resign := func(context.Context, concur.Lock) error { return nil }
	starts := []func() error{
		func() error { return errorOf(concur.NewCache(ctx, store, "", concur.CacheOptions{})) },
		func() error { return concur.Lead(ctx, store, election, resign) },
		func() error {
			return errorOf(concur.NewService(store, "search").Register(ctx, "host", "", time.Minute))
		},
		func() error { return players.Lead(ctx, election, resign) },
		func() error { return errorOf(players.Shard(ctx, "k")) },
		func() error { return errorOf(players.NewService("search").Discover(ctx, concur.CacheOptions{})) },
	}
	results := make(chan error, len(starts))
	for _, start := range starts {
		go func() { results <- start() }()
	}

	brief, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	expectError(t, errorOf(store.Get(brief, "k")), context.DeadlineExceeded)
	expectError(t, errorOf(concur.NewService(store, "search").Register(brief, "late", "", time.Minute)), context.DeadlineExceeded)

	nodes.StartNodes()
	for range starts {
		check(t, <-results)
	}
	expectMessage(t, errorOf(missing.Get(ctx, "k")), "no namespace")
}

func TestOnlyAnOutagesErrorLetsALeaderCampaignAgain(t *testing.T) {
	ctx, cluster := startCluster(t)
	core, warnings := observer.New(zap.WarnLevel)
	logged, err := concur.Connect(ctx, clientv3.Config{Endpoints: cluster.Endpoints, Logger: zap.New(core)})
	check(t, err)
	defer logged.Close()
	store, err := logged.Namespace(ctx, "default")
	check(t, err)

	errOwn := errors.New("own")
	inRun := func(err error) error { return concur.Run(ctx, store, func(*concur.Tx) error { return err }) }
	fromMember := func(handle handler) error {
		_, _, client := open(t, startNode(t, handle))
		return errorOf(client.Put(ctx, "k", "v"))
	}
	lostReply := func(code codes.Code) error {
		return fromMember(func(grpc.ServerStream, int32) error { return status.Error(code, "the connection was reset") })
	}
	refusal := func(message string, trailer ...string) error {
		return fromMember(func(stream grpc.ServerStream, _ int32) error {
			return reject(stream, status.Error(codes.FailedPrecondition, message), trailer...)
		})
	}
	const partlyRestored = "the scope `s` is partly restored, so the transaction would lose a part; `concur status` shows what remains"
	_, dialTimeout := (&net.Dialer{Deadline: time.Unix(1, 0)}).Dial("tcp", cluster.Endpoints[0])

	for failure, isOutage := range map[error]bool{
		fmt.Errorf("saving: %w", rpctypes.ErrTimeout):        true,
		lostReply(codes.Unavailable):                         true,
		inRun(lostReply(codes.Internal)):                     true,
		refusal("wait", "concur-error-cause", "unavailable"): true,
		refusal(partlyRestored):                              true,
		concur.ErrStale:                                      true,

		errOwn:                   false,
		context.DeadlineExceeded: false,
		fmt.Errorf("saving: %w", context.DeadlineExceeded): false,
		inRun(errOwn):                false,
		io.EOF:                       false,
		rpctypes.ErrPermissionDenied: false,
		refusal("not in the scope"):  false,
		// The leader's own lock is held.
		concur.ErrLockLost: false,

		// These come from the program's other services.
		status.Error(codes.Unknown, "the card number is invalid"): false,
		status.Error(codes.Internal, "bug"):                       false,
		status.Error(codes.Unavailable, "billing is down"):        false,
		inRun(status.Error(codes.Unavailable, "billing is down")): false,
		dialTimeout: false,
		&url.Error{Op: "Get", Err: context.DeadlineExceeded}: false,
	} {
		termCount := 0
		err := concur.Lead(ctx, store, concur.Election{Name: "billing"}, func(context.Context, concur.Lock) error {
			if termCount++; termCount == 1 {
				return failure
			}
			return nil
		})
		if isOutage && (err != nil || termCount != 2) || !isOutage && err != failure {
			t.Errorf("after %q, Lead has returned %v in term %d", failure, err, termCount)
		}
		if hasWarned := warnings.FilterMessageSnippet("campaigning").Len() > 0; hasWarned != isOutage {
			t.Errorf("after %q, the warnings are %v", failure, warnings.All())
		}
		warnings.TakeAll()
	}

	// The same error counts once a call of the client has returned it.
	termCount := 0
	err = concur.Lead(ctx, store, concur.Election{Name: "billing"}, func(term context.Context, _ concur.Lock) error {
		if termCount++; termCount > 1 {
			return nil
		}
		expired, cancel := context.WithTimeout(term, 0)
		defer cancel()
		return errorOf(store.Get(expired, "k"))
	})
	if err != nil || termCount != 2 {
		t.Errorf("after a call's timeout, Lead has returned %v in term %d", err, termCount)
	}
}

func TestDeniedRecipeNamesItsKeys(t *testing.T) {
	ctx, nodes := startCluster(t)
	primary, err := nodes.Namespace(ctx, "default")
	check(t, err)
	check(t, errorOf(primary.UserAdd(ctx, "ada", "secret")))
	check(t, errorOf(primary.UserAdd(ctx, "root", "secret")))
	check(t, errorOf(primary.UserGrantRole(ctx, "root", "root")))
	check(t, errorOf(primary.AuthEnable(ctx)))

	cluster, err := concur.ConnectLazy(clientv3.Config{Endpoints: nodes.Endpoints, Username: "ada", Password: "secret", Logger: zap.NewNop()})
	check(t, err)
	defer cluster.Close()
	store, err := cluster.Namespace(ctx, "default")
	check(t, err)

	service := concur.NewService(store, "search")
	for key, err := range map[string]error{
		`"billing/"`:            concur.Lead(ctx, store, concur.Election{Name: "billing"}, nil),
		`"search#service/host"`: errorOf(service.Register(ctx, "host", "", time.Minute)),
		`"search#service/"`:     errorOf(service.Discover(ctx, concur.CacheOptions{})),
	} {
		expectError(t, err, rpctypes.ErrPermissionDenied)
		expectMessage(t, err, key)
	}
}

func TestRecipesWaitForAUserThatTheBackupLacks(t *testing.T) {
	ctx, nodes := startCluster(t)
	runCommand(t, nodes, "namespace", "create", "shop", "--replicas", "1")
	logIn := func(namespace, user string, logger *zap.Logger) *clientv3.Client {
		cluster, err := concur.Connect(ctx, clientv3.Config{Endpoints: nodes.Endpoints, Username: user, Password: "secret", Logger: logger})
		check(t, err)
		t.Cleanup(func() { cluster.Close() })
		store, err := cluster.Namespace(ctx, namespace)
		check(t, err)
		return store
	}
	addUser := func(namespace, name string) *clientv3.Client {
		root := logIn(namespace, "root", zap.NewNop())
		check(t, errorOf(root.UserAdd(ctx, name, "secret")))
		check(t, errorOf(root.UserGrantRole(ctx, name, "root")))
		return root
	}
	for _, namespace := range []string{"default", "shop"} {
		root := addUser(namespace, "root")
		check(t, errorOf(root.Put(ctx, "config/marker", "saved")))
		check(t, errorOf(root.AuthEnable(ctx)))
	}
	backup := filepath.Join(t.TempDir(), "backup")
	runCommand(t, nodes, "backup", "save", backup, "--user", "root:secret")

	addUser("shop", "app")
	core, warnings := observer.New(zap.WarnLevel)
	store := logIn("shop", "app", zap.New(core))
	check(t, errorOf(store.Put(ctx, "config/marker", "lost")))
	cache, err := concur.NewCache(ctx, store, "config/", concur.CacheOptions{StalenessMax: time.Second})
	check(t, err)
	terms, _ := lead(ctx, store, time.Hour)
	<-terms

	runCommand(t, nodes, "restore", "shop", "--from", backup, "--yes", "--revive-users", "--user", "root:secret")
	await(t, "a denied campaign", func() bool {
		return warnings.FilterMessageSnippet("campaigning").FilterMessageSnippet("authentication failed").Len() > 0
	})
	await(t, "a failed read", func() bool { return errorOf(cache.Entries()) != nil })
	if value, _, err := cache.Get("config/marker"); value != "lost" || !errors.Is(err, concur.ErrStale) {
		t.Fatalf("the denied cache has returned %q and %v", value, err)
	}

	addUser("shop", "app")
	if _, hasLed := <-terms; !hasLed {
		t.Error("Lead has ended")
	}
	awaitEntries(t, cache, map[string]string{"config/marker": "saved"})
}
