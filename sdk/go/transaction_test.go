package concur_test

import (
	"context"
	"errors"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur"
	"concur/txnpb"
)

var errLostReply = status.Error(codes.Unavailable, "lost")

// mockParts returns a home and a participant, and a log of their calls. Commit and Abort take their outcomes or errors from the script.
func mockParts(t *testing.T, op clientv3.Op, onCall func(string), script ...any) (parts []concur.Part, log func() string) {
	var mutex sync.Mutex
	var calls []string
	handle := func(stream grpc.ServerStream, call int32) error {
		mutex.Lock()
		defer mutex.Unlock()
		method, _ := grpc.MethodFromServerStream(stream)
		method = path.Base(method)
		onCall(method)
		switch method {
		case "Begin":
			return stream.SendMsg(&txnpb.BeginResponse{Scope: "bank", FeatureLevel: 6})
		case "AwaitTurn":
			return stream.SendMsg(&txnpb.AwaitTurnResponse{Outcome: txnpb.Outcome_PREPARED})
		case "Prepare":
			return stream.SendMsg(&txnpb.PrepareResponse{Outcome: txnpb.Outcome_PREPARED, Vote: []byte("vote")})
		case "Reserve":
			return stream.SendMsg(&txnpb.ReserveResponse{Reserved: true})
		case "Resolve":
			var request txnpb.ResolveRequest
			stream.RecvMsg(&request)
			calls = append(calls, []string{"discard", "apply"}[len(request.Votes)])
		case "Commit", "Abort":
			reply := script[0]
			calls, script = append(calls, method), script[1:]
			if reply == errLostReply {
				return errLostReply
			} else if err, ok := reply.(error); ok {
				return reject(stream, err)
			}
			decision := &txnpb.Decision{Outcome: reply.(txnpb.Outcome)}
			if reply == txnpb.Outcome_COMMITTED {
				decision.Votes = [][]byte{[]byte("vote")}
			}
			return stream.SendMsg(decision)
		}
		return succeed(stream, call)
	}
	for _, name := range []string{"us", "eu"} {
		member := startNode(t, handle)
		member.location.Load().Namespace = name
		_, _, store := open(t, member)
		parts = append(parts, concur.Part{Store: store})
	}
	parts[0].Then, parts[0].IsHome = []clientv3.Op{op}, true
	return parts, func() string {
		mutex.Lock()
		defer mutex.Unlock()
		return strings.Join(calls, " ")
	}
}

func TestOnlyTheHomesDecisionReleasesParts(t *testing.T) {
	const committed, aborted = txnpb.Outcome_COMMITTED, txnpb.Outcome_ABORTED
	denied := rpctypes.ErrGRPCPermissionDenied
	for _, test := range []struct {
		script         []any
		calls, outcome string
	}{
		{[]any{aborted, txnpb.Outcome_CONFLICT, committed}, "Commit discard Commit discard Commit apply", "true"},
		{[]any{txnpb.Outcome_CONDITION_FAILED}, "Commit discard", "false"},
		{[]any{denied, committed}, "Commit Abort apply", "true"},
		{[]any{denied, aborted}, "Commit Abort discard", "not applied"},
		{[]any{denied, denied}, "Commit Abort", "unknown"},
		{[]any{txnpb.Outcome_UNKNOWN}, "Commit", "unknown"},
		{[]any{errLostReply, committed}, "Commit Abort apply", "true"},
		{[]any{rpctypes.ErrGRPCNoLeader, committed}, "Commit discard Commit apply", "true"},
	} {
		parts, log := mockParts(t, clientv3.OpPut("k", "v"), func(string) {}, test.script...)
		result, err := concur.Transact(t.Context(), parts...)
		outcome := "not applied"
		if err == nil {
			outcome = strconv.FormatBool(result.Succeeded)
		} else if concur.IsOutcomeUnknown(err) {
			outcome = "unknown"
		}
		if outcome != test.outcome || log() != test.calls {
			t.Errorf("%v: %s (%v) after %s", test.script, outcome, err, log())
		}
	}
}

func TestCancellationBeforeTheCommitReleasesParts(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	parts, log := mockParts(t, clientv3.OpPut("k", "v"), func(method string) {
		if method == "Prepare" {
			cancel()
		}
	})
	if _, err := concur.Transact(ctx, parts...); !errors.Is(err, context.Canceled) || concur.IsOutcomeUnknown(err) || log() != "discard" {
		t.Errorf("%v after %s", err, log())
	}
}

func TestUnreachableHomeLeavesNoLocks(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	defer cancel()
	parts, log := mockParts(t, clientv3.OpPut("k", "v"), func(method string) {
		if method == "Resolve" {
			cancel()
		}
	})
	home := startNode(t, func(stream grpc.ServerStream, _ int32) error {
		if method, _ := grpc.MethodFromServerStream(stream); path.Base(method) == "Begin" {
			return stream.SendMsg(&txnpb.BeginResponse{Scope: "bank", FeatureLevel: 6})
		}
		return stream.SendMsg(&txnpb.Decision{Outcome: txnpb.Outcome_COMMITTED})
	})
	_, cluster, store := open(t, home)
	parts[0].Store = store
	check(t, errorOf(concur.Transact(ctx, parts[0])))

	// The failure of this call shows that the client has noticed the closed connection.
	home.server.Stop()
	brief, stop := context.WithTimeout(ctx, 200*time.Millisecond)
	defer stop()
	cluster.Namespace(brief, "orders")

	if _, err := concur.Transact(ctx, parts...); err == nil || concur.IsOutcomeUnknown(err) || log() != "discard" {
		t.Errorf("%v after %s", err, log())
	}
}

func TestRunIsNotRepeatedAfterAnUnknownOutcome(t *testing.T) {
	parts, log := mockParts(t, clientv3.Op{}, func(string) {}, errLostReply, txnpb.Outcome_UNKNOWN)
	err := concur.Run(t.Context(), parts[0].Store, func(tx *concur.Tx) error { return tx.Put("k", "v") })
	if !concur.IsOutcomeUnknown(err) || log() != "Commit Abort" {
		t.Errorf("%v after %s", err, log())
	}
}

func TestSlowFunctionKeepsItsTurn(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	defer cancel()
	renewed, reserveCount := make(chan struct{}), 0
	parts, log := mockParts(t, clientv3.Op{}, func(method string) {
		if method == "Reserve" {
			if reserveCount++; reserveCount == 3 {
				close(renewed)
			}
		}
	}, txnpb.Outcome_CONFLICT, txnpb.Outcome_COMMITTED)

	check(t, concur.Run(ctx, parts[0].Store, func(tx *concur.Tx) error {
		if log() != "" {
			select {
			case <-renewed:
			case <-ctx.Done():
			}
		}
		return tx.Put("k", "v")
	}))
}

func TestOversizedPageIsReadAgainWithFewerKeys(t *testing.T) {
	ctx, _, store := open(t, startNode(t, func(stream grpc.ServerStream, _ int32) error {
		switch method, _ := grpc.MethodFromServerStream(stream); path.Base(method) {
		case "Begin":
			return stream.SendMsg(&txnpb.BeginResponse{Scope: "bank", FeatureLevel: 6})
		case "Lock":
			return stream.SendMsg(&txnpb.LockResponse{Outcome: txnpb.Outcome_PREPARED, Revision: 1})
		}
		var query pb.RangeRequest
		if stream.RecvMsg(&query); query.Limit > 16 {
			return reject(stream, status.Error(codes.ResourceExhausted, "too large"))
		}
		return stream.SendMsg(&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: query.Key}}, More: len(query.Key) == 1})
	}))
	result, err := concur.Transact(ctx, concur.Part{Store: store, Then: []clientv3.Op{clientv3.OpGet("k", clientv3.WithPrefix())}})
	if err != nil || len(result.Parts[0].Reads[0].Kvs) != 2 {
		t.Error(result, err)
	}
}

func TestRunRefusesAStoreWithoutGuards(t *testing.T) {
	ctx, _, store := open(t, startNode(t, succeed))
	if err := concur.Run(ctx, store, func(tx *concur.Tx) error { return tx.Put("k", "v") }); status.Code(err) != codes.FailedPrecondition {
		t.Error(err)
	}
}

func TestInvalidPartsAreNotSent(t *testing.T) {
	valid, _ := mockParts(t, clientv3.OpGet("k"), func(method string) { t.Error(method) })
	us, eu := valid[0], valid[1]
	for _, parts := range [][]concur.Part{nil, {{}}, {eu, eu}, {us, {Store: eu.Store, IsHome: true}}, {{Store: eu.Store, Then: []clientv3.Op{{}}}}} {
		if _, err := concur.Transact(t.Context(), parts...); status.Code(err) != codes.InvalidArgument || concur.IsOutcomeUnknown(err) {
			t.Errorf("%v: %v", parts, err)
		}
	}
}

func TestContendingTransactionsOnARealCluster(t *testing.T) {
	ctx, eu, us, asia, _ := openBank(t)
	var token concur.ReadToken
	ctx, stores := concur.WithReadToken(ctx, &token), []*clientv3.Client{eu, us, asia}
	inAll := func(home int, ops ...clientv3.Op) (parts []concur.Part) {
		for index, store := range stores {
			parts = append(parts, concur.Part{Store: store, Then: ops, IsHome: index == home})
		}
		return parts
	}
	const writerCount = 12
	var writers sync.WaitGroup
	for writer := range writerCount {
		writers.Go(func() {
			if result, err := concur.Transact(ctx, inAll(writer%4, clientv3.OpPut("go", strconv.Itoa(writer)))...); err != nil || !result.Succeeded {
				t.Error(result, err)
			}
		})
	}
	writers.Wait()
	if token.String() == "" {
		t.Error("the transactions have not extended the read token")
	}
	for home := range 2 {
		parts := inAll(home, clientv3.OpDelete("go"))
		parts[1].If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("go"), "=", 0)}
		if result, err := concur.Transact(ctx, parts...); err != nil || result.Succeeded || result.FailedNamespace != "us" {
			t.Error(result, err)
		}
		parts[1].Then = []clientv3.Op{clientv3.OpPut("", "")}
		if _, err := concur.Transact(ctx, parts...); !errors.Is(err, rpctypes.ErrEmptyKey) || concur.IsOutcomeUnknown(err) {
			t.Error(err)
		}
	}
	result, err := concur.Transact(ctx, inAll(0, clientv3.OpGet("go"))...)
	check(t, err)
	for _, part := range result.Parts {
		if key := part.Reads[0].Kvs[0]; key.Version != writerCount || string(key.Value) != string(result.Parts[0].Reads[0].Kvs[0].Value) {
			t.Error(result)
		}
	}
}

func TestEachPartUsesItsOwnCredentialsOnARealCluster(t *testing.T) {
	endpoint := os.Getenv("CONCUR_TEST_PROTECTED_BANK")
	if endpoint == "" {
		t.Skip("sdk/python/tests/client/test_transactions.py provides the cluster")
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	defer cancel()
	logIn := func(name, user, password string, options ...grpc.DialOption) *clientv3.Client {
		cluster, err := concur.Connect(ctx, clientv3.Config{Endpoints: []string{endpoint}, Username: user, Password: password, DialOptions: options, Logger: zap.NewNop()})
		check(t, err)
		t.Cleanup(func() { cluster.Close() })
		store, err := cluster.Namespace(ctx, name)
		check(t, err)
		return store
	}
	roots := map[string]*clientv3.Client{"eu": logIn("eu", "root", "root"), "us": logIn("us", "root", "root")}
	endTokens := sync.OnceFunc(func() {
		for name, root := range roots {
			_, err := root.UserChangePassword(ctx, name, "secret")
			check(t, err)
		}
	})
	beforeCommit := func(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if path.Base(method) == "Commit" {
			endTokens()
		}
		return invoke(ctx, method, request, reply, connection, options...)
	}
	eu := concur.Part{Store: logIn("eu", "eu", "secret", grpc.WithChainUnaryInterceptor(beforeCommit)), Then: []clientv3.Op{clientv3.OpPut("k", "go")}, IsHome: true}
	us := concur.Part{Store: logIn("us", "us", "secret"), Then: eu.Then}
	if result, err := concur.Transact(ctx, eu, us); err != nil || !result.Succeeded || result.Parts[1].IsPending {
		t.Error(result, err)
	}
	us.Then = []clientv3.Op{clientv3.OpPut("other", "")}
	for range 2 {
		eu.IsHome, us.IsHome = us.IsHome, eu.IsHome
		if _, err := concur.Transact(ctx, eu, us); !errors.Is(err, rpctypes.ErrPermissionDenied) || concur.IsOutcomeUnknown(err) {
			t.Error(err)
		}
		if held, err := txnpb.NewTransactionsClient(roots["eu"].ActiveConnection()).ListParts(ctx, &txnpb.ListPartsRequest{}); err != nil || len(held.Parts) > 0 {
			t.Error(held, err)
		}
	}
}
