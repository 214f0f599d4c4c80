package concur

import (
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestHundredThousandKeysTakeAtMostTwentyPages(t *testing.T) {
	for _, valueBytes := range []int{0, 256, 1000} {
		kv := &mvccpb.KeyValue{Key: make([]byte, 20), Value: make([]byte, valueBytes)}
		pageCount := 0
		for readCount, pageKeys := 0, firstPageKeys; readCount < 100_000; pageCount++ {
			readCount += pageKeys
			pageKeys = int(nextPageKeys(slices.Repeat([]*mvccpb.KeyValue{kv}, pageKeys), roundBytes))
			if pageKeys*valueBytes > roundBytes {
				t.Fatalf("a page has %d values of %d bytes", pageKeys, valueBytes)
			}
		}
		if pageCount > 20 {
			t.Errorf("values of %d bytes take %d pages", valueBytes, pageCount)
		}
	}
}
