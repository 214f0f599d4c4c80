package concur

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"concur/txnpb"
)

const partsMax, partOpsMax = 256, 128

// partEntriesMax limits a part's conditions and operations together, from feature level 7.
const partEntriesMax = 4096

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
	// If the transaction writes, only the home's part may touch keys under granted leases.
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
// From feature level 6, a transaction without writes is a snapshot: it locks keys only to fix its revisions, and then reads in pages.
//
// It retries conflicts and outages until the context ends, and may then take a few seconds to release its locks.
// After an error nothing was applied, unless [IsOutcomeUnknown] is true: then all parts are applied, or none.
func Transact(ctx context.Context, parts ...Part) (*TransactionResult, error) {
	return transact(ctx, parts, false)
}

// With mayChangeHome, a participant that has a leased key becomes the home of a second attempt.
func transact(ctx context.Context, parts []Part, mayChangeHome bool) (*TransactionResult, error) {
	states, home, err := checkParts(parts)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, errors.Join(rejectf(codes.Canceled, "concur: the transaction was not sent"), err)
	}
	if err := checkNesting(enclosingRun(), states); err != nil {
		return nil, err
	}
	if hasPins := ctx.Value(pinsKey{}) != nil; !hasPins && isReadOnly(states) {
		ctx = new(shardHistories).attach(ctx)
	} else if !hasPins {
		ctx = new(groupPins).attach(ctx)
	}
	if err := beginAll(ctx, states...); err != nil {
		return nil, err
	}

	c := newCoordinator(ctx, states, home, newAge())
	failure := c.run()
	if mayChangeHome && failure != nil && CauseOf(failure.err) == causeLeasedKey {
		c = newCoordinator(ctx, states, failure.part, c.age)
		if failure = c.run(); failure != nil && CauseOf(failure.err) == causeLeasedKey {
			failure.err = rejectf(codes.InvalidArgument, "a transaction that writes may touch leased keys in only one shard")
		}
	}
	if failure != nil && failure.err == errConditionFailed {
		return &TransactionResult{FailedNamespace: failure.part.router.name}, nil
	} else if failure != nil {
		return nil, reportFailure(ctx, states, failure)
	}
	if c.isSnapshot() {
		if err := completeSnapshot(ctx, states); err != nil {
			return nil, err
		}
	}

	result := &TransactionResult{Succeeded: true}
	for _, p := range states {
		result.Parts = append(result.Parts, p.result)
		noteOwnWrites(p.router, p.writtenSpans())
	}
	return result, nil
}

func checkParts(parts []Part) (states []*partState, home *partState, _ error) {
	if err := checkPartCount(len(parts)); err != nil {
		return nil, nil, err
	}
	for _, part := range parts {
		p, err := newPartState(part)
		if err != nil {
			return nil, nil, err
		}
		if slices.ContainsFunc(states, func(other *partState) bool { return other.router.name == p.router.name || other.IsHome && p.IsHome }) {
			return nil, nil, rejectf(codes.InvalidArgument, "concur: a transaction has one part per namespace, and one home; check %q", p.router.name)
		}
		if home == nil || p.IsHome || !home.IsHome && p.namespaceID < home.namespaceID {
			home = p
		}
		states = append(states, p)
	}
	return states, home, nil
}

func checkPartCount(count int) error {
	if count == 0 || count > partsMax {
		return rejectf(codes.InvalidArgument, "concur: a transaction needs 1 to %d parts, but has %d", partsMax, count)
	}
	return nil
}

func newAge() *txnpb.Age {
	return &txnpb.Age{StartedMs: uint64(max(time.Now().UnixMilli(), 1)), Nonce: rand.Uint64()}
}

// newCoordinator needs parts that have begun. Only the context limits its time.
func newCoordinator(ctx context.Context, parts []*partState, home *partState, age *txnpb.Age) *coordinator {
	isLegacy := slices.ContainsFunc(parts, (*partState).isLegacy)
	return &coordinator{driver: networkDriver{ctx, time.Now()}, parts: parts, home: home, age: age, timeout: math.MaxInt64, isLegacy: isLegacy}
}

// reportFailure returns a transaction's error. It drops the tickets after a refusal, which an outdated one may have caused.
func reportFailure(ctx context.Context, parts []*partState, failure *partFailure) error {
	if failure.err != ErrConflict && !isUnavailable(failure.err) {
		for _, p := range parts {
			p.router.ticket.Store(nil)
		}
		if len(parts) > 1 && rejectionOf(failure.err) != nil && CauseOf(failure.err) == "" {
			if err := findRemovedShard(ctx, parts); err != nil {
				return err
			}
		}
	}
	return failure.part.describeError(ctx, failure.err)
}

// findRemovedShard returns the error of a removed parent. The other shards refuse its transactions without a cause, as outside their scope.
func findRemovedShard(ctx context.Context, parts []*partState) error {
	return forEachInRound(ctx, len(parts), len(parts), func(ctx context.Context, index int) error {
		if p := parts[index]; p.router.isShard {
			if _, err := p.begin(ctx, true); replacedNamespace(err) != "" {
				return p.describeError(ctx, err)
			}
		}
		return nil
	})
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

// A partState is a part, and its progress in the current attempt.
type partState struct {
	Part
	router      *namespaceRouter
	namespaceID uint64
	request     *pb.TxnRequest
	guard       *txnpb.Guard
	options     []grpc.CallOption
	readCount   int
	firstTicket *ticket
	// mayLackScope is true for the parts of a function.
	mayLackScope bool

	vote   []byte
	result PartResult
}

func newPartState(part Part) (*partState, error) {
	p := &partState{Part: part, router: routerOf(part.Store)}
	if p.router == nil {
		return nil, rejectf(codes.InvalidArgument, "concur: a part's Store must come from Cluster.Namespace")
	}
	p.namespaceID = p.router.id()
	for _, op := range part.Then {
		if op.IsGet() {
			p.readCount++
		} else if !op.IsPut() && !op.IsDelete() {
			return nil, rejectf(codes.InvalidArgument, "concur: a part may only have OpGet, OpPut and OpDelete; check %q", p.router.name)
		} else if deletesEmptyPrefix(op) {
			return nil, errEmptyBound
		}
	}
	p.request, p.options = recordRequest(part)
	return p, nil
}

func (p *partState) hasWrites() bool  { return len(p.request.Success) > p.readCount }
func (p *partState) lacksReads() bool { return len(p.result.Reads) < p.readCount }
func (p *partState) isLegacy() bool   { return p.firstTicket.isLegacy }

func isReadOnly(parts []*partState) bool { return !slices.ContainsFunc(parts, (*partState).hasWrites) }

func (p *partState) withoutValues() *pb.TxnRequest {
	request := proto.CloneOf(p.request)
	for _, op := range request.Success {
		if put := op.GetRequestPut(); put != nil {
			put.Value = nil
		}
	}
	return request
}

func (p *partState) describeError(ctx context.Context, err error) error {
	return errors.Join(fmt.Errorf("concur: namespace %q: %w", p.router.name, err), ctx.Err())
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
