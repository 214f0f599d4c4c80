package concur

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// shardHistories has the history to which a cursor's revision in each shard belongs. Earlier releases name none.
type shardHistories struct{ byShard sync.Map }

type historiesKey struct{}

// attach makes the context's calls record their shards' histories. A read that meets another history fails.
func (h *shardHistories) attach(ctx context.Context) context.Context {
	return context.WithValue(ctx, historiesKey{}, h)
}

// record returns false if a response names another history than the shard's first.
func (h *shardHistories) record(shard string, header metadata.MD) bool {
	named := header["concur-history"]
	if h == nil || len(named) == 0 {
		return true
	}
	first, _ := h.byShard.LoadOrStore(shard, named[0])
	return first == named[0]
}

// checkHistory fails if the namespace has been restored since the first check. It waits through outages.
//
// An offline restore keeps the namespace's id and reuses its revisions. Only the rejection of an earlier read token reveals it.
func (r *namespaceRouter) checkHistory(ctx context.Context, connection *grpc.ClientConn) error {
	var token ReadToken
	if first := r.firstToken.Load(); first != nil {
		token.replace(nil, []string{*first})
	}
	// The watch's own stream reports a missing leader.
	headers, _ := metadata.FromOutgoingContext(ctx)
	headers.Delete(rpctypes.MetadataRequireLeaderKey)
	ctx = WithReadToken(WithLevel(metadata.NewOutgoingContext(ctx, headers), Eventual), &token)
	for attempt := uint(0); ; attempt++ {
		// An empty transaction needs no permission and no quorum.
		attemptContext, cancel := context.WithTimeout(ctx, nodeTimeout<<min(attempt, 3))
		_, err := etcdserverpb.NewKVClient(connection).Txn(attemptContext, &etcdserverpb.TxnRequest{}, grpc.WaitForReady(true))
		isTimeout := attemptContext.Err() != nil
		cancel()
		switch code := status.Code(err); {
		case err == nil:
			if text := token.String(); text != "" {
				r.firstToken.CompareAndSwap(nil, &text)
			}
			return nil
		case CauseOf(err) == causeHistoryMismatch:
			r.isReplaced.Store(true)
			return replacedError(r.name)
		case !isTimeout && code != codes.Unavailable && code != codes.ResourceExhausted, !r.cluster.backOff(ctx, attempt, 0):
			return err
		}
	}
}
