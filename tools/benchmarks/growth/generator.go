// The load generator of run.py. It fills the keyspace "players", prints a line, and then times puts to each future shard.
// Once its input ends, it prints the results as JSON.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
)

const (
	valueBytes, batchKeys = 1000, 100
	writerCount           = 8
	probeInterval         = 20 * time.Millisecond
)

// A probeResult has the latencies of one future shard's puts.
type probeResult struct {
	// PauseSeconds is that of the first put in the new shard, and LongestSeconds that of the slowest other put.
	PauseSeconds   float64 `json:"pause_seconds"`
	LongestSeconds float64 `json:"longest_seconds"`
}

func main() {
	megabytes := flag.Int("megabytes", 100, "the size of all values")
	shardCount := flag.Int("shards", 16, "the number of shards after the growth")
	flag.Parse()
	cluster := must(concur.Connect(context.Background(), clientv3.Config{Endpoints: flag.Args()}))
	fill(must(cluster.Keyspace(context.Background(), "players")), *megabytes*1_000_000/valueBytes/batchKeys)

	var isStopped atomic.Bool
	var ready, probes sync.WaitGroup
	results := make([]probeResult, *shardCount)
	for index := range results {
		ready.Add(1)
		// Each probe has its own routes, as a separate application would.
		keyspace := must(cluster.Keyspace(context.Background(), "players"))
		probes.Go(func() { results[index] = probe(keyspace, keyOfShard(index, *shardCount), ready.Done, &isStopped) })
	}
	ready.Wait()
	fmt.Println("ready")

	must(io.ReadAll(os.Stdin))
	isStopped.Store(true)
	probes.Wait()
	fmt.Println(string(must(json.Marshal(results))))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// fill writes each batch to one shard.
func fill(keyspace *concur.Keyspace, batchCount int) {
	var writers sync.WaitGroup
	for first := range writerCount {
		writers.Go(func() {
			value := make([]byte, valueBytes)
			for batch := first; batch < batchCount; batch += writerCount {
				var puts []clientv3.Op
				for index := range batchKeys {
					rand.Read(value)
					puts = append(puts, clientv3.OpPut(fmt.Sprintf("p/{%d}/%d", batch, index), string(value)))
				}
				must(keyspace.Txn(context.Background(), nil, puts...))
			}
		})
	}
	writers.Wait()
}

func keyOfShard(index, shardCount int) string {
	for tag := 0; ; tag++ {
		if int(crc32.ChecksumIEEE([]byte(strconv.Itoa(tag))))%shardCount == index {
			return fmt.Sprintf("p/{%d}/probe", tag)
		}
	}
}

// probe continues until it is stopped, and has written to the new shard.
func probe(keyspace *concur.Keyspace, key string, reportReady func(), isStopped *atomic.Bool) (result probeResult) {
	ctx := context.Background()
	parent := must(keyspace.Shard(ctx, key))
	reportReady()

	for result.PauseSeconds == 0 || !isStopped.Load() {
		startedAt := time.Now()
		must(keyspace.Put(ctx, key, ""))
		seconds := time.Since(startedAt).Seconds()

		if result.PauseSeconds == 0 && must(keyspace.Shard(ctx, key)) != parent {
			result.PauseSeconds = seconds
		} else {
			result.LongestSeconds = max(result.LongestSeconds, seconds)
		}
		time.Sleep(probeInterval)
	}
	return result
}
