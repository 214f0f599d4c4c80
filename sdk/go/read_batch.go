package concur

// This file reads several keys of one store in one request.

import (
	"context"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

const (
	parallelReadsMax = 64
	// A store that is ordered per key logs a read of several keys, which costs more than a few reads.
	perKeyBatchMin = 8
	// Larger values are better read singly, because a member streams those answers.
	batchBytesMax = 1 << 20
)

// A pendingRead is a query, and later its response.
type pendingRead struct {
	part     *trackedPart
	query    *pb.RangeRequest
	response *pb.RangeResponse
}

// repeatableKey marks the context of a call that its caller repeats, so that it need not wait for a hung member.
type repeatableKey struct{}

// readAll gives each read its response, and returns the number of answered requests.
//
// The reads of a failed batch are repeated singly, beyond the limits of a transaction.
func readAll(ctx context.Context, reads []*pendingRead) (requestCount int, _ error) {
	batches := batchByStore(reads)
	// A single read ignores the limit, and can share a request with other shards' batches only if it has the same metadata.
	limited := metadata.AppendToOutgoingContext(ctx, "concur-response-bytes-max", strconv.Itoa(batchBytesMax))
	err := forEachInRound(limited, len(batches), parallelReadsMax, func(ctx context.Context, index int) error {
		if len(batches[index]) == 1 {
			return batches[index][0].send(ctx)
		}
		readBatch(ctx, batches[index])
		return nil
	})
	if err != nil {
		return 0, err
	}

	var unanswered []*pendingRead
	for _, batch := range batches {
		if batch[0].response == nil {
			unanswered = append(unanswered, batch...)
		} else {
			requestCount++
		}
	}
	err = forEach(ctx, len(unanswered), parallelReadsMax, func(ctx context.Context, index int) error {
		return unanswered[index].send(ctx)
	})
	return requestCount + len(unanswered), err
}

func (r *pendingRead) send(ctx context.Context) (err error) {
	r.response, err = r.part.read(ctx, r.query)
	return err
}

func batchByStore(reads []*pendingRead) (batches [][]*pendingRead) {
	byPart := map[*trackedPart][]*pendingRead{}
	for _, read := range reads {
		byPart[read.part] = append(byPart[read.part], read)
	}

	for part, reads := range byPart {
		size := partOpsMax
		// Members below that level would ignore the limit of the answer.
		if ticket := part.firstTicket; ticket.featureLevel < largePartLevel || ticket.isPerKey && len(reads) < perKeyBatchMin {
			size = 1
		}
		batches = slices.AppendSeq(batches, slices.Chunk(reads, size))
	}
	return batches
}

// readBatch sets all responses, or none.
func readBatch(ctx context.Context, batch []*pendingRead) {
	request := new(pb.TxnRequest)
	for _, read := range batch {
		request.Success = append(request.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: read.query}})
	}

	part := batch[0].part
	ctx = context.WithValue(WithLevel(ctx, Strong), repeatableKey{}, true)
	response, err := clientv3.RetryKVClient(part.Store).Txn(ctx, request, part.options...)
	if err != nil || len(response.Responses) != len(batch) {
		return
	}
	for index, read := range batch {
		read.response = response.Responses[index].GetResponseRange()
	}
}
