// The load generator of hot_keys.py. It prints each client's commits as JSON.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"concur"
)

// Each key hashes to another of four shards.
var keys = []string{"hot/0", "hot/1", "hot/4", "hot/5"}

var ctx, stop = context.WithCancel(context.Background())

// A transfer moves one unit, and retries until it has committed.
type transfer func(from, to string) error

func main() {
	method := flag.String("method", "run", "stm, run, run-separate, run-shards or loop-shards")
	clientCount := flag.Int("clients", 1, "the number of clients, which share their connections, except in run-separate")
	duration := flag.Duration("duration", time.Second, "the duration of the measurement")
	flag.Parse()
	config := clientv3.Config{Endpoints: flag.Args(), Logger: zap.NewNop()}
	moves := []transfer{connect(*method, config)}
	for *method == "run-separate" && len(moves) < *clientCount {
		moves = append(moves, connect(*method, config))
	}
	for _, move := range moves {
		check(move(keys[0], keys[1]))
		check(move(keys[2], keys[3]))
	}

	time.AfterFunc(*duration, stop)
	commits := make([]int, *clientCount)
	var clients sync.WaitGroup
	for client := range commits {
		move := moves[client%len(moves)]
		clients.Go(func() {
			for ; ; commits[client]++ {
				order := rand.Perm(len(keys))
				err := move(keys[order[0]], keys[order[1]])
				if ctx.Err() != nil {
					return
				}
				check(err)
			}
		})
	}
	clients.Wait()
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"commits": commits, "untimed_commits": 2 * len(moves)}))
}

func connect(method string, config clientv3.Config) transfer {
	switch method {
	case "stm":
		return withSTM(must(clientv3.New(config)))
	case "run", "run-separate":
		store := must(must(concur.Connect(ctx, config)).Namespace(ctx, "default"))
		return func(from, to string) error { return concur.Run(ctx, store, function(from, to)) }
	}

	bank := must(must(concur.Connect(ctx, config)).Keyspace(ctx, "bank"))
	if method == "loop-shards" {
		return withLoop(bank)
	}
	return func(from, to string) error { return bank.Run(ctx, function(from, to)) }
}

func function(from, to string) func(*concur.Tx) error {
	return func(tx *concur.Tx) error {
		balances, err := tx.GetMany(from, to)
		tx.Put(from, add(balances[from], -1))
		tx.Put(to, add(balances[to], 1))
		return err
	}
}

func withSTM(client *clientv3.Client) transfer {
	return func(from, to string) error {
		apply := func(stm concurrency.STM) error {
			stm.Put(from, add(stm.Get(from), -1))
			stm.Put(to, add(stm.Get(to), 1))
			return nil
		}
		_, err := concurrency.NewSTM(client, apply, concurrency.WithPrefetch(from, to), concurrency.WithAbortContext(ctx))
		return err
	}
}

func withLoop(bank *concur.Keyspace) transfer {
	return func(from, to string) error {
		for {
			var conditions []clientv3.Cmp
			var puts []clientv3.Op
			for key, amount := range map[string]int{from: -1, to: 1} {
				read, err := bank.Get(ctx, key)
				if err != nil {
					return err
				}
				balance, revision := "", int64(0)
				for _, kv := range read.Kvs {
					balance, revision = string(kv.Value), kv.ModRevision
				}
				conditions = append(conditions, clientv3.Compare(clientv3.ModRevision(key), "=", revision))
				puts = append(puts, clientv3.OpPut(key, add(balance, amount)))
			}
			if result, err := bank.Txn(ctx, conditions, puts...); err != nil || result.Succeeded {
				return err
			}
		}
	}
}

func add(balance string, amount int) string {
	return strconv.Itoa(must(strconv.Atoi(cmp.Or(balance, "0"))) + amount)
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
