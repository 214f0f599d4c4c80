package concur

// This file sizes the pages in which a large range is read. They grow, so that a distant client makes few round trips.

import (
	"context"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/metadata"
)

const (
	// A node of release 0.1.2 ignores the limit in bytes, so pages start small and grow gradually.
	firstPageKeys, pageGrowthMax = 16, 8
	// roundBytes is the memory for the pages that one round of requests returns.
	roundBytes = 8 << 20
	// keyOverheadBytes is the memory of a decoded key, besides its key and value.
	keyOverheadBytes = 256
)

// nextPageKeys returns the number of keys to request after a page that is not empty.
func nextPageKeys(page []*mvccpb.KeyValue, bytesMax int64) int64 {
	var pageBytes int64
	for _, kv := range page {
		pageBytes += int64(keyOverheadBytes + len(kv.Key) + len(kv.Value))
	}

	keyCount := int64(len(page))
	return max(min(keyCount*bytesMax/pageBytes, keyCount*pageGrowthMax), 1)
}

// withPageBytes makes a member end a page that has a limit after this many bytes.
func withPageBytes(ctx context.Context, bytesMax int64) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "concur-optional-page-bytes", strconv.FormatInt(bytesMax, 10))
}
