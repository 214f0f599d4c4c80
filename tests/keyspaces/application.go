// The Go application of more_shards.py: a bank, a watch and a leader's loop on one keyspace. It prints a line of JSON for each event.
//
// Its arguments are NAME ENDPOINTS CA_FILE USER PASSWORD KEYSPACE ACCOUNT_COUNT. An account's value is BALANCE:VERSION.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
)

const (
	accounts        = "eu/account/"
	callTimeout     = 3 * time.Minute
	transfersPerSum = 10
	leaderTTL       = 5 * time.Second
	writesPerTerm   = 10
)

type fields map[string]any

type application struct {
	keyspace     *concur.Keyspace
	name         string
	accountCount int
}

func main() {
	if len(os.Args) != 8 {
		log.Fatal("expected NAME ENDPOINTS CA_FILE USER PASSWORD KEYSPACE ACCOUNT_COUNT")
	}
	ctx, roots := context.Background(), x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[3])))
	cluster := must(concur.Connect(ctx, clientv3.Config{
		Endpoints:   strings.Split(os.Args[2], ","),
		TLS:         &tls.Config{RootCAs: roots},
		Username:    os.Args[4],
		Password:    os.Args[5],
		DialTimeout: callTimeout,
	}))
	a := application{must(cluster.Keyspace(ctx, os.Args[6])), os.Args[1], must(strconv.Atoi(os.Args[7]))}

	listing := must(a.listAccounts())
	for _, kv := range listing.Kvs {
		reportVersion(kv)
	}
	events := must(a.keyspace.ResumeWatch(ctx, listing.Cursor, accounts, clientv3.WithPrefix()))

	var tasks sync.WaitGroup
	tasks.Go(func() { reportError("watch", runWatch(events)) })
	tasks.Go(func() { reportError("bank", a.runBank()) })
	tasks.Go(func() { reportError("leader", a.runLeader()) })
	tasks.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func report(line fields) { fmt.Println(string(must(json.Marshal(line)))) }

func reportError(task string, err error) { report(fields{"error": fmt.Sprintf("%s: %v", task, err)}) }

func reportVersion(kv *mvccpb.KeyValue) {
	_, version := parseAccount(string(kv.Value))
	report(fields{"key": string(kv.Key), "version": version})
}

func parseAccount(value string) (balance, version int) {
	must(fmt.Sscanf(value, "%d:%d", &balance, &version))
	return balance, version
}

func runWatch(events *concur.KeyspaceWatch) error {
	for {
		event, err := events.Next(context.Background())
		if err != nil {
			return err
		}
		reportVersion(event.Kv)
	}
}

func (a application) listAccounts() (*concur.RangeResult, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return a.keyspace.Get(ctx, accounts, clientv3.WithPrefix())
}

func (a application) run(ctx context.Context, function func(*concur.Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return a.keyspace.Run(ctx, function)
}

func (a application) runBank() error {
	for number := 0; ; number++ {
		switch err := a.transfer(number); {
		case err == nil:
			report(fields{"transfer": number, "outcome": "committed"})
		case concur.IsOutcomeUnknown(err):
			log.Print(err)
			report(fields{"transfer": number, "outcome": "unknown"})
		default:
			return err
		}

		if number%transfersPerSum == 0 {
			if err := a.reportSum(); err != nil {
				return err
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (a application) transfer(number int) error {
	chosen, amount := rand.Perm(a.accountCount), 1+rand.N(9)
	return a.run(context.Background(), func(tx *concur.Tx) error {
		for index, change := range []int{-amount, amount} {
			key := fmt.Sprint(accounts, chosen[index])
			value, _, err := tx.Get(key)
			if err != nil {
				return err
			}
			balance, version := parseAccount(value)
			tx.Put(key, fmt.Sprintf("%d:%d", balance+change, version+1))
		}
		return tx.Put(fmt.Sprintf("eu/receipt/%s/%d", a.name, number), "")
	})
}

func (a application) reportSum() error {
	listing, err := a.listAccounts()
	if err != nil {
		return err
	}
	sum := 0
	for _, kv := range listing.Kvs {
		balance, _ := parseAccount(string(kv.Value))
		sum += balance
	}
	report(fields{"sum": sum, "count": len(listing.Kvs)})
	return nil
}

func (a application) runLeader() error {
	election := concur.Election{Name: "eu/{leader}", Value: a.name, TTL: leaderTTL}
	for {
		if err := a.keyspace.Lead(context.Background(), election, a.runTerm); err != nil {
			return err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func (a application) runTerm(term context.Context, lock concur.Lock) error {
	token := []uint64{lock.Token.Epoch, lock.Token.Revision}
	report(fields{"token": token})

	for range writesPerTerm {
		var previous string
		err := a.run(term, func(tx *concur.Tx) error {
			tx.Require(lock)
			previous, _, _ = tx.Get("eu/fence")
			return tx.Put("eu/fence", lock.Token.String())
		})
		if err != nil {
			// Lead would hide some of the other errors.
			isLost := errors.Is(err, concur.ErrLockLost) || context.Cause(term) == concur.ErrLockLost
			if !isLost && !concur.IsOutcomeUnknown(err) {
				reportError("leader", err)
			}
			return err
		}
		report(fields{"fence": token, "previous": previous})
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}
