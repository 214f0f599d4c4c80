package concur_test

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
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

	absent := concur.Erasure{Key: "eve/", IsPrefix: true, Within: time.Hour}
	expectError(t, errorOf(users.Erase(ctx, absent)), concur.ErrNothingErased)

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

func TestReceiptIsOpenUntilTheHistoryIsPurged(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	former, err := store.Put(ctx, "ada", "secret")
	check(t, err)
	erased, err := concur.Erase(ctx, store, concur.Erasure{Key: "ada", Within: 24 * time.Hour})
	check(t, err)
	id, err := concur.ParseReceiptID(erased.ID.String())
	check(t, err)

	check(t, errorOf(store.Get(ctx, "ada", clientv3.WithRev(former.Header.Revision))))
	open, err := cluster.OpenReceipts(ctx)
	if err != nil || len(open) != 1 || open[0].ID != id || open[0].IsComplete || open[0].Remaining[0].Kind != "history" {
		t.Fatal(open, err)
	}

	// An immediate erasure also purges the earlier one.
	immediate, err := concur.Erase(ctx, store, concur.Erasure{Key: "bob", HistoryOnly: true, Within: time.Millisecond})
	check(t, err)
	check(t, immediate.Wait(ctx))
	expectError(t, errorOf(store.Get(ctx, "ada", clientv3.WithRev(former.Header.Revision))), rpctypes.ErrCompacted)
	if receipt, err := cluster.Receipt(ctx, id); err != nil || !receipt.IsComplete || receipt.CompletedAt.Before(receipt.OrderedAt) {
		t.Error(receipt, err)
	}
	if open, err := cluster.OpenReceipts(ctx); err != nil || len(open) != 0 {
		t.Error(open, err)
	}
	if _, err := cluster.Receipt(ctx, 7); status.Code(err) != codes.NotFound {
		t.Error("an unknown receipt has returned", err)
	}
}

func TestErasureReportsProbableMistakes(t *testing.T) {
	ctx, cluster := startCluster(t)
	store := cluster.Store("shop")
	core, logs := observer.New(zap.WarnLevel)
	store.WithLogger(zap.New(core))
	check(t, errorOf(store.Put(ctx, "ada/name", "")))
	warningsOf := func(erasure concur.Erasure, text string) int {
		logs.TakeAll()
		check(t, errorOf(concur.Erase(ctx, store, erasure)))
		return logs.FilterMessageSnippet(text).Len()
	}

	expectMessage(t, errorOf(concur.Erase(ctx, store, concur.Erasure{Key: "ada/", Within: time.Hour})), "Erase it as a prefix")
	absent := concur.Erasure{Key: "bob/", IsPrefix: true, Within: time.Hour}
	receipt, err := concur.Erase(ctx, store, absent)
	expectError(t, err, concur.ErrNothingErased)
	absent.ID = receipt.ID
	check(t, errorOf(concur.Erase(ctx, store, absent)))

	if warningsOf(concur.Erasure{Key: "ada/name", Within: time.Hour}, "erasure") != 0 {
		t.Error(logs.All())
	}
	if warningsOf(concur.Erasure{Key: "ada/", IsPrefix: true}, "lagging watches") != 1 {
		t.Error("an erasure without a deadline got no warning")
	}
}

func TestErasureWithoutPermissionIsDenied(t *testing.T) {
	ctx, cluster := startCluster(t)
	check(t, errorOf(cluster.Store("shop").Put(ctx, "ada", "")))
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

func TestRootOfANamespaceFollowsItsReceipts(t *testing.T) {
	ctx, cluster := startCluster(t)
	shop := cluster.Store("shop")
	erasure := concur.Erasure{Key: "ada/", IsPrefix: true, HistoryOnly: true, Within: time.Hour}
	own, err := concur.Erase(ctx, shop, erasure)
	check(t, err)
	check(t, errorOf(concur.Erase(ctx, cluster.Store("rival"), erasure)))
	primary, err := cluster.Namespace(ctx, "default")
	check(t, err)
	protect := func(store *clientv3.Client, password string) {
		check(t, errorOf(store.UserAdd(ctx, "root", password)))
		check(t, errorOf(store.UserGrantRole(ctx, "root", "root")))
		check(t, errorOf(store.AuthEnable(ctx)))
	}
	protect(primary, "operator")
	operator, err := concur.Connect(ctx, clientv3.Config{Endpoints: cluster.Endpoints, Username: "root", Password: "operator"})
	check(t, err)
	defer operator.Close()
	shop, err = operator.Namespace(ctx, "shop")
	check(t, err)
	protect(shop, "tenant")

	tenant, err := concur.Connect(ctx, clientv3.Config{Endpoints: cluster.Endpoints, Username: "root", Password: "tenant"})
	check(t, err)
	defer tenant.Close()
	if open, err := tenant.OpenReceipts(ctx, concur.AsRootOf("shop")); err != nil || len(open) != 1 || open[0].ID != own.ID {
		t.Error(open, err)
	}
	check(t, errorOf(tenant.Receipt(ctx, own.ID, concur.AsRootOf("shop"))))
	if _, err := tenant.Receipt(ctx, own.ID); err == nil {
		t.Error("the tenant has passed as an operator")
	}
}
