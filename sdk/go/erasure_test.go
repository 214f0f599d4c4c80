package concur_test

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur"
)

func TestOneReceiptCoversAllShards(t *testing.T) {
	ctx, cluster := startCluster(t)
	users := cluster.RoutedKeyspace("users", 2)
	for number := range 8 {
		check(t, errorOf(users.Put(ctx, fmt.Sprint("ada/", number), "")))
	}
	check(t, errorOf(users.Put(ctx, "bob/0", "")))
	expectMessage(t, errorOf(users.Erase(ctx, concur.Erasure{IsPrefix: true})), "not empty")
	expectMessage(t, errorOf(users.Erase(ctx, concur.Erasure{Key: "ada/", Within: 24})), "Within is 24ns")

	erasure := concur.Erasure{Key: "ada/", IsPrefix: true, Within: 24 * time.Hour, DryRun: true}
	dryRun, err := users.Erase(ctx, erasure)
	if err != nil || dryRun.KeyCount != 8 || dryRun.Wait(ctx) == nil || countKeys(ctx, t, users, "ada/") != 8 {
		t.Fatal(dryRun, err)
	}

	erasure.DryRun = false
	receipt, err := users.Erase(ctx, erasure)
	if err != nil || receipt.KeyCount != 8 || time.Until(receipt.Deadline).Round(time.Hour) != 24*time.Hour {
		t.Fatal(receipt, err)
	}
	if count := countKeys(ctx, t, users, ""); count != 1 {
		t.Errorf("%d keys remain", count)
	}

	check(t, errorOf(users.Put(ctx, "ada/0", "a new customer")))
	erasure.ID = receipt.ID
	repeated, err := users.Erase(ctx, erasure)
	if err != nil || repeated.KeyCount != 8 || countKeys(ctx, t, users, "ada/") != 1 {
		t.Error("the repetition has deleted again:", repeated, err)
	}
}

func TestErasureOfHistoryKeepsLiveKeys(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	former, err := store.Put(ctx, "ada", "former")
	check(t, err)
	check(t, errorOf(store.Put(ctx, "ada", "present")))

	receipt, err := concur.Erase(ctx, store, concur.Erasure{Key: "ada", HistoryOnly: true})
	check(t, err)
	check(t, receipt.Wait(ctx))
	expectError(t, errorOf(store.Get(ctx, "ada", clientv3.WithRev(former.Header.Revision))), rpctypes.ErrCompacted)
	if present, err := store.Get(ctx, "ada"); err != nil || present.Count != 1 || receipt.KeyCount != 0 {
		t.Error(present, receipt, err)
	}
}

func TestErasureWithoutPermissionIsDenied(t *testing.T) {
	ctx, cluster := startCluster(t)
	cluster.Store("shop")
	primary, err := cluster.Namespace(ctx, "default")
	check(t, err)
	check(t, errorOf(primary.UserAdd(ctx, "root", "secret")))
	check(t, errorOf(primary.UserAdd(ctx, "clerk", "secret")))
	check(t, errorOf(primary.UserGrantRole(ctx, "root", "root")))
	check(t, errorOf(primary.AuthEnable(ctx)))

	eraseAs := func(user string) error {
		connection, err := concur.Connect(ctx, clientv3.Config{Endpoints: cluster.Endpoints, Username: user, Password: "secret"})
		check(t, err)
		defer connection.Close()
		store, err := connection.Namespace(ctx, "shop")
		check(t, err)
		return errorOf(concur.Erase(ctx, store, concur.Erasure{Key: "ada", Within: time.Hour}))
	}
	if err := eraseAs("clerk"); status.Code(err) != codes.PermissionDenied || concur.IsOutcomeUnknown(err) {
		t.Error("the clerk's erasure has returned", err)
	}
	check(t, eraseAs("root"))
}
