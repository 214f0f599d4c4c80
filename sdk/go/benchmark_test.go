//go:build unix

package concur_test

import (
	"context"
	"os"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"concur"
)

// BenchmarkCPU reports the client's CPU time for sequential calls with 256-byte values. It overwrites the key "benchmark".
func BenchmarkCPU(b *testing.B) {
	endpoints := os.Getenv("CONCUR_ENDPOINTS")
	if endpoints == "" {
		b.Skip("set CONCUR_ENDPOINTS")
	}
	ctx, config := b.Context(), clientv3.Config{Endpoints: strings.Split(endpoints, ",")}
	plain, err := clientv3.New(config)
	check(b, err)
	defer plain.Close()
	cluster, err := concur.Connect(ctx, config)
	check(b, err)
	defer cluster.Close()
	adapted, err := cluster.Namespace(ctx, "")
	check(b, err)

	variants := []struct {
		unit   string
		ctx    context.Context
		client *clientv3.Client
	}{{"clientv3-µs", ctx, plain}, {"concur-µs", ctx, adapted}, {"token-µs", concur.WithReadToken(ctx, new(concur.ReadToken)), adapted}}
	measure := func(operation clientv3.Op) func(*testing.B) {
		return func(b *testing.B) {
			// The variants take turns, so that the machine's load affects them equally.
			const batch = 100
			totalsNs := map[string]int64{}
			for b.Loop() {
				for _, variant := range variants {
					start := cpuTimeNs(b)
					for range batch {
						if _, err := variant.client.Do(variant.ctx, operation); err != nil {
							b.Fatal(err)
						}
					}
					totalsNs[variant.unit] += cpuTimeNs(b) - start
				}
			}
			for unit, totalNs := range totalsNs {
				b.ReportMetric(float64(totalNs)/1000/batch/float64(b.N), unit)
			}
		}
	}
	b.Run("put", measure(clientv3.OpPut("benchmark", strings.Repeat("v", 256))))
	b.Run("get", measure(clientv3.OpGet("benchmark")))
}

func cpuTimeNs(b *testing.B) int64 {
	var usage syscall.Rusage
	check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return usage.Utime.Nano() + usage.Stime.Nano()
}
