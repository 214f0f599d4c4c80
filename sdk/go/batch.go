package concur

// This file sends one round of calls to a keyspace's shards as one request for each node.
//
// Each call takes its usual path, which chooses its link and supervises it. Only the sending of its first attempt waits for the other
// calls, and then joins those with the same link. Retries are always single calls.

import (
	"context"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"concur/batchpb"
	"concur/historypb"
	"concur/txnpb"
)

const (
	batchCallsMax, batchRequestBytesMax = 256, 1 << 20
	callStackBytes                      = 12 << 10
	// roundDelayMax is how long calls wait for one that is not ready, for example because it must find another node.
	roundDelayMax = 250 * time.Millisecond
	// upgradeCheckInterval is how long a node that lacks batches is not sent another.
	upgradeCheckInterval = time.Minute
)

// A round collects the first attempts of concurrent calls.
type round struct {
	mutex sync.Mutex
	// awaitedCount counts the calls that have neither joined nor left.
	awaitedCount int
	unsent       []*batch
	timer        *time.Timer
}

// A roundMember is one call's place in a round.
type roundMember struct {
	round     *round
	isSettled atomic.Bool
}

type roundMemberKey struct{}

// A batch has the attempts that share a link and their other metadata.
type batch struct {
	link    *link
	headers metadata.MD
	invoke  grpc.UnaryInvoker
	request batchpb.BatchRequest
	bytes   int

	ctx    context.Context
	cancel context.CancelFunc
	// done is closed once the following fields are set.
	done     chan struct{}
	response batchpb.BatchResponse
	trailer  metadata.MD
	err      error
}

// A callAttempt is a request that is about to be sent.
type callAttempt struct {
	link           *link
	method         string
	request, reply any
	options        []grpc.CallOption
	invoke         grpc.UnaryInvoker
}

// forEachInRound is like forEach. The calls that start together form a round.
func forEachInRound(ctx context.Context, count, width int, call func(ctx context.Context, index int) error) error {
	if count < 2 {
		return forEach(ctx, count, width, call)
	}

	shared := &round{awaitedCount: min(count, width)}
	return forEach(ctx, count, width, func(ctx context.Context, index int) error {
		if index >= width {
			return call(ctx, index)
		}
		growStack(index)
		member := &roundMember{round: shared}
		defer member.leave()
		return call(context.WithValue(ctx, roundMemberKey{}, member), index)
	})
}

// growStack enlarges a new goroutine's stack while it is empty. Growing it in steps, inside the interceptors, takes a third of a round's CPU.
//
//go:noinline
func growStack(index int) byte {
	var frame [callStackBytes]byte
	return frame[index%len(frame)]
}

// sendInRound returns false if the attempt must be sent singly. A batch may have tried it already, which its method allows.
func (r *namespaceRouter) sendInRound(ctx context.Context, a callAttempt) (isAnswered bool, _ error) {
	member, _ := ctx.Value(roundMemberKey{}).(*roundMember)
	if member == nil || a.method == pb.Auth_Authenticate_FullMethodName {
		return false, nil
	}

	request := wrapRequest(a.request)
	if request == nil || !r.isShard || a.link.lacksBatches() {
		member.leave()
		return false, nil
	}
	if member.isSettled.Swap(true) {
		return false, nil
	}

	b, index := member.round.join(ctx, a, request)
	select {
	case <-b.done:
	case <-ctx.Done():
		// This call may have found its member cut off. The others must not wait for its result, and continue singly.
		b.cancel()
		member.round.flush()
		<-b.done
	}
	return b.deliver(index, a)
}

func (m *roundMember) leave() {
	if !m.isSettled.Swap(true) {
		m.round.mutex.Lock()
		defer m.round.mutex.Unlock()
		m.round.countArrival()
	}
}

// join adds an attempt to a batch, and returns its index there.
func (r *round) join(ctx context.Context, a callAttempt, request *batchpb.CallRequest) (*batch, int) {
	headers, _ := metadata.FromOutgoingContext(ctx)
	call := extractCall(headers)
	bytes := proto.Size(request)

	r.mutex.Lock()
	defer r.mutex.Unlock()
	defer r.countArrival()
	position := slices.IndexFunc(r.unsent, func(b *batch) bool {
		hasRoom := len(b.request.Calls) < batchCallsMax && b.bytes+bytes <= batchRequestBytesMax
		return b.link == a.link && hasRoom && maps.EqualFunc(b.headers, headers, slices.Equal)
	})
	if position < 0 {
		b := &batch{link: a.link, headers: headers, invoke: a.invoke, done: make(chan struct{})}
		b.ctx, b.cancel = context.WithCancel(ctx)
		position, r.unsent = len(r.unsent), append(r.unsent, b)
	}

	b := r.unsent[position]
	call.Request = uint32(len(b.request.Requests))
	b.request.Requests, b.request.Calls = append(b.request.Requests, request), append(b.request.Calls, call)
	b.bytes += bytes
	return b, len(b.request.Calls) - 1
}

// countArrival needs the mutex.
func (r *round) countArrival() {
	if r.awaitedCount--; r.awaitedCount == 0 {
		r.sendUnsent()
	} else if r.timer == nil && len(r.unsent) > 0 {
		r.timer = time.AfterFunc(roundDelayMax, r.flush)
	}
}

func (r *round) flush() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.sendUnsent()
}

// sendUnsent needs the mutex.
func (r *round) sendUnsent() {
	if r.timer != nil {
		r.timer.Stop()
	}
	for _, b := range r.unsent {
		go b.send()
	}
	r.unsent, r.timer = nil, nil
}

// extractCall removes the metadata that each call of a batch has for itself.
func extractCall(headers metadata.MD) *batchpb.Call {
	take := func(key string) (last string, isPresent bool) {
		values := headers[key]
		delete(headers, key)
		if len(values) == 0 {
			return "", false
		}
		return values[len(values)-1], true
	}

	call := &batchpb.Call{ReadTokens: headers["concur-token"]}
	delete(headers, "concur-token")
	call.Namespace, _ = take("concur-namespace")
	if text, isPresent := take("concur-namespace-id"); isPresent {
		id, _ := strconv.ParseUint(text, 10, 64)
		call.NamespaceId = &id
	}
	if text, isPresent := take(revalidateHeader); isPresent {
		revision, _ := strconv.ParseInt(text, 10, 64)
		call.Revalidate = &revision
	}
	if token, isPresent := take(rpctypes.TokenFieldNameGRPC); isPresent {
		call.AuthToken = &token
	}
	return call
}

// send leaves a lone call to its caller.
func (b *batch) send() {
	defer close(b.done)
	defer b.cancel()
	if len(b.request.Calls) < 2 {
		return
	}

	// Without a namespace that it hosts, a node of release 0.1.2 would not say that it lacks the method.
	b.headers.Set("concur-namespace", b.request.Calls[0].Namespace)
	ctx := metadata.NewOutgoingContext(b.ctx, b.headers)
	options := []grpc.CallOption{grpc.Trailer(&b.trailer), grpc.MaxCallRecvMsgSize(math.MaxInt32)}
	b.err = b.invoke(ctx, batchpb.Batches_Run_FullMethodName, &b.request, &b.response, b.link.ClientConn, options...)
	if status.Code(b.err) == codes.Unimplemented {
		b.link.lacksBatchesAt.Store(new(time.Now()))
	}
}

// deliver gives an attempt its response or its error, as a single call would.
func (b *batch) deliver(index int, a callAttempt) (isAnswered bool, _ error) {
	if status.Code(b.err) == codes.Unavailable && len(b.trailer["concur-reason"]) == 0 {
		// The node has failed, and not just the batch.
		a.setMetadata(nil, b.trailer)
		return true, b.err
	}
	if b.err != nil || len(b.response.Results) != len(b.request.Calls) {
		return false, nil
	}

	result := b.response.Results[index]
	headers := make(metadata.MD, len(result.Metadata))
	for key, value := range result.Metadata {
		headers[key] = []string{value}
	}
	if failure := result.GetError(); failure != nil {
		a.setMetadata(nil, headers)
		// The response may only be too large for the batch.
		code := codes.Code(failure.Code)
		return code != codes.OutOfRange && code != codes.OK, status.Error(code, failure.Message)
	}

	response, reply := unwrapResponse(result), a.reply.(proto.Message)
	if reflect.TypeOf(response) != reflect.TypeOf(reply) {
		return false, nil
	}
	a.setMetadata(headers, nil)
	proto.Merge(reply, response)
	return true, nil
}

// wrapRequest returns nil if a batch cannot carry the request.
func wrapRequest(request any) *batchpb.CallRequest {
	wrapped := new(batchpb.CallRequest)
	switch request := request.(type) {
	case *pb.RangeRequest:
		wrapped.Method = &batchpb.CallRequest_Range{Range: request}
	case *pb.TxnRequest:
		if mayWrite(request) {
			return nil
		}
		wrapped.Method = &batchpb.CallRequest_Txn{Txn: request}
	case *historypb.HistoryRequest:
		wrapped.Method = &batchpb.CallRequest_History{History: request}
	case *txnpb.BeginRequest:
		wrapped.Method = &batchpb.CallRequest_Begin{Begin: request}
	case *txnpb.PrepareRequest:
		wrapped.Method = &batchpb.CallRequest_Prepare{Prepare: request}
	case *txnpb.ResolveRequest:
		wrapped.Method = &batchpb.CallRequest_Resolve{Resolve: request}
	case *txnpb.ReserveRequest:
		wrapped.Method = &batchpb.CallRequest_Reserve{Reserve: request}
	case *txnpb.LockRequest:
		wrapped.Method = &batchpb.CallRequest_Lock{Lock: request}
	case *txnpb.UnlockRequest:
		wrapped.Method = &batchpb.CallRequest_Unlock{Unlock: request}
	case *txnpb.ReleaseRequest:
		wrapped.Method = &batchpb.CallRequest_Release{Release: request}
	default:
		return nil
	}
	return wrapped
}

// unwrapResponse returns nil if the result has no outcome that this release knows.
func unwrapResponse(result *batchpb.CallResult) proto.Message {
	message := result.ProtoReflect()
	field := message.WhichOneof(message.Descriptor().Oneofs().Get(0))
	if field == nil {
		return nil
	}
	return message.Get(field).Message().Interface()
}

func (a callAttempt) setMetadata(header, trailer metadata.MD) {
	for _, option := range a.options {
		switch option := option.(type) {
		case grpc.HeaderCallOption:
			*option.HeaderAddr = header
		case grpc.TrailerCallOption:
			*option.TrailerAddr = trailer
		}
	}
}

func (l *link) lacksBatches() bool {
	refusedAt := l.lacksBatchesAt.Load()
	return refusedAt != nil && time.Since(*refusedAt) < upgradeCheckInterval
}
