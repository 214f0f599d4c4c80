// Command robustness runs the traffic of etcd's robustness tests until its standard input ends, and validates the history with etcd's checker.
//
// Usage: robustness ENDPOINT...
//
// The store must be empty. The caller injects the faults, and heals them before it closes the input.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

const (
	keyCount          = 10
	validationTimeout = 5 * time.Minute
	historyTimeout    = time.Minute
	// Writes that time out during one fault all overlap, and the search is exponential in their number. etcd's 200 ms leaves too many.
	requestTimeout = 600 * time.Millisecond
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: robustness ENDPOINT...")
		os.Exit(64)
	}
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "FAILED:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, endpoints []string) error {
	logger, err := zap.NewProduction()
	if err != nil {
		return err
	}
	reports, err := recordTraffic(ctx, logger, endpoints)
	if err != nil {
		return err
	}
	if err := checkRevisionOrder(reports); err != nil {
		return err
	}
	committed, err := readCommittedWrites(ctx, endpoints)
	if err != nil {
		return err
	}

	config := validate.Config{ExpectRevisionUnique: traffic.EtcdPut.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(logger, config, reports, committed, validationTimeout)
	if err := result.Error(); err != nil {
		return err
	}
	fmt.Printf("%d revisions; linearization: %s, watches: %s, stale reads: %s\n", len(committed), result.Linearization, result.Watch, result.Serializable)
	return nil
}

// recordTraffic runs clients that read and write, and a watch at each endpoint.
func recordTraffic(ctx context.Context, logger *zap.Logger, endpoints []string) ([]report.ClientReport, error) {
	traffic.RequestTimeout = requestTimeout
	ids := identity.NewIDProvider()
	start := time.Now()
	clients := client.NewSet(ids, start)
	defer clients.Close()
	watchers := client.NewSet(ids, start)
	defer watchers.Close()
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, logger, endpoints, clients); err != nil {
		return nil, err
	}

	lastRevision := make(chan int64, 1)
	watchResult := make(chan error, 1)
	go func() {
		parameters := client.CollectClusterWatchEventsParam{Lg: logger, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: watchers}
		watchResult <- client.CollectClusterWatchEvents(ctx, parameters)
	}()

	var loops sync.WaitGroup
	finish := make(chan struct{})
	profile := traffic.KeyValueMedium
	err := traffic.SimulateKeyValueTraffic(ctx, &loops, &profile, endpoints, clients, traffic.EtcdPut, traffic.RunTrafficLoopParam{
		QPSLimiter:                         rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS),
		IDs:                                ids,
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
		KeyStore:                           traffic.NewKeyStore(keyCount, "key"),
		Finish:                             finish,
	})
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return nil, err
	}
	close(finish)
	loops.Wait()

	lastRevision <- report.OperationsMaxRevision(clients.Reports())
	close(lastRevision)
	if err := <-watchResult; err != nil {
		return nil, err
	}
	return slices.Concat(clients.Reports(), watchers.Reports()), nil
}

// readCommittedWrites returns one transaction for each revision. etcd's tests take them from its log, which Concur does not have in that
// format. The checker compares them with the replies that the clients have seen.
func readCommittedWrites(ctx context.Context, endpoints []string) ([]model.EtcdRequest, error) {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	store, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		return nil, err
	}
	defer store.Close()
	latest, err := store.Get(ctx, "key")
	if err != nil {
		return nil, err
	}

	var requests []model.EtcdRequest
	revision := int64(1)
	for response := range store.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1)) {
		for _, event := range response.Events {
			if event.Kv.ModRevision != revision {
				revision = event.Kv.ModRevision
				requests = append(requests, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{}})
			}
			txn := requests[len(requests)-1].Txn
			txn.OperationsOnSuccess = append(txn.OperationsOnSuccess, toOperation(event))
		}
		if revision >= latest.Header.Revision {
			return requests, nil
		}
	}
	return nil, errors.New("the watch of the whole history ended early")
}

func toOperation(event *clientv3.Event) model.EtcdOperation {
	key := string(event.Kv.Key)
	if event.Type == mvccpb.DELETE {
		return model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
	}
	return model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: key, Value: model.ToValueOrHash(string(event.Kv.Value))}}
}
