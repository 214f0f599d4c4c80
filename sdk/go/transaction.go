package concur

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur/txnpb"
)

const partsMax = 256

// ErrConflict matches the error of a transaction whose keys other transactions have held. Nothing was applied.
var ErrConflict = rejectf(codes.Aborted, "other transactions hold the keys; retry, or see `concur txn list`")

// A Part is one namespace's share of a transaction.
type Part struct {
	// Store is a client from [Cluster.Namespace]. The part uses its credentials, but bypasses any wrapper around its KV.
	Store *clientv3.Client
	If    []clientv3.Cmp
	// Then has the reads and then the writes, without nested transactions, WithRev or WithPrevKV.
	Then []clientv3.Op
	// IsHome makes this namespace decide, instead of the one with the lowest id. Choose the most distant.
	// Only the home's part may touch leased keys.
	IsHome bool
}

// A TransactionResult is the result of [Transact].
type TransactionResult struct {
	// Succeeded is false if a condition was false in FailedNamespace. Nothing was applied then, and Parts is empty.
	Succeeded       bool
	FailedNamespace string
	Parts           []PartResult
}

// A PartResult is the result of the [Part] with the same index.
type PartResult struct {
	// Reads has the result of each read. If the transaction writes, the home's is nil when its reply was lost or too large.
	Reads []*pb.RangeResponse
	// Revision includes the part. It may be 0 if the part is pending.
	Revision int64
	// IsPending is true if the namespace has not confirmed the part. Reads below [Strong] may not see it yet.
	IsPending bool
}

// Transact applies parts in several namespaces of one scope at one instant, if all their conditions hold.
//
// It retries conflicts and outages until the context ends, and may then take a few seconds to release its locks.
// After an error nothing was applied, unless [IsOutcomeUnknown] is true: then all parts are applied, or none.
func Transact(ctx context.Context, parts ...Part) (*TransactionResult, error) {
	if len(parts) == 0 || len(parts) > partsMax {
		return nil, rejectf(codes.InvalidArgument, "concur: a transaction needs 1 to %d parts, but has %d", partsMax, len(parts))
	}
	c := &coordinator{age: &txnpb.Age{StartedMs: uint64(max(time.Now().UnixMilli(), 1)), Nonce: rand.Uint64()}, isReadOnly: true}
	for _, part := range parts {
		p, err := newPartState(part)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(c.parts, func(other *partState) bool { return other.router.name == p.router.name || other.IsHome && p.IsHome }) {
			return nil, rejectf(codes.InvalidArgument, "concur: a transaction has one part per namespace, and one home; check %q", p.router.name)
		}
		if c.home == nil || p.IsHome || !c.home.IsHome && p.namespaceID < c.home.namespaceID {
			c.home = p
		}
		c.parts, c.isReadOnly = append(c.parts, p), c.isReadOnly && p.readCount == len(p.Then)
	}
	return c.run(ctx)
}

func isTransactionStep(method string) bool {
	return strings.HasPrefix(method, "/concur.txn.v1.Transactions/") && method != txnpb.Transactions_RecoverPart_FullMethodName
}

// routerKey finds a namespace's router in its client's context.
type routerKey struct{}

func routerOf(client *clientv3.Client) (router *namespaceRouter) {
	if client != nil {
		router, _ = client.Ctx().Value(routerKey{}).(*namespaceRouter)
	}
	return router
}

func newPartState(part Part) (*partState, error) {
	p := &partState{Part: part, router: routerOf(part.Store)}
	if p.router == nil {
		return nil, rejectf(codes.InvalidArgument, "concur: a part's Store must come from Cluster.Namespace")
	}
	p.namespaceID, _ = strconv.ParseUint(p.router.id, 10, 64)
	for _, op := range part.Then {
		if op.IsGet() {
			p.readCount++
		} else if !op.IsPut() && !op.IsDelete() {
			return nil, rejectf(codes.InvalidArgument, "concur: a part may only have OpGet, OpPut and OpDelete; check %q", p.router.name)
		}
	}
	p.request, p.options = recordRequest(part)
	return p, nil
}

// recordRequest obtains a part's message and its client's call options, which clientv3 does not export.
func recordRequest(part Part) (*pb.TxnRequest, []grpc.CallOption) {
	var recorder requestRecorder
	clientv3.NewKVFromKVClient(&recorder, part.Store).Txn(context.Background()).If(part.If...).Then(part.Then...).Commit()
	return recorder.request, recorder.options
}

type requestRecorder struct {
	pb.KVClient
	request *pb.TxnRequest
	options []grpc.CallOption
}

func (r *requestRecorder) Txn(_ context.Context, request *pb.TxnRequest, options ...grpc.CallOption) (*pb.TxnResponse, error) {
	r.request, r.options = request, slices.Clip(options)
	return nil, nil
}

func rejectf(code codes.Code, format string, arguments ...any) error {
	return &RejectionError{status: status.Newf(code, format, arguments...)}
}
